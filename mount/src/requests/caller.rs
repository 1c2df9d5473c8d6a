//! Process that makes a request, as `/proc` describes it.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::unistd::{Pid, getsid};
use pando_rpc::procfs::{self, Stat, Status};
use rustix::thread::CapabilitySet;
use tokio::sync::watch;

/// The time between two checks whether the process was killed. The first check comes after this time too, so that the
/// request of a killed process is completed if the cluster works, as on a local disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which any signal ends the request of a process that `/proc` does not show. The process may have been killed.
const UNKNOWN_SIGNAL_TIME: Duration = Duration::from_secs(60);
/// Bit of SIGKILL in the masks of `/proc`. The kernel sets it for each signal that ends the process.
const SIGKILL_BIT: u64 = 1 << 8;
/// Parts of the names of the kernel's functions that wait for a page, since and before Linux 5.16.
const PAGE_WAITS: [&str; 2] = ["folio_wait", "wait_on_page"];

/// Returns true if the `uid_map` of another user namespace contains a user of this one (user_namespaces(7)).
fn maps_user(map: &str, uid: u32) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_ascii_whitespace().filter_map(|number| number.parse().ok()).collect();
        matches!(numbers[..], [_, first, count] if (first..first + count).contains(&uid.into()))
    })
}

/// The rights of a thread that its requests do not contain.
pub struct Credentials {
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The thread has capabilities, perhaps only in a user namespace.
    pub has_capabilities: bool,
}

/// A process, with all its threads.
#[derive(Clone)]
pub struct Process {
    pub id: u32,
    pub parent: u32,
    /// The first 15 bytes of the name of its program.
    pub program: bytes::Bytes,
}

/// The state of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The thread runs or waits for a CPU, and has used so much CPU time.
    Runnable(Duration),
    /// The thread waits for the lock of a page.
    AwaitsPage,
    /// The thread waits for another lock, or for a device.
    Blocked,
    /// The thread waits for an event, such as an answer of the mount, or has ended.
    Asleep,
}

/// The processes of the machine.
#[derive(Clone, Copy)]
pub struct Processes {
    /// `/proc` belongs to the PID namespace of the mount. Otherwise the numbers in requests mean other processes there.
    has_own_numbers: bool,
}

impl Default for Processes {
    fn default() -> Self {
        Self::new()
    }
}

impl Processes {
    /// Looks at the `/proc` of this process.
    pub fn new() -> Self {
        // The line has one number for each namespace, from that of `/proc` down to that of the process.
        Self { has_own_numbers: Status::of("self").is_some_and(|status| status.numbers("NSpid").count() <= 1) }
    }

    /// Returns true if `/proc` has a thread under this number. A thread outside the PID namespace of the mount has 0.
    pub fn shows(&self, pid: u32) -> bool {
        self.has_own_numbers && pid != 0
    }

    fn status(&self, pid: u32) -> Option<Status> {
        if self.shows(pid) { Status::of(pid) } else { None }
    }

    /// Returns the time since the boot at which the process of a thread has begun, rounded down. The thread must not be in
    /// execve(2), which holds a lock that this call needs.
    pub fn start_of(&self, pid: u32) -> Option<Duration> {
        Some(Stat::of(self.status(pid)?.number("Tgid")?)?.start)
    }

    /// Returns the session of a thread, unless the thread has ended.
    pub fn session_of(&self, pid: u32) -> Option<u32> {
        let session = getsid(Some(Pid::from_raw(pid.cast_signed()))).ok()?;
        Some(session.as_raw().cast_unsigned())
    }

    /// Returns the sessions of all processes.
    pub fn sessions(&self) -> BTreeSet<u32> {
        procfs::processes().filter(|pid| self.shows(*pid)).filter_map(|pid| self.session_of(pid)).collect()
    }

    /// Returns true if a signal waits for a thread.
    pub fn has_signal(&self, pid: u32) -> bool {
        let status = self.status(pid).unwrap_or_default();
        // Another thread may be about to take a signal of the whole process. The kernel prefers the first one.
        let is_first = status.field("Tgid") == status.field("Pid");
        let pending = status.mask("SigPnd") | if is_first { status.mask("ShdPnd") } else { 0 };
        pending & !status.mask("SigBlk") != 0
    }

