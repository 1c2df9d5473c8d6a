//! Files that have leases of their own, so that their writers do not compete for the directory (R28).
//!
//! No lease on a directory covers a *separate* file. A lease on the file has the file's number in the place of the
//! directory's, and is granted, recalled and shared in turns like any other.
//!
//! - A file is separated only while no copy has it under a lease on its directory: nobody has such a lease, or the only
//!   holder asks for the separation in its log.
//! - A file rejoins its directory only while nobody has a lease on the file. The holders of the directory then miss its
//!   inode, and ask for it.
//!
//! No record stores the separation. The next owner learns of it with the exclusive leases (R36).

use pando_proto::mds::InodeRecord;
use pando_proto::{ClientId, Ino};
use smallvec::SmallVec;

use super::covering_dir;
use crate::Namespace;
use crate::api::Outcome;

impl Namespace {
    /// Returns the directory or separate file whose lease covers an inode.
    pub(crate) fn cover_of(&self, ino: Ino, inode: &InodeRecord) -> Option<Ino> {
        covering_dir(ino, inode).map(|dir| if self.is_separate(ino) { ino } else { dir })
    }

    /// Returns true if a file has leases of its own.
    pub fn is_separate(&self, ino: Ino) -> bool {
        self.separate_files.contains(&ino)
    }

    /// Returns true if any file has leases of its own.
    pub fn has_separate_files(&self) -> bool {
        !self.separate_files.is_empty()
    }

    /// Gives a file leases of its own. The caller has checked that no other copy has it under a lease.
    pub fn separate_file(&mut self, ino: Ino) {
        // R68: a kept copy of the directory must not continue with the file.
        if let Some(dir) = self.cached_cover(ino).filter(|dir| *dir != ino) {
            self.journals().record_departure(dir, ino);
        }
        self.separate_files.insert(ino);
    }

    /// Returns a separate file to the leases on its directory, unless a handle writes or runs it. The caller has checked
    /// that nobody has a lease on the file.
    pub fn rejoin_file(&mut self, ino: Ino) {
        if !self.handles.has_writer(ino) && !self.handles.is_run_by_other(ClientId(0), ino) {
            self.separate_files.remove(&ino);
        }
    }

    /// Returns the separate files.
    pub fn separate_files(&self) -> impl Iterator<Item = Ino> {
        self.separate_files.iter().copied()
    }

    /// Returns the files that an outcome changes while a handle has them open for writing, each with its directory.
    /// Separate files are left out.
    pub fn changed_open_files(&self, outcome: &Outcome) -> SmallVec<(Ino, Ino), 2> {
        let changed: SmallVec<Ino, 4> = match outcome {
            Outcome::Done(done) => done.change.iter().flat_map(|change| change.inodes()).map(|(ino, _)| ino).collect(),
            Outcome::NeedSpill(ino) | Outcome::TruncateFirst(ino, _) => SmallVec::from([*ino]),
            _ => SmallVec::new(),
        };
        let open = changed.into_iter().filter(|ino| self.handles.has_writer(*ino));
        open.filter_map(|ino| Some((ino, self.cached_cover(ino).filter(|dir| *dir != ino)?))).collect()
    }

    /// Returns true if another session than `client` may write the objects of a file (R34), or runs it (R89). No
    /// exclusive lease of `client` may cover such a file.
    pub fn is_used_by_other(&self, client: ClientId, ino: Ino) -> bool {
        self.handles.is_run_by_other(client, ino)
            || self.handles.granted(ino) > 0 && self.handles.granted_to_others(client).contains(&ino)
    }
}
