//! The system calls on the mounts of a node. Most of them may block. None removes anything but an empty directory.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use pando_fuse::MountEntry;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};
use tonic::Status;

use crate::Result;
use crate::calls::blocking;

/// The state of a path that is meant for a volume.
#[derive(PartialEq, Eq)]
pub enum Place {
    Missing,
    /// A directory on the disk of the node.
    Bare,
    /// A mount of the volume. Its binds have the same device number.
    Living {
        device: String,
    },
    /// A mount of the volume whose process has ended.
    Dead,
    /// Another file system, or another volume.
    Foreign,
}

fn failed(action: &str, path: &Path, error: impl Into<io::Error>) -> Status {
    Status::internal(format!("cannot {action} {}: {}", path.display(), error.into()))
}

/// Looks at a path. The mons of a mount may differ from the present ones.
pub fn place(path: &Path, volume: &str) -> Result<Place> {
    match MountEntry::at(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Place::Missing),
        Err(error) => Err(failed("inspect", path, error)),
        Ok(None) => Ok(Place::Bare),
        Ok(Some(entry)) => {
            let source = entry.source.find(":/").map(|colon| &entry.source[colon + 1..]);
            Ok(if !entry.is_pando() || source != Some(volume) {
                Place::Foreign
            } else if MountEntry::is_dead(path) {
                Place::Dead
            } else {
                Place::Living { device: entry.device.clone() }
            })
        }
    }
}

/// Runs [`place`] on a thread that may block.
pub async fn look(path: &Path, volume: &str) -> Result<Place> {
    let path = path.to_owned();
    let volume = volume.to_owned();
    blocking(move || place(&path, &volume)).await
}

pub fn occupied(path: &Path) -> Status {
    Status::already_exists(format!("something else is mounted on {}: unmount it, or use another path", path.display()))
}

/// Takes a mount out of the tree. Programs that still use it go on.
pub fn detach(path: &Path) -> Result<()> {
    unmount(path, UnmountFlags::DETACH).map_err(|error| failed("unmount", path, error))
}

/// Unmounts the dead mounts among those that `is_staged` chooses by their place and their device number. After its
/// restart, kubelet stages each volume again. It fails on a dead mount before it calls the driver, but not on a bare directory.
pub fn detach_dead(is_staged: impl Fn(&Path, &str) -> bool) {
    for entry in MountEntry::all().unwrap_or_default() {
        if entry.is_pando() && is_staged(&entry.point, &entry.device) && MountEntry::is_dead(&entry.point) {
            let _ = detach(&entry.point);
        }
    }
}

/// Shows the staged mount of a volume at `target`.
///
/// The bind is made at a private place first. It is checked there, because the staged mount may have ended just now, and
/// then the bind would show the node's disk. It also becomes read-only there: a change of flags does not propagate from
/// the driver's container to the node, but a new bind takes its flags along.
pub fn publish(volume: &str, staged: &Path, target: &Path, is_read_only: bool) -> Result<()> {
    match place(target, volume)? {
        Place::Missing => std::fs::create_dir(target).map_err(|error| failed("create", target, error))?,
        Place::Bare => {}
        Place::Foreign => return Err(occupied(target)),
        // kubelet publishes again after its restart. An error would delay all pods of the volume, which share one pause
        // between attempts. A new bind would show the node's disk for a moment, and would not reach running containers.
        Place::Dead => {
            tracing::warn!(target = %target.display(), "the mount of this pod has stopped: delete the pod");
            return Ok(());
        }
        Place::Living { .. } => {
            let is_same = read_only_at(target)? == (is_read_only || read_only_at(staged)?);
            let refusal = || Status::already_exists("the volume is published there with another value of `readonly`");
            return is_same.ok_or_else(refusal);
        }
    }
    let temporary = std::env::temp_dir();
    let private =
        tempfile::tempdir_in(&temporary).map_err(|error| failed("create a directory in", &temporary, error))?;
    // A drop would remove the directory recursively, and so the files of the volume.
    let private = private.keep();
    let bind_checked = || {
        if !matches!(place(&private, volume)?, Place::Living { .. }) {
            return Err(Status::unavailable(
                "the mount of the volume has just stopped: the next attempt starts it again",
            ));
        }
        if is_read_only {
            let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
            let no_exec = has_option(&private, "noexec")?.then_some(MountFlags::NOEXEC);
            mount_remount(&private, no_exec.into_iter().fold(flags, MountFlags::union), "")
                .map_err(|error| failed("protect", &private, error))?;
        }
        mount_bind(&private, target).map_err(|error| failed("mount on", target, error))
    };
    let bound = mount_bind(staged, &private).map_err(|error| failed("bind", staged, error));
    let outcome = bound.and_then(|()| bind_checked().and(detach(&private)));
    let _ = std::fs::remove_dir(&private);
    outcome
}

fn read_only_at(path: &Path) -> Result<bool> {
    has_option(path, "ro")
}

/// Reads the mount table, because statvfs(2) would wait for the cluster.
fn has_option(path: &Path, option: &str) -> Result<bool> {
    let entry = MountEntry::at(path).map_err(|error| failed("inspect", path, error))?;
    Ok(entry.is_some_and(|entry| entry.options.split(',').any(|it| it == option)))
}

/// Waits until the changes of a pod are durable, and removes its mount.
pub fn unpublish(volume: &str, target: &Path) -> Result<()> {
    loop {
        match place(target, volume)? {
            Place::Missing => return Ok(()),
            Place::Foreign => return Err(Status::not_found(format!("{} is no mount of {volume}", target.display()))),
            Place::Bare => return std::fs::remove_dir(target).map_err(|error| failed("remove", target, error)),
            Place::Living { .. } | Place::Dead => {
                // The mount answers when all its changes are durable. An fsync would also take away the report of a loss,
                // which another pod may need.
                let _ = rustix::fs::statfs(target);
                detach(target)?;
            }
        }
    }
}

/// Unmounts a volume when all its changes are durable. A loss is reported once; the volume is unmounted then.
pub fn unstage(volume: &str, staged: &Path) -> Result<()> {
    let device = match place(staged, volume)? {
        Place::Missing | Place::Bare => return Ok(()),
        Place::Foreign => return Err(Status::not_found(format!("{} is no mount of {volume}", staged.display()))),
        Place::Dead => return detach(staged),
        Place::Living { device } => device,
    };
    let table = MountEntry::all().map_err(|error| failed("list the binds of", staged, error))?;
    let mut points = table.iter().filter(|entry| entry.device == device).map(|entry| &entry.point);
    // If the directory of kubelet is a bind, the staged mount is in the table under several paths. Those are no pods.
    let private = std::env::temp_dir();
    let is_pod =
        |point: &&std::path::PathBuf| point.file_name() != staged.file_name() && point.parent() != Some(&private);
    if let Some(point) = points.find(is_pod) {
        let point = point.display();
        return Err(Status::failed_precondition(format!(
            "the volume is still published on {point}: unpublish it first"
        )));
    }
    let program = std::env::current_exe().map_err(|error| failed("find", Path::new("pando"), error))?;
    let mut command = Command::new(&program);
    let output = command.arg("umount").arg(staged).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed("start", &program, error))?;
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    match place(staged, volume)? {
        _ if output.status.success() => Ok(()),
        Place::Bare => Err(Status::data_loss(message)),
        _ => Err(Status::unavailable(message)),
    }
}
