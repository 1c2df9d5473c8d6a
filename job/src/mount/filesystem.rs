//! The file system of a job (R160): its state, and the ways in which a request reaches the tree.
//!
//! `requests` has the requests of the kernel, and their replies.

mod requests;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{Errno, FileAttr, INodeNo, Notifier, Request};
use pando_fuse::Result;
use pando_fuse::shared::{Processes, SpinGuard, Spinner};
use pando_job_tree::{NewNode, NodeId, Tree, XattrChange};
use pando_proto::acl::XATTRS;
use rustix::thread::CapabilitySet;
use tokio::runtime::Handle;

use super::LoadedJob;
use super::attributes::{self, errno, now};

/// The time for which the kernel keeps what it has got.
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 3600);

type TreeResult<T> = pando_job_tree::Result<T>;

/// The handles that exist only when the tree is mounted.
pub struct Kernel {
    pub notifier: Notifier,
    pub spinner: Option<Spinner>,
}

pub struct JobFilesystem {
    job: Arc<LoadedJob>,
    runtime: Handle,
    kernel: Arc<OnceLock<Kernel>>,
    has_acls: bool,
    /// Set if only this user and root may enter the top directory.
    admitted_user: Option<u32>,
    /// The kernel works without opens of files, and without those of directories.
    skips_opens: [bool; 2],
}

fn id(ino: INodeNo) -> NodeId {
    NodeId(ino.0)
}

impl JobFilesystem {
    /// The present runtime fetches the bytes of the base. The caller sets `kernel` before the session runs.
    pub fn new(job: Arc<LoadedJob>, kernel: Arc<OnceLock<Kernel>>, admitted_user: Option<u32>) -> Self {
        let has_acls = job.contents.as_ref().is_some_and(|contents| contents.has_acls());
        Self { has_acls, job, runtime: Handle::current(), kernel, admitted_user, skips_opens: [false; 2] }
    }

    /// Returns the time for which the kernel may keep the attributes of an inode. It needs those of the top to check each
    /// path through it. So if it keeps none, it asks in the name of each caller, and other users can be refused.
    fn admit(&self, request: &Request, ino: INodeNo) -> Result<Duration> {
        match self.admitted_user {
            Some(user) if id(ino) == NodeId::TOP => {
                let is_admitted = request.uid().is_some_and(|caller| caller == user || caller == 0);
                if is_admitted { Ok(Duration::ZERO) } else { Err(Errno::EACCES) }
            }
            _ => Ok(FOR_EVER),
        }
    }

    /// Returns a guard for a quick request, which a busy program follows with another one.
    fn spin_afterwards(&self) -> Option<SpinGuard<'_>> {
        self.kernel.get()?.spinner.as_ref().map(Spinner::after_request)
    }

    /// Counts a request, and runs it.
    fn look<T>(&self, call: impl FnOnce(&mut Tree) -> TreeResult<T>) -> Result<T> {
        let mut state = self.job.state.lock();
        state.requests += 1;
        call(&mut state.tree).map_err(errno)
    }

    /// Does the same with a change, which gets the time.
    fn change<T>(&self, call: impl FnOnce(&mut Tree, i64) -> TreeResult<T>) -> Result<T> {
        change_tree(&self.job, call)
    }

    /// Lets the kernel write the mapped pages of a file from an offset on, and then goes on with a request.
    fn after_write_back(&self, ino: INodeNo, offset: u64, go_on: impl FnOnce(&LoadedJob) + Send + 'static) {
        let job = Arc::clone(&self.job);
        let kernel = Arc::clone(&self.kernel);
        // The kernel writes such pages when it drops them, and waits for the session's thread.
        self.runtime.spawn_blocking(move || {
            let _ = kernel.wait().notifier.inval_inode(ino, offset.cast_signed(), 0);
            go_on(&job);
        });
    }

    /// Returns the attributes for a reply that gives the kernel a reference to the inode.
    fn remembered(tree: &mut Tree, node: NodeId) -> TreeResult<FileAttr> {
        tree.remember(node);
        attributes::of(tree, node)
    }

    fn create_node(&self, dir: INodeNo, name: Option<&OsStr>, new: &NewNode<'_>) -> Result<FileAttr> {
        self.change(|tree, now| {
            let node = tree.create(id(dir), name.map(OsStr::as_bytes), new, now)?;
            Self::remembered(tree, node)
        })
    }

    /// Refuses the attributes of ACLs if the cluster has none. Programs like `cp -a` expect this error.
    fn check_supported(&self, name: &[u8]) -> Result<()> {
        let is_supported = !name.starts_with(b"system.") || self.has_acls && XATTRS.contains(&name);
        if is_supported { Ok(()) } else { Err(Errno::EOPNOTSUPP) }
    }

    fn change_xattr(&self, request: &Request, ino: INodeNo, mut change: XattrChange<'_>) -> Result<()> {
        self.check_supported(change.name)?;
        self.change(|tree, now| {
            let (found, _) = tree.attributes(id(ino))?;
            if found.mode & libc::S_ISGID != 0 && request.gid() != Some(found.gid) {
                let processes = Processes::new();
                let groups = processes.credentials(request.pid()).map(|it| it.groups).unwrap_or_default();
                change.clears_setgid = !groups.contains(&found.gid)
                    && !processes.has_capability_over(request.pid(), CapabilitySet::FSETID, found.uid);
            }
            tree.change_xattr(id(ino), &change, now)
        })
    }
}

/// Counts a request, and runs its change unless the tree is frozen.
fn change_tree<T>(job: &LoadedJob, call: impl FnOnce(&mut Tree, i64) -> TreeResult<T>) -> Result<T> {
    let mut state = job.state.lock();
    state.requests += 1;
    if state.is_frozen { Err(Errno::EROFS) } else { call(&mut state.tree, now()).map_err(errno) }
}
