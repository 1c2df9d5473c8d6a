//! The open files, locks and tables of an earlier process, from its notes (R140).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::{FileHandle, LockOwner, RequestId};
use futures_util::future::join_all;
use pando_client::InheritedFile;
use pando_notes::{Kind, Note};

use crate::hand_over::crash::{LOSS_MESSAGE, Loss};
use crate::hand_over::facts::Fact;
use crate::handles::files::{FileWord, MountedFile, OpenMode};
use crate::handles::listing::Listing;
use crate::handles::lock_table::{Holder, lock_from_words};
use crate::mounted::Mounted;
use crate::requests::call::Call;
use crate::snapshots::unopened::NO_HANDLE;

/// The session of locks that are lost. No real one has this id.
const LOST_LOCKS: u64 = u64::MAX;
/// Time between two checks whether a process that waits for a lock has got a signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

fn word(note: &Note, word: FileWord) -> u64 {
    note.get(word as usize)
}

fn wanted_file(note: &Note) -> InheritedFile {
    let mode = OpenMode::from_word(word(note, FileWord::Mode));
    let mut file = InheritedFile::default();
    file.ino = word(note, FileWord::Ino);
    file.caller.uid = word(note, FileWord::Uid) as u32;
    file.caller.gid = word(note, FileWord::Gid) as u32;
    file.is_writable = mode.writes;
    file.is_running = mode.executes;
    file
}

impl Mounted {
    /// Fills the tables. Returns the locks whose last change may be lost, for [`inherit_locks`](Self::inherit_locks).
    /// `sessions` are those of the machine soon after the end of the earlier process.
    pub async fn inherit(&mut self, accepts_loss: bool, sessions: BTreeSet<u32>) -> BTreeSet<[u64; 3]> {
        let notes = self.notes.clone();
        self.has_acls = self.facts.holds(Fact::HasAcls);
        self.unopened.is_in_use.store(self.facts.holds(Fact::LacksOpens), Ordering::Relaxed);
        self.kernel.moved_dirs.lock().inherit();
        self.snapshot_nodes.inherit();
        self.snapshot_locks.inherit();
        let top = self.snapshot_nodes.get(self.facts.get(Fact::Top));
        self.one_snapshot = top.filter(|_| self.facts.holds(Fact::ShowsOneSnapshot)).map(|top| top.path);

        let file_notes: Vec<Note> = notes.inherited(Kind::OpenFile).into_iter().map(|found| found.keep()).collect();
        let inheritance =
            self.connection.last_cache().inherit(&Vec::from_iter(file_notes.iter().map(wanted_file))).await;
        self.inherit_loss(inheritance.has_lost_changes, accepts_loss, sessions);
        let written: BTreeSet<u64> = notes.inherited(Kind::Request).iter().map(|found| found.words::<2>()[1]).collect();
        for (note, file) in file_notes.into_iter().zip(inheritance.files) {
            let ino = word(&note, FileWord::Ino);
            // The kernel turns the failure of a later piece into a short write, and the program would append that again.
            let is_cut = written.contains(&ino) && OpenMode::from_word(word(&note, FileWord::Mode)).appends;
            if inheritance.has_lost_changes || is_cut {
                note.set(FileWord::PredatesLoss as usize, 1);
            } else if accepts_loss {
                note.set(FileWord::PredatesLoss as usize, 0);
            }
            if inheritance.lost_contents.contains(&ino) {
                tracing::error!(
                    ino,
                    "an open file without a name has lost writes, and gives EIO: start its program again"
                );
                note.set(FileWord::LacksContent as usize, 1);
            }
            if inheritance.lost_locks.contains(&ino) && word(&note, FileWord::LockedIn) != 0 {
                note.set(FileWord::LockedIn as usize, LOST_LOCKS);
            }
            let open = MountedFile::inherit(file, &note);
            self.aftermath.lost_contents.extend(open.lacks_content.then_some(ino));
            if open.mode.uses_pages {
                self.kernel.pages(|pages| pages.inherit_open(ino, true));
            }
            self.files.add(FileHandle(word(&note, FileWord::Handle)), open, note);
        }
        for found in notes.inherited(Kind::OpenDirectory) {
            let [handle, ino, parent, is_cached, is_small] = found.words();
            if is_cached != 0 {
                self.kernel.pages(|pages| pages.inherit_open(ino, false));
            }
            let listing = Listing::new(is_cached != 0, is_small != 0, parent);
            self.directories.add(FileHandle(handle), listing.into(), found.keep());
        }
        self.kernel.pages(crate::kernel_cache::pages::Pages::inherit);
        inheritance.doubtful_locks
    }

