//! State that all hosts of a run share outside the simulated network: disks that survive crashes, faults to inject, and
//! data for the checks at the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pando_osd::engine::Engine;
use pando_osd::engine::memory::MemoryEngine;
use parking_lot::Mutex;

use crate::cluster::REPLICAS;
use crate::disk::SimDisk;
use crate::faults::{Fault, Window};
use crate::history::Event;
use crate::host_control::HostControl;
use crate::load::Tally;
use crate::machine::Machine;

const ENGINE_BYTES: u64 = 1 << 30;
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum error of a clock's speed, in millionths. Two clocks then differ by less than the 5 % that leases allow for
/// (R13).
const MAX_DRIFT_PPM: i64 = 20_000;
/// Time after which a client replaces a lease stream that the rank does not read.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest sum of faults after which a rank may not have heard a client for 10 s (R40). It is longer than each single
/// random fault; the rest is the time for a new connection.
const MIN_SILENCE: Duration = Duration::from_secs(7);

/// State that all hosts of a run share.
pub(crate) struct SharedState {
    pub mon_disks: Vec<SimDisk>,
    pub engines: Vec<Arc<dyn Engine>>,
    /// The bucket that all OSDs reach.
    pub(crate) bucket: Arc<crate::bucket::SimBucket>,
    /// The disk cache that the mounts of random loads share.
    pub cache_disk: Arc<crate::cache_disk::CacheDisk>,
    /// The engines in `engines`, with access to their simulated disks.
    osd_disks: Vec<Arc<MemoryEngine>>,
    controls: BTreeMap<String, HostControl>,
    /// The last process of each host that can crash.
    pub machines: Mutex<BTreeMap<String, Machine>>,
    /// The faults that have begun, each with its length.
    pub begun_faults: Mutex<Vec<(Fault, Duration)>>,
    is_created: AtomicBool,
    /// The first mon runs `--recover` at each start, until that has ended once.
    pub needs_recovery: AtomicBool,
    replacing: Mutex<Replacing>,
    boots: AtomicU64,
    timestamps: AtomicU64,
    scheduled_faults: Mutex<Vec<(Duration, Window)>>,
    /// Number of clients that have not finished their steps. Faults end when it is 0.
    working: AtomicU64,
    /// Number of clients that have not compared their tree with their model yet.
    unchecked: AtomicU64,
    healed: AtomicBool,
    /// Number of replicas in both pools.
    pub replicas: u32,
    /// Seed that selects the requests of ranks that arrive twice. `None`: no request does.
    pub repeats: Option<u64>,
    /// Host that fails at one of its next writes, and the fault.
    write_fault: Mutex<Option<(String, Window)>>,
    signals: Mutex<Vec<String>>,
    pub tallies: Mutex<BTreeMap<String, Tally>>,
    /// History of the operations on each group of shared names.
    pub histories: Mutex<BTreeMap<String, Vec<Event>>>,
    /// Files that must exist at the end, with their contents.
    pub files: Mutex<BTreeMap<String, Vec<u8>>>,
    /// Number of histories that the checker could not decide.
    pub undecided: AtomicU64,
}

/// State of the mons' disks. At most one mon is without its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacing {
    /// Some mons of the new cluster have not joined yet.
    Unjoined,
    /// This mon has lost its disk.
    Mon(u64),
    /// All mons have their disks.
    Nobody,
}

fn mon_number(host: &str) -> Option<u64> {
    host.strip_prefix("mon-").and_then(|number| number.parse().ok())
}

impl SharedState {
    /// State for a run with `workers` clients that do steps; `checkers` of them have a model.
    pub fn new(seed: u64, mons: u64, osds: u64, hosts: &[String], workers: u64, checkers: u64) -> Self {
        let drift = |at: usize| {
            let spread = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(at as u32 * 7) >> 20;
            (spread % (2 * MAX_DRIFT_PPM as u64 + 1)) as i64 - MAX_DRIFT_PPM
        };
        let osd_disks: Vec<_> = (0..osds).map(|_| Arc::new(MemoryEngine::new(ENGINE_BYTES))).collect();
        Self {
            mon_disks: (0..mons).map(|mon| SimDisk::new(seed.wrapping_add(mon))).collect(),
            engines: osd_disks.iter().map(|disk| Arc::clone(disk) as Arc<dyn Engine>).collect(),
            osd_disks,
            controls: hosts.iter().enumerate().map(|(at, host)| (host.clone(), HostControl::new(drift(at)))).collect(),
            machines: Mutex::default(),
            begun_faults: Mutex::default(),
            is_created: AtomicBool::new(false),
            cache_disk: Arc::new(crate::cache_disk::CacheDisk::unreliable()),
            needs_recovery: AtomicBool::new(false),
            replacing: Mutex::new(Replacing::Unjoined),
            boots: AtomicU64::new(seed << 16),
            timestamps: AtomicU64::new(0),
            scheduled_faults: Mutex::default(),
            working: AtomicU64::new(workers),
            unchecked: AtomicU64::new(checkers),
            healed: AtomicBool::new(false),
            replicas: REPLICAS,
            bucket: Arc::new(crate::bucket::SimBucket::new(seed)),
            repeats: None,
            write_fault: Mutex::default(),
            signals: Mutex::default(),
            tallies: Mutex::default(),
            histories: Mutex::default(),
            files: Mutex::default(),
            undecided: AtomicU64::new(0),
        }
    }

