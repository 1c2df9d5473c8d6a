//! Open directories, with positions that stay valid while the directory changes.
//!
//! The kernel may keep the listing of a small directory in its pages, for all who open the directory (R44). So the
//! position of such an entry is a hash of its name. A large directory is listed in the order of its names, page by page,
//! and its positions count the entries of one open.

use std::ffi::OsStr;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;

use fuser::{FileType, INodeNo, ReplyDirectory};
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

    /// Replies with the known entries after the position `offset`.
    pub fn reply(&self, kernel: &KernelCache, dir: INodeNo, offset: u64, mut reply: ReplyDirectory) {
        let parent = if dir == INodeNo::ROOT || self.parent == 0 { dir } else { kernel.to_kernel(self.parent) };
        let dots = [(dir, 1, FileType::Directory, &b"."[..]), (parent, DOTS, FileType::Directory, &b".."[..])];
        let dots = dots.into_iter().filter(|(_, position, ..)| *position > offset);
        let later = self.entries[self.entries.partition_point(|entry| entry.position <= offset)..].iter();
        let entries =
            later.map(|it| (kernel.to_kernel(it.ino), it.position, file_type(it.kind), &self.names[it.name.clone()]));
        for (ino, position, kind, name) in dots.chain(entries) {
            if reply.add(ino, position, kind, OsStr::from_bytes(name)) {
                break;
            }
        }
        reply.ok();
    }
}
