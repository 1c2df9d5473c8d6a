//! The processes that use a file system (R154). An unmount does not notice those that have it in another namespace, as a
//! container has.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use pando_rpc::procfs::{self, MountInfo, Status};
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::process::Signal;

use crate::leftovers::{CHECK_INTERVAL, Leftovers, Step, listed};
use crate::processes::Process;

/// The looks after SIGKILL, while the processes exit.
const LOOKS_AFTER_KILL: u32 = 20;

/// Lists the paths of the workspaces whose step has started a process, like `PATH`. It is the same for each job, so it voids no
/// build cache.
pub const STEP_VARIABLE: &str = "PANDO_STEP_OF";

/// Returns the value of [`STEP_VARIABLE`] for a step of the workspace at a path.
pub fn mark_of_step(point: &Path) -> OsString {
    let mut mark = std::env::var_os(STEP_VARIABLE).unwrap_or_default();
    mark.extend([OsStr::new(":"), point.as_os_str()]);
    mark
}

/// Returns true if a step of the workspace with one of these paths has started a process.
fn is_of_step(process: u32, paths: &[&Path]) -> bool {
    let environment = std::fs::read(procfs::path(process, "environ")).unwrap_or_default();
    let mut variables = environment.split(|byte| *byte == 0);
    let mark = variables.find_map(|it| it.strip_prefix(STEP_VARIABLE.as_bytes())?.strip_prefix(b"="));
    // A path may contain colons.
    let mark = [mark.unwrap_or_default(), b":"].concat();
    let items = paths.iter().map(|path| [b":", path.as_os_str().as_bytes(), b":"].concat());
    items.into_iter().any(|item| mark.windows(item.len()).any(|part| part == item))
}

/// The users of a file system.
#[derive(Default)]
pub struct Users {
    /// The processes with a file or a directory there, and those of the steps that were asked for. Only root sees those of other users.
    holders: Vec<Process>,
    /// For each further mount of it, its place and a process that sees it. Every user sees these.
    mounts: Vec<(PathBuf, Process)>,
    /// This process, and those that wait for it.
    callers: Vec<u32>,
    /// A caller has a directory there, as the shell of a step or the agent of a runner has.
    pub has_callers: bool,
}

impl Users {
    /// Finds the users of the file system with this device number, such as `0:44`. That includes the processes which the
    /// steps of a workspace at `steps_of` have started, because they can come back by its path.
    pub fn of(device: &str, steps_of: &[&Path]) -> Self {
        let parent = |id: &u32| Status::of(id)?.number("PPid");
        let callers = Vec::from_iter(std::iter::successors(procfs::own_number().ok(), parent));
        let mut users = Self { callers, ..Self::default() };
        let own_table = MountInfo::all().unwrap_or_default();
        let mut points = BTreeSet::new();
        for id in procfs::processes() {
            let held = held_by(id, device);
            let table = MountInfo::seen_by(id).unwrap_or_default();
            let sees_it = table.iter().any(|mount| mount.device == device);
            if users.callers.contains(&id) && held.iter().all(|kind| *kind == FileType::Directory) {
                users.has_callers |= !held.is_empty();
            } else if !held.is_empty() || sees_it && is_of_step(id, steps_of) {
                users.holders.extend(Process::open(id));
            }
            for point in further_mounts(&own_table, &table, device) {
                if !points.contains(&point)
                    && let Some(process) = Process::open(id)
                {
                    points.insert(point.clone());
                    users.mounts.push((point, process));
                }
            }
        }
        users
    }

    /// Waits for the users to go, and returns those that stay. A promotion waits longer, unless it `stops` them.
    pub fn after_wait(device: &str, steps_of: &[&Path], promotes: bool, stops: bool) -> Self {
        Self::wait_for(|| Self::of(device, steps_of), promotes, stops)
    }

    /// Stops the processes which the steps of a workspace have started, so that they cannot write into the next one.
    /// A process that also belongs to another open workspace stays, because it has to prevent that promotion.
    pub fn stop_steps(device: &str, steps_of: &[&Path]) {
        let table = MountInfo::all().unwrap_or_default();
        let kind = table.iter().find(|mount| mount.device == device).map(|mount| &mount.kind);
        let others = table.iter().filter(|mount| Some(&mount.kind) == kind && mount.device != device);
        let others = Vec::from_iter(others.map(|mount| mount.point.as_path()));
        let is_only_own = |process: u32| is_of_step(process, steps_of) && !is_of_step(process, &others);
        let look = || {
            let mut users = Self::of(device, steps_of);
            users.mounts.clear();
            users.holders.retain(|process| !users.callers.contains(&process.id) && is_only_own(process.id));
            users
        };
        Self::wait_for(look, false, true);
    }