    /// Takes over an earlier loss unless it is accepted, and adds that of the last process.
    fn inherit_loss(&mut self, has_lost_changes: bool, accepts_loss: bool, mut sessions: BTreeSet<u32>) {
        let notes = &self.notes;
        let mut time = None;
        let mut damaged = Vec::new();
        if !accepts_loss && let Some(last) = notes.inherited(Kind::Loss).iter().max_by_key(|found| found.words::<1>()) {
            time = Some(Duration::from_nanos(last.words::<1>()[0]));
            damaged.extend(notes.inherited(Kind::Damaged).iter().flat_map(|found| found.words::<1>()));
            // Release 0.5 has noted no sessions, so its loss stops only the earlier processes.
            if !has_lost_changes {
                sessions = last.rows().into_iter().map(|[session]| session as u32).collect();
            }
        }
        if accepts_loss && !has_lost_changes {
            let _ = self.connection.last_cache().report_losses();
        }
        if has_lost_changes {
            let effect = "these give EIO, and so do all changes from the present sessions of this machine";
            let cure = "check the files, and run `pando update-mount --accept-loss`";
            tracing::error!(dir = ?self.place, "{LOSS_MESSAGE}; {effect}: {cure}");
            time = Some(self.facts.last_activity());
            damaged.extend(notes.inherited(Kind::Change).iter().flat_map(|found| found.words::<3>()));
        }
        let Some(time) = time else { return };
        let loss = Loss::new(time, sessions, notes);
        for ino in damaged.into_iter().filter(|ino| *ino != 0) {
            loss.add_damaged(ino, notes);
        }
        self.aftermath.loss = Some(loss);
    }

    /// Takes over the holders of locks. Releases the locks that no open file relies on.
    pub async fn inherit_locks(self: &Arc<Self>, doubtful: BTreeSet<[u64; 3]>) {
        let mut to_release = doubtful.clone();
        for found in self.notes.inherited(Kind::LockHolder) {
            let [ino, owner, is_flock, handle] = found.words();
            let lock = [ino, owner, is_flock];
            let holder = Holder { owner: LockOwner(owner), is_flock: is_flock != 0, handle: FileHandle(handle) };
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
            self.locks.get_or_add(ino).holders.lock().await.push((holder, found.keep()));
        }
        let release = async |[ino, owner, is_flock]: [u64; 3]| {
            let holder = Holder { owner: LockOwner(owner), is_flock: is_flock != 0, handle: NO_HANDLE };
            self.locks.get_or_add(ino).holders.lock().await.push((holder, Note::default()));
            Call::continued(Arc::clone(self), RequestId(0), 0, ino).release_locks(move |other| *other == holder).await;
        };
        join_all(to_release.into_iter().map(release)).await;
    }

    /// Takes over the appends that await their last piece.
    pub fn inherit_appends(&self) {
        for found in self.notes.inherited(Kind::Append) {
            let [handle] = found.words().map(FileHandle);
            if let Some((open, ino)) = self.files.get(handle).zip(self.files.noted_inode(handle)) {
                open.inherit_append(&found, self.notes.add(Kind::Change, &[ino]));
            }
        }
    }

    /// Goes on with the requests that wait for locks, on a kernel that does not send them again.
    pub fn continue_lock_waits(self: &Arc<Self>) {
        for found in self.notes.inherited(Kind::LockWait) {
            let [id, thread, ino, handle, lock @ ..] = found.words::<10>();
            if self.waiting.lock().contains_key(&RequestId(id)) {
                continue;
            }
            self.waiting.lock().insert(RequestId(id), tokio::sync::watch::Sender::new(false));
            let call = Call::continued(Arc::clone(self), RequestId(id), thread as u32, ino);
            let notes = (found.keep(), self.notes.add(Kind::Request, &[id]));
            let mount = Arc::clone(self);
            pando_rpc::spawn(async move {
                let mut locking = Box::pin(call.set_lock(FileHandle(handle), Ok(lock_from_words(lock)), true));
                let outcome = loop {
                    match tokio::time::timeout(SIGNAL_CHECK_INTERVAL, &mut locking).await {
                        Ok(outcome) => break outcome,
                        // fuser drops the interrupts of requests that it has not read.
                        Err(_) if mount.processes.has_signal(thread as u32) => mount.interrupt(RequestId(id)),
                        Err(_) => {}
                    }
                };
                mount.waiting.lock().remove(&RequestId(id));
                if let Some(connection) = mount.device.get() {
                    crate::hand_over::device::answer(connection, id, outcome);
                }
                drop(notes);
            });
        }
    }
}
