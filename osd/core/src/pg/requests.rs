//! Requests of clients at the primary: order of writes, fences, session windows, reads.

use pando_proto::osd::Fullness;
use pando_proto::{ClientId, Error, Reason, ShardId, SubtreeId};

use super::unreadable::{Repair, RetryState};
use super::{MAX_IN_FLIGHT, MAX_LOG_BYTES, MAX_QUEUED_REQUESTS, Pg, Primary, Read, Role, Stage, Waiter};
use crate::fence::{Admission, Fence};
use crate::message::change_object;
use crate::request::{Action, Batch, Load, Mutation, Reads, Reply, Request, Token, Verdict};
use crate::session::{self, Window};
use crate::{Change, HOLE_ALIGNMENT_BYTES, keys, object};

/// A read that writes have overtaken this many times blocks new writes.
const MAX_OVERTAKEN_READS: u8 = 3;

impl Pg {
    /// Accepts a request. An action answers it, now or later.
    pub fn request(&mut self, token: Token, request: Request) {
        let error = self.not_owner();
        let Role::Primary(primary) = &mut self.role else {
            return self.reply(token, Err(error));
        };
        match primary.stage {
            Stage::SteppingDown | Stage::NoCompleteCopy => {
                let error = self.no_complete_copy();
                return self.reply(token, Err(error));
            }
            _ => {}
        }
        let is_read = matches!(request, Request::Read(_));
        let in_turn = primary.stage == Stage::Active
            && if is_read { primary.may_read() } else { primary.queued.is_empty() && self.may_write() };
        let Role::Primary(primary) = &mut self.role else { return };
        if in_turn {
            self.run(token, request);
        } else if primary.queued.len() >= MAX_QUEUED_REQUESTS {
            let message = format!("too many requests wait for placement group {}", self.id);
            self.reply(token, Err(Error::new(Reason::Overloaded, message)));
        } else {
            primary.queued.push_back((token, request));
        }
    }

    /// Returns whether a write may run now.
    pub(super) fn may_write(&self) -> bool {
        match &self.role {
            Role::Primary(primary) => {
                primary.write_blockers == 0
                    && self.stored.position.seq - primary.decided < MAX_IN_FLIGHT
                    && self.log.bytes() < MAX_LOG_BYTES
            }
            _ => false,
        }
    }

    /// Runs queued requests in order, until one has to wait.
    pub(super) fn run_queued(&mut self) {
        loop {
            let may_write = self.may_write();
            let Some(primary) = self.primary() else { return };
            if primary.stage != Stage::Active {
                return;
            }
            match primary.queued.front() {
                Some((_, Request::Read(_))) if primary.may_read() => {}
                Some((_, Request::Read(_))) => return,
                Some(_) if may_write => {}
                _ => return,
            }
            if let Some((token, request)) = primary.queued.pop_front() {
                self.run(token, request);
            }
        }
    }

    pub(super) fn has_too_few_members(&self) -> bool {
        self.configuration.members.len() < self.configuration.min_size
    }

    pub(super) fn too_few_members(&self) -> Error {
        let message = format!(
            "placement group {} has {} of the {} members that writes need: wait for an OSD to come back",
            self.id,
            self.configuration.members.len(),
            self.configuration.min_size
        );
        Error::new(Reason::Unavailable, message)
    }

    /// Runs a request, whose turn has come.
    pub(super) fn run(&mut self, token: Token, request: Request) {
        if !matches!(request, Request::Read(_)) && self.has_too_few_members() {
            return self.reply(token, Err(self.too_few_members()));
        }
        match request {
            Request::Commit(batch) => self.run_batch(token, batch),
            Request::RaiseFence { shard, subtree, epoch } => self.run_raise_fence(token, shard, subtree, epoch),
            Request::Mutate(mutation) => self.run_mutation(token, mutation),
            Request::Purge(purge) => self.run_purge(token, purge),
            Request::Vintage(change) => self.run_vintage_change(token, change),
            Request::ForgetTombstone(object) => self.forget_tombstone(object),
            Request::Read(reads) => {
                let Some(primary) = self.primary() else { return };
                primary.reads.insert(
                    token,
                    Read {
                        reads,
                        times_overtaken: 0,
                        is_overtaken: false,
                        blocks_writes: false,
                        reading: RetryState::default(),
                        repair: Repair::default(),
                    },
                );
                self.try_read(token);
            }
        }
    }

