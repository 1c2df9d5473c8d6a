//! Reads and writes of the metadata pool: plain data.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use smallvec::SmallVec;

use crate::store::inode::Inode;
use crate::store::records::Key;

/// Number of a batch of this subtree and epoch. A batch depends only on batches with lower numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(pub u64);

/// Record to write, or to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The key of the record.
    pub key: Key,
    /// The encoded record with its format byte. `None` deletes the record.
    pub value: Option<Bytes>,
}

/// Batches whose state an operation saw. Its reply waits for all of them (R6).
pub type Reads = SmallVec<BatchId, 4>;

/// Records to read from the metadata pool.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Fetch {
    /// One record. Its absence is an answer too.
    Record(Key),
    /// Dentries of a directory after a name (empty: from the start), up to the shell's page size. The directory is
    /// complete in memory if the pages cover it from the start to the end.
    Dentries {
        /// The directory.
        dir: Ino,
        /// Names after this one.
        after: Bytes,
        /// Largest number of entries.
        limit: u32,
    },
    /// Back links (`l/<ino>/…`) of an inode after a link (empty: from the start), up to the shell's page size.
    BackLinks {
        /// The inode.
        ino: Ino,
        /// Links after this one: the directory's inode number in eight bytes, big-endian, then the name.
        after: Bytes,
        /// Largest number of links.
        limit: u32,
    },
    /// The entries of this clone of a directory, which are still in its origin (R106). The shell reads them there, and
    /// commits [`Namespace::fill`](crate::Namespace::fill).
    Fill(Ino),
    /// A name, or a page of names, of a directory that derives them from an index (R127).
    /// [`Namespace::read_of_derived`](crate::Namespace::read_of_derived) reads them.
    Derived(Box<Fetch>),
}

impl Fetch {
    /// Returns the directory, if this is the fetch of one name or of a page of names.
    pub fn dir_of_names(&self) -> Option<Ino> {
        match self {
            Self::Record(Key::Dentry(dir, _)) | Self::Dentries { dir, .. } => Some(*dir),
            _ => None,
        }
    }
}

/// Records that were read. They are passed to [`Namespace::install`](crate::Namespace::install) with the token of the
/// fetch.
#[derive(Clone, Debug)]
pub enum Fetched {
    /// The encoded value, or `None` for an absent record.
    Record(Key, Option<Bytes>),
    /// A page of dentries.
    Dentries {
        /// The directory of the request.
        dir: Ino,
        /// The cursor of the request.
        after: Bytes,
        /// (name, encoded dentry record), in order.
        entries: Vec<(Bytes, Bytes)>,
        /// True if the directory ends here.
        end: bool,
    },
    /// A page of back links.
    BackLinks {
        /// The inode of the request.
        ino: Ino,
        /// The cursor of the request.
        after: Bytes,
        /// The keys without their prefix, as (directory, name), in order.
        links: Vec<Bytes>,
        /// True if the back links end here.
        end: bool,
    },
    /// Names from an index, with their inodes. `None` if the directory has changed since the request.
    Derived(Option<Box<DerivedNames>>),
}

/// Moment at which a fetch began (R8). The token goes back to the namespace by `install` or `abandon_fetch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchToken(pub u64);

/// The answer to a [`Fetch::Derived`].
#[derive(Clone, Debug)]
pub struct DerivedNames {
    pub(crate) dir: Ino,
    pub(crate) extent: Extent,
    /// The entries in the order of their names.
    pub(crate) entries: Vec<(Ino, Arc<Inode>)>,
    /// A fill that is under way has stored the inodes up to this name.
    pub(crate) stored_until: Bytes,
}

/// The names for which such a fetch has looked.
#[derive(Clone, Debug)]
pub(crate) enum Extent {
    One(Bytes),
    Page { after: Bytes, end: bool },
}
