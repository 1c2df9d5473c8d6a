//! One request of the kernel, and the user on whose behalf it runs (R62).

use std::sync::Arc;
use std::time::Duration;

use fuser::{Mode, Owner, Request, RequestId};
use futures_util::TryFutureExt as _;
use pando_client::{Cache, Caller, Client, Metadata};
use pando_rpc::Retry;

use crate::mounted::Mounted;
use crate::requests::convert;
use crate::requests::locks::RELEASE_TIME;
use crate::requests::write_call::SystemCall;

pub mod stat_process;

/// The user and the group of a request whose caller the kernel hides.
const NOBODY: u32 = 65534;
const PROGRAM_RETRY_DELAY: Duration = Duration::from_millis(20);

/// One request. The modules `names`, `directory`, `attributes`, `data` and `locks` have its methods for
/// live inodes.
#[derive(Clone)]
pub struct Call {
    pub mount: Arc<Mounted>,
    /// The inode to which the request is addressed, by its number in the cluster.
    pub ino: u64,
    /// The thread that makes the request. 0 if it is outside the PID namespace of the mount.
    pub pid: u32,
    pub id: RequestId,
    uid: u32,
    gid: u32,
    /// The umask of the caller, if the kernel has not applied it.
    pub umask: u32,
    /// The kernel hides the caller, because the mount allows idmapped copies.
    is_hidden: bool,
}

/// The part of a caller's rights that the mount tells the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rights {
    /// The user and the group, which the request contains.
    Ids,
    /// Also the supplementary groups. It takes 20 µs to read them.
    Groups,
    /// Also the privileges by capabilities.
    All,
}

impl Rights {
    /// Returns the rights for a new inode with this mode. The cluster would silently drop a setgid bit without the
    /// groups.
    pub fn to_create(mode: u32) -> Self {
        if mode & 0o2000 == 0 { Self::Ids } else { Self::Groups }
    }
}

/// Runs a call of the cache on behalf of the request's user, first with the given rights. The kernel has checked the
/// permissions, so a refused call is repeated with all rights.
macro_rules! as_user {
    ($call:expr, $cache:expr, $rights:expr, |$inode:ident| $work:expr) => {{
        let mut rights = $rights;
        loop {
            let $inode = $cache.inode($call.ino, $call.caller(rights)).with_umask($call.umask);
            match $work.await.map_err($crate::requests::convert::errno) {
                Err(fuser::Errno::EACCES | fuser::Errno::EPERM) if rights != $crate::requests::call::Rights::All => {
                    rights = $crate::requests::call::Rights::All;
                }
                outcome => break outcome,
            }
        }
    }};
}
pub(crate) use as_user;

/// Returns true if the session may not act as root (R75).
pub fn is_squashed(cache: &Cache) -> bool {
    cache.client().mon().is_some_and(|mon| !mon.squash().allows_uid(0))
}

/// Returns false if the user of a session has no right to write anywhere.
pub fn may_write(client: &Client) -> bool {
    client.mon().is_none_or(|mon| !mon.is_read_only())
}

/// Runs a change of a file, and repeats it for a moment after ETXTBSY. A program on another mount may have ended already:
/// its kernel reports that late (R89).
pub async fn outlast_program<T, F: Future<Output = pando_client::Result<T>>>(
    change: impl Fn() -> F,
) -> crate::Result<T> {
    let pauses = RELEASE_TIME.as_millis().div_ceil(PROGRAM_RETRY_DELAY.as_millis()) as u64;
    let attempt = move || change().map_err(crate::requests::convert::errno);
    let retry = Retry::every(PROGRAM_RETRY_DELAY).for_attempts(pauses + 1);
    retry.run(|errno| *errno == fuser::Errno::ETXTBSY, attempt).await
}

impl Call {
    pub fn new(mount: Arc<Mounted>, request: &Request, ino: u64) -> Self {
        Self {
            mount,
            ino,
            pid: request.pid(),
            id: request.request_id(),
            uid: request.uid().unwrap_or(NOBODY),
            gid: request.gid().unwrap_or(NOBODY),
            umask: 0,
            is_hidden: request.uid().is_none(),
        }
    }

    /// Returns a request about locks that an earlier process has read. These need no user.
    pub fn continued(mount: Arc<Mounted>, id: RequestId, pid: u32, ino: u64) -> Self {
        Self { mount, ino, pid, id, uid: NOBODY, gid: NOBODY, umask: 0, is_hidden: true }
    }

    /// Returns the handle for the file that the request opens. A repeated request gets the same one (R141).
    pub fn new_handle(&self) -> fuser::FileHandle {
        fuser::FileHandle(crate::hand_over::device::first_id(self.id))
    }

    /// Returns the same request for another inode.
    pub fn at(&self, ino: u64) -> Self {
        Self { ino, ..self.clone() }
    }

    /// Returns the user and the group of the request, by the numbers of this machine.
    pub fn local_ids(&self) -> (u32, u32) {
        (self.uid, self.gid)
    }

    /// Returns the system call of the caller, if `/proc` shows it.
    pub async fn system_call(&self) -> Option<SystemCall> {
        if self.mount.processes.shows(self.pid) { Box::pin(SystemCall::of(self.pid)).await } else { None }
    }

    /// Sets the owner of the inode that the request creates.
    pub fn owned_by(self, owner: Owner) -> Self {
        Self { uid: owner.uid, gid: owner.gid, ..self }
    }

    /// Sets the umask for the inode that the request creates.
    pub fn masked_by(self, umask: Mode) -> Self {
        Self { umask: if self.mount.has_acls { convert::mode(umask) } else { 0 }, ..self }
    }

    /// Returns the user of the request, by the numbers of the cluster.
    pub fn caller(&self, rights: Rights) -> Caller {
        let options = &self.mount.options;
        let mut caller = Caller {
            uid: options.uids.to_cluster(self.uid),
            gid: options.gids.to_cluster(self.gid),
            ..Caller::default()
        };
        if rights == Rights::Ids {
            return caller;
        }
        // The groups of a process mean nothing behind an idmapped mount.
        let found = if self.is_hidden { None } else { self.mount.processes.credentials(self.pid) };
        if let Some(found) = &found {
            caller.groups = found.groups.iter().map(|group| options.gids.to_cluster(*group)).collect();
        }
        // With `uid=` or `gid=`, the kernel has checked other numbers, and root must stay the user that it is mapped to.
        caller.is_privileged = rights == Rights::All
            && !options.maps_ids()
            && found.map_or(!self.is_visible(), |found| found.has_capabilities);
        caller
    }

    /// Returns the caller for a search or a listing that the kernel has allowed. That is root, unless the cluster would
    /// turn root into a user without rights (R75).
    pub fn reader(&self, cache: &Cache) -> Caller {
        if let Some((uid, gid, groups)) = self.mount.options.reader.clone() {
            return Caller { uid, gid, groups, ..Caller::default() };
        }
        if is_squashed(cache) { self.caller(Rights::Groups) } else { Caller::default() }
    }

    /// Returns true if `/proc` shows the rights of the caller.
    pub fn is_visible(&self) -> bool {
        !self.is_hidden && self.mount.processes.shows(self.pid)
    }

    pub fn is_owner_of(&self, found: &Metadata) -> bool {
        self.mount.options.uids.to_cluster(self.uid) == found.uid()
    }

    /// Returns true if the process has got a signal while the request waited.
    pub fn is_interrupted(&self) -> bool {
        self.mount.waiting.lock().get(&self.id).is_some_and(|signal| *signal.borrow())
    }
}