    fn run_batch(&mut self, token: Token, batch: Batch) {
        let Some((fence, last)) = self.fence(batch.shard, batch.subtree) else {
            let load = Load::Fence(batch.shard, batch.subtree);
            return self.load(load, token, Request::Commit(batch));
        };
        let fence_epoch = fence.epoch;
        match fence.admit(batch.epoch, batch.batch) {
            // The answer reveals the fence. So it waits until the write that set the fence is decided.
            Admission::Refused => self.reply_after(last, token, Reply::Fenced { fence_epoch }),
            Admission::Done => self.reply_after(last, token, Reply::Committed { fence_epoch }),
            Admission::Apply(_) if needs_space(&batch) && self.fullness() == Fullness::Exhausted => {
                self.reply(token, Err(Error::no_space()))
            }
            Admission::Apply(after) => {
                let copied_fences: Vec<_> = batch.changes.iter().filter_map(written_fence).collect();
                let mut changes = batch.changes;
                changes.push(Change::Put { key: keys::fence(batch.shard, batch.subtree), value: after.encode() });
                let seq = self.submit(changes, Some((token, Reply::Committed { fence_epoch: after.epoch })));
                for (subtree, fence) in copied_fences {
                    self.set_fence(batch.shard, subtree, fence, seq);
                }
                self.set_fence(batch.shard, batch.subtree, after, seq);
            }
        }
    }

    fn run_raise_fence(&mut self, token: Token, shard: ShardId, subtree: SubtreeId, epoch: u64) {
        let Some((fence, last)) = self.fence(shard, subtree) else {
            return self.load(Load::Fence(shard, subtree), token, Request::RaiseFence { shard, subtree, epoch });
        };
        let Some(raised) = fence.raise(epoch) else {
            return self.reply_after(last, token, Reply::Raised(fence));
        };
        let change = Change::Put { key: keys::fence(shard, subtree), value: raised.encode() };
        let seq = self.submit(vec![change], Some((token, Reply::Raised(raised))));
        self.set_fence(shard, subtree, raised, seq);
    }

    fn run_mutation(&mut self, token: Token, mutation: Mutation) {
        if let Err(error) = self.sessions.check_live(mutation.session) {
            return self.reply(token, Err(error));
        }
        let access = self.sessions.check_write(mutation.session, mutation.token);
        let fullness = self.fullness();
        let next_client_id = self.sessions.next_client_id;
        let durable = self.durable;
        let Some(primary) = self.primary() else { return };
        let header = match primary.header_for(&mutation) {
            Ok(header) => header,
            Err(unknown) => return self.load_header(unknown, token, mutation),
        };
        let (window, last) = primary.window(mutation.session);
        match window.admit(mutation.sequence) {
            session::Admission::Done => {
                return self.reply_after(last, token, object::repeated_reply(&mutation.kind, header));
            }
            session::Admission::Full => return self.reply(token, Err(window_full())),
            session::Admission::Apply => {}
        }
        // The token is checked after the window, so a refusal says that no copy of the mutation was applied. A fenced
        // session must still be able to cancel its writes (R54).
        if let Err(error) = access
            && !mutation.is_empty()
        {
            return self.reply(token, Err(error));
        }
        if lacks_space(&mutation.kind, header.map_or(0, |header| header.size), fullness) {
            return self.reply(token, Err(Error::no_space_for_data()));
        }
        if let Some(header) =
            header.filter(|header| !mutation.is_empty() && object::must_keep(*header, mutation.generation))
        {
            // I9: a hole needs a copy, and frees nothing. A rank refuses such a truncation before it begins.
            let reply = match mutation.kind {
                crate::MutationKind::Zero { .. } if fullness != Fullness::NotFull => Err(Error::no_space_for_data()),
                _ => object::check_read_generation(Some(header), mutation.generation)
                    .map(|()| Reply::KeepFirst(mutation.object, header.generation)),
            };
            return self.reply(token, reply);
        }
        let (session, sequence, low_water) = (mutation.session, mutation.sequence, mutation.low_water);
        let key = mutation.object;
        let plan = match object::plan(mutation, header, next_client_id) {
            Ok(plan) => plan,
            Err(error) => return self.reply(token, Err(error)),
        };
        let mut window = window.clone();
        window.record_done(sequence, low_water);
        let mut changes = plan.changes;
        changes.push(Change::Put { key: keys::session(session), value: window.encode() });
        let seq = self.submit(changes, Some((token, plan.reply)));
        let Some(primary) = self.primary() else { return };
        primary.set_window(session, window, seq);
        primary.headers.put(key, plan.header, seq, durable);
        if let Some(header) = plan.header.filter(|header| header.deleted) {
            primary.tombstones.insert(key, header.sessions_before);
        }
    }

