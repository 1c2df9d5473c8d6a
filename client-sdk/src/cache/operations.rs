//! Operations of a cache: each runs on the copy if the leases allow that, and else at the rank (R37).

use std::time::Duration;

use pando_mds_core::api::{Change, Done, Outcome};
use pando_mds_core::leases::{MAX_EXCLUSIVE_LEASES, acquire_for};
use pando_mds_core::spread_shard;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{
    Attr, Caller, DirectoryLease, FileKind, InodeRecord, LockResponse, LogEntry, Operation, StatRequest, Target,
};
use pando_proto::{ClientId, Ino, ShardId, SubtreeId};
use pando_rpc::waiting_for;

use super::commit::Place;
use super::handle::Cache;
use super::leases::Lease;
use super::losses::{LossReason, lost_changes};
use super::read_retry::ReadRetry;
use super::state::State;
use super::types::{Coverage, Covered, Need, NoSpace};
use crate::session::Destination;
use crate::{Error, Result};

/// Requests for leases that one call makes before it asks the rank instead.
const MAX_LEASE_ROUNDS: usize = 12;

/// The relation of an ordinary request to the changes that the cache has not stored yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// The request only needs the rank to know its inodes.
    Read,
    /// The request must not become durable before earlier changes.
    Change,
    /// The request is a change that is allowed on a full cluster. It overtakes changes that wait for space (R61).
    AllowedWhileFull,
}

/// Result of an operation on the copy.
pub(super) struct LocalResult {
    pub answer: Covered<Result<Answer>>,
    duties: Duties,
}

/// Work that has to be done before a change returns.
#[derive(Default)]
struct Duties {
    /// The rank has to run the change first.
    awaits_log: bool,
    /// An open file has lost its last name, so that no lease covers it any more.
    orphan: Option<Ino>,
}

/// Returns the attributes in an answer.
pub(super) fn attr_of(answer: &mut Answer) -> Option<&mut Attr> {
    match answer {
        Answer::Stat(answer) => answer.attr.as_mut(),
        Answer::SetAttr(answer) => answer.attr.as_mut(),
        Answer::WriteFile(answer) => answer.attr.as_mut(),
        Answer::Mkdir(answer) => answer.attr.as_mut(),
        Answer::Mknod(answer) => answer.attr.as_mut(),
        Answer::Symlink(answer) => answer.attr.as_mut(),
        Answer::Link(answer) => answer.attr.as_mut(),
        _ => None,
    }
}

fn is_read(op: &Op) -> bool {
    Operation { op: Some(op.clone()) }.is_read()
}

fn changes_size(op: &Op) -> bool {
    matches!(op, Op::SetAttr(request) if request.size.is_some())
}

/// Returns true if an operation deletes the content of a file that has one name.
fn deletes_content(op: &Op) -> bool {
    match op {
        Op::Unlink(_) => true,
        Op::SetAttr(request) => request.size == Some(0) && !request.extend_only,
        _ => false,
    }
}

/// Returns true if a full cluster accepts a change (I9).
fn is_allowed_while_full(op: &Op) -> bool {
    deletes_content(op) || matches!(op, Op::Rmdir(_) | Op::Lock(_))
}

impl Cache {
    /// Repeats an attempt to answer a call about the inode `base` from the copy, until the attempt has all that it needs.
    /// Returns `None` if the call has to go to the rank.
    pub(super) async fn locally<T>(
        &self,
        base: Ino,
        mut attempt: impl FnMut(&mut State) -> Result<T, Need>,
    ) -> Result<Option<T>, NoSpace> {
        let mut rounds = 0;
        while rounds < MAX_LEASE_ROUNDS && !self.client().is_ended() {
            let changed = self.changed();
            let outcome = attempt(&mut self.lock());
            match outcome {
                Ok(answer) => return Ok(Some(answer)),
                Err(Need::Rank) => break,
                Err(Need::Space) => return Err(NoSpace),
                Err(Need::Progress(work)) => waiting_for(work, changed).await,
                Err(Need::Lease(request)) => {
                    rounds += 1;
                    if self.acquire(base, request).await.is_none() {
                        break;
                    }
                }
                Err(Need::Handle(subtree, ino)) => {
                    // R61: the removal of the file goes on if the log waits for space.
                    let _ = self.sync_logs(&[subtree], Duration::ZERO).await;
                    Box::pin(self.register_open_files(subtree, vec![ino])).await;
                }
            }
        }
        Ok(None)
    }

