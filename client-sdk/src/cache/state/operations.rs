//! Operations on the copy (R37), and the order of ordinary requests after the changes of the cache.

use pando_cluster_map::settings::MAX_LOCKS_PER_USER;
use pando_crash_records::kinds::ScratchWrites;
use pando_mds_core::api::{Change, Done, Outcome};
use pando_mds_core::leases::{Access, LeasedCopy, MAX_EXCLUSIVE_LEASES, acquire_for};
use pando_mds_core::spread_shard;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{
    Acquire, Attr, DirectoryLease, FileKind, InodeRecord, LockResponse, LogEntry, Operation, OperationResult,
    RenameRequest, Xattr,
};
use pando_proto::{ClientId, Ino, ShardId, SubtreeId, acl};

use super::CacheState;
use super::commit::Place;
use super::parts::leases::{Lease, Turn};
use super::parts::losses::LossReason;
use super::parts::mappings::is_claim;
use crate::cache::types::{Coverage, Covered, Need, NoSpace};
use crate::{Error, Result};

/// The relation of an ordinary request to the changes that the cache has not stored yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cache) enum RequestKind {
    /// The request only needs the rank to know its inodes.
    Read,
    /// The request must not become durable before earlier changes.
    Change,
    /// The request is a change that is allowed on a full cluster. It overtakes changes that wait for space (R61).
    AllowedWhileFull,
}

/// Result of an operation on the copy.
pub(in crate::cache) struct LocalResult {
    pub answer: Covered<Result<Answer>>,
    pub duties: Duties,
}

/// Work that has to be done before a change returns.
#[derive(Default)]
pub(in crate::cache) struct Duties {
    /// The rank has to run the change first.
    pub awaits_log: bool,
    /// An open file has lost its last name, so that no lease covers it any more.
    pub orphan: Option<Ino>,
    /// No other session has seen that file (R94).
    pub is_unseen: bool,
}

/// The changes of the cache that an ordinary request may have to wait for.
#[derive(Default)]
pub(in crate::cache) struct RequestPlan {
    /// The subtree of each inode of the request.
    pub subtrees: Vec<SubtreeId>,
    /// The directories of these inodes on which the cache has exclusive leases.
    pub exclusive: Vec<Ino>,
    /// The files in these directories that have written data.
    pub dirty: Vec<Ino>,
}