    fn fence(&mut self, shard: ShardId, subtree: SubtreeId) -> Option<(Fence, u64)> {
        self.primary()?.fences.get(&(shard, subtree)).copied()
    }

    fn set_fence(&mut self, shard: ShardId, subtree: SubtreeId, fence: Fence, seq: u64) {
        if let Some(primary) = self.primary() {
            let decided = primary.decided;
            primary.fences.put((shard, subtree), fence, seq, decided);
        }
    }

    /// Sends the reply when write `seq` is decided.
    pub(super) fn reply_after(&mut self, seq: u64, token: Token, reply: Reply) {
        let Some(primary) = self.primary() else { return };
        if seq > primary.decided {
            primary.waiting.entry(seq).or_default().push(Waiter::Reply(token, reply));
        } else {
            self.reply(token, Ok(reply));
        }
    }

    /// Starts the evaluation of a read, or waits until the last undecided write that overlaps it is decided (R25).
    pub(super) fn try_read(&mut self, token: Token) {
        let Role::Primary(primary) = &mut self.role else { return };
        if primary.stage != Stage::Active || !primary.may_read() {
            if let Some(read) = primary.reads.remove(&token) {
                primary.queued.push_back((token, Request::Read(read.reads)));
                primary.recount_write_blockers();
            }
            return;
        }
        let Some(read) = primary.reads.get(&token) else { return };
        match primary.last_overlap(&read.reads, self.stored.position.seq) {
            Some(seq) => primary.waiting.entry(seq).or_default().push(Waiter::Read(token)),
            None => {
                primary.executing.push(token);
                self.actions.push(Action::Fetch(token));
            }
        }
    }

    /// Returns whether the result of an evaluated read may be sent. The caller then checks the lease (R13).
    pub fn fetched(&mut self, token: Token) -> Verdict {
        let Some(primary) = self.primary() else { return Verdict::Drop };
        primary.executing.retain(|executing| *executing != token);
        let active = primary.stage == Stage::Active && primary.may_read();
        let Some(read) = primary.reads.get_mut(&token) else { return Verdict::Drop };
        if active && !read.is_overtaken {
            let barrier = read.blocks_writes;
            primary.reads.remove(&token);
            if barrier {
                primary.write_blockers = primary.write_blockers.saturating_sub(1);
                self.run_queued();
            }
            return Verdict::Send;
        }
        read.is_overtaken = false;
        read.times_overtaken = read.times_overtaken.saturating_add(1);
        if active && read.times_overtaken >= MAX_OVERTAKEN_READS && !read.blocks_writes {
            read.blocks_writes = true;
            primary.write_blockers += 1;
        }
        self.try_read(token);
        Verdict::Drop
    }
}