    /// Returns the process of a thread, if `/proc` shows it.
    pub fn process_of(&self, pid: u32) -> Option<Process> {
        let status = self.status(pid)?;
        let id = status.number("Tgid")?;
        // Each thread may have a name of its own.
        if id != pid {
            return self.process_of(id);
        }
        Some(Process { id, parent: status.number("PPid")?, program: status.field("Name")?.to_owned().into() })
    }

    /// Returns the rights of a thread, if `/proc` shows it.
    pub fn credentials(&self, pid: u32) -> Option<Credentials> {
        let status = self.status(pid)?;
        Some(Credentials { groups: status.numbers("Groups").collect(), has_capabilities: status.mask("CapEff") != 0 })
    }

    /// Returns true if a thread has one of these capabilities, and its user namespace contains the user `owner`.
    pub fn has_capability_over(&self, pid: u32, capabilities: CapabilitySet, owner: u32) -> bool {
        let theirs = procfs::read(pid, "uid_map").unwrap_or_default();
        self.status(pid).is_some_and(|status| status.mask("CapEff") & capabilities.bits() != 0)
            && (theirs == procfs::read("self", "uid_map").unwrap_or_default() || maps_user(&theirs, owner))
    }

    /// Returns false if `/proc` shows that the process of a thread has mapped no file with this inode number.
    pub fn may_map(&self, pid: u32, ino: u64) -> bool {
        let is_mapping = |line: &str| line.split_ascii_whitespace().nth(4).and_then(|it| it.parse().ok()) == Some(ino);
        !self.shows(pid) || procfs::read(pid, "maps").map_or(true, |maps| maps.lines().any(is_mapping))
    }

    /// Returns what a thread does. A thread that `/proc` does not show counts as asleep.
    pub fn activity(&self, pid: u32) -> Activity {
        match self.status(pid).and_then(|status| status.state()) {
            Some('R') => {}
            Some('D') => match procfs::read(pid, "wchan").unwrap_or_default().as_str() {
                // The thread has been woken meanwhile.
                "0" if self.status(pid).is_some_and(|status| status.state() != Some('D')) => {}
                place if PAGE_WAITS.iter().any(|wait| place.contains(wait)) => return Activity::AwaitsPage,
                _ => return Activity::Blocked,
            },
            _ => return Activity::Asleep,
        }
        // A kernel may lack these times. The time then seems to stand still.
        Activity::Runnable(procfs::cpu_times(pid)[0])
    }

    /// Returns whether a signal is about to end a thread, if `/proc` shows it.
    fn is_killed(&self, pid: u32) -> Option<bool> {
        let status = self.status(pid)?;
        Some((status.mask("SigPnd") | status.mask("ShdPnd")) & SIGKILL_BIT != 0)
    }

    /// Waits until a process is killed. Other signals do not end the wait, because programs do not expect EINTR from
    /// calls on files. The kernel reports only the first signal.
    pub async fn killed(&self, pid: u32, mut signalled: watch::Receiver<bool>, is_direct: bool) {
        // The kernel reports no signal for a call with O_DIRECT, because its requests run in the background.
        if !is_direct || !self.shows(pid) {
            let _ = signalled.wait_for(|is_signalled| *is_signalled).await;
        }
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            match self.is_killed(pid) {
                Some(true) => return,
                Some(false) => {}
                // The thread that has submitted an asynchronous call may have ended.
                None if !*signalled.borrow() => {}
                None => return tokio::time::sleep(UNKNOWN_SIGNAL_TIME).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_not_killed_and_one_of_another_namespace_is_unknown() {
        let processes = Processes::new();
        assert_eq!(processes.is_killed(std::process::id()), Some(false));
        assert_eq!(processes.is_killed(0), None);
        assert_eq!(Processes { has_own_numbers: false }.is_killed(std::process::id()), None);
    }
}
