//! The processes that use a file system. An unmount does not notice those that have it in another namespace, as a
//! container has.

use std::path::Path;

use pando_rpc::procfs::{self, Status};
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};

/// The processes that use a file system. Only root sees those of other users.
#[derive(Debug, Default)]
pub struct Users {
    /// The names and ids of those that may still change it.
    pub working: Vec<String>,
    /// A process that waits for this one has a directory there, as the shell of a step or the agent of a runner has.
    pub has_callers: bool,
}

/// Returns the users of the file system with this device number, such as `0:44`.
pub fn users_of(device: &str) -> Users {
    let mut users = Users::default();
    let Some((major, minor)) = device.split_once(':') else { return users };
    let wanted = (major.parse().unwrap_or(0), minor.parse().unwrap_or(0));
    let in_maps = format!("{:02x}:{:02x}", wanted.0, wanted.1);
    let parent = |id: &u32| Status::of(id)?.number("PPid");
    let callers = Vec::from_iter(std::iter::successors(procfs::own_number().ok(), parent));
    for id in procfs::processes() {
        let open = std::fs::read_dir(procfs::path(id, "fd")).into_iter().flatten().flatten().map(|file| file.path());
        let mut held = Vec::from_iter(open.chain([procfs::path(id, "cwd")]).filter_map(|link| kind_in(&link, wanted)));
        let maps = procfs::read(id, "maps").unwrap_or_default();
        if maps.lines().any(|line| line.split_ascii_whitespace().nth(3) == Some(&in_maps)) {
            held.push(FileType::RegularFile);
        }
        if callers.contains(&id) && held.iter().all(|kind| *kind == FileType::Directory) {
            users.has_callers |= !held.is_empty();
        } else if !held.is_empty() {
            let status = Status::of(id).unwrap_or_default();
            users.working.push(format!("{} ({id})", status.field("Name").unwrap_or_default().escape_debug()));
        }
    }
    users
}

/// Returns the kind of an inode if it is in this file system, without a request to any.
fn kind_in(link: &Path, device: (u32, u32)) -> Option<FileType> {
    let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).ok()?;
    ((found.stx_dev_major, found.stx_dev_minor) == device).then(|| FileType::from_raw_mode(found.stx_mode.into()))
}