    pub fn control(&self, host: &str) -> HostControl {
        self.controls.get(host).cloned().unwrap_or_default()
    }

    pub fn machine(&self, host: &str) -> Machine {
        self.machines.lock()[host].clone()
    }

    /// Checks that the faults so far can explain that a mount has lost changes (R40).
    pub fn check_loss_is_allowed(&self, host: &str) -> Result<(), String> {
        let silence = |(fault, length): &(Fault, Duration)| match fault {
            Fault::Freeze(one) if one == host => *length,
            Fault::Cut(a, b) | Fault::CutOneWay(a, b) | Fault::Hold(a, b) if a == host || b == host => *length,
            Fault::PauseReads(daemon, _) if daemon.starts_with("mds") => STREAM_TIMEOUT.min(*length),
            _ => Duration::ZERO,
        };
        match self.begun_faults.lock().iter().map(silence).sum::<Duration>() {
            sum if MIN_SILENCE > sum => {
                Err(format!("R42: {host} has lost changes, but was silent for {sum:?} at most"))
            }
            _ => Ok(()),
        }
    }

    pub fn power_cut(&self, host: &str) {
        if let Some(disk) = mon_number(host).and_then(|mon| self.mon_disks.get(mon as usize - 1)) {
            disk.power_cut();
        }
    }

    /// Empties the disk of a mon, if all other mons have their disks.
    pub fn lose_disk(&self, host: &str) {
        let mut replacing = self.replacing.lock();
        if let (Some(mon), Replacing::Nobody) = (mon_number(host), *replacing) {
            self.mon_disks[mon as usize - 1].wipe();
            *replacing = Replacing::Mon(mon);
        }
    }

    /// State of the mons' disks.
    pub fn replacing(&self) -> Replacing {
        *self.replacing.lock()
    }

    /// Notes that all mons have a vote, so that another one may lose its disk.
    pub fn mons_are_complete(&self) {
        *self.replacing.lock() = Replacing::Nobody;
    }

    /// True for the first caller, which creates the cluster.
    pub fn creates_cluster(&self) -> bool {
        !self.is_created.swap(true, Ordering::Relaxed)
    }

    /// The disk of an OSD.
    pub fn osd_disk(&self, host: &str) -> Option<&MemoryEngine> {
        let number = host.strip_prefix("osd-")?.parse::<usize>().ok()?;
        self.osd_disks.get(number.checked_sub(1)?).map(|disk| &**disk)
    }

    /// A boot id for a process that starts.
    pub fn next_boot_id(&self) -> u64 {
        self.boots.fetch_add(1, Ordering::Relaxed)
    }

    /// The next number for the order of events.
    pub fn next_timestamp(&self) -> u64 {
        self.timestamps.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a fault that begins after `delay`.
    pub fn schedule_fault(&self, delay: Duration, window: Window) {
        self.scheduled_faults.lock().push((delay, window));
    }

    pub fn take_scheduled_faults(&self) -> Vec<(Duration, Window)> {
        std::mem::take(&mut *self.scheduled_faults.lock())
    }

    /// Makes a host fail just before its write number `writes`, counted from now.
    pub fn set_write_fault(&self, host: &str, writes: u64, window: Window) {
        *self.write_fault.lock() = Some((host.to_owned(), window));
        self.control(host).freeze_at_write(writes);
    }

    /// Cancels the fault at a write. Returns true if it has happened already.
    pub fn cancel_write_fault(&self) -> bool {
        let mut fuse = self.write_fault.lock();
        let Some((host, _)) = fuse.as_ref() else { return true };
        let control = self.control(host);
        control.freeze_at_write(0);
        if control.is_frozen() {
            return true;
        }
        *fuse = None;
        false
    }

    /// The fault at a write, if the host has reached that write.
    pub fn take_due_write_fault(&self) -> Option<Window> {
        let mut fuse = self.write_fault.lock();
        let is_burnt = fuse.as_ref().is_some_and(|(host, _)| self.control(host).is_frozen());
        if is_burnt { fuse.take().map(|(_, window)| window) } else { None }
    }

    /// Notes that one client has finished its steps.
    pub fn worker_done(&self) {
        self.working.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn working(&self) -> u64 {
        self.working.load(Ordering::Relaxed)
    }

    pub fn checker_done(&self) {
        self.unchecked.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn heal(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    pub fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    /// Waits until all faults have ended.
    pub async fn wait_until_healed(&self) {
        while !self.is_healed() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every client has compared its tree with its model.
    pub async fn all_checked(&self) {
        while !self.is_healed() || self.unchecked.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn signal(&self, word: &str) {
        self.signals.lock().push(word.to_owned());
    }

    /// Waits until a script has sent this signal.
    pub async fn wait_for_signal(&self, word: &str) {
        while !self.has_signal(word) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn has_signal(&self, word: &str) -> bool {
        self.signals.lock().iter().any(|said| said == word)
    }
}
