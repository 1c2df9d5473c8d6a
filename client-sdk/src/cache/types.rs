//! Plain types of the cache's interface, and the reasons for which a call cannot use the copy.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use pando_proto::mds::{Acquire, ContentId};
use pando_proto::{Ino, SubtreeId};

use super::state::parts::authors::{Author, LostChanges};

/// Settings of a [`Cache`](crate::Cache).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// Memory for records, leases and unsent changes, in bytes.
    pub bytes: u64,
    /// Changes may return before they are durable. Without this option, the cache takes no exclusive leases.
    pub writes_back: bool,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { bytes: 256 << 20, writes_back: true }
    }
}

/// The content of a [`Cache`](crate::Cache) at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheContents {
    /// Memory of inodes, in bytes.
    pub inode_bytes: u64,
    /// Memory of names, in bytes.
    pub name_bytes: u64,
    /// Memory of the contents of small files, in bytes.
    pub body_bytes: u64,
    /// Bytes of the changes and data that are not durable yet.
    pub dirty_bytes: u64,
    /// Number of leased directories and files.
    pub leases: u64,
    /// Number of those leases that are on single files.
    pub file_leases: u64,
}

/// A further cache that keeps answers of a [`Cache`](crate::Cache), such as that of the kernel (R43).
pub trait OuterCache: Send + Sync + 'static {
    /// Ends the cached names in `dirs`, and the cached attributes of `inodes`. The future must not wait for calls of the
    /// [`Cache`](crate::Cache).
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()>;

    /// Learns of lost changes, before any call can continue without them. The cache is locked during this call. Only
    /// mounts use it, and it may change in any release.
    fn note_loss(&self, _lost: LostChanges) {}

    /// Returns true if changes of an author were lost since its call began. The call then changes nothing. Only mounts
    /// use this, as they do [`note_loss`](Self::note_loss).
    fn has_stopped(&self, _author: Author) -> bool {
        false
    }
}

/// Proof that leases have covered an answer. See [`Cache::still_covers`](crate::Cache::still_covers).
#[derive(Clone, Copy, Debug)]
pub struct Coverage(pub(super) u64);

/// An answer that an [`OuterCache`] may want to keep.
#[derive(Clone, Debug)]
pub struct Covered<T> {
    /// The answer.
    pub value: T,
    /// `None` if no lease covers the answer.
    pub coverage: Option<Coverage>,
}

/// Identity of the content of a file. It changes with each change, and with the end of any lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ContentVersion {
    pub invalidations: u64,
    pub inode_version: u64,
    pub size: u64,
    /// The file may be a program or a library, whose pages are read in no order.
    pub is_program: bool,
}

/// A search for bodies in the disk cache.
#[derive(Debug, PartialEq)]
pub(super) struct BodyLoad {
    pub subtree: SubtreeId,
    /// The request that the rank would get without a disk.
    pub request: Acquire,
    pub files: Vec<(Ino, ContentId)>,
}

/// Reason why a call cannot be answered from the copy now.
#[derive(Debug, PartialEq)]
pub(super) enum Need {
    /// The call needs a lease or records.
    Lease(Acquire),
    /// The call waits for work that is under way. The text names the work in the log of slow calls.
    Progress(&'static str),
    /// The rank has to know that this file is open (R33).
    Handle(SubtreeId, Ino),
    /// The call has to go to the rank.
    Rank,
    /// The call fails, because written data wait for space (R61).
    Space,
}

/// Written data wait for space, and so does everything that is ordered after them (R61).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoSpace;

impl From<NoSpace> for crate::Error {
    fn from(_: NoSpace) -> Self {
        let text = "written data wait for space: remove files and the snapshots that hold them, or add an OSD to the data pool";
        pando_proto::Error::new(pando_proto::Reason::NoSpace, text).into()
    }
}
