//! Leases on single files (R28, R35).
//!
//! When the cache has to give up a directory, it keeps the files that programs are writing there. An entry of the log
//! separates each of them from the directory, and gives the cache an exclusive lease on it. So the buffers stay in memory,
//! and later writes need no turn in the directory.

use std::time::Duration;

use pando_cluster_map::Feature;
use pando_mds_core::api::{Done, Fetch, Outcome};
use pando_mds_core::leases::MAX_EXCLUSIVE_LEASES;
use pando_mds_core::records::Key;
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{DirectoryLease, LogEntry, Operation};

use super::CacheState;
use super::commit::Place;
use super::give_back::EXCLUSIVE_IDLE_TIME;
use super::parts::leases::Lease;
use super::turns::TRANSACTION_TIME;

/// Files that one recall separates. Their entries do not wait for room in the log.
const MAX_SEPARATED_FILES: usize = 256;

impl CacheState {
    /// Notes that a program begins to write an open file.
    pub(super) fn note_writing(&mut self, ino: Ino) {
        let now = self.now();
        if let Some(open) = self.open.get_mut(&ino) {
            open.written_at = Some(now);
        }
        // A recall looks only among the inodes that were shown under the lease.
        self.copy.show(ino);
    }

    /// Keeps the files that are being written under exclusive leases which are about to end.
    pub(super) fn separate_written_files(&mut self, dirs: &[Ino]) {
        let now = self.now();
        let is_within = |time: Option<Duration>, span| time.is_some_and(|time| now < time + span);
        let is_being_written = |ino: &Ino| {
            let Some(open) = self.open.get(ino) else { return false };
            // R67: transactions under file locks also need the directory, for their journals.
            (self.buffers.contains(*ino) || is_within(open.written_at, EXCLUSIVE_IDLE_TIME))
                && !is_within(open.locked_at, TRANSACTION_TIME)
        };
        let files: Vec<Ino> = self.inodes_in(dirs).filter(is_being_written).take(MAX_SEPARATED_FILES).collect();
        for ino in files {
            self.separate_file(ino);
        }
    }

    /// Separates a file before an ordinary write to it, which then recalls only the lease on the file (R34).
    pub(super) fn separate_before_request(&mut self, ino: Ino, lease: &Lease) {
        // The rank may have ended a recalled lease before it gets the entry.
        if !self.leases.is_recalled(Ino(lease.grant.dir)) {
            self.separate_file(ino);
        }
    }

    /// Gives a file a lease of its own, if an exclusive lease on its directory covers it.
    fn separate_file(&mut self, ino: Ino) {
        let Some(parent) = self.lease_of(ino).filter(|lease| lease.grant.exclusive) else { return };
        let has_lease = self.leases.get(ino).is_some() || self.leases.is_recalled(ino);
        if has_lease
            || self.buffers.waits_for_space()
            || self.leases.exclusive_count(parent.subtree) >= MAX_EXCLUSIVE_LEASES / 4
            || !self.map.current().supports(Feature::FileLeases)
        {
            return;
        }
        let entry = LogEntry { action: Some(Action::LeaseFile(ino.0)), ..LogEntry::default() };
        let mut outcome = self.copy.decide(&entry);
        if !matches!(outcome, Outcome::Done(Done { result: Ok(_), .. })) {
            return;
        }
        let grant = DirectoryLease { dir: ino.0, is_of_file: true, ..parent.grant };
        // The cache may remember an earlier lease on the file.
        self.leases.remove(ino);
        self.leases
            .insert(Lease { last_batch_before: self.last_batch, ..Lease::new(parent.subtree, grant, self.now()) });
        self.copy.separate_file(ino);
        self.commit(parent.subtree, &[Ino(parent.grant.dir), ino], entry, &mut outcome, Place::Last);
    }

    /// Returns true if the cache has a lease on a single file with this number.
    pub fn has_file_lease(&self, ino: Ino) -> bool {
        self.leases.get(ino).is_some_and(|lease| lease.grant.is_of_file)
    }

    /// Returns the separate files in these directories that have written data.
    pub(super) fn dirty_separate_files_in(&self, dirs: &[Ino]) -> impl Iterator<Item = Ino> {
        let is_below = |ino: Ino| self.parent_of(ino).is_some_and(|dir| dirs.contains(&dir));
        self.buffers.files().filter(move |ino| self.has_file_lease(*ino) && is_below(*ino))
    }

    /// Returns true for an unlink in a directory in which the data of a separate file wait for space. It may succeed only
    /// under a lease on the directory, because the cache declines the recall of the file (R61).
    pub fn is_unlink_beside_waiting_data(&self, dirs: &[Ino], op: &Op) -> bool {
        matches!(op, Op::Unlink(_))
            && self.buffers.waits_for_space()
            && self.dirty_separate_files_in(dirs).next().is_some()
    }

    /// Returns the file that a lookup in a leased directory leads to, if the rank has denied only the lease on that file.
    /// A request by its number does not disturb the leases on the directory, as one by its name would.
    pub fn denied_file(&mut self, dir: Ino, op: &Op) -> Option<Ino> {
        let Op::Stat(request) = op else { return None };
        let name = &request.target.as_ref()?.path;
        let operation = Operation { op: Some(op.clone()) };
        let entry = LogEntry { action: Some(Action::Operation(operation)), ..LogEntry::default() };
        let Outcome::Missing(fetches) = self.copy.decide(&entry) else { return None };
        let [Fetch::Record(Key::Inode(file))] = fetches[..] else { return None };
        let is_file = file != dir && self.copy.child_dir(dir, name).is_none();
        if !is_file || !self.leases.is_denied(file, false, self.now()) || self.check_read(&[dir]).is_err() {
            return None;
        }
        if self.named_subtree(file).is_none() {
            let subtree = self.subtree_of(&[dir]);
            self.note_subtree(file, subtree);
        }
        Some(file)
    }
}
