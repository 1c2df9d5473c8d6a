//! The state of a mount for `.snapshots` and the inodes below it (R107), and their requests.
//!
//! These inodes have no leases. They never change, so the kernel may keep all but `.snapshots` and the names in it.
//!
//! | file | contents |
//! |---|---|
//! | `call.rs` | the work of the requests |
//! | `nodes.rs`, `locks.rs` | the inodes there that the kernel has, and their locks |
//! | `frame.rs` | the directory around the snapshot of a backup |
//! | `watch.rs`, `unopened.rs` | the end of a mounted snapshot; its reads without an open (R135) |

pub mod call;
pub mod frame;
pub mod locks;
pub mod nodes;
pub mod unopened;
pub mod watch;

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{Errno, InitFlags};
use futures_util::future::BoxFuture;
use lru::LruCache;
use pando_client::{Cache, Metadata, SnapshotCache, SnapshotFile, SnapshotPath};
use pando_crash_records::{CrashRecords, kinds};
use pando_proto::Ino;
use parking_lot::Mutex;

use self::frame::{FRAMED_ROOT, MountedFrame};
use self::locks::SnapshotLocks;
use self::nodes::SnapshotNodes;
use self::unopened::Unopened;
use crate::Result;
use crate::handles::files::Handles;
use crate::mounted::Mounted;
use crate::options::MountOptions;
use crate::requests::call::is_squashed;

/// The time for which the kernel keeps names and attributes. It may show a removed snapshot for so long.
const KEPT_TIME: Duration = Duration::from_secs(60);
/// That time while the mount watches its snapshot (R135).
const WATCHED_TIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Number of threads whose search for `.snapshots` the mount remembers.
const MAX_RECONNECTING_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Bytes of the option `cache_bytes` for each inode of a snapshot whose file handle outlasts the kernel's inode.
const CACHE_BYTES_PER_HANDLE: u64 = 2048;

/// A function that looks at a thread, by its number in `/proc`, while this thread waits for the mount.
pub type Observer = Box<dyn Fn(u32) -> BoxFuture<'static, ()> + Send + Sync>;

/// The state of a mount that only requests in snapshots use.
pub struct Snapshots {
    /// The mounted directory, if that is in a snapshot. Its inodes have their lasting numbers (R107).
    pub top: Option<SnapshotPath>,
    /// The number of requests that have needed a path in a snapshot.
    pub reads: AtomicU64,
    /// This function sees the thread of each such request first.
    pub observer: OnceLock<Observer>,
    pub frame: Option<MountedFrame>,
    pub nodes: SnapshotNodes,
    pub locks: SnapshotLocks,
    /// The threads that search a directory for the name of its `.snapshots`, each with the numbers of both.
    pub reconnecting: Mutex<LruCache<u32, (u64, u64)>>,
    pub files: Handles<Mutex<Arc<SnapshotFile>>, kinds::OpenFile>,
    /// Only a mount of one snapshot enables this cache.
    pub cache: Arc<SnapshotCache>,
    pub unopened: Unopened,
}

/// Returns the number of an inode on a mount of one snapshot. Backup programs compare it with that of their last run.
pub fn lasting_number(found: &Metadata, has_frame: bool) -> u64 {
    match found.as_proto().lasting_ino {
        ino if ino == Ino::ROOT.0 && has_frame => FRAMED_ROOT,
        ino => ino,
    }
}

impl Snapshots {
    pub fn new(options: &MountOptions, cache: &Cache, records: &CrashRecords) -> Self {
        Self {
            top: None,
            reads: AtomicU64::new(0),
            observer: OnceLock::new(),
            frame: None,
            nodes: SnapshotNodes::new((options.cache.bytes / CACHE_BYTES_PER_HANDLE) as usize, records.clone()),
            locks: SnapshotLocks::new(records.clone()),
            reconnecting: Mutex::new(LruCache::new(MAX_RECONNECTING_THREADS)),
            files: Handles::default(),
            cache: SnapshotCache::new(cache),
            unopened: Unopened::new(),
        }
    }

    /// Returns true if the mounted directory is in a snapshot.
    pub fn shows_one(&self) -> bool {
        self.top.is_some()
    }

    /// Returns true for `.snapshots`, for an inode below it, and for a frame.
    pub fn contains(&self, ino: u64) -> bool {
        self.shows_one() || self.frame.is_some() || Ino(ino).is_in_snapshot()
    }

    /// Returns the time for which the kernel may keep the attributes of a path, and the names in it.
    fn kept_time(&self, path: &SnapshotPath) -> Duration {
        if path.lists_snapshots() {
            Duration::ZERO
        } else if self.cache.is_enabled() {
            WATCHED_TIME
        } else {
            KEPT_TIME
        }
    }

    fn number_of(&self, found: &Metadata) -> u64 {
        if self.shows_one() { lasting_number(found, self.frame.is_some()) } else { found.ino() }
    }
}

impl Mounted {
    /// Returns true if the cluster may refuse a read that the kernel has allowed (R75).
    fn checks_readers(&self) -> bool {
        self.options.reader.is_some() || is_squashed(&self.connection.last_cache())
    }

    /// Fails with ENOSYS if the kernel should send no further opens of the kind that this capability names (R135). A backup
    /// has a frame, and counts its open files.
    fn stop_opens(&self, capability: InitFlags) -> Result<()> {
        if self.snapshots.shows_one()
            && self.snapshots.frame.is_none()
            && !self.checks_readers()
            && self.kernel.offers(capability)
        {
            self.snapshots.unopened.is_in_use.store(true, Ordering::Relaxed);
            self.facts.update(|facts| facts.lacks_opens = true);
            return Err(Errno::ENOSYS);
        }
        Ok(())
    }

    /// Returns true if a squash has begun after the kernel has stopped its opens. Only these could enforce it (R75).
    pub fn lacks_opens(&self) -> bool {
        self.snapshots.unopened.is_in_use.load(Ordering::Relaxed) && self.checks_readers()
    }

    /// Returns true if each use of an inode needs a lookup. Its node has one path, which not each user may walk.
    fn needs_own_lookups(&self, found: &Metadata) -> bool {
        !found.is_dir() && found.as_proto().nlink > 1 && self.checks_readers()
    }
}
