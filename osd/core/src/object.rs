//! Effect of a mutation on an object's header and bytes (R22).

use pando_proto::generation::{count_of, latest, vintage_of};
use pando_proto::{Error, Reason};

use crate::request::{Mutation, MutationKind, Reply};
use crate::{Change, ObjectHeader};

/// The changes of a mutation, the header after them, and the reply.
pub(crate) struct Plan {
    pub changes: Vec<Change>,
    pub header: Option<ObjectHeader>,
    pub reply: Reply,
}

/// Checks whether a reader or writer with this generation may use the object.
pub fn check_read_generation(header: Option<ObjectHeader>, generation: u64) -> Result<(), Error> {
    match header {
        Some(header) if count_of(generation) < count_of(header.generation) => Err(Error::new(
            Reason::StaleGeneration,
            format!(
                "the object has data generation {}, the request has {generation}: fetch the layout of the file again",
                header.generation
            ),
        )),
        _ => Ok(()),
    }
}

/// Returns the header that counts for an object that does not exist: its tombstone, or the floor of its file if that
/// has a higher generation (R22).
pub fn effective_header(own: Option<ObjectHeader>, floor: Option<ObjectHeader>) -> Option<ObjectHeader> {
    match (own, floor) {
        (Some(own), Some(floor)) if count_of(own.generation) < count_of(floor.generation) => Some(floor),
        (own, floor) => own.or(floor),
    }
}

/// Returns whether a request with this generation has to keep the content of an object before it changes it (R102).
pub(crate) fn must_keep(header: ObjectHeader, generation: u64) -> bool {
    !header.deleted && vintage_of(header.generation) < vintage_of(generation)
}

/// Returns the reply to a repeated mutation.
pub(crate) fn repeated_reply(kind: &MutationKind, header: Option<ObjectHeader>) -> Reply {
    match kind {
        MutationKind::Write { .. } => Reply::Written { size: header.map_or(0, |header| header.size) },
        _ => Reply::Trimmed,
    }
}

/// Returns the changes of a mutation. `header` is the header after all earlier writes.
pub(crate) fn plan(mutation: Mutation, header: Option<ObjectHeader>, next_client_id: u64) -> Result<Plan, Error> {
    check_read_generation(header, mutation.generation)?;
    let Mutation { object, generation, .. } = mutation;
    let alive = header.filter(|header| !header.deleted);
    Ok(match mutation.kind {
        MutationKind::Write { offset, data, checksums } => {
            let mut changes = Vec::with_capacity(4);
            let mut after = alive.unwrap_or_default();
            if alive.is_none() && (header.is_some() || generation > 0) {
                // A new object gets the generation of its writer, so that late trims with an earlier generation do not
                // change it. An existing object keeps its generation: the file may be truncated meanwhile, and that
                // truncation has to take effect.
                after.generation = generation;
                changes.push(Change::SetHeader { object, generation, deleted: false, sessions_before: 0 });
            }
            after.size = after.size.max(offset.saturating_add(data.len() as u64));
            changes.push(Change::Write { object, offset, data, checksums });
            Plan { changes, header: Some(after), reply: Reply::Written { size: after.size } }
        }
        MutationKind::Zero { offset, length } => {
            let changes = match alive {
                Some(header) if offset < header.size && length > 0 => {
                    vec![Change::Zero { object, offset, length: length.min(header.size - offset) }]
                }
                _ => Vec::new(),
            };
            Plan { changes, header, reply: Reply::Trimmed }
        }
        MutationKind::Truncate { size } => match alive {
            // Nobody writes with the generation of a truncation. So this truncation was done before, perhaps for a
            // later owner of the file, and the bytes behind its size were written since. A rank that no longer owns the
            // file may still repeat the request.
            Some(header) if count_of(header.generation) == count_of(generation) && count_of(generation) > 0 => {
                Plan { changes: Vec::new(), header: Some(header), reply: Reply::Trimmed }
            }
            Some(header) => {
                let generation = latest(generation, header.generation);
                let mut changes = Vec::with_capacity(4);
                if size < header.size {
                    changes.push(Change::Truncate { object, size });
                }
                changes.push(Change::SetHeader { object, generation, deleted: false, sessions_before: 0 });
                let header = ObjectHeader { size: header.size.min(size), generation, ..header };
                Plan { changes, header: Some(header), reply: Reply::Trimmed }
            }
            None => tombstone(mutation.object, generation, next_client_id),
        },
        MutationKind::Delete => tombstone(object, generation, next_client_id),
    })
}

/// Replaces an object by a tombstone with its generation. The tombstone is needed while an older token is valid
/// (R55).
fn tombstone(object: crate::ObjectKey, generation: u64, next_client_id: u64) -> Plan {
    let header = ObjectHeader { size: 0, generation, deleted: true, sessions_before: next_client_id };
    let change = Change::SetHeader { object, generation, deleted: true, sessions_before: next_client_id };
    Plan { changes: vec![change], header: Some(header), reply: Reply::Trimmed }
}

#[cfg(test)]
mod tests;