/// Returns the attributes in an answer.
pub(in crate::cache) fn attr_of(answer: &mut Answer) -> Option<&mut Attr> {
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

fn access_acl(inode: &InodeRecord) -> Option<&Xattr> {
    inode.xattrs.iter().find(|xattr| xattr.name == acl::ACCESS_XATTR)
}

/// Under a quota, a log extends a file by at most so many bytes without data.
const MAX_UNCHECKED_GROWTH: u64 = 1 << 20;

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
pub(in crate::cache) fn is_allowed_while_full(op: &Op) -> bool {
    deletes_content(op) || matches!(op, Op::Rmdir(_) | Op::Lock(_))
}

/// Returns true for a delete that a trash keeps also in a full cluster. It frees nothing, and the rank may refuse it (I9).
fn enters_trash(map: &pando_cluster_map::ClusterMap, subtree: SubtreeId, op: &Op) -> bool {
    let trash = map.successor(subtree).and_then(|subtree| map.trash_over(subtree));
    matches!(op, Op::Unlink(_) | Op::Rmdir(_)) && trash.is_some_and(|(id, _)| !map.subtrees[&id].trash_expires_early)
}

impl CacheState {
    /// Runs an operation on the copy, and appends a change to the log.
    pub fn run_on_copy(&mut self, base: Ino, op: &Op) -> Result<LocalResult, Need> {
        // R101: the rank knows best whether ACLs are allowed, and has the error for the caller.
        if matches!(op, Op::SetXattr(request) if acl::XATTRS.contains(&&request.name[..]))
            && !self.map.current().allows_acls()
        {
            return Err(Need::Rank);
        }
        if self.may_pass_quota(base, op) || self.may_move_directory(op) {
            return Err(Need::Rank);
        }
        let is_full = self.buffers.waits_for_space();
        // R41: a truncate waits for the written data of its file. Other attributes only follow them in the log, so
        // that sealing does not overwrite a modification time that the caller sets.
        if changes_size(op) && !is_full {
            self.check_written_back(base)?;
        } else if matches!(op, Op::SetAttr(_)) {
            self.seal(base);
        }
        // The copy decides first, and changes nothing. Only the decision shows which leases the operation needs.
        let (entry, new_shard) = self.entry_for(base, op);
        let mut outcome = self.copy.decide(&entry);
        if let Outcome::Missing(fetches) = &outcome {
            let request = fetches.first().and_then(acquire_for).filter(|_| !self.is_scratch(base)).ok_or(Need::Rank)?;
            self.plan_after_missed_directory(base, op, &request);
            return Err(Need::Lease(request));
        }
        let Access { read: mut dirs, changed, .. } = self.copy.access(&outcome);
        for &dir in &changed {
            if self.leases.get(dir).is_none() {
                return Err(Need::Lease(Acquire { ino: dir.0, ..Acquire::default() }));
            }
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }
        let coverage = self.check_read(&dirs)?;
        self.check_lock_holder(&outcome)?;
        let (duties, new_dir) = match &outcome {
            // The copy does not know the size of the written data, so it may see no reason for a change.
            Outcome::Done(Done { change: None, result: Ok(_), .. })
                if changes_size(op) && self.buffers.contains(base) =>
            {
                return Err(Need::Space);
            }
            // Reads, and operations that fail or change nothing, need no exclusive lease.
            Outcome::Done(Done { change: None, .. }) => {
                self.note_entered(base, op);
                return Ok(self.result_of(outcome, coverage, Duties::default()));
            }
            _ if is_full
                && (!is_allowed_while_full(op) || enters_trash(&self.map.current(), self.subtree_of(&[base]), op)) =>
            {
                return Err(Need::Space);
            }
            Outcome::Done(Done { change: Some(change), .. }) if is_full => {
                let duties = self.check_inodes(change)?;
                // The checks come first, because the data are discarded for good.
                let subtree = self.check_change(&dirs)?;
                let place = self.prepare_change_while_full(subtree, op, change);
                self.commit(subtree, &dirs, entry, &mut outcome, place);
                self.send_log(subtree);
                return Ok(self.result_of(outcome, coverage, duties));
            }
            Outcome::Done(Done { change: Some(change), .. }) => {
                // A decision from before the sealing would overwrite the new records of these files.
                if self.seal_changed_files(op, change)? {
                    return self.run_on_copy(base, op);
                }
                (self.check_inodes(change)?, change.new_dir())
            }
            // These outcomes need the exclusive leases too, and are handled below.
            Outcome::NeedInos(_) | Outcome::TruncateFirst(..) => (Duties::default(), None),
            // All other outcomes need the rank, for example a spill or a change of several subtrees.
            _ => return Err(Need::Rank),
        };
        let checked = self.check_change(&dirs);
        if let Err(Need::Lease(request)) = &checked {
            self.plan_after_missed_removal(op, request);
        }
        let subtree = checked?;
        if let (Outcome::NeedInos(_), Some(shard)) = (&outcome, new_shard) {
            return Err(self.request_inos(subtree, shard));
        }
        if let Some(dir) = new_dir {
            self.lease_new_dir(base, dir)?;
            dirs.push(dir);
        }
        let size_before = changes_size(op).then(|| self.copy.inode(base).map_or(0, |inode| inode.size));
        self.commit(subtree, &dirs, entry, &mut outcome, Place::Last);
        // R22: a truncate may raise the generation of the objects, which the cache has to learn from the rank.
        if let Some(size_before) = size_before {
            self.request_placement(subtree, base, size_before);
        }
        if matches!(op, Op::Lock(request) if !request.lock.as_ref().is_some_and(is_claim)) {
            // R168: the locks of a program outlast a cut of its mount, so its claim has to outlast that too.
            self.store_claim(base);
            self.note_lock_change(base);
        }
        Ok(self.result_of(outcome, coverage, duties))
    }

    /// Returns true if an operation gives a file a much larger size under a quota, which only the rank can refuse (R97).
    fn may_pass_quota(&mut self, base: Ino, op: &Op) -> bool {
        let Op::SetAttr(request) = op else { return false };
        let before = self.copy.inode(base).map_or(0, |inode| inode.size);
        if request.size.is_none_or(|size| size.saturating_sub(before) <= MAX_UNCHECKED_GROWTH) {
            return false;
        }
        let map = self.map.current();
        let subtree = map.successor(self.subtree_of(&[base]));
        subtree.is_some_and(|subtree| {
            map.quotas_over(subtree).any(|(_, it)| it.quota.bytes > 0 || it.quota.unnamed_bytes > 0)
        })
    }

    /// Returns true if a rename between two directories names a directory. Only the rank can check that for a cycle
    /// (R37): the copy may have old parents, of kept directories (R68) and of the roots of subtrees.
    fn may_move_directory(&self, op: &Op) -> bool {
        let Op::Rename(RenameRequest { from: Some(from), to: Some(to), .. }) = op else { return false };
        from.base != to.base && [from, to].iter().any(|name| self.copy.child_dir(Ino(name.base), &name.path).is_some())
    }

    /// Orders a change after the buffered writes to its files (R41). Returns true if that has changed the copy.
    fn seal_changed_files(&mut self, op: &Op, change: &Change) -> Result<bool, Need> {
        let before = self.last_batch;
        let is_file = |inode: &InodeRecord| inode.kind() == FileKind::File;
        for (ino, after) in change.inodes() {
            // R94: another session may find the file in its new directory.
            if let (Op::Rename(_) | Op::Link(_), Some(open)) = (op, self.open.get_mut(&ino)) {
                open.created_by = None;
            }
            match op {
                Op::Lock(_) => {}
                // A file with lost data must not get a new name unnoticed. The ordinary request reports the loss.
                Op::Rename(_) | Op::Link(_) if after.is_some_and(is_file) && self.losses.is_unreported(ino) => {
                    return Err(Need::Rank);
                }
                Op::Rename(_) | Op::Link(_) | Op::Unlink(_) => self.check_written_back(ino)?,
                _ => self.seal(ino),
            }
        }
        Ok(self.last_batch != before)
    }

    /// Returns the entry for an operation, and the shard of the inode that it creates.
    fn entry_for(&self, base: Ino, op: &Op) -> (LogEntry, Option<ShardId>) {
        let operation = Operation { op: Some(op.clone()) };
        let lease = if operation.is_read() { None } else { self.lease_of(base) };
        let mut entry = LogEntry { action: Some(Action::Operation(operation)), ..LogEntry::default() };
        let Some(lease) = lease else { return (entry, None) };
        let placement = self.log(lease.subtree).map(|log| log.shard_placement());
        let shard = match op {
            Op::Mkdir(request) => {
                let hashed = request.target.as_ref().filter(|_| lease.grant.spread_levels > 0);
                let hashed = hashed.map(|target| spread_shard(base, &target.path, self.map.current().spread_shards()));
                Some(placement.map_or(hashed.unwrap_or(base.shard()), |placement| placement.of_directory(base, hashed)))
            }
            Op::WriteFile(_) | Op::Mknod(_) | Op::Symlink(_) => {
                Some(placement.map_or(base.shard(), |placement| placement.avoid_crowded(base.shard())))
            }
            _ => None,
        };
        // R38: the entry carries these values, so that the rank gets the same result as the copy.
        entry.now = self.clock.wall_nanos();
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
                // The file stays open without its data, so its later reads and writes have to fail.
                None if self.open.contains_key(&ino) && self.buffers.contains(ino) => {
                    self.lose_data(ino, &LossReason::RemovedWhileFull);
                    let record = self.unstored.crash_records.add(&ScratchWrites { ino: ino.0 });
                    self.open.entry(ino).or_default().discarded = Some(record);
                }
                // The file has a further name, and keeps its data.
                Some(_) if matches!(op, Op::Unlink(_)) => {}
                _ => {
                    self.discard_data(ino);
                }
            }
        }
        file.filter(|_| is_independent).map_or(Place::Last, Place::Ahead)
    }

    /// Leaves a conflict with the lock of a session that may have ended to the rank, which removes such a lock (R49).
    fn check_lock_holder(&self, outcome: &Outcome) -> Result<(), Need> {
        let Outcome::Done(Done { result: Ok(result), .. }) = outcome else { return Ok(()) };
        let Some(Answer::Lock(LockResponse { conflict: Some(lock) })) = &result.result else { return Ok(()) };
        let holder = ClientId(lock.client_id);
        let map = self.map.current();
        if map.covers_session(holder) && !map.session_has_ended(holder) { Ok(()) } else { Err(Need::Rank) }
    }

    /// Checks for effects of a change that reach beyond its leases.
    fn check_inodes(&mut self, change: &Change) -> Result<Duties, Need> {
        let mut duties = Duties::default();
        for (ino, after) in change.inodes() {
            let Some(after) = after else {
                // R33: an open file needs a handle before it loses its last name.
                match self.open.get(&ino).map(|open| open.has_handle) {
                    Some(false) => return Err(Need::Handle(self.subtree_of(&[ino]), ino)),
                    Some(true) => {
                        duties = Duties { awaits_log: true, orphan: Some(ino), is_unseen: self.is_unseen(ino) }
                    }
                    None => {}
                }
                continue;
            };
            // R88: only the rank knows which locks belong to the user of this session.
            if !after.locks.is_empty() && after.locks.len() as u64 > self.map.current().setting_u64(MAX_LOCKS_PER_USER)
            {
                return Err(Need::Rank);
            }
            let Some(before) = self.copy.inode(ino).filter(|inode| inode.kind() == FileKind::Directory) else {
                continue;
            };
            // R37: the rename of a directory to another parent, and a new inline limit, are ordinary requests.
            if (before.parent, before.inline_limit_plus_one) != (after.parent, after.inline_limit_plus_one) {
                return Err(Need::Rank);
            }
            // R16: a client with a route to a subtree below this directory causes no recall.
            let changes_routes = (&before.name, before.mode, before.uid, before.gid)
                != (&after.name, after.mode, after.uid, after.gid)
                || access_acl(&before) != access_acl(after);
            duties.awaits_log |= changes_routes && after.nlink > 2 && self.map.current().subtrees.len() > 1;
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
        let grant = DirectoryLease { dir: dir.0, spread_levels, ..parent.grant };
        self.leases.insert(Lease { grant, turn: Turn::default(), ..parent });
        Ok(())
    }

    fn result_of(&mut self, outcome: Outcome, coverage: Option<Coverage>, duties: Duties) -> LocalResult {
        let mut value = match outcome {
            Outcome::Done(Done { result: Ok(OperationResult { result: Some(answer) }), .. }) => Ok(answer),
            Outcome::Done(Done { result: Err(error), .. }) => Err(error.into()),
            _ => Err(Error::protocol("records that disagree")),
        };
        if let Some(attr) = value.as_mut().ok().and_then(attr_of) {
            self.buffers.apply_to(attr);
            self.copy.show(Ino(attr.ino));
        }
        LocalResult { answer: Covered { value, coverage }, duties }
    }

    /// Returns the attributes of a regular file whose first name is this entry, if a lease covers them.
    pub fn find_listed(&mut self, dir: Ino, name: &[u8], ino: Ino) -> Option<Covered<Attr>> {
        let inode = self.copy.inode(ino)?;
        if inode.kind() != FileKind::File || inode.dead || inode.parent != dir.0 || inode.name != name {
            return None;
        }
        let coverage = self.check_read(&[dir, self.copy.covering_dir(ino)?]).ok()?;
        // R68: a recall invalidates only the inodes that were shown under the lease.
        self.copy.show(ino);
        let mut attr = LeasedCopy::attr(ino, &inode);
        self.buffers.apply_to(&mut attr);
        Some(Covered { value: attr, coverage })
    }

    /// Returns true if an entry that is not durable has removed the last name of an inode.
    pub fn is_removed(&self, ino: Ino) -> bool {
        self.copy.has_pending_change(ino) && self.copy.covering_dir(ino).is_none()
    }

    /// Returns the changes that an ordinary request about the inodes `bases` may have to wait for.
    pub fn plan_request(&mut self, bases: &[Ino], kind: RequestKind) -> Result<RequestPlan, NoSpace> {
        if kind == RequestKind::Change && self.buffers.waits_for_space() {
            return Err(NoSpace);
        }
        let mut plan = RequestPlan::default();
        for base in bases {
            plan.subtrees.push(self.subtree_of(&[*base]));
            if let Some(lease) = self.lease_of(*base).filter(|lease| lease.grant.exclusive) {
                plan.exclusive.push(Ino(lease.grant.dir));
            }
        }
        plan.dirty = self.dirty_files_in(&plan.exclusive);
        // R41: the request may give a separate file a new name, and has to learn first if its data were lost.
        if kind == RequestKind::Change {
            plan.dirty.extend(self.dirty_separate_files_in(bases));
        }
        Ok(plan)
    }
}
