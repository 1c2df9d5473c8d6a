//! Purge: one request deletes all objects of a file in this PG, from a given index on.
//!
//! No late write brings such an object back, and none is left (R22, R23):
//!
//! 1. The primary writes the file's *floor*: a tombstone that stands for all objects of the file that do not exist.
//!    From then on, a write with a lower generation creates no object.
//! 2. When the floor is decided, the shell lists the objects of the file. The list contains all objects that earlier
//!    writes have created.
//! 3. The primary deletes the listed objects with a lower generation, one transaction at a time. Objects with the same
//!    or a higher generation were created after the purge, and stay. So a late copy of the purge does no harm.
//!
//! Writes to objects that still exist are accepted meanwhile, and are deleted with their object.
//!
//! A purge that is repeated, here or at the next primary, continues with the objects that are left. The floor is
//! deleted like every tombstone (R55).

use std::collections::BTreeSet;

use pando_proto::Error;
use pando_proto::generation::count_of;

use super::unreadable::{RetryState, Unreadable};
use super::{Pg, Primary, Waiter};
use crate::message::change_object;
use crate::request::{Action, Listed, Load, Mutation, MutationKind, Purge, Reply, Request, Token};
use crate::{Change, ObjectHeader, ObjectKey, keys, object, session};

/// A purge whose objects the shell lists at the moment.
pub(super) struct Listing {
    pub token: Token,
    purge: Box<Purge>,
    reading: RetryState,
}

impl Pg {
    /// Runs the next step of a purge.
    pub(super) fn run_purge(&mut self, token: Token, mut purge: Box<Purge>) {
        let (session, sequence) = (purge.mutation.session, purge.mutation.sequence);
        if let Err(error) = self.sessions.check_live(session) {
            return self.reply(token, Err(error));
        }
        let Some(primary) = self.primary() else { return };
        let (window, last) = primary.window(session);
        match window.admit(sequence) {
            session::Admission::Done => return self.reply_after(last, token, Reply::Trimmed),
            session::Admission::Full => return self.reply(token, Err(super::requests::window_full())),
            session::Admission::Apply => {}
        }
        if !purge.has_floor {
            return self.set_floor(token, purge);
        }
        match purge.listed.take() {
            Some(listed) => self.delete_listed(token, purge, listed),
            None => self.list(token, purge),
        }
    }

    /// Writes the floor of the file, and continues when it is decided.
    fn set_floor(&mut self, token: Token, mut purge: Box<Purge>) {
        let (durable, next_client_id) = (self.durable, self.sessions.next_client_id);
        let floor = ObjectKey::floor(purge.mutation.object.ino);
        let Some(primary) = self.primary() else { return };
        let Some((before, _)) = primary.headers.get(&floor).copied() else {
            return self.load(Load::Header(floor), token, Request::Purge(purge));
        };
        // A lower generation than that of the floor: this purge was done before, and the existing objects are newer.
        let plan = match object::plan(Mutation { object: floor, ..purge.mutation.clone() }, before, next_client_id) {
            Ok(plan) => plan,
            Err(error) => return self.reply(token, Err(error)),
        };
        let seq = self.submit(plan.changes, None);
        purge.has_floor = true;
        let Some(primary) = self.primary() else { return };
        primary.headers.put(floor, plan.header, seq, durable);
        primary.tombstones.insert(floor, next_client_id);
        primary.waiting.entry(seq).or_default().push(Waiter::Purge(token, purge));
    }

    /// Lists the next objects. The last write of the purge is decided, so all earlier writes are durable in the engine.
    fn list(&mut self, token: Token, mut purge: Box<Purge>) {
        let (ticket, durable) = (self.ticket(), self.durable);
        let Some(primary) = self.primary() else { return };
        let after = purge.after;
        purge.listed_at = durable;
        primary.purges.insert(ticket, Listing { token, purge, reading: RetryState::new(ticket) });
        self.actions.push(Action::ListObjects { ticket, after });
    }

    /// The shell has listed objects, with their headers of some moment since [`Action::ListObjects`]. `more` means that
    /// the list is not complete.
    pub fn objects_listed(&mut self, ticket: u64, listed: Result<(Vec<(ObjectKey, ObjectHeader)>, bool), Error>) {
        let (objects, more) = match listed {
            Ok(listed) => listed,
            Err(error) => return self.listing_failed(ticket, &error),
        };
        let Some(Listing { token, mut purge, .. }) = self.primary().and_then(|primary| primary.purges.remove(&ticket))
        else {
            return;
        };
        let ino = purge.mutation.object.ino;
        let of_file = |(object, _): &(ObjectKey, ObjectHeader)| object.ino == ino && !object.is_floor();
        let more = more && objects.last().is_some_and(of_file);
        purge.listed = Some(Listed { objects: objects.into_iter().filter(of_file).collect(), more });
        self.run_or_queue(token, Request::Purge(purge));
    }

    /// The shell cannot list the objects. The rank repeats a purge until it is done, so an error that another member
    /// does not have is no answer (I10).
    fn listing_failed(&mut self, ticket: u64, error: &Error) {
        let asked = |primary: &mut Primary| primary.purges.get(&ticket).map(|listing| listing.reading);
        let Some(mut reading) = self.primary().and_then(asked) else { return };
        let is_final = self.must_report_error(error, Unreadable::Bytes, &mut reading);
        let Some(primary) = self.primary() else { return };
        if !is_final {
            if let Some(listing) = primary.purges.get_mut(&ticket) {
                listing.reading = reading;
            }
        } else if let Some(Listing { token, .. }) = primary.purges.remove(&ticket) {
            self.reply(token, Err(error.clone()));
        }
    }

