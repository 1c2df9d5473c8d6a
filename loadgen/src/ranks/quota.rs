//! Limit for the CPU time of a process, by cgroups of version 1 or 2.
//!
//! - Version 1: a directory below our own cgroup in the hierarchy of the `cpu` controller, with `cpu.cfs_quota_us`
//!   (Documentation/scheduler/sched-bwc.rst).
//! - Version 2: a directory with `cpu.max` (Documentation/admin-guide/cgroup-v2.rst). Its parent must delegate the
//!   `cpu` controller, which a cgroup with processes cannot do. So the parent is our own cgroup only if that is the
//!   root, and otherwise one above it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::leftovers::Group;

/// Length of a period. Short periods stop a process at its limit often, but not for long. They cannot be much shorter:
/// the kernel accepts no quota below 1 ms, and checks a process that does not sleep only at each tick (1 to 10 ms). It
/// subtracts the excess from the next periods.
const PERIOD_US: u64 = 10_000;
const LEAST_QUOTA_US: u64 = 1000;
/// Ten times the default weight, in versions 1 and 2. A rank counts its waits for a CPU as work, so other programs on the
/// machine must not delay it.
const SHARES: &str = "10240";
const WEIGHT: &str = "1000";
/// Prefix for the names of our cgroups. The number of the process that created the cgroup follows.
const NAME: &str = "loadgen-";

const NEEDED: &str = "--rank-cpu needs a cgroup directory with the `cpu` controller that it may write: with cgroup v1 \
    that of its own group below the mount of `cpu`, with cgroup v2 one of which the parent has `cpu` in \
    cgroup.subtree_control; run as root, or in a group delegated to you (`systemd-run --user --scope -p Delegate=yes`)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    One,
    Two,
}

/// Place for new cgroups.
#[derive(Clone, Debug)]
pub struct Quotas {
    pub parent: PathBuf,
    pub version: Version,
}

/// Cgroup with a limit, removed when it is dropped. Its processes must have ended by then.
#[derive(Debug)]
pub(super) struct Quota {
    group: Group,
    version: Version,
}

impl Quotas {
    /// Finds a directory in which this process can create cgroups.
    ///
    /// # Errors
    /// There is none. The message says what is needed.
    pub(crate) fn find() -> anyhow::Result<Self> {
        let mounts = std::fs::read_to_string("/proc/mounts").context("cannot read /proc/mounts")?;
        let own = std::fs::read_to_string("/proc/self/cgroup").context("cannot read /proc/self/cgroup")?;
        let mut tried = Vec::new();
        for candidate in candidates(&mounts, &own) {
            match candidate.try_out() {
                Ok(()) => {
                    candidate.sweep();
                    return Ok(candidate);
                }
                Err(error) => tried.push(format!("{}: {error:#}", candidate.parent.display())),
            }
        }
        if tried.is_empty() {
            tried.push("no cgroup hierarchy is mounted".to_owned());
        }
        anyhow::bail!("{NEEDED} ({})", tried.join("; "))
    }

    fn try_out(&self) -> anyhow::Result<()> {
        self.make("probe", 50).map(drop)
    }

    /// Creates a cgroup whose processes together may use `percent` of one CPU.
    pub(super) fn make(&self, name: &str, percent: u32) -> anyhow::Result<Quota> {
        let dir = self.parent.join(format!("{NAME}{}-{name}", std::process::id()));
        let group = Group::new(dir.clone()).with_context(|| format!("cannot make {}", dir.display()))?;
        let quota = Quota { group, version: self.version };
        let (quota_us, period_us) = limits(percent);
        match self.version {
            Version::One => {
                quota.write("cpu.cfs_period_us", &period_us.to_string())?;
                quota.write("cpu.cfs_quota_us", &quota_us.to_string())?;
                quota.write("cpu.shares", SHARES)?;
                quota.allow_burst("cpu.cfs_burst_us", quota_us);
            }
            Version::Two => {
                if !dir.join("cpu.max").exists() {
                    // This fails if the parent has processes. Then another parent is tried.
                    write(&self.parent.join("cgroup.subtree_control"), "+cpu")?;
                }
                quota.write("cpu.max", &format!("{quota_us} {period_us}"))?;
                quota.write("cpu.weight", WEIGHT)?;
                quota.allow_burst("cpu.max.burst", quota_us);
            }
        }
        Ok(quota)
    }

