//! The namespaces of a job. Each function needs a process with one thread.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{chroot, fchdir, getegid, geteuid};

use crate::failure::Failure;

/// The users whom a job knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Users {
    All,
    /// The job has a user namespace, or acts as the user of `--uid`. It cannot change the files of other users.
    OnlyOwn,
}

/// Gives this process mounts of its own, and covers `at` with an empty directory that cannot be written.
pub fn create(at: &Path) -> Result<Users, Failure> {
    let users = match unshare(CloneFlags::CLONE_NEWNS) {
        Ok(()) => Ok(Users::All),
        Err(_) => create_with_user().map(|()| Users::OnlyOwn),
    };
    let prepared = users.and_then(|users| {
        // Unmounts of the machine still arrive, so the job keeps no disk busy.
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        mount("pando-run", at, "tmpfs", MountFlags::RDONLY, None)?;
        Ok(users)
    });
    prepared.map_err(|error| {
        let cure = "run as root, or allow user namespaces: see the sysctls user.max_user_namespaces and \
                    kernel.apparmor_restrict_unprivileged_userns. A container needs the capability SYS_ADMIN";
        Failure::Local(format!("this user cannot have a private mount: {error}: {cure}"))
    })
}

/// The user keeps its numbers, and this process has all capabilities in the new namespaces.
fn create_with_user() -> io::Result<()> {
    let uid = geteuid().as_raw();
    let gid = getegid().as_raw();
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}

/// Moves this process into the namespaces of another one, which has this directory in `/proc`.
pub fn enter(process: &Path) -> io::Result<()> {
    let [user, mounts, root] = ["ns/user", "ns/mnt", "root"].map(|name| File::open(process.join(name)));
    // A kernel without user namespaces lacks that file.
    if let Ok(user) = user
        && user.metadata()?.ino() != fs::metadata("/proc/self/ns/user")?.ino()
    {
        setns(user, CloneFlags::CLONE_NEWUSER)?;
    }
    setns(mounts?, CloneFlags::CLONE_NEWNS)?;
    // That call has ended a chroot.
    fchdir(root?)?;
    Ok(chroot(".")?)
}