    /// Runs an operation whose targets begin at the inodes `bases`.
    pub(super) async fn run(&self, bases: &[Ino], op: Op) -> Covered<Result<Answer>> {
        let mut retry = ReadRetry::of(bases[0]);
        let uncovered = |value| Covered { value, coverage: None };
        let LocalResult { answer, duties } = loop {
            let error = match self.locally(bases[0], |state| self.run_on_copy(state, bases[0], &op)).await {
                Ok(Some(local)) => break local,
                Ok(None) => match Box::pin(self.run_at_rank(bases, op.clone())).await {
                    Err(error) if is_read(&op) => error,
                    answer => return uncovered(answer),
                },
                Err(no_space) => return uncovered(Err(no_space.into())),
            };
            if let Err(error) = Box::pin(retry.pause_after(self, error)).await {
                return uncovered(Err(error));
            }
        };
        if let Some(ino) = duties.orphan {
            self.invalidate(Vec::new(), vec![ino.0]).await;
        }
        if duties.awaits_log {
            let subtree = self.lock().subtree_of(bases);
            // The change is made. If it waits for space, no other client can see it yet.
            let _ = Box::pin(self.sync_logs(&[subtree], Duration::ZERO)).await;
        }
        answer
    }

    /// Waits until the rank knows the inodes of an ordinary request, and returns the subtree of the first one.
    pub(super) async fn prepare_request(&self, bases: &[Ino], kind: RequestKind) -> Result<SubtreeId, NoSpace> {
        let mut subtrees = Vec::new();
        let mut exclusive = Vec::new();
        let dirty = {
            let mut state = self.lock();
            if kind == RequestKind::Change && state.buffers.waits_for_space() {
                return Err(NoSpace);
            }
            for base in bases {
                subtrees.push(state.subtree_of(&[*base]));
                if let Some(lease) = state.lease_of(*base).filter(|lease| lease.grant.exclusive) {
                    exclusive.push(Ino(lease.grant.dir));
                }
            }
            state.dirty_files_in(&exclusive)
        };
        if kind == RequestKind::Read && exclusive.is_empty() {
            return Ok(subtrees[0]);
        }
        // R61: the request recalls the exclusive leases, which would destroy changes that wait for space.
        self.write_back(&dirty, Duration::ZERO).await?;
        if self.sync_logs(&subtrees, Duration::ZERO).await.is_err()
            && (kind == RequestKind::Change || self.lock().has_unstored_changes(&exclusive))
        {
            return Err(NoSpace);
        }
        Ok(subtrees[0])
    }

    pub(super) async fn run_at_rank(&self, bases: &[Ino], op: Op) -> Result<Answer> {
        match &op {
            Op::Rename(request) => self.check_complete(bases[0], &request.caller, &request.from).await?,
            Op::Link(request) => self.check_complete(bases[0], &request.caller, &request.existing).await?,
            _ => {}
        }
        let change = if is_allowed_while_full(&op) { RequestKind::AllowedWhileFull } else { RequestKind::Change };
        let operation = Operation { op: Some(op) };
        let start = self.prepare_request(bases, if operation.is_read() { RequestKind::Read } else { change }).await?;
        let mut result =
            self.client().session().run(operation, Destination::Path(start), self.client().deadline()).await?;
        if let Some(attr) = attr_of(&mut result.answer) {
            self.lock().hints.put(Ino(attr.ino), result.subtree);
        }
        Ok(result.answer)
    }

    /// Waits until the data of a file that is about to get a new name are durable, and fails if they were lost (R41).
    async fn check_complete(&self, base: Ino, caller: &Option<Caller>, target: &Option<Target>) -> Result<()> {
        self.prepare_request(&[base], RequestKind::Change).await?;
        if self.lock().losses.is_empty() {
            return Ok(());
        }
        let stat = Op::Stat(StatRequest { caller: caller.clone(), target: target.clone(), follow: false });
        let ino = attr_of(&mut Box::pin(self.run_at_rank(&[base], stat)).await?).map_or(0, |attr| attr.ino);
        self.lock().losses.report(Ino(ino)).map_or(Ok(()), |errno| Err(lost_changes(errno)))
    }

