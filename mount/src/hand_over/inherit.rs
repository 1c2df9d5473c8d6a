//! The open files, locks and tables of an earlier process, from its crash records (R140).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::{FileHandle, LockOwner, RequestId};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use pando_client::internal::InheritedFile;
use pando_crash_records::Stored;
use pando_crash_records::kinds::{self, LockChange};

use crate::handles::files::{MountedFile, OpenMode};
use crate::handles::listing::Listing;
use crate::handles::lock_table::{Holder, lock_from_record};
use crate::kernel_cache::shown_numbers::ShownNumbers;
use crate::losses::{LOSS_CURE, LOSS_MESSAGE};
use crate::mounted::Mounted;
use crate::requests::call::Call;
use crate::requests::serve::dispatch;
use crate::snapshots::unopened::NO_HANDLE;

/// The session of locks that are lost. No real one has this id.
const LOST_LOCKS: u64 = u64::MAX;
/// Time between two checks whether a process that waits for a lock has got a signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

fn wanted_file(record: &kinds::OpenFile) -> InheritedFile {
    let mode = OpenMode::from_word(record.mode);
    let mut file = InheritedFile::default();
    file.ino = record.ino;
    file.caller.uid = record.uid;
    file.caller.gid = record.gid;
    file.is_writable = mode.writes;
    file.is_running = mode.executes;
    file.may_be_mapped = mode.has_claim;
    file
}

impl Mounted {
    /// Fills the tables. Returns the locks whose last change may be lost, for [`inherit_locks`](Self::inherit_locks).
    /// `sessions` are those of the machine soon after the end of the earlier process.
    pub async fn inherit(&mut self, accepts_loss: bool, sessions: BTreeSet<u32>) -> BTreeSet<LockChange> {
        let records = self.records.clone();
        let facts = self.facts.get();
        self.has_acls = facts.has_acls;
        if !facts.folds_numbers {
            self.numbers = ShownNumbers::Stored;
        }
        self.snapshots.unopened.is_in_use.store(facts.lacks_opens, Ordering::Relaxed);
        self.kernel.moved_dirs.lock().inherit();
        self.snapshots.nodes.inherit();
        self.snapshots.locks.inherit();
        if facts.shows_one_snapshot {
            self.snapshots.top = self.snapshots.nodes.get(facts.top).map(|top| top.path);
        }

        let (open_files, stored): (Vec<kinds::OpenFile>, Vec<_>) = records.adopt().into_iter().unzip();
        let inheritance =
            self.connection.last_cache().inherit(&Vec::from_iter(open_files.iter().map(wanted_file))).await;
        self.inherit_loss(inheritance.has_lost_changes, accepts_loss, sessions);
        let written = BTreeSet::from_iter(records.inherited::<kinds::Request>().iter().map(|it| it.written_ino));
        for (stored, file) in stored.into_iter().zip(inheritance.files) {
            let kinds::OpenFile { handle, ino, mode, .. } = stored.get();
            // The kernel turns the failure of a later piece into a short write, and the program would append that again.
            let is_cut = written.contains(&ino) && OpenMode::from_word(mode).appends;
            let lacks_content = inheritance.lost_contents.contains(&ino);
            if lacks_content {
                tracing::error!(
                    ino,
                    "an open file without a name has lost writes, and gives EIO: start its program again"
                );
            }
            stored.update(|record| {
                record.predates_loss = inheritance.has_lost_changes || is_cut || record.predates_loss && !accepts_loss;
                record.lacks_content |= lacks_content;
                if inheritance.lost_locks.contains(&ino) && record.locked_in != 0 {
                    record.locked_in = LOST_LOCKS;
                }
            });
            let record = stored.get();
            if record.lacks_content {
                self.aftermath.lost_contents.insert(ino);
            }
            let open = MountedFile::inherit(file, &record);
            if open.mode.uses_pages {
                self.kernel.pages(|pages| pages.inherit_open(ino, true));
            }
            self.files.add(FileHandle(handle), open, stored);
        }
        for (kinds::OpenDirectory { handle, ino, parent, is_cached, is_small }, stored) in records.adopt() {
            if is_cached {
                self.kernel.pages(|pages| pages.inherit_open(ino, false));
            }
            self.directories.add(FileHandle(handle), Listing::new(is_cached, is_small, parent).into(), stored);
        }
        self.kernel.pages(crate::kernel_cache::pages::Pages::inherit);
        inheritance.doubtful_locks
    }

