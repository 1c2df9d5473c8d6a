//! CPU time during a measurement. It shows whether the machine had enough CPU time for the measured processes.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The unit of the times in `/proc/stat`.
const TICK: Duration = Duration::from_millis(10);

/// Counters at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    own: Duration,
    machine: Option<Machine>,
}

/// Ticks of all processors since the start of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Machine {
    busy: u64,
    all: u64,
}

/// CPU time between two moments.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Used {
    /// CPU time of this process, with clients and embedded daemons.
    pub(crate) own_cpu: Duration,
    /// CPU time of all processes. 0 if `/proc` does not have it.
    pub(crate) machine_cpu: Duration,
    /// Load of all processors by all processes. `None` if `/proc` does not have it.
    pub(crate) machine_busy_percent: Option<f64>,
}

impl Usage {
    pub(crate) fn now() -> Self {
        let own = clock_gettime(ClockId::ProcessCPUTime);
        let own = Duration::new(own.tv_sec.unsigned_abs(), u32::try_from(own.tv_nsec).unwrap_or_default());
        let machine = std::fs::read_to_string("/proc/stat").ok().and_then(|text| machine(&text));
        Self { own, machine }
    }

    pub(crate) fn since(&self, before: &Self) -> Used {
        let percent = |now: Machine, before: Machine| {
            let all = now.all.saturating_sub(before.all).max(1);
            100.0 * now.busy.saturating_sub(before.busy) as f64 / all as f64
        };
        let ticks = self.machine.zip(before.machine).map_or(0, |(now, before)| now.busy.saturating_sub(before.busy));
        Used {
            own_cpu: self.own.saturating_sub(before.own),
            machine_cpu: TICK * ticks as u32,
            machine_busy_percent: self.machine.zip(before.machine).map(|(now, before)| percent(now, before)),
        }
    }
}

/// Returns the CPU time of all running threads of a process.
pub(crate) fn cpu_of(process: u32) -> Duration {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task"));
    let of_thread = |task: std::path::PathBuf| {
        // The first number is the time on a CPU in nanoseconds (proc(5)).
        let text = std::fs::read_to_string(task.join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    };
    let threads = tasks.into_iter().flatten().flatten().filter_map(|task| of_thread(task.path()));
    Duration::from_nanos(threads.sum())
}

/// Parses `/proc/stat` (proc(5)). The first eight numbers are user, nice, system, idle, iowait, irq, softirq and steal.
/// These include the others.
fn machine(text: &str) -> Option<Machine> {
    let line = text.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let ticks: Vec<u64> = line.split_whitespace().take(8).map_while(|number| number.parse().ok()).collect();
    let idle = ticks.get(3)? + ticks.get(4)?;
    let all: u64 = ticks.iter().sum();
    Some(Machine { busy: all - idle, all })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_busy_when_it_neither_idles_nor_waits_for_a_disk() {
        let text = "cpu  10 1 9 70 5 2 2 1 4 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(machine(text), Some(Machine { busy: 25, all: 100 }));
        assert_eq!((machine("cpu 1 2 3"), machine("intr 5")), (None, None));
        let usage = |own, busy, all| Usage { own: Duration::from_secs(own), machine: Some(Machine { busy, all }) };
        let used = usage(5, 75, 300).since(&usage(2, 25, 100));
        assert_eq!((used.own_cpu, used.machine_busy_percent), (Duration::from_secs(3), Some(25.0)));
    }

    #[test]
    fn the_own_cpu_counts_what_this_process_did() {
        let before = Usage::now();
        let mut sum = 0u64;
        while Usage::now().since(&before).own_cpu < Duration::from_millis(5) {
            sum = sum.wrapping_add(1);
        }
        assert!(sum > 0);
    }
}