    fn wait_for(look: impl Fn() -> Self, promotes: bool, stops: bool) -> Self {
        let began = Instant::now();
        let mut leftovers = Leftovers::default();
        let mut looks_left = LOOKS_AFTER_KILL;
        loop {
            let users = look();
            match leftovers.next_step(began.elapsed(), promotes && !stops) {
                _ if users.names().is_none() || looks_left == 0 => return users,
                Step::Wait => {}
                _ if !stops => return users,
                Step::Terminate => users.signal(Signal::TERM),
                Step::Kill => {
                    users.signal(Signal::KILL);
                    looks_left -= 1;
                }
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// Names those that can still change the file system, if there are any.
    pub fn names(&self) -> Option<String> {
        let mounts = self.mounts.iter().map(|(point, process)| {
            format!("the mount on {} that {process} sees", point.display().to_string().escape_debug())
        });
        Some(listed(self.holders.iter().map(Process::to_string).chain(mounts))).filter(|names| !names.is_empty())
    }

    /// Returns true if there is a further mount.
    pub fn has_mounts(&self) -> bool {
        !self.mounts.is_empty()
    }

    fn signal(&self, signal: Signal) {
        for process in self.holders.iter().filter(|process| !self.callers.contains(&process.id)) {
            process.signal(signal);
        }
    }
}

/// Returns the directory that a mount covers: the device number of its file system, and its path there.
fn covered_by<'t>(table: &'t [MountInfo], mount: &MountInfo) -> Option<(&'t str, PathBuf)> {
    let parent = table.iter().find(|parent| parent.id == mount.parent)?;
    Some((&parent.device, Path::new(&parent.root).join(mount.point.strip_prefix(&parent.point).ok()?)))
}

/// Returns the writable mounts of a file system that somebody has made on purpose, as the table of some process shows them.
/// Propagation copies a mount too, and so does each new namespace that keeps the root directory.
fn further_mounts(own_table: &[MountInfo], table: &[MountInfo], device: &str) -> Vec<PathBuf> {
    // A table has the first mount before its binds.
    let Some(first) = own_table.iter().find(|mount| mount.device == device) else { return Vec::new() };
    let root_of = |table| MountInfo::above(table, Path::new("/")).map(|mount| (&mount.device, &mount.root));
    let is_copy = |mount: &MountInfo| {
        covered_by(table, mount) == covered_by(own_table, first)
            && (mount.is_propagated || mount.point == first.point && root_of(table) == root_of(own_table))
    };
    let further =
        table.iter().filter(|mount| mount.device == device && mount.options.starts_with("rw") && !is_copy(mount));
    further.map(|mount| mount.point.clone()).collect()
}

/// Returns the kinds of the inodes of a file system that a process has opened or mapped, or works in.
fn held_by(process: u32, device: &str) -> Vec<FileType> {
    let Some((major, minor)) = device.split_once(':') else { return Vec::new() };
    let wanted = (major.parse().unwrap_or(0), minor.parse().unwrap_or(0));
    let in_maps = format!("{:02x}:{:02x}", wanted.0, wanted.1);
    let open = std::fs::read_dir(procfs::path(process, "fd")).into_iter().flatten().flatten().map(|file| file.path());
    let mut held = Vec::from_iter(open.chain([procfs::path(process, "cwd")]).filter_map(|link| kind_in(&link, wanted)));
    let maps = procfs::read(process, "maps").unwrap_or_default();
    if maps.lines().any(|line| line.split_ascii_whitespace().nth(3) == Some(&in_maps)) {
        held.push(FileType::RegularFile);
    }
    held
}

/// Returns the kind of an inode if it is in this file system, without a request to any.
fn kind_in(link: &Path, device: (u32, u32)) -> Option<FileType> {
    let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).ok()?;
    ((found.stx_dev_major, found.stx_dev_minor) == device).then(|| FileType::from_raw_mode(found.stx_mode.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r154_the_volume_of_a_container_differs_from_a_copy_of_the_mount() {
        let table =
            |lines: &[&str]| Vec::from_iter(lines.iter().map(|it| MountInfo::parse(&format!("{it} - a b c")).unwrap()));
        let host = "1 0 8:1 / / rw";
        let container = "1 0 0:50 / / rw";
        let own = [host, "2 1 0:44 / /srv/app rw shared:7"];
        for (lines, is_further) in [
            (&own[..], false),
            (&[host, "2 1 0:44 / /srv/app rw"], false),
            (&[container, "2 1 8:1 / /host rw", "3 2 0:44 / /host/srv/app rw master:7"], false),
            (&[container, "2 1 0:44 / /srv/app ro"], false),
            (&[container, "2 1 0:44 / /srv/app rw master:7"], true),
            (&[container, "2 1 8:1 /srv /srv rw", "3 2 0:44 / /srv/app rw"], true),
            (&[host, own[1], "3 1 0:44 /sub /volume rw shared:7"], true),
        ] {
            assert_eq!(further_mounts(&table(&own), &table(lines), "0:44").len(), usize::from(is_further), "{lines:?}");
        }
    }
}