    /// Takes over an earlier loss unless it is accepted, and adds that of the last process.
    fn inherit_loss(&self, has_lost_changes: bool, accepts_loss: bool, mut sessions: BTreeSet<u32>) {
        let records = &self.records;
        let losses = &self.aftermath.losses;
        let mut crash_time = None;
        let mut stopped = Vec::new();
        let mut untold = Vec::new();
        let mut damaged = Vec::new();
        if !accepts_loss {
            stopped.extend(records.inherited::<kinds::StoppedSession>().iter().map(|found| found.session));
            untold.extend(records.inherited::<kinds::UntoldSession>().iter().map(|found| found.session));
            damaged.extend(records.inherited::<kinds::Damaged>().iter().map(|found| found.ino));
            if let Some(last) = records.inherited::<kinds::Loss>().into_iter().max_by_key(|it| it.time) {
                crash_time = Some(last.time);
                // Release 0.5 has recorded no sessions, so its loss stops only the earlier processes.
                if !has_lost_changes {
                    sessions = last.sessions.into_iter().collect();
                }
            }
        }
        if accepts_loss && !has_lost_changes {
            let _ = self.connection.last_cache().report_losses();
        }
        if has_lost_changes {
            let effect = "these give EIO, and so do all changes from the present sessions of this machine";
            tracing::error!(dir = ?self.place, "after the death of its process, {LOSS_MESSAGE}; {effect}: {LOSS_CURE}");
            crash_time = Some(self.facts.get().last_activity);
            let changes = records.inherited::<kinds::Change>();
            damaged.extend(changes.iter().flat_map(|it| [it.ino, it.first_dir, it.second_dir]).filter(|ino| *ino != 0));
        }
        if let Some(time) = crash_time {
            losses.add_crash(time, sessions);
        }
        if !stopped.is_empty() || !damaged.is_empty() || !untold.is_empty() {
            losses.add_untold(untold);
            losses.add(stopped, damaged);
        }
    }

    /// Takes over the holders of locks. Releases the locks that no open file relies on.
    pub async fn inherit_locks(self: &Arc<Self>, doubtful: BTreeSet<LockChange>) {
        let mut to_release = doubtful.clone();
        for (kinds::LockHolder { lock, handle }, stored) in self.records.adopt() {
            let LockChange { ino, owner, is_flock } = lock;
            let holder = Holder { owner: LockOwner(owner), is_flock, handle: FileHandle(handle) };
            match self.files.get(holder.handle) {
                Some(_) if !doubtful.contains(&lock) => {}
                // Another machine may have had the lock meanwhile, so it is not taken again.
                Some(open) if open.has_locks() => {
                    tracing::error!(
                        ino,
                        "a lock was not confirmed yet, so its file gives EIO: start its program again"
                    );
                    self.files.set_locked_in(holder.handle, LOST_LOCKS);
                }
                _ => {
                    to_release.insert(lock);
                    continue;
                }
            }
            self.locks.get_or_add(ino).holders.lock().await.push((holder, stored));
        }
        let release = async |LockChange { ino, owner, is_flock }| {
            let holder = Holder { owner: LockOwner(owner), is_flock, handle: NO_HANDLE };
            self.locks.get_or_add(ino).holders.lock().await.push((holder, Stored::default()));
            Call::continued(Arc::clone(self), RequestId(0), 0, ino).release_locks(move |other| *other == holder).await;
        };
        join_all(to_release.into_iter().map(release)).await;
    }

    /// Takes over the appends that await their last piece.
    pub fn inherit_appends(&self) {
        for append in self.records.inherited::<kinds::Append>() {
            let handle = FileHandle(append.handle);
            if let Some((open, file)) = self.files.get(handle).zip(self.files.record(handle)) {
                open.inherit_append(append, self.records.add(&kinds::Change { ino: file.ino, ..Default::default() }));
            }
        }
    }

    /// Goes on with the requests that wait for locks, on a kernel that does not send them again.
    pub fn continue_lock_waits(self: &Arc<Self>) {
        for (kinds::LockWait { request: id, thread, ino, wanted }, stored) in self.records.adopt() {
            if self.waiting.lock().contains_key(&RequestId(id)) {
                continue;
            }
            self.waiting.lock().insert(RequestId(id), tokio::sync::watch::Sender::new(false));
            let call = Call::continued(Arc::clone(self), RequestId(id), thread, ino);
            let records = (stored, self.records.add(&kinds::Request { id, ..Default::default() }));
            let (handle, lock) = lock_from_record(wanted);
            let mount = Arc::clone(self);
            pando_rpc::spawn(async move {
                let mut locking = dispatch!(call.set_lock(handle, lock, true));
                let outcome = loop {
                    match tokio::time::timeout(SIGNAL_CHECK_INTERVAL, &mut locking).await {
                        Ok(outcome) => break outcome,
                        // fuser drops the interrupts of requests that it has not read.
                        Err(_) if mount.processes.has_signal(thread) => mount.interrupt(RequestId(id)),
                        Err(_) => {}
                    }
                };
                mount.waiting.lock().remove(&RequestId(id));
                if let Some(connection) = mount.device.get() {
                    crate::hand_over::device::answer(connection, id, outcome);
                }
                drop(records);
            });
        }
    }
}
