//! Process that makes a request, as `/proc` describes it.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::unistd::{Pid, getsid};
use rustix::thread::CapabilitySet;
use tokio::sync::watch;

/// The time between two checks whether the process was killed. The first check comes after this time too, so that the
/// request of a killed process is completed if the cluster works, as on a local disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which any signal ends the request of a process that `/proc` does not show. The process may have been killed.
const UNKNOWN_SIGNAL_TIME: Duration = Duration::from_secs(60);
/// Bit of SIGKILL in the masks of `/proc`. The kernel sets it for each signal that ends the process.
const SIGKILL_BIT: u64 = 1 << 8;
/// The unit of times in `/proc/PID/stat`, and the place of the start among the fields behind the name.
const TICK_MILLIS: u64 = 10;
const START_FIELD: usize = 19;
/// Parts of the names of the kernel's functions that wait for a page, since and before Linux 5.16.
const PAGE_WAITS: [&str; 2] = ["folio_wait", "wait_on_page"];

/// Returns a line of `/proc/PID/status`, without its name.
fn status_line<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns a mask of bits in `/proc/PID/status`.
fn status_mask(status: &str, name: &str) -> u64 {
    status_line(status, name).and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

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

impl Processes {
    pub fn new() -> Self {
        // The line has one number for each namespace, from that of `/proc` down to that of the process.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let levels = status_line(&status, "NSpid").map_or(1, |numbers| numbers.split_ascii_whitespace().count());
        Self { has_own_numbers: !status.is_empty() && levels == 1 }
    }

    /// Returns true if `/proc` has a thread under this number. A thread outside the PID namespace of the mount has 0.
    pub fn shows(&self, pid: u32) -> bool {
        self.has_own_numbers && pid != 0
    }

    fn status(&self, pid: u32) -> Option<String> {
        self.read(pid, "status")
    }

    fn read(&self, pid: u32, file: &str) -> Option<String> {
        let bytes = self.shows(pid).then(|| std::fs::read(format!("/proc/{pid}/{file}")))?.ok()?;
        // The name of a program may have any bytes.
        Some(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Returns the time since the boot at which the process of a thread has begun, rounded down. The thread must not be in
    /// execve(2), which holds a lock that this call needs.
    pub fn start_of(&self, pid: u32) -> Option<Duration> {
        let process = status_line(&self.status(pid)?, "Tgid")?.trim().parse().ok()?;
        let stat = self.read(process, "stat")?;
        let ticks: u64 = stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(START_FIELD)?.parse().ok()?;
        Some(Duration::from_millis(ticks * TICK_MILLIS))
    }

    /// Returns the session of a thread, unless the thread has ended.
    pub fn session_of(&self, pid: u32) -> Option<u32> {
        let session = getsid(Some(Pid::from_raw(pid.cast_signed()))).ok()?;
        Some(session.as_raw().cast_unsigned())
    }

    /// Returns the sessions of all processes.
    pub fn sessions(&self) -> BTreeSet<u32> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| self.shows(*pid)).filter_map(|pid| self.session_of(pid)).collect()
    }

    /// Returns true if a signal waits for a thread.
    pub fn has_signal(&self, pid: u32) -> bool {
        let status = self.status(pid).unwrap_or_default();
        // Another thread may be about to take a signal of the whole process. The kernel prefers the first one.
        let is_first = status_line(&status, "Tgid") == status_line(&status, "Pid");
        let pending = status_mask(&status, "SigPnd") | if is_first { status_mask(&status, "ShdPnd") } else { 0 };
        pending & !status_mask(&status, "SigBlk") != 0
    }

    /// Returns the process of a thread, if `/proc` shows it. Unlike `stat` and `cmdline`, the status needs no lock that the
    /// process may hold while it waits for this mount.
    pub fn process_of(&self, pid: u32) -> Option<Process> {
        let status = self.status(pid)?;
        let number = |name: &str| status_line(&status, name)?.trim().parse::<u32>().ok();
        let id = number("Tgid")?;
        // Each thread may have a name of its own.
        if id != pid {
            return self.process_of(id);
        }
        Some(Process { id, parent: number("PPid")?, program: status_line(&status, "Name")?.trim().to_owned().into() })
    }

    /// Returns the rights of a thread, if `/proc` shows it.
    pub fn credentials(&self, pid: u32) -> Option<Credentials> {
        let status = self.status(pid)?;
        let groups = status_line(&status, "Groups").unwrap_or_default();
        Some(Credentials {
            groups: groups.split_ascii_whitespace().filter_map(|group| group.parse().ok()).collect(),
            has_capabilities: status_mask(&status, "CapEff") != 0,
        })
    }

    /// Returns true if a thread has one of these capabilities, and its user namespace contains the user `owner`.
    pub fn has_capability_over(&self, pid: u32, capabilities: CapabilitySet, owner: u32) -> bool {
        let user_map = |process: &str| std::fs::read_to_string(format!("/proc/{process}/uid_map")).unwrap_or_default();
        let theirs = user_map(&pid.to_string());
        self.status(pid).is_some_and(|status| status_mask(&status, "CapEff") & capabilities.bits() != 0)
            && (theirs == user_map("self") || maps_user(&theirs, owner))
    }

    /// Returns what a thread does. A thread that `/proc` does not show counts as asleep.
    pub fn activity(&self, pid: u32) -> Activity {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let status = self.status(pid).unwrap_or_default();
        match status_line(&status, "State").and_then(|state| state.trim_start().chars().next()) {
            Some('R') => {}
            Some('D') => match read("wchan").as_str() {
                // The thread has been woken meanwhile.
                "0" if self.status(pid).is_some_and(|status| !status.contains("State:\tD")) => {}
                place if PAGE_WAITS.iter().any(|wait| place.contains(wait)) => return Activity::AwaitsPage,
                _ => return Activity::Blocked,
            },
            _ => return Activity::Asleep,
        }
        // A kernel may lack this file. The time then seems to stand still.
        let nanos = read("schedstat").split(' ').next().and_then(|nanos| nanos.parse().ok());
        Activity::Runnable(Duration::from_nanos(nanos.unwrap_or(0)))
    }

    /// Returns whether a signal is about to end a thread, if `/proc` shows it.
    fn is_killed(&self, pid: u32) -> Option<bool> {
        let status = self.status(pid)?;
        Some((status_mask(&status, "SigPnd") | status_mask(&status, "ShdPnd")) & SIGKILL_BIT != 0)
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
    fn a_line_of_the_status_is_found_by_its_whole_name() {
        let status = "Name:\tx\nSigPndX:\t1\nSigPnd:\t0000000000000100\nGroups:\t4 27 \n";
        assert_eq!(status_line(status, "SigPnd"), Some("\t0000000000000100"));
        assert_eq!(status_line(status, "Sig"), None);
    }

    #[test]
    fn this_process_is_not_killed_and_one_of_another_namespace_is_unknown() {
        let processes = Processes::new();
        assert_eq!(processes.is_killed(std::process::id()), Some(false));
        assert_eq!(processes.is_killed(0), None);
        assert_eq!(Processes { has_own_numbers: false }.is_killed(std::process::id()), None);
    }
}
