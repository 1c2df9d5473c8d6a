//! Process that makes a request, as `/proc` describes it.

use std::time::Duration;

use tokio::sync::watch;

/// The time between two checks whether the process was killed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bit of SIGKILL in the masks of `/proc`. The kernel sets it for each signal that ends the process.
const SIGKILL_BIT: u64 = 1 << 8;

/// Returns a line of `/proc/PID/status`, without its name.
fn status_line<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns the supplementary groups of a process or thread. A process in another PID namespace has none.
pub fn groups(pid: u32) -> Vec<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let groups = status_line(&status, "Groups").unwrap_or_default();
    groups.split_ascii_whitespace().filter_map(|group| group.parse().ok()).collect()
}

/// Returns whether a signal is about to end the process.
fn is_killed(pid: u32) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) else { return true };
    let has_kill = |name| {
        let mask = status_line(&status, name).and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask & SIGKILL_BIT != 0)
    };
    has_kill("SigPnd") || has_kill("ShdPnd")
}

/// Waits until a process is killed. Other signals do not end the wait, because programs do not expect EINTR from calls on
/// files. The kernel reports only the first signal.
pub async fn killed(pid: u32, mut signalled: watch::Receiver<bool>) {
    let _ = signalled.wait_for(|is_signalled| *is_signalled).await;
    while !is_killed(pid) {
        tokio::time::sleep(CHECK_INTERVAL).await;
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
    fn this_process_is_not_killed_and_an_ended_one_is() {
        assert!(!is_killed(std::process::id()));
        assert!(is_killed(u32::MAX));
    }
}