    /// At a tick, repeats the lists that have failed.
    pub(super) fn retry_listings(&mut self) {
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        let waiting = primary.purges.values_mut().filter_map(|Listing { purge, reading, .. }| {
            let ticket = reading.take_due()?;
            // The new list is newer than the first one, and the log may not reach back to that.
            purge.listed_at = durable;
            Some(Action::ListObjects { ticket, after: purge.after })
        });
        let lists: Vec<_> = waiting.collect();
        self.actions.extend(lists);
    }

    /// Deletes the listed objects whose generation is lower than that of the purge, and continues with the next ones.
    fn delete_listed(&mut self, token: Token, mut purge: Box<Purge>, listed: Listed) {
        let generation = purge.mutation.generation;
        let Some(changed) = self.changed_since(purge.listed_at) else { return self.list(token, purge) };
        let Some(primary) = self.primary() else { return };
        let (mut to_delete, mut unknown) = (Vec::new(), false);
        for (object, header) in &listed.objects {
            match primary.header_now(*object, *header, &changed) {
                // R102: the objects before this one are deleted first, so that their copies never need more space.
                Some(Some(header)) if is_purged_at(header, generation) && object::must_keep(header, generation) => {
                    if to_delete.is_empty() {
                        return self.reply(token, Ok(Reply::KeepFirst(*object, header.generation)));
                    }
                    unknown = true;
                    break;
                }
                Some(header) if header.is_some_and(|header| is_purged_at(header, generation)) => {
                    to_delete.push(*object)
                }
                Some(_) => {}
                None => unknown = true,
            }
        }
        if !unknown {
            purge.after = listed.objects.last().map(|(object, _)| *object).or(purge.after);
        }
        let last = !unknown && !listed.more;
        if to_delete.is_empty() && !last {
            return self.list(token, purge);
        }
        self.delete(token, purge, to_delete, last);
    }

    /// Deletes these objects. `last` means that none is left after that, so the client gets its reply.
    fn delete(&mut self, token: Token, purge: Box<Purge>, to_delete: Vec<ObjectKey>, last: bool) {
        let durable = self.durable;
        let mut changes: Vec<_> = to_delete.iter().map(|object| Change::Forget { object: *object }).collect();
        let Mutation { session, sequence, low_water, .. } = purge.mutation;
        let Some(primary) = self.primary() else { return };
        let mut window = primary.window(session).0.clone();
        if last {
            window.record_done(sequence, low_water);
            changes.push(Change::Put { key: keys::session(session), value: window.encode() });
        }
        let seq = self.submit(changes, last.then_some((token, Reply::Trimmed)));
        let Some(primary) = self.primary() else { return };
        for object in to_delete {
            primary.headers.put(object, None, seq, durable);
        }
        if last {
            primary.set_window(session, window, seq);
        } else {
            primary.waiting.entry(seq).or_default().push(Waiter::Purge(token, purge));
        }
    }

    /// Loads the header of an object, and the floor of its file with it: a mutation needs both, and the cache may be
    /// too small to keep one until the other arrives.
    pub(super) fn load_header(&mut self, unknown: ObjectKey, token: Token, mutation: Mutation) {
        let floor = ObjectKey::floor(unknown.ino);
        self.load(Load::Header(unknown), token, Request::Mutate(mutation));
        let Some(primary) = self.primary() else { return };
        if primary.headers.get(&floor).is_none() && !primary.loading.contains_key(&Load::Header(floor)) {
            // This request also deletes the floor if no session needs it any more.
            self.load(Load::Header(floor), 0, Request::ForgetTombstone(floor));
        }
    }

    /// Returns the objects that writes above this number have changed, or `None` if the log does not reach back so far.
    fn changed_since(&self, seq: u64) -> Option<BTreeSet<ObjectKey>> {
        let changes = self.log.above(seq).flat_map(|entry| entry.changes.iter());
        let known = self.log.reaches_back_to(seq, self.stored.position.seq);
        known.then(|| changes.filter_map(change_object).collect())
    }
}

/// Returns whether a purge of this generation deletes the object. Nobody writes with the generation of a purge, so an
/// object that has it is a tombstone of the same purge, which the floor replaces.
fn is_purged_at(header: ObjectHeader, generation: u64) -> bool {
    let order = count_of(header.generation).cmp(&count_of(generation));
    order.is_lt() || header.deleted && order.is_eq()
}

impl Primary {
    /// Returns the header of a listed object after all submitted writes, or `None` if the header is not known now.
    fn header_now(
        &mut self,
        object: ObjectKey,
        listed: ObjectHeader,
        changed: &BTreeSet<ObjectKey>,
    ) -> Option<Option<ObjectHeader>> {
        if self.loading.contains_key(&Load::Header(object)) {
            // The header that is being loaded would later replace the newer state in the cache.
            return None;
        }
        match changed.contains(&object) {
            true => self.headers.get(&object).map(|(header, _)| *header),
            false => Some(Some(listed)),
        }
    }

    /// Returns the header that decides on a mutation: that of its object, or the file's floor if the object does not
    /// exist and the floor is newer. An error names the object whose header has to be loaded first.
    pub(super) fn header_for(&mut self, mutation: &Mutation) -> Result<Option<ObjectHeader>, ObjectKey> {
        let object = mutation.object;
        let own = self.headers.get(&object).ok_or(object)?.0;
        if own.is_some_and(|header| !header.deleted) || matches!(mutation.kind, MutationKind::Zero { .. }) {
            return Ok(own);
        }
        let floor = ObjectKey::floor(object.ino);
        let floor = self.headers.get(&floor).ok_or(floor)?.0;
        Ok(object::effective_header(own, floor))
    }
}