    /// Runs an operation on the copy, and appends a change to the log.
    pub(super) fn run_on_copy(&self, state: &mut State, base: Ino, op: &Op) -> Result<LocalResult, Need> {
        let is_full = state.buffers.waits_for_space();
        if changes_size(op) && !is_full {
            self.check_written_back(state, base)?;
        } else if matches!(op, Op::SetAttr(_)) {
            self.seal(state, base);
        }
        let (entry, new_shard) = state.entry_for(base, op);
        let (outcome, mut access) = state.copy.decide(&entry);
        if let Outcome::Missing(fetches) = &outcome {
            return Err(fetches.first().and_then(acquire_for).map_or(Need::Rank, Need::Lease));
        }
        if let Some(dir) = access.changed.iter().find(|dir| state.leases.get(**dir).is_none()) {
            return Err(Need::Lease(pando_proto::mds::Acquire { ino: dir.0, ..Default::default() }));
        }
        access.read.append(&mut access.changed);
        let coverage = state.check_read(&access.read)?;
        state.check_lock_holder(&outcome)?;
        let (duties, new_dir) = match &outcome {
            // The copy does not know the size of the written data, so it may see no reason for a change.
            Outcome::Done(Done { change: None, result: Ok(_), .. })
                if changes_size(op) && state.buffers.contains(base) =>
            {
                return Err(Need::Space);
            }
            Outcome::Done(Done { change: None, .. }) => {
                return Ok(state.result_of(outcome, coverage, Duties::default()));
            }
            _ if is_full && !is_allowed_while_full(op) => return Err(Need::Space),
            Outcome::Done(Done { change: Some(change), .. }) if is_full => {
                let duties = state.check_inodes(change)?;
                // The checks come first, because the data are discarded for good.
                let subtree = state.check_change(&access.read)?;
                let place = state.prepare_change_while_full(subtree, op, change);
                let outcome = state.commit(subtree, &access.read, entry, outcome, place);
                state.send_log(subtree);
                return Ok(state.result_of(outcome, coverage, duties));
            }
            Outcome::Done(Done { change: Some(change), .. }) => {
                if self.seal_changed_files(state, op, change)? {
                    return self.run_on_copy(state, base, op);
                }
                (state.check_inodes(change)?, change.new_dir())
            }
            Outcome::NeedInos(_) | Outcome::TruncateFirst(..) => (Duties::default(), None),
            _ => return Err(Need::Rank),
        };
        let subtree = state.check_change(&access.read)?;
        if let (Outcome::NeedInos(_), Some(shard)) = (&outcome, new_shard) {
            return Err(state.request_inos(subtree, shard));
        }
        if let Some(dir) = new_dir {
            state.lease_new_dir(base, dir)?;
            access.read.push(dir);
        }
        let size_before = changes_size(op).then(|| state.copy.inode(base).map_or(0, |inode| inode.size));
        let outcome = state.commit(subtree, &access.read, entry, outcome, Place::Last);
        if let Some(size_before) = size_before {
            state.request_placement(subtree, base, size_before);
        }
        Ok(state.result_of(outcome, coverage, duties))
    }

    /// Orders a change after the buffered writes to its files (R41). Returns true if that has changed the copy.
    fn seal_changed_files(&self, state: &mut State, op: &Op, change: &Change) -> Result<bool, Need> {
        let before = state.last_batch;
        let is_file = |inode: &InodeRecord| inode.kind() == FileKind::File;
        for (ino, after) in change.inodes() {
            match op {
                Op::Lock(_) => {}
                Op::Rename(_) | Op::Link(_) if after.is_some_and(is_file) && state.losses.is_unreported(ino) => {
                    return Err(Need::Rank);
                }
                Op::Rename(_) | Op::Link(_) | Op::Unlink(_) => self.check_written_back(state, ino)?,
                _ => self.seal(state, ino),
            }
        }
        Ok(state.last_batch != before)
    }
}

impl State {
    /// Returns the entry for an operation, and the shard of the inode that it creates.
    fn entry_for(&self, base: Ino, op: &Op) -> (LogEntry, Option<ShardId>) {
        let operation = Operation { op: Some(op.clone()) };
        let lease = if operation.is_read() { None } else { self.lease_of(base) };
        let mut entry = LogEntry { action: Some(Action::Operation(operation)), ..LogEntry::default() };
        let Some(lease) = lease else { return (entry, None) };
        let shard = match op {
            Op::Mkdir(request) if lease.grant.spread_levels > 0 => {
                let shards = self.session.map.current().spread_shards();
                request.target.as_ref().map(|target| spread_shard(base, &target.path, shards))
            }
            Op::Mkdir(_) | Op::WriteFile(_) | Op::Mknod(_) | Op::Symlink(_) => Some(base.shard()),
            _ => None,
        };
        entry.now = self.session.clock.wall_nanos();
        entry.inline_limit = lease.grant.inline_limit;
        entry.new_ino = shard.and_then(|shard| self.log(lease.subtree)?.next_ino(shard)).unwrap_or(0);
        (entry, shard)
    }

