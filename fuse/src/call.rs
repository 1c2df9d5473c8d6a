//! One request of the kernel: its user, the thread on which it runs, and its end by a deadline or a signal.

use std::collections::HashMap;
use std::hash::RandomState;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use fuser::{Errno, FileAttr, INodeNo, Request, RequestId};
use lru::LruCache;
use pando_client::Caller;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::connection::Connection;
use crate::directory::MountedDirectory;
use crate::files::{Handles, MountedFile};
use crate::kernel_cache::KernelCache;
use crate::locks::Locks;
use crate::{MountOptions, Result, caller, lock};

/// Number of inodes whose attributes the mount keeps for the time after their removal.
const MAX_LAST_ATTRIBUTES: NonZeroUsize = NonZeroUsize::new(8192).unwrap();
/// Number of threads whose last ESTALE the mount remembers.
const MAX_RETRYING_THREADS: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// State of a mount, which all its requests share.
pub struct Mounted {
    pub options: MountOptions,
    pub connection: Connection,
    pub kernel: Arc<KernelCache>,
    pub files: Handles<MountedFile>,
    pub directories: Handles<MountedDirectory>,
    pub locks: Locks,
    /// The hash function for positions in directories.
    pub hasher: RandomState,
    /// The last attributes of inodes other than files. The kernel may use them after their removal, for example as a
    /// working directory.
    pub last_attributes: Mutex<LruCache<u64, FileAttr>>,
    /// The time at which each thread last got ESTALE. The kernel then repeats the system call, but only once.
    pub retrying: Mutex<LruCache<u32, Instant>>,
    /// The requests that wait, each with whether its process has got a signal.
    waiting: Mutex<HashMap<RequestId, watch::Sender<bool>>>,
    /// The longest time that a request may wait.
    deadline: Duration,
    runtime: Handle,
}

/// One request. The modules `names`, `attributes`, `data` and `locks` have its methods.
pub struct Call {
    pub mount: Arc<Mounted>,
    /// The inode to which the request is addressed, by its number in the cluster.
    pub ino: u64,
    pub pid: u32,
    id: RequestId,
    uid: u32,
    gid: u32,
}

/// Runs a call of the cache on behalf of the request's user.
///
/// The kernel has checked the permissions, and it takes 20 µs to read the supplementary groups. So they are read only if
/// the call fails without them, or if the new `mode` has the setgid bit, which the cluster would silently drop.
macro_rules! as_user {
    ($call:expr, $cache:expr, $mode:expr, |$inode:ident| $work:expr) => {{
        let mut has_groups = $mode & 0o2000_u32 != 0;
        loop {
            let $inode = $cache.inode($call.ino, $call.caller(has_groups));
            match $work.await.map_err($crate::convert::errno) {
                Err(fuser::Errno::EACCES | fuser::Errno::EPERM) if !has_groups => has_groups = true,
                outcome => break outcome,
            }
        }
    }};
}
pub(crate) use as_user;

impl Call {
    /// Returns the user of the request, by the numbers of the cluster.
    pub fn caller(&self, has_groups: bool) -> Caller {
        let MountOptions { uids, gids, .. } = &self.mount.options;
        let mut groups = if has_groups { caller::groups(self.pid) } else { Vec::new() };
        groups.iter_mut().for_each(|group| *group = gids.to_cluster(*group));
        Caller { uid: uids.to_cluster(self.uid), gid: gids.to_cluster(self.gid), groups, is_privileged: false }
    }

    /// Returns true if the process has got a signal while the request waited.
    pub fn is_interrupted(&self) -> bool {
        lock(&self.mount.waiting).get(&self.id).is_some_and(|signal| *signal.borrow())
    }
}

impl Mounted {
    /// Creates the state of a mount whose requests wait on the present runtime.
    pub fn new(options: MountOptions, connection: Connection, kernel: Arc<KernelCache>, deadline: Duration) -> Self {
        Self {
            options,
            connection,
            kernel,
            files: Handles::default(),
            directories: Handles::default(),
            locks: Locks::default(),
            hasher: RandomState::new(),
            last_attributes: Mutex::new(LruCache::new(MAX_LAST_ATTRIBUTES)),
            retrying: Mutex::new(LruCache::new(MAX_RETRYING_THREADS)),
            waiting: Mutex::default(),
            deadline,
            runtime: Handle::current(),
        }
    }

    /// Notes that the process of a request has got a signal.
    pub fn interrupt(&self, id: RequestId) {
        lock(&self.waiting).get(&id).map(|signal| signal.send_replace(true));
    }

    /// Runs a request for the inode `ino`, for which the kernel may hold the locks of the directories `locked`.
    ///
    /// The work begins on the thread that has read the request, because a hop to another thread costs more than an answer
    /// from the cache. Work that has to wait continues on the runtime.
    pub fn serve<T: Send, F: Future<Output = Result<T>> + Send + 'static>(
        self: &Arc<Self>,
        request: &Request,
        (ino, locked): (INodeNo, &[INodeNo]),
        work: impl FnOnce(Call) -> F,
        reply: impl FnOnce(Result<T>) + Send + 'static,
    ) {
        let (id, pid, ino) = (request.request_id(), request.pid(), self.kernel.to_cluster(ino));
        // The kernel only hides the user of an idmapped mount, which this mount does not offer.
        let (uid, gid) = (request.uid().unwrap_or(u32::MAX), request.gid().unwrap_or(u32::MAX));
        let _runtime = self.runtime.enter();
        let mut work = Box::pin(work(Call { mount: Arc::clone(self), ino, pid, id, uid, gid }));
        if let Poll::Ready(outcome) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return reply(outcome);
        }
        let locked: Vec<u64> = locked.iter().map(|dir| self.kernel.to_cluster(*dir)).collect();
        locked.iter().for_each(|dir| self.kernel.set_busy(*dir, true));
        let (signal, signalled) = watch::channel(false);
        lock(&self.waiting).insert(id, signal);
        let mount = Arc::clone(self);
        tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                outcome = work => outcome,
                () = caller::killed(pid, signalled) => Err(Errno::EINTR),
                () = tokio::time::sleep(mount.deadline) => Err(Errno::EIO),
            };
            lock(&mount.waiting).remove(&id);
            if matches!(outcome, Err(Errno::ESTALE)) {
                lock(&mount.retrying).put(pid, Instant::now());
            }
            reply(outcome);
            locked.iter().for_each(|dir| mount.kernel.set_busy(*dir, false));
        });
    }
}
