//! Damage that only a walk of the snapshots, or a look at the objects, shows (R113).

use std::fmt;

use pando_proto::Ino;
use pando_proto::generation::vintage_of;
use pando_proto::mds::{InodeRecord, Origin};

use crate::features::check::InodeRecords;
use crate::store::inode::in_objects;
use crate::store::records::Key;

/// So many zeros in a row may be a part of a hole.
const MIN_HOLE_BYTES: usize = 8;
/// Local file systems report holes in this unit.
const PAGE_BYTES: usize = 4096;

/// Something that a name leads to, and that is gone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Loss {
    /// A file lacks parts of its content.
    Parts {
        /// The living, saved or earlier inode.
        record: Key,
        /// An upper bound for the lost bytes.
        bytes: u64,
        /// The `truncate_seq` and the `inline_version` of the content that was examined.
        content: (u64, u64),
        /// The content is in objects.
        is_in_objects: bool,
        /// Reads of the file fail already.
        is_marked: bool,
        /// The file is open, and has no name.
        is_nameless: bool,
    },
    /// A snapshot, or the origin of a clone, names an inode that is lost.
    Inode(Ino),
    /// A directory of a snapshot, or the origin of a clone, lacks names.
    Names(Ino),
    /// A trash has this removed name, and its inode is lost.
    RemovedName(Key),
    /// The root directory of a subtree is lost.
    SubtreeRoot(Ino),
    /// The file in this record shares objects that no record keeps any more.
    Origin(Key),
}

/// The path by which a walk has reached a loss.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Way {
    /// The living directory at which the walk has begun.
    pub base: Ino,
    /// The names from there, each after a slash.
    pub path: Vec<u8>,
    /// The path leads into `.snapshots`, and not into a clone.
    pub is_in_snapshot: bool,
}

impl Way {
    /// Returns the way to an entry of this directory.
    pub fn join(&self, name: impl AsRef<[u8]>) -> Self {
        Self { path: [&self.path[..], b"/", name.as_ref()].concat(), ..*self }
    }
}

impl Loss {
    /// Returns the inode that the loss concerns.
    pub fn ino(&self) -> Option<Ino> {
        match self {
            Self::Parts { record, .. } | Self::Origin(record) => InodeRecords::owner(record),
            Self::Inode(ino) | Self::Names(ino) | Self::SubtreeRoot(ino) => Some(*ino),
            Self::RemovedName(Key::RemovedName(_, removal)) => Some(removal.ino),
            Self::RemovedName(_) => None,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Parts { bytes, is_nameless: true, .. } => {
                write!(out, "missing object: an open file without a name has lost up to {bytes} bytes")
            }
            Self::Parts { bytes, is_in_objects: true, is_marked: false, .. } => {
                write!(out, "missing object: up to {bytes} bytes are lost, and the file has no mark yet")
            }
            Self::Parts { bytes, is_in_objects: true, .. } => {
                write!(out, "missing object: up to {bytes} bytes are lost, so reads fail")
            }
            Self::Parts { .. } => write!(out, "lost content: reads of this file fail"),
            Self::Inode(ino) => write!(out, "name without inode: the snapshot lacks {ino}"),
            Self::Names(ino) => write!(out, "lost names: the snapshot lacks entries of directory {ino}"),
            Self::RemovedName(_) => write!(out, "name without inode: the removed file is lost"),
            Self::SubtreeRoot(ino) => write!(out, "inode {ino}: is missing, and is the root of a subtree"),
            Self::Origin(_) => write!(out, "lost origin: the file shares objects whose inode is lost"),
        }
    }
}

/// Returns true if one of the living, saved and earlier records of an origin keeps the objects that a file shares.
pub fn is_origin_kept<'a>(origin: &Origin, mut records: impl Iterator<Item = &'a InodeRecord>) -> bool {
    records.any(|inode| in_objects(inode) && inode.origin.is_none() && vintage_of(inode.generation) == origin.vintage)
}

/// The bytes that were written to the remaining objects of a sparse file. An OSD stores the zeros before a write too, so
/// their lengths do not tell.
#[derive(Clone, Copy, Debug, Default)]
pub struct WrittenBytes {
    /// The bytes that cannot be in a hole.
    sure: u64,
    /// The bytes of the pages that have more than zeros.
    in_pages: u64,
}

impl WrittenBytes {
    /// Adds a part of an object that begins at a page.
    pub fn add(&mut self, data: &[u8]) {
        let runs = data.chunk_by(|one, next| (*one == 0) == (*next == 0));
        self.sure +=
            runs.filter(|run| run[0] != 0 || run.len() < MIN_HOLE_BYTES).map(<[u8]>::len).sum::<usize>() as u64;
        let pages = data.chunks(PAGE_BYTES).filter(|page| page.iter().any(|byte| *byte != 0));
        self.in_pages += pages.map(<[u8]>::len).sum::<usize>() as u64;
    }

    /// Returns the bytes that may be lost, of all that were written to the file.
    pub fn lost_of(self, written: u64) -> u64 {
        // A copy of a sparse file writes whole pages, with their zeros. Other writes do not add up to exactly these.
        if self.in_pages == written { 0 } else { written.saturating_sub(self.sure) }
    }
}
