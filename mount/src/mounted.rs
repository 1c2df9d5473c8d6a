//! State of a mount, which all its requests share.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fuser::{FileAttr, INodeNo, RequestId};
use lru::LruCache;
use pando_client::ReconnectingCache;
use pando_crash_records::{CrashRecords, Stored, kinds};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::hand_over::crash::Aftermath;
use crate::hand_over::gate::Gate;
use crate::handles::files::{Handles, MountedFile};
use crate::handles::last_attributes::LastAttributes;
use crate::handles::listing::{MountedDirectory, RecentPages};
use crate::handles::listing_credit::ListingCredit;
use crate::handles::lock_table::LockTable;
use crate::kernel_cache::KernelCache;
use crate::kernel_cache::passes::Passes;
use crate::kernel_cache::shown_numbers::ShownNumbers;
use crate::losses::MountCallbacks;
use crate::metrics::MountMetrics;
use crate::options::MountOptions;
use crate::requests::caller::Processes;
use crate::requests::read_replies::ReadReplies;
use crate::requests::removers::Removers;
use crate::requests::spin::Spinner;
use crate::snapshots::Snapshots;

/// Number of symlinks whose targets the mount keeps for the time after their removal.
const MAX_LINK_TARGETS: NonZeroUsize = NonZeroUsize::new(2048).unwrap();
/// Number of inodes whose owner the mount remembers for callers that it cannot see.
const MAX_SHOWN_OWNERS: NonZeroUsize = NonZeroUsize::new(32 * 1024).unwrap();
/// Number of threads whose last ESTALE the mount remembers.
const MAX_RETRYING_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// State of a mount.
pub struct Mounted {
    pub options: MountOptions,
    /// The kernel checks ACLs, and leaves the umask to the cluster (R101).
    pub has_acls: bool,
    /// The mons and the mounted directory, as `MONS:PATH`.
    pub source: String,
    /// The absolute path of the mount point.
    pub place: PathBuf,
    pub connection: ReconnectingCache,
    /// The counters are set if the mount has a port for them.
    pub metrics: Option<Arc<MountMetrics>>,
    pub disk_cache: Option<Arc<pando_disk_cache::DiskCache>>,
    pub kernel: Arc<KernelCache>,
    /// The state that a later process needs, if one can take over.
    pub records: CrashRecords,
    pub facts: Stored<kinds::Mount>,
    pub gate: Gate,
    pub numbers: ShownNumbers,
    pub aftermath: Aftermath,
    pub files: Handles<MountedFile, kinds::OpenFile>,
    pub directories: Handles<MountedDirectory, kinds::OpenDirectory>,
    pub snapshots: Snapshots,
    pub locks: LockTable,
    pub processes: Processes,
    pub read_replies: ReadReplies,
    pub passes: Mutex<Passes>,
    pub removers: Removers,
    pub recent_pages: RecentPages,
    pub listing_credit: ListingCredit,
    pub last_attributes: LastAttributes,
    /// The targets of the symlinks that were looked up last. A walk may reach a symlink just before its replacement.
    pub link_targets: Mutex<LruCache<u64, Bytes>>,
    /// The owners of inodes in the last answers to callers that the mount cannot see (R62).
    pub shown_owners: Mutex<LruCache<u64, u32>>,
    /// The time at which each thread last got ESTALE. The kernel then repeats the system call, but only once.
    pub retrying: Mutex<LruCache<u32, Instant>>,
    /// The requests that wait, each with whether its process has got a signal.
    pub waiting: Mutex<HashMap<RequestId, watch::Sender<bool>>>,
    /// The longest time that a request may wait.
    pub deadline: Duration,
    /// The runtime on which requests wait.
    pub runtime: Handle,
    /// The connection to the kernel. It is set before the first request.
    pub device: OnceLock<OwnedFd>,
    /// Set before the first request, unless the session thread always sleeps between requests.
    pub spinner: OnceLock<Spinner>,
}

impl Mounted {
    /// Creates the state of a mount whose requests wait on the present runtime.
    pub fn new(
        options: MountOptions,
        source: String,
        place: PathBuf,
        connection: ReconnectingCache,
        callbacks: &MountCallbacks,
        deadline: Duration,
        records: CrashRecords,
    ) -> Self {
        Self {
            has_acls: connection.last_cache().client().map().allows_acls(),
            metrics: options.http.as_ref().map(|_| Arc::new(MountMetrics::new())),
            snapshots: Snapshots::new(&options, &connection.last_cache(), &records),
            read_replies: ReadReplies::new(options.data_threads()),
            passes: Mutex::new(Passes::new(options.stream_cache_bytes)),
            numbers: ShownNumbers::Folded,
            options,
            source,
            place,
            connection,
            kernel: Arc::clone(&callbacks.kernel),
            files: Handles::default(),
            directories: Handles::default(),
            disk_cache: None,
            locks: LockTable::default(),
            processes: Processes::new(),
            removers: Removers::default(),
            listing_credit: ListingCredit::default(),
            recent_pages: RecentPages::new(&records),
            last_attributes: LastAttributes::new(&records),
            link_targets: Mutex::new(LruCache::new(MAX_LINK_TARGETS)),
            shown_owners: Mutex::new(LruCache::new(MAX_SHOWN_OWNERS)),
            retrying: Mutex::new(LruCache::new(MAX_RETRYING_THREADS)),
            waiting: Mutex::default(),
            deadline,
            runtime: Handle::current(),
            device: OnceLock::new(),
            spinner: OnceLock::new(),
            records,
            facts: Stored::default(),
            gate: Gate::default(),
            aftermath: Aftermath::new(Arc::clone(&callbacks.losses)),
        }
    }

    /// Returns the inode number that programs see for the number of a node.
    pub fn shown_number(&self, node: INodeNo) -> INodeNo {
        INodeNo(self.numbers.get(node.0))
    }

    /// Returns attributes with the inode number that programs see.
    pub fn shown(&self, attributes: FileAttr) -> FileAttr {
        FileAttr { ino: self.shown_number(attributes.ino), ..attributes }
    }

    /// Notes a read that fills pages. Those behind a long pass are dropped in the background (R182).
    pub fn note_fill(&self, ino: INodeNo, thread: u32, range: std::ops::Range<u64>) {
        self.kernel.pages(|pages| pages.note_fill(ino.0));
        let passed = self.passes.lock().note_fill(ino.0, thread, range);
        if let Some(passed) = passed {
            self.runtime.spawn_blocking(self.kernel.drop_behind(ino.0, self.shown_number(ino).0, thread, passed));
        }
    }

    /// Notes that the process of a request has got a signal.
    pub fn interrupt(&self, id: RequestId) {
        if let Some(signal) = self.waiting.lock().get(&id) {
            signal.send_replace(true);
        }
    }
}
