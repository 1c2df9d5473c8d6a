//! Sequence of faults that follows from a seed.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use loadgen_harness::content::mix;
use loadgen_harness::random::{Random, Rounds};

use super::cluster::{Daemon, HOSTS, MAX_ADDED_OSDS, RankLayout};
use super::messages::{CLIENTS, MOUNTS, client_name};
use super::monitor::Impact;

/// Shortest and longest time without a fault, in milliseconds.
const CALM_MILLIS: (u64, u64) = (1000, 6000);
/// Shortest and longest duration of a short fault, in milliseconds. The lease of a daemon lies in between.
const SHORT_FAULT_MILLIS: (u64, u64) = (200, 6000);
/// A long fault exceeds the limit for stalls by this time, so that a call which waits for its end is noticed.
const LONG_FAULT_EXCESS: Duration = Duration::from_secs(5);
/// Absence after which the cluster has ended the session of a client.
const SESSION_ENDING_ABSENCE: Duration = Duration::from_secs(70);
/// Shortest absence of a client.
const SHORT_ABSENCE: Duration = Duration::from_secs(5);
/// Only a run of this length has time for such absences.
const LONG_RUN: Duration = Duration::from_secs(600);
/// Bytes that a filled disk may have left.
const LEFT_BYTES: [u64; 3] = [0, 32 << 20, 256 << 20];

/// Kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultKind {
    /// SIGKILL and a later restart of one daemon, or of all.
    Kill,
    /// SIGSTOP and a later SIGCONT for a daemon, a mount, two OSDs or all ranks.
    Pause,
    /// All writes to the disk of an OSD or a mon wait.
    DiskHang,
    /// Another program takes the free space on the disk of an OSD.
    DiskFull,
    /// The network drops all packets from and to one client.
    CutOff,
    /// Other threads keep all processors busy.
    BusyCpu,
    /// Programs that append to a shared file on a mount are killed, one after the other.
    KillAppenders,
    /// The mon, the OSDs and the rank of one host get SIGSTOP or SIGKILL together.
    HostAway,
    /// An OSD is killed and removed, and a new one starts on an empty disk.
    DiskReplaced,
    /// A further OSD starts, and stays.
    OsdAdded,
    /// `pando update-mount` replaces the process of a mount, again and again.
    MountUpdated,
    /// The process that serves a mount gets SIGKILL.
    MountKilled,
}

/// Fault with its victims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(Vec<Daemon>),
    Pause(Vec<Daemon>),
    PauseMount(usize),
    DiskHang(Daemon),
    DiskFull { osd: Daemon, left_bytes: u64 },
    CutOff(usize),
    BusyCpu,
    KillAppenders(usize),
    HostAway { host: u32, is_killed: bool },
    DiskReplaced(Daemon),
    OsdAdded(Daemon),
    MountUpdated(usize),
    MountKilled(usize),
}

impl Fault {
    /// Returns the consequence that clients have to accept. `None` means that all calls have to go on.
    pub(crate) fn impact(&self) -> Option<Impact> {
        match self {
            Self::Kill(daemons) | Self::Pause(daemons) if daemons.len() > 1 => Some(Impact::Outage),
            Self::PauseMount(client) => Some(Impact::Paused(*client)),
            Self::CutOff(client) => Some(Impact::CutOff(*client)),
            Self::MountKilled(client) => Some(Impact::Crashed(*client)),
            Self::DiskFull { .. } => Some(Impact::NoSpace),
            Self::Kill(_) | Self::Pause(_) | Self::DiskHang(_) | Self::BusyCpu | Self::KillAppenders(_) => None,
            Self::HostAway { .. } | Self::DiskReplaced(_) | Self::OsdAdded(_) | Self::MountUpdated(_) => None,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |daemons: &[Daemon]| daemons.iter().map(Daemon::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Self::Kill(daemons) => write!(f, "kill {}", names(daemons)),
            Self::Pause(daemons) => write!(f, "pause {}", names(daemons)),
            Self::PauseMount(client) => write!(f, "pause {}", client_name(*client)),
            Self::DiskHang(daemon) => write!(f, "disk-hang {daemon}"),
            Self::DiskFull { osd, left_bytes } => write!(f, "disk-full {osd}, {} MiB left", left_bytes >> 20),
            Self::CutOff(client) => write!(f, "cut-off {}", client_name(*client)),
            Self::BusyCpu => f.write_str("busy-cpu"),
            Self::KillAppenders(client) => write!(f, "kill-appenders {}", client_name(*client)),
            Self::HostAway { host, is_killed } => {
                write!(f, "host-away {host}, {}", if *is_killed { "killed" } else { "paused" })
            }
            Self::DiskReplaced(osd) => write!(f, "disk-replaced {osd}"),
            Self::MountUpdated(client) => write!(f, "mount-updated {}", client_name(*client)),
            Self::MountKilled(client) => write!(f, "mount-killed {}", client_name(*client)),
            Self::OsdAdded(osd) => write!(f, "osd-added {osd}"),
        }
    }
}

/// Entry of the schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// The cluster works without a fault for this time before.
    pub calm: Duration,
    pub fault: Fault,
    pub duration: Duration,
}

/// Endless sequence of faults. Each round has one fault of every kind.
pub struct Schedule {
    random: Random,
    kinds: Rounds<FaultKind>,
    /// The OSDs after the faults so far.
    osds: u32,
    max_osds: u32,
    ranks: RankLayout,
    long_duration: Duration,
    may_end_sessions: bool,
}

