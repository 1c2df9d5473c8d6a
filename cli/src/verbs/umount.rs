//! `pando umount`: ends a mount.

use std::io;
use std::path::Path;

use pando_fuse::{MountEntry, unmount};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::args::UmountArgs;
use crate::failure::{Failure, Result};

/// A mount that gives no answer in this time counts as alive.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

pub fn run(args: &UmountArgs) -> Result<()> {
    if args.if_dead {
        // The kernel answers at once for a dead mount. One that is stopped does not answer at all.
        let (sender, answer) = std::sync::mpsc::channel();
        let dir = args.dir.clone();
        std::thread::spawn(move || sender.send(check_is_pando(&dir).is_ok() && MountEntry::is_dead(&dir)));
        let is_dead = answer.recv_timeout(PROBE_TIMEOUT).unwrap_or(false);
        return if is_dead { detach(&UmountArgs { lazy: true, ..args.clone() }) } else { Ok(()) };
    }
    check_is_pando(&args.dir)?;
    let dir = args.dir.display();
    let synced = if args.force { Ok(()) } else { sync(&args.dir) };
    // A loss is reported once. Data that wait for space are reported until they are stored (R61).
    let waits_for_space = synced == Err(Errno::NOSPC) && sync(&args.dir) == Err(Errno::NOSPC);
    if waits_for_space && !args.lazy {
        return Err(Failure::Local(format!(
            "{dir} stays mounted, because its newest files wait for space (ENOSPC): remove files and the snapshots that \
             hold them, or add --lazy"
        )));
    }
    let loss = if args.force { None } else { MountEntry::loss(&args.dir) };
    detach(args)?;
    let problem = match synced {
        _ if waits_for_space => "its process keeps the newest files until the cluster has space (ENOSPC)",
        Err(Errno::NOSPC) => "some changes were not stored for lack of space (ENOSPC): check the newest files",
        Err(Errno::IO) if loss.is_none() => "some changes were not stored: check the newest files",
        _ => match &loss {
            Some(explanation) => explanation,
            None => return Ok(()),
        },
    };
    Err(Failure::Local(format!("{dir} is unmounted, but {problem}")))
}

/// Refuses a directory that is not the mount point of a Pando file system.
pub fn check_is_pando(dir: &Path) -> Result<MountEntry> {
    let shown = dir.display();
    match MountEntry::at(dir).map_err(|error| Failure::local(dir, &error))? {
        Some(entry) if entry.is_pando() => Ok(entry),
        Some(other) => Err(Failure::Local(format!(
            "{shown} is a file system of the type {}, not Pando: use mount(8) or umount(8)",
            other.kind
        ))),
        None => Err(Failure::Local(format!("{shown} is not mounted"))),
    }
}

/// Waits until all changes of a mount are durable. The kernel does not wait for a FUSE file system at an unmount, but
/// passes the fsync of a directory on (R41).
fn sync(dir: &Path) -> Result<(), Errno> {
    match rustix::fs::open(dir, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Ok(opened) => rustix::fs::fsync(opened),
        // The caller may not read the directory. A statfs waits too, but reports no loss.
        Err(_) => rustix::fs::statfs(dir).map(drop),
    }
}

fn detach(args: &UmountArgs) -> Result<()> {
    // Only root can end the calls of programs. For another user, a detached mount would silently stay in use.
    let is_forced = args.force && rustix::process::geteuid().is_root();
    let mut flags = UnmountFlags::empty();
    flags.set(UnmountFlags::DETACH, args.lazy || is_forced);
    flags.set(UnmountFlags::FORCE, is_forced);
    unmount(&args.dir, flags).map_err(|error| failure(args, &error))
}

fn failure(args: &UmountArgs, error: &io::Error) -> Failure {
    let dir = args.dir.display();
    match error.kind() {
        io::ErrorKind::ResourceBusy => {
            Failure::Local(format!("{dir} is in use: stop the programs that use it (`fuser -vm {dir}`), or add --lazy"))
        }
        io::ErrorKind::InvalidInput => Failure::Local(format!("{dir} is not mounted")),
        _ => Failure::local(&args.dir, error),
    }
}
