//! The snapshots that read the version of a file with several names (R104).
//!
//! Each change of a name also changes the inode. So the snapshots above its stamp have seen just its present names. A
//! directory never loses the cover of a snapshot. So if all these names are in this subtree, only its covers read the file.

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::Readers;
use smallvec::SmallVec;

use super::{LINKS_PAGE, View, split_link};
use crate::api::Fetch;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::store::inode::{Inode, is_linked};

/// A file with more names counts as read by all snapshots, because the search would delay its change too long.
const MAX_SEARCHED_NAMES: u32 = 256;

impl View<'_> {
    /// Finds the staged files that get a version, and have all their names in this subtree. Without this call, all
    /// snapshots count as their readers.
    pub fn locate_linked(&mut self) -> OpResult<()> {
        if !self.ns.coverage.has_snapshots() {
            return Ok(());
        }
        let mut files = SmallVec::<(Ino, u32), 2>::new();
        for staged in &self.delta.inodes {
            if let Some(stored) = self.ns.cache.peek_inode(staged.ino)
                && is_linked(stored)
                && stored.nlink <= MAX_SEARCHED_NAMES
                && self.ns.coverage.is_due(stored)
            {
                files.push((staged.ino, stored.nlink));
            }
        }
        for (ino, nlink) in files {
            let dirs = self.dirs_of_back_links(ino)?;
            // Each name except the primary one has a back link, unless records are lost.
            if dirs.len() + 1 == nlink as usize && self.are_own(&dirs)? {
                self.confined_files.push(ino);
            }
        }
        Ok(())
    }

    /// Returns the readers of a stored inode, if that is due.
    pub(super) fn readers_of(&self, ino: Ino, stored: &Inode) -> Option<Readers> {
        let coverage = &self.ns.coverage;
        if !self.confined_files.contains(&ino) {
            return coverage.readers_of(stored);
        }
        // An empty list would mean all snapshots. This subtree has none above the stamp, so the sweep frees the version.
        let nobody = || Readers { tops: vec![self.ns.config.subtree.0] };
        Some(coverage.readers_above(stored.stamp).unwrap_or_else(nobody))
    }

    /// Returns the directory of each back link, without staged changes.
    fn dirs_of_back_links(&mut self, ino: Ino) -> OpResult<Vec<Ino>> {
        let mut dirs = Vec::new();
        let mut after = Bytes::new();
        loop {
            let page = self.link_page(ino, &after)?;
            if let Some(after) = page.unknown_after {
                return Err(self.need(Fetch::BackLinks { ino, after, limit: LINKS_PAGE }));
            }
            dirs.extend(page.entries.iter().map(|(link, _)| split_link(link).0));
            match page.entries.last() {
                Some((link, _)) if !page.end => after = link.clone(),
                _ => return Ok(dirs),
            }
        }
    }

    /// Returns true if all directories certainly belong to this subtree. Asks for all missing records at once.
    fn are_own(&mut self, dirs: &[Ino]) -> OpResult<bool> {
        let mut is_missing = false;
        let mut are_own = true;
        for dir in dirs {
            match self.owner(*dir) {
                Ok(None) => {}
                // A damaged directory must not stop the change of a file.
                Ok(Some(_)) | Err(Interrupt::Posix(_) | Interrupt::Error(_)) => are_own = false,
                Err(Interrupt::Missing) => is_missing = true,
                Err(stop) => return Err(stop),
            }
        }
        if is_missing { Err(Interrupt::Missing) } else { Ok(are_own) }
    }
}
