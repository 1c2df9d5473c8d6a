//! Earlier contents of objects (R102, R103).
//!
//! Only the primary copies an object: the write that it replicates has all bytes of the copy. The shell has read these
//! bytes before. They are still right if the generation is the same, because the writers of that vintage are fenced.

use bytes::Bytes;
use pando_proto::generation::{latest, vintage_of, with_vintage};

use super::Pg;
use crate::request::{Load, Reply, Request, Token, VintageChange, VintageStep};
use crate::{Change, ObjectHeader, ObjectKey};

/// A copy has a hole wherever so many aligned bytes are all zeros.
const HOLE_BYTES: usize = 64 << 10;

impl Pg {
    pub(super) fn run_vintage_change(&mut self, token: Token, change: Box<VintageChange>) {
        let sessions_before = self.sessions.next_client_id;
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        let object = match change.step {
            VintageStep::SetFloor => ObjectKey::floor(change.object.ino),
            _ => change.object,
        };
        let Some((before, last)) = primary.headers.get(&object).copied() else {
            return self.load(Load::Header(object), token, Request::Vintage(change));
        };
        let VintageChange { generation, step, .. } = *change;
        let seen = before.filter(|header| !header.deleted && header.generation == generation);
        let raised = |header: ObjectHeader, vintage: u32| {
            Some(ObjectHeader { generation: with_vintage(generation, vintage), ..header })
        };
        let (mut changes, after) = match (step, seen) {
            (VintageStep::SetFloor, _) => {
                let generation = latest(generation, before.map_or(0, |floor| floor.generation));
                primary.tombstones.insert(object, sessions_before);
                (Vec::new(), Some(ObjectHeader { size: 0, generation, deleted: true, sessions_before }))
            }
            (VintageStep::Keep(vintage, data), Some(header)) if vintage_of(generation) < vintage => {
                (copy(object.copy_before(vintage), generation, &data), raised(header, vintage))
            }
            (VintageStep::Raise(vintage), Some(header)) if vintage_of(generation) < vintage => {
                (Vec::new(), raised(header, vintage))
            }
            (VintageStep::Forget, Some(_)) => (Vec::new(), None),
            _ => return self.reply_after(last, token, Reply::Trimmed),
        };
        changes.push(match after {
            Some(ObjectHeader { generation, deleted, sessions_before, .. }) => {
                Change::SetHeader { object, generation, deleted, sessions_before }
            }
            None => Change::Forget { object },
        });
        let seq = self.submit(changes, Some((token, Reply::Trimmed)));
        if let Some(primary) = self.primary() {
            primary.headers.put(object, after, seq, durable);
        }
    }
}

/// Returns the changes that create a copy. Its generation says from which vintage on it is valid.
fn copy(object: ObjectKey, generation: u64, data: &Bytes) -> Vec<Change> {
    let mut changes = vec![Change::SetHeader { object, generation, deleted: false, sessions_before: 0 }];
    let is_hole: Vec<bool> = data.chunks(HOLE_BYTES).map(|piece| piece.iter().all(|byte| *byte == 0)).collect();
    let mut start = 0;
    for run in is_hole.chunk_by(PartialEq::eq) {
        let end = data.len().min(start + run.len() * HOLE_BYTES);
        if !run[0] {
            changes.push(Change::write(object, start as u64, data.slice(start..end)));
        } else if end == data.len() {
            changes.push(Change::Truncate { object, size: end as u64 });
        }
        start = end;
    }
    changes
}