    /// Removes cgroups of processes that were killed. A cgroup with running processes stays.
    pub fn sweep(&self) {
        let entries = std::fs::read_dir(&self.parent).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| maker(&entry.file_name()).is_some_and(has_ended)) {
            let _ = std::fs::remove_dir(entry.path());
        }
    }
}

/// Returns the process that created a cgroup, by the cgroup's name.
fn maker(name: &OsStr) -> Option<u32> {
    name.to_str()?.strip_prefix(NAME)?.split('-').next()?.parse().ok()
}

fn has_ended(process: u32) -> bool {
    !Path::new("/proc").join(process.to_string()).exists()
}

impl Quota {
    /// Allows the unused quota of one period in the next one. The share stays the same, but a rank that waits for an
    /// answer does not lose the time for the work after it. Kernels before 5.14 do not support this.
    fn allow_burst(&self, file: &str, quota_us: u64) {
        if let Err(error) = self.write(file, &quota_us.to_string()) {
            tracing::debug!(%error, "no bursts");
        }
    }

    fn write(&self, file: &str, value: &str) -> anyhow::Result<()> {
        write(&self.group.path().join(file), value)
    }

    /// Removes the limit.
    pub(super) fn lift(&self) -> anyhow::Result<()> {
        match self.version {
            Version::One => self.write("cpu.cfs_quota_us", "-1"),
            Version::Two => self.write("cpu.max", "max"),
        }
    }

    /// Adds a process with all its threads.
    pub(super) fn add(&self, pid: u32) -> anyhow::Result<()> {
        self.write("cgroup.procs", &pid.to_string())
    }
}

fn write(file: &Path, value: &str) -> anyhow::Result<()> {
    std::fs::write(file, value).with_context(|| format!("cannot write `{value}` to {}", file.display()))
}

/// Returns quota and period, in microseconds.
pub fn limits(percent: u32) -> (u64, u64) {
    let percent = u64::from(percent.max(1));
    let period = PERIOD_US.max((LEAST_QUOTA_US * 100).div_ceil(percent));
    ((period * percent / 100).max(LEAST_QUOTA_US), period)
}

/// Returns the directories in which cgroups may be possible, the best first. The arguments are the texts of
/// /proc/mounts and /proc/self/cgroup.
pub fn candidates(mounts: &str, own: &str) -> Vec<Quotas> {
    let mut found = Vec::new();
    for mount in mounts.lines() {
        let fields: Vec<&str> = mount.split_whitespace().collect();
        let [_, at, kind, options, ..] = fields[..] else { continue };
        let version = match kind {
            "cgroup" if options.split(',').any(|option| option == "cpu") => Version::One,
            "cgroup2" => Version::Two,
            _ => continue,
        };
        let Some(group) = own.lines().find_map(|line| own_group(line, version)) else { continue };
        let relative = Path::new(group.trim_start_matches('/'));
        let own = Path::new(at).join(relative);
        match version {
            Version::One => found.push(Quotas { parent: own, version }),
            Version::Two => {
                // The nearest directory that works is used, from our own cgroup up to the mount point.
                let up = relative.ancestors().map(|above| Path::new(at).join(above));
                found.extend(up.map(|parent| Quotas { parent, version }));
            }
        }
    }
    found
}

/// Returns our cgroup from a line `number:controllers:group`.
fn own_group(line: &str, version: Version) -> Option<&str> {
    let mut fields = line.splitn(3, ':');
    let (number, controllers, group) = (fields.next()?, fields.next()?, fields.next()?);
    let fits = match version {
        Version::One => controllers.split(',').any(|controller| controller == "cpu"),
        Version::Two => number == "0" && controllers.is_empty(),
    };
    fits.then_some(group)
}
