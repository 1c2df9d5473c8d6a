//! Open directories, with positions that stay valid while the directory changes.
//!
//! The kernel may keep the listing of a small directory in its pages, for all who open the directory (R44). So the
//! position of such an entry is a hash of its name. A large directory is listed in the order of its names, page by page,
//! and its positions count the entries of one open.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use fuser::{FileType, INodeNo};
use pando_client::{DirEntry, FileKind};
use tokio::sync::Mutex;

use crate::convert::file_type;
use crate::kernel_cache::KernelCache;

/// Number of the positions for `.` and `..`, which come before the entries.
const DOTS: u64 = 2;

/// An open directory.
pub type MountedDirectory = Mutex<Listing>;

/// The entries that an open directory has read. The kernel continues a listing after a position, and sometimes asks for
/// entries again. A read from the beginning lists the directory anew.
#[derive(Default)]
pub struct Listing {
    /// The kernel may keep the listing.
    pub is_cached: bool,
    /// The inode of `..`. 0 if the rank has not named it.
    pub parent: u64,
    /// The version of the directory when such a listing began.
    pub version: u64,
    /// The names of all known entries, one after the other.
    names: Vec<u8>,
    entries: Vec<KnownEntry>,
    is_complete: bool,
}

struct KnownEntry {
    position: u64,
    name: Range<usize>,
    ino: u64,
    kind: FileKind,
}

/// An entry for a reply. The inode has the number of the cluster.
pub struct ListedEntry<'l> {
    pub ino: u64,
    pub position: u64,
    pub kind: FileType,
    pub name: &'l [u8],
}

impl Listing {
    pub fn new(is_cached: bool, parent: u64, version: u64) -> Self {
        Self { is_cached, parent, version, ..Self::default() }
    }

    /// Returns true if further entries have to be read for a reply after the position `offset`.
    pub fn lacks_entries(&self, offset: u64) -> bool {
        !self.is_complete && (self.is_cached || self.entries.len() as u64 <= offset.saturating_sub(DOTS))
    }

    /// Returns the name after which the next page begins.
    pub fn last_name(&self) -> &[u8] {
        &self.names[self.entries.last().map_or(0..0, |last| last.name.clone())]
    }

    pub fn add_page(&mut self, entries: &[DirEntry], is_last: bool, hasher: &RandomState) {
        for entry in entries {
            let index = if self.is_cached { hasher.hash_one(entry.name()) >> 2 } else { self.entries.len() as u64 };
            let name = self.names.len()..self.names.len() + entry.name().len();
            self.names.extend_from_slice(entry.name());
            self.entries.push(KnownEntry { position: DOTS + 1 + index, name, ino: entry.ino(), kind: entry.kind() });
        }
        self.is_complete = is_last;
        if self.is_cached && is_last {
            self.entries.sort_unstable_by_key(|entry| entry.position);
        }
    }

    /// Returns the known entries after the position `offset`. `dir` is the directory itself.
    pub fn entries_after(&self, kernel: &KernelCache, dir: u64, offset: u64) -> impl Iterator<Item = ListedEntry<'_>> {
        let parent = if kernel.to_kernel(dir) == INodeNo::ROOT || self.parent == 0 { dir } else { self.parent };
        let dot = |ino, position, name| ListedEntry { ino, position, kind: FileType::Directory, name };
        let dots = [dot(dir, 1, &b"."[..]), dot(parent, DOTS, &b".."[..])];
        let later = self.entries[self.entries.partition_point(|entry| entry.position <= offset)..].iter();
        let entries = later.map(|entry| ListedEntry {
            ino: entry.ino,
            position: entry.position,
            kind: file_type(entry.kind),
            name: &self.names[entry.name.clone()],
        });
        dots.into_iter().filter(move |dot| dot.position > offset).chain(entries)
    }
}