impl Primary {
    /// Returns whether reads may run. The next configuration may exist already if the mon was asked to make a joiner a
    /// member, or another member primary. That configuration may lack this OSD, so the primary answers no reads before
    /// the map arrives. Writes are safe, because they wait for the joiner.
    fn may_read(&self) -> bool {
        !self.is_stepping_down && !self.peers.values().any(|peer| peer.confirmation_requested)
    }

    /// Returns the window of a session, with the number of the last write that changed it.
    pub(super) fn window(&mut self, session: ClientId) -> (&Window, u64) {
        let (window, last) = self.windows.get_or_insert_default().entry(session).or_default();
        (window, *last)
    }

    pub(super) fn set_window(&mut self, session: ClientId, window: Window, seq: u64) {
        self.windows.get_or_insert_default().insert(session, (window, seq));
    }

    /// Returns the number of the last undecided write that overlaps the read.
    fn last_overlap(&self, reads: &Reads, tail: u64) -> Option<u64> {
        match reads {
            Reads::Keys(keys) => keys.iter().filter_map(|key| self.undecided_records.get(key)).max().copied(),
            Reads::Range { start, end } if end.is_empty() => {
                self.undecided_records.range(start.clone()..).map(|(_, s)| *s).max()
            }
            Reads::Range { start, end } if start < end => {
                self.undecided_records.range(start.clone()..end.clone()).map(|(_, seq)| *seq).max()
            }
            Reads::Range { .. } => None,
            Reads::Object(object) => self.undecided_objects.get(object).copied(),
            Reads::Objects => (tail > self.decided && !self.undecided_objects.is_empty()).then_some(tail),
        }
    }
}

impl Reads {
    pub(super) fn are_touched_by(&self, change: &Change) -> bool {
        match (self, change) {
            (Self::Keys(keys), Change::Put { key, .. } | Change::Delete { key }) => keys.contains(key),
            (Self::Range { start, end }, Change::Put { key, .. } | Change::Delete { key }) => {
                start <= key && (end.is_empty() || key < end)
            }
            (Self::Object(object), change) => change_object(change) == Some(*object),
            (Self::Objects, change) => change_object(change).is_some(),
            _ => false,
        }
    }
}

/// Returns the fence that a change of a migration sets (R51).
fn written_fence(change: &Change) -> Option<(SubtreeId, Fence)> {
    let (key, value) = match change {
        Change::Put { key, value } => (key, Some(&value[..])),
        Change::Delete { key } => (key, None),
        _ => return None,
    };
    Some((keys::parse_fence(key.get(keys::SHARD_PREFIX_BYTES..)?)?, Fence::decode(value)?))
}

/// Returns whether a batch needs space. Only batches that may use the reserve, or that only delete, help an exhausted
/// disk (I9).
fn needs_space(batch: &Batch) -> bool {
    !batch.uses_reserve && batch.changes.iter().any(|change| matches!(change, Change::Put { .. }))
}

/// Returns whether a disk is too full for a change of an object (I9).
fn lacks_space(kind: &crate::MutationKind, object_bytes: u64, fullness: Fullness) -> bool {
    /// A hole of this length frees more than its two ends can take.
    const LARGE_HOLE_BYTES: u64 = 256 << 10;
    match *kind {
        crate::MutationKind::Write { .. } => fullness != Fullness::NotFull,
        // R144: an unaligned end may need new space. Many such holes would take the space of the deletes.
        // A hole at the start of an object may be the end of a large one, and one at its end is a truncation.
        crate::MutationKind::Zero { offset: offset @ 1.., length: length @ 1..LARGE_HOLE_BYTES } => {
            let end = offset.saturating_add(length);
            fullness == Fullness::Exhausted && end < object_bytes && !end.is_multiple_of(HOLE_ALIGNMENT_BYTES)
        }
        _ => false,
    }
}

pub(super) fn window_full() -> Error {
    Error::new(Reason::Overloaded, "the session has too many writes in flight in this placement group")
}
