//! Operations of a cache: each runs on the copy if the leases allow that, and else at the rank (R37).

use pando_mds_core::api::{Change, Done, Outcome};
use pando_mds_core::leases::{MAX_EXCLUSIVE_LEASES, acquire_for};
use pando_mds_core::spread_shard;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Attr, DirectoryLease, FileKind, InodeRecord, LogEntry, Operation, StatRequest, Target};
use pando_proto::{ClientId, Ino, ShardId, SubtreeId};

use super::state::{Lease, Need, State};
use super::{Cache, Coverage, Covered, lost_changes};
use crate::session::Destination;
use crate::{Error, Result};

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

fn changes_size(op: &Op) -> bool {
    matches!(op, Op::SetAttr(request) if request.size.is_some())
}

impl Cache {
    /// Runs an operation whose targets begin at the inodes `bases`.
    pub(super) async fn run(&self, bases: &[Ino], op: Op) -> Covered<Result<Answer>> {
        let local = self.locally(bases[0], |state| self.run_on_copy(state, bases[0], &op)).await;
        let Some(LocalResult { answer, duties }) = local else {
            return Covered { value: Box::pin(self.run_at_rank(bases, op)).await, coverage: None };
        };
        if let Some(ino) = duties.orphan {
            self.invalidate(Vec::new(), vec![ino.0]).await;
        }
        if duties.awaits_log {
            self.prepare_request(bases, true).await;
        }
        answer
    }

    /// Waits until the rank knows the inodes of an ordinary request, and returns the subtree of the first one. A change
    /// waits in any case, so that it does not become durable before earlier changes.
    pub(super) async fn prepare_request(&self, bases: &[Ino], is_change: bool) -> SubtreeId {
        let (subtrees, has_to_wait) = {
            let mut state = self.lock();
            let subtrees: Vec<_> = bases.iter().map(|base| state.subtree_of(&[*base])).collect();
            (subtrees, is_change || state.lease_of(bases[0]).is_some_and(|lease| lease.grant.exclusive))
        };
        if has_to_wait {
            self.sync_logs(&subtrees).await;
        }
        subtrees[0]
    }

    pub(super) async fn run_at_rank(&self, bases: &[Ino], op: Op) -> Result<Answer> {
        match &op {
            Op::Rename(request) => self.check_complete(bases[0], request.from.clone()).await?,
            Op::Link(request) => self.check_complete(bases[0], request.existing.clone()).await?,
            _ => {}
        }
        let operation = Operation { op: Some(op) };
        let start = self.prepare_request(bases, !operation.is_read()).await;
        let mut result =
            self.client().session().run(operation, Destination::Path(start), self.client().deadline()).await?;
        if let Some(attr) = attr_of(&mut result.answer) {
            self.lock().hints.put(Ino(attr.ino), result.subtree);
        }
        Ok(result.answer)
    }

    /// Waits until the data of a file that is about to get a new name are durable, and fails if they were lost (R41).
    async fn check_complete(&self, base: Ino, target: Option<Target>) -> Result<()> {
        let dirty: Vec<Ino> = {
            let state = self.lock();
            state
                .dirty
                .keys()
                .copied()
                .filter(|ino| *ino == base || state.copy.covering_dir(*ino) == Some(base))
                .collect()
        };
        self.write_back(&dirty).await;
        self.prepare_request(&[base], true).await;
        if !self.lock().has_had_losses {
            return Ok(());
        }
        let stat = Op::Stat(StatRequest { target, ..StatRequest::default() });
        let ino = attr_of(&mut Box::pin(self.run_at_rank(&[base], stat)).await?).map_or(0, |attr| attr.ino);
        self.lock().report_loss(Ino(ino)).map_or(Ok(()), |errno| Err(lost_changes(errno)))
    }

    /// Runs an operation on the copy, and appends a change to the log.
    pub(super) fn run_on_copy(&self, state: &mut State, base: Ino, op: &Op) -> Result<LocalResult, Need> {
        if changes_size(op) {
            self.check_written_back(state, base)?;
        } else if matches!(op, Op::SetAttr(_)) {
            self.seal(state, base);
        }
        let (entry, new_shard) = state.entry_for(base, op);
        let (outcome, mut access) = state.copy.decide(&entry);
        if let Outcome::Missing(fetches) = &outcome {
            return Err(fetches.first().and_then(acquire_for).map_or(Need::Rank, Need::Lease));
        }
        if let Some(dir) = access.changed.iter().find(|dir| !state.leases.contains_key(dir)) {
            return Err(Need::Lease(pando_proto::mds::Acquire { ino: dir.0, ..Default::default() }));
        }
        access.read.append(&mut access.changed);
        let coverage = state.check_read(&access.read)?;
        state.check_lock_holder(&outcome)?;
        let (duties, new_dir) = match &outcome {
            Outcome::Done(Done { change: None, .. }) => {
                return Ok(state.result_of(outcome, coverage, Duties::default()));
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
        }
        let outcome = state.commit(subtree, entry, outcome);
        if changes_size(op) {
            state.request_placement(subtree, base);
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
                Op::Rename(_) | Op::Link(_) if after.is_some_and(is_file) && state.has_unreported_loss(ino) => {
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
        entry.new_ino = shard.and_then(|shard| self.streams.get(&lease.subtree)?.log.next_ino(shard)).unwrap_or(0);
        (entry, shard)
    }

    /// Leaves a conflict with the lock of an ended session to the rank, which removes the lock (R49).
    fn check_lock_holder(&self, outcome: &Outcome) -> Result<(), Need> {
        if let Outcome::Done(Done { result: Ok(result), .. }) = outcome
            && let Some(Answer::Lock(answer)) = &result.result
            && answer
                .conflict
                .is_some_and(|lock| self.session.map.current().session_has_ended(ClientId(lock.client_id)))
        {
            return Err(Need::Rank);
        }
        Ok(())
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
        let parent = self.leases[&parent];
        let stream = self.streams.get_mut(&parent.subtree).ok_or(Need::Rank)?;
        if stream.exclusive_leases >= MAX_EXCLUSIVE_LEASES / 2 {
            return Err(Need::Progress);
        }
        stream.exclusive_leases += 1;
        let spread_levels = parent.grant.spread_levels.saturating_sub(1);
        self.leases
            .insert(dir, Lease { grant: DirectoryLease { dir: dir.0, spread_levels, ..parent.grant }, ..parent });
        Ok(())
    }

    fn result_of(&self, outcome: Outcome, coverage: Option<Coverage>, duties: Duties) -> LocalResult {
        let answer = match outcome {
            Outcome::Done(done) => done.result.map(|result| result.result).map_err(Error::from),
            _ => Ok(None),
        };
        let mut value = answer.and_then(|answer| answer.ok_or_else(|| Error::protocol("records that disagree")));
        if let Some(attr) = value.as_mut().ok().and_then(attr_of)
            && let Some(dirty) = self.dirty.get(&Ino(attr.ino))
        {
            dirty.apply_to(attr);
        }
        LocalResult { answer: Covered { value, coverage }, duties }
    }
}