impl Schedule {
    pub fn new(kinds: &[FaultKind], seed: u64, osds: u32, stall_limit: Duration, run_duration: Duration) -> Self {
        Self {
            random: Random::new(mix(seed, u64::MAX)),
            kinds: Rounds::new(kinds),
            osds,
            max_osds: osds + MAX_ADDED_OSDS,
            ranks: RankLayout::Separate,
            long_duration: stall_limit + LONG_FAULT_EXCESS,
            may_end_sessions: run_duration >= LONG_RUN,
        }
    }

    /// Lets the faults hit these processes of ranks.
    #[must_use]
    pub fn with_ranks(self, ranks: RankLayout) -> Self {
        Self { ranks, ..self }
    }

    /// Chooses so many different daemons among those that pass the filter.
    fn choose_daemons(&mut self, count: usize, filter: fn(&Daemon) -> bool) -> Vec<Daemon> {
        let candidates: Vec<Daemon> = Daemon::all(self.osds, self.ranks).into_iter().filter(filter).collect();
        let order = self.random.order(candidates.len());
        let mut chosen: Vec<Daemon> = order.into_iter().take(count).map(|index| candidates[index]).collect();
        chosen.sort();
        chosen
    }

    fn choose_fault(&mut self, kind: FaultKind) -> Fault {
        let is_osd = |daemon: &Daemon| matches!(daemon, Daemon::Osd(_));
        let is_mon = |daemon: &Daemon| matches!(daemon, Daemon::Mon(_));
        let is_rank = |daemon: &Daemon| matches!(daemon, Daemon::Rank(_));
        match (kind, self.random.below(8)) {
            (FaultKind::Kill, 0) => Fault::Kill(Daemon::all(self.osds, self.ranks)),
            (FaultKind::Kill, _) => Fault::Kill(self.choose_daemons(1, |_| true)),
            (FaultKind::Pause, 0) => Fault::Pause(self.choose_daemons(2, is_osd)),
            (FaultKind::Pause, 1) => Fault::Pause(self.choose_daemons(usize::MAX, is_rank)),
            (FaultKind::Pause, 2..5) => Fault::PauseMount(self.random.below(MOUNTS as u64) as usize),
            (FaultKind::Pause, _) => Fault::Pause(self.choose_daemons(1, |_| true)),
            (FaultKind::DiskHang, 0..2) => Fault::DiskHang(self.choose_daemons(1, is_mon)[0]),
            (FaultKind::DiskHang, _) => Fault::DiskHang(self.choose_daemons(1, is_osd)[0]),
            (FaultKind::DiskFull, choice) => {
                let left_bytes = LEFT_BYTES[choice as usize % LEFT_BYTES.len()];
                Fault::DiskFull { osd: self.choose_daemons(1, is_osd)[0], left_bytes }
            }
            // Mounts are chosen more often, because only they have unsent changes.
            (FaultKind::CutOff, choice @ 0..4) => Fault::CutOff(choice as usize % MOUNTS),
            (FaultKind::CutOff, choice) => Fault::CutOff(choice as usize % CLIENTS),
            (FaultKind::MountUpdated, choice) => Fault::MountUpdated(choice as usize % MOUNTS),
            (FaultKind::MountKilled, choice) => Fault::MountKilled(choice as usize % MOUNTS),
            (FaultKind::BusyCpu, _) => Fault::BusyCpu,
            (FaultKind::KillAppenders, _) => Fault::KillAppenders(self.random.below(MOUNTS as u64) as usize),
            (FaultKind::HostAway, choice) => {
                Fault::HostAway { host: 1 + self.random.below(HOSTS.into()) as u32, is_killed: choice % 2 == 0 }
            }
            (FaultKind::OsdAdded, _) if self.osds < self.max_osds => {
                self.osds += 1;
                Fault::OsdAdded(Daemon::Osd(self.osds))
            }
            // A cluster that cannot grow further gets its new OSD in the place of an old one.
            (FaultKind::DiskReplaced | FaultKind::OsdAdded, _) => {
                Fault::DiskReplaced(self.choose_daemons(1, is_osd)[0])
            }
        }
    }
}

impl Iterator for Schedule {
    type Item = PlannedFault;

    fn next(&mut self) -> Option<PlannedFault> {
        let kind = self.kinds.draw(&mut self.random)?;
        let fault = self.choose_fault(kind);
        let short_duration = self.random.millis(SHORT_FAULT_MILLIS);
        let is_client_away = matches!(fault, Fault::CutOff(_) | Fault::PauseMount(_));
        let duration = match self.random.below(8) {
            3 if is_client_away && self.may_end_sessions => SESSION_ENDING_ABSENCE,
            0..6 if is_client_away => {
                let longest = if self.may_end_sessions { SESSION_ENDING_ABSENCE } else { self.long_duration };
                let millis = [SHORT_ABSENCE, longest.max(SHORT_ABSENCE)].map(|time| time.as_millis() as u64);
                // Of two draws, the shorter one counts, because the limits for losses are near the short end.
                self.random.millis(millis.into()).min(self.random.millis(millis.into()))
            }
            0..3 => short_duration,
            _ if matches!(fault, Fault::MountKilled(_)) => short_duration,
            _ => self.long_duration,
        };
        Some(PlannedFault { calm: self.random.millis(CALM_MILLIS), fault, duration })
    }
}
