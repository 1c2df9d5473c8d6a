//! `pando umount`: ends a mount.

use std::io;
use std::process::Command;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use crate::args::UmountArgs;
use crate::failure::Failure;

pub fn run(args: &UmountArgs) -> Result<(), Failure> {
    // The kernel does not wait for a FUSE file system at an unmount, but passes the fsync of a directory on (R41).
    let opened = (!args.force).then(|| rustix::fs::open(&args.dir, OFlags::DIRECTORY, Mode::empty()).ok()).flatten();
    let synced = opened.map(rustix::fs::fsync);
    detach(args)?;
    if let Some(Err(Errno::IO | Errno::NOSPC)) = synced {
        let dir = args.dir.display();
        return Err(Failure::Local(format!(
            "{dir} is unmounted, but some changes were not stored: check the newest files"
        )));
    }
    Ok(())
}

fn detach(args: &UmountArgs) -> Result<(), Failure> {
    if rustix::process::geteuid().is_root() {
        let mut flags = UnmountFlags::empty();
        flags.set(UnmountFlags::DETACH, args.lazy || args.force);
        flags.set(UnmountFlags::FORCE, args.force);
        return unmount(&args.dir, flags).map_err(|error| failure(args, &error.into()));
    }
    // Only root may call umount(2). This program of the package fuse3 does it for the user who has mounted.
    let mut command = Command::new("fusermount3");
    command.arg("-u").args(args.lazy.then_some("-z")).arg("--").arg(&args.dir);
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        // The program has printed the reason.
        Ok(_) => Err(Failure::Printed(1)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Failure::Local("fusermount3 is missing: install the package fuse3, or run as root".to_owned()))
        }
        Err(error) => Err(Failure::local("fusermount3", &error)),
    }
}

fn failure(args: &UmountArgs, error: &io::Error) -> Failure {
    let dir = args.dir.display();
    match error.kind() {
        io::ErrorKind::ResourceBusy => {
            Failure::Local(format!("{dir} is in use: end the programs that use it (`fuser -vm {dir}`), or add --lazy"))
        }
        io::ErrorKind::InvalidInput => Failure::Local(format!("{dir} is not mounted")),
        _ => Failure::local(&args.dir, error),
    }
}