    /// Discards the written data of a file that a change deletes while data wait for space. Returns the place of the
    /// change in the log: a delete that nothing in the log depends on frees its space at once (R61).
    fn prepare_change_while_full(&mut self, subtree: SubtreeId, op: &Op, change: &Change) -> Place {
        if !deletes_content(op) {
            return Place::Last;
        }
        let mut file = None;
        let mut is_independent = true;
        for (ino, after) in change.inodes() {
            if after.is_some_and(|inode| inode.kind() == FileKind::Directory) {
                // The delete may need a permission that a held entry gives.
                is_independent &= self.log(subtree).is_none_or(|log| !log.holds_change_of(ino));
                continue;
            }
            file = Some(ino);
            is_independent &=
                !self.copy.has_pending_change(ino) && self.log(subtree).is_none_or(|log| !log.holds_report_of(ino));
            match after {
                None if self.open.contains_key(&ino) && self.buffers.contains(ino) => {
                    self.lose_data(ino, &LossReason::RemovedWhileFull);
                    self.open.entry(ino).or_default().is_discarded = true;
                }
                Some(_) if matches!(op, Op::Unlink(_)) => {}
                _ => drop(self.discard_data(ino)),
            }
        }
        file.filter(|_| is_independent).map_or(Place::Last, Place::Ahead)
    }

    /// Leaves a conflict with the lock of a session that may have ended to the rank, which removes such a lock (R49).
    fn check_lock_holder(&self, outcome: &Outcome) -> Result<(), Need> {
        let Outcome::Done(Done { result: Ok(result), .. }) = outcome else { return Ok(()) };
        let Some(Answer::Lock(LockResponse { conflict: Some(lock) })) = &result.result else { return Ok(()) };
        let holder = ClientId(lock.client_id);
        let map = self.session.map.current();
        if map.covers_session(holder) && !map.session_has_ended(holder) { Ok(()) } else { Err(Need::Rank) }
    }

    /// Checks for effects of a change that reach beyond its leases.
    fn check_inodes(&mut self, change: &Change) -> Result<Duties, Need> {
        let mut duties = Duties::default();
        for (ino, after) in change.inodes() {
            let Some(after) = after else {
                match self.open.get(&ino).map(|open| open.handle.is_some()) {
                    Some(false) => return Err(Need::Handle(self.subtree_of(&[ino]), ino)),
                    Some(true) => duties = Duties { awaits_log: true, orphan: Some(ino) },
                    None => {}
                }
                continue;
            };
            let Some(before) = self.copy.inode(ino).filter(|inode| inode.kind() == FileKind::Directory) else {
                continue;
            };
            if (before.parent, before.inline_limit_plus_one) != (after.parent, after.inline_limit_plus_one) {
                return Err(Need::Rank);
            }
            // R16: a client with a route to a subtree below this directory causes no recall.
            let changes_routes =
                (&before.name, before.mode, before.uid, before.gid) != (&after.name, after.mode, after.uid, after.gid);
            duties.awaits_log |= changes_routes && after.nlink > 2 && self.session.map.current().subtrees.len() > 1;
        }
        Ok(duties)
    }

    /// Adds the exclusive lease on a directory that is about to be created (R35).
    fn lease_new_dir(&mut self, parent: Ino, dir: Ino) -> Result<(), Need> {
        let parent = *self.leases.get(parent).ok_or(Need::Rank)?;
        if self.leases.exclusive_count(parent.subtree) >= MAX_EXCLUSIVE_LEASES / 2 {
            return Err(Need::Progress("the end of older leases"));
        }
        let spread_levels = parent.grant.spread_levels.saturating_sub(1);
        self.leases.insert(Lease { grant: DirectoryLease { dir: dir.0, spread_levels, ..parent.grant }, ..parent });
        Ok(())
    }

    fn result_of(&mut self, outcome: Outcome, coverage: Option<Coverage>, duties: Duties) -> LocalResult {
        let answer = match outcome {
            Outcome::Done(done) => done.result.map(|result| result.result).map_err(Error::from),
            _ => Ok(None),
        };
        let mut value = answer.and_then(|answer| answer.ok_or_else(|| Error::protocol("records that disagree")));
        if let Some(attr) = value.as_mut().ok().and_then(attr_of) {
            self.buffers.apply_to(attr);
            self.copy.show(Ino(attr.ino));
        }
        LocalResult { answer: Covered { value, coverage }, duties }
    }
}
