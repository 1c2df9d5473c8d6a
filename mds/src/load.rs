//! Load of the rank and of its subtrees. The heartbeats report it to the balancer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::Divisible;
use pando_mon_client::{Awaited, SpaceRefusals};
use pando_proto::mds::Usage;
use pando_proto::mon::{CacheReport, HotDirectory, RankLoad, SubtreeLoad, TrashUsage};
use pando_proto::{ClientId, Ino, SubtreeId};
use pando_rpc::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::activity::RankActivity;
use crate::background::JobBoard;
use crate::memory::CacheState;

/// Weight of the newest measurement in the reported averages.
const EWMA_ALPHA: f64 = 0.5;
/// Busy time of an operation in a simulation. Turns take no time there, but the balancer needs a load.
const SIMULATED_OPERATION_TIME: Duration = Duration::from_millis(10);
/// Shorter intervals are not measured.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Sessions that are reported as awaited, at most.
const MAX_AWAITED: usize = 256;
/// A refused request counts as waiting for this time. Its client repeats it much sooner, unless it has given up.
const REFUSAL_TTL: Duration = Duration::from_secs(2);
/// Hot directories that are reported for one subtree, at most.
const MAX_HOT_DIRECTORIES: usize = 64;

/// Counters of one subtree. Its actor writes them, and each heartbeat reads them.
#[derive(Default)]
pub(crate) struct Gauge {
    operations: AtomicU64,
    busy_nanos: AtomicU64,
    inodes: AtomicU64,
    /// The part of the load that a deal could give away, in thousandths.
    divisible: AtomicU32,
    divisible_soon: AtomicU32,
    heat: Mutex<BTreeMap<Ino, (Bytes, f64)>>,
    /// Sessions that have not registered their handles yet (R19).
    awaited: Mutex<BTreeSet<ClientId>>,
    /// The first and the last time of the latest series of requests that were refused because of these sessions.
    refused_transfers: Mutex<Option<(Duration, Duration)>>,
    /// The holder of a lease for which operations have waited longest, and the beginning of that wait.
    awaited_holder: Mutex<Option<(ClientId, Duration)>>,
    /// The usage of the root directory, if it is counted.
    usage: Mutex<Option<Usage>>,
    /// Busy time that an operation counts as at least.
    min_operation_time: Duration,
}

impl Gauge {
    /// Adds the operations and the busy time of a turn.
    pub fn turn(&self, operations: u64, took: Duration, inodes: u64) {
        let took = took.max(self.min_operation_time.saturating_mul(u32::try_from(operations).unwrap_or(u32::MAX)));
        self.operations.fetch_add(operations, Ordering::Relaxed);
        self.busy_nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
        self.inodes.store(inodes, Ordering::Relaxed);
    }

    fn busy(&self) -> Duration {
        Duration::from_nanos(self.busy_nanos.load(Ordering::Relaxed))
    }

    /// Sets the sessions that have not registered their handles since the subtree was opened (R19).
    pub fn awaits(&self, sessions: impl Iterator<Item = ClientId>) {
        *self.awaited.lock() = sessions.take(MAX_AWAITED).collect();
    }

    /// Notes that a file could not move to another subtree, because an awaited session may have it open (R19).
    pub fn note_refused_transfer(&self, now: Duration) {
        let first = self.refuses_transfers_since(now).unwrap_or(now);
        *self.refused_transfers.lock() = Some((first, now));
    }

    fn refuses_transfers_since(&self, now: Duration) -> Option<Duration> {
        let (first, last) = (*self.refused_transfers.lock())?;
        (now.saturating_sub(last) < REFUSAL_TTL).then_some(first)
    }

    /// Returns a session for whose open files a request waits, and the beginning of that wait (R59).
    fn wait_for_open_files(&self, now: Duration) -> Option<(ClientId, Duration)> {
        let since = self.refuses_transfers_since(now)?;
        self.awaited.lock().first().map(|client| (*client, since))
    }

    /// Sets the holder of a lease for which operations have waited longest, and the beginning of that wait (R59).
    pub fn awaits_holder(&self, holder: Option<(ClientId, Duration)>) {
        *self.awaited_holder.lock() = holder;
    }

    pub fn set_divisible(&self, Divisible { now, soon }: Divisible) {
        self.divisible.store(permille(now), Ordering::Relaxed);
        self.divisible_soon.store(permille(soon), Ordering::Relaxed);
    }

    pub fn set_usage(&self, usage: Option<Usage>) {
        *self.usage.lock() = usage;
    }

    /// Adds the number of operations in each directory since the last call.
    pub fn add_heat(&self, directories: Vec<(Ino, Bytes, f64)>) {
        let mut heat = self.heat.lock();
        for (ino, name, operations) in directories {
            let entry = heat.entry(ino).or_insert((name, 0.0));
            entry.1 += operations;
        }
    }
}

/// Averages of one subtree, and the counters at the last measurement.
#[derive(Default)]
struct ReportedLoad {
    operations: u64,
    busy_nanos: u64,
    ops_per_s: f64,
    busy: f64,
    hot: BTreeMap<Ino, (Bytes, f64)>,
}

#[derive(Default)]
struct State {
    gauges: BTreeMap<SubtreeId, Arc<Gauge>>,
    reported: BTreeMap<SubtreeId, ReportedLoad>,
    measured_at: Duration,
    busy: Duration,
    runnable: Duration,
    busy_share: f64,
    /// Operations of subtrees that are no longer served here.
    former_operations: u64,
}

/// Counters of all subtrees of a rank.
pub struct Loads {
    clock: Arc<dyn Clock>,
    /// The runtime of the rank, which measures its busy time. `None` in a simulation.
    runtime: Option<tokio::runtime::Handle>,
    state: Mutex<State>,
    /// The counters for administrators. Only the thread of the rank takes the lock.
    pub(crate) activity: Mutex<RankActivity>,
    /// The state of the caches. It is set when the rank begins to serve.
    pub(crate) cache: OnceLock<watch::Receiver<CacheState>>,
    /// The content of the trashes, while this rank runs the sweep.
    pub(crate) trashes: Mutex<Vec<TrashUsage>>,
    /// The snapshots of the counted directories, while this rank runs the sweep.
    pub(crate) snapshots: Mutex<BTreeMap<u64, pando_proto::mds::SnapshotUsage>>,
    /// The last request that has lacked space.
    pub(crate) refusals: SpaceRefusals,
    /// The status of the background jobs.
    pub(crate) jobs: JobBoard,
    /// By the answer to the last heartbeat, the rank is nearly saturated and another one has room (R71).
    pub(crate) wants_short_logs: AtomicBool,
}

fn blend(old: f64, new: f64) -> f64 {
    old + (new - old) * EWMA_ALPHA
}

fn permille(share: f64) -> u32 {
    (share * 1000.0).clamp(0.0, 1000.0) as u32
}

impl Loads {
    /// Starts without counters. `runtime` is the rank's own; `None` in a simulation.
    pub fn new(clock: Arc<dyn Clock>, runtime: Option<tokio::runtime::Handle>) -> Self {
        let activity = Mutex::new(RankActivity::new(clock.boottime()));
        Self {
            jobs: JobBoard::new(Arc::clone(&clock)),
            clock,
            runtime,
            state: Mutex::default(),
            activity,
            cache: OnceLock::new(),
            trashes: Mutex::default(),
            snapshots: Mutex::default(),
            refusals: SpaceRefusals::default(),
            wants_short_logs: AtomicBool::new(false),
        }
    }

    pub(crate) fn cache_report(&self) -> Option<CacheReport> {
        self.cache.get().map(|state| state.borrow().report())
    }

    /// Returns the counters of a subtree, and creates them if necessary.
    pub(crate) fn gauge(&self, subtree: SubtreeId) -> Arc<Gauge> {
        let min_operation_time = if self.runtime.is_some() { Duration::ZERO } else { SIMULATED_OPERATION_TIME };
        let gauge = || Arc::new(Gauge { min_operation_time, ..Gauge::default() });
        Arc::clone(self.state.lock().gauges.entry(subtree).or_insert_with(gauge))
    }

    /// Removes the counters of a subtree that is no longer served here.
    pub(crate) fn forget(&self, subtree: SubtreeId) {
        let mut state = self.state.lock();
        if let Some(gauge) = state.gauges.remove(&subtree) {
            state.former_operations += gauge.operations.load(Ordering::Relaxed);
        }
        state.reported.remove(&subtree);
    }

    /// Measures the load since the last report, and returns the averages.
    pub fn report(&self) -> RankLoad {
        let (now, busy) = (self.clock.boottime(), self.busy());
        let times = if self.runtime.is_some() { ThreadTimes::read() } else { ThreadTimes::default() };
        let mut state = self.state.lock();
        let interval = now.saturating_sub(state.measured_at);
        if interval >= MIN_INTERVAL {
            state.measure(interval, busy, times.running + times.waiting);
            state.measured_at = now;
        }
        let State { gauges, reported, busy_share, former_operations, .. } = &*state;
        let operations = gauges.values().map(|gauge| gauge.operations.load(Ordering::Relaxed)).sum::<u64>();
        let mut awaited = BTreeSet::new();
        gauges.values().for_each(|gauge| awaited.extend(gauge.awaited.lock().iter().map(|client| client.0)));
        RankLoad {
            busy_permille: permille(*busy_share),
            ops_per_s: reported.values().map(|reported| reported.ops_per_s).sum(),
            subtrees: reported.iter().map(|(id, reported)| reported.to_proto(*id, gauges.get(id))).collect(),
            operations: former_operations + operations,
            cpu_millis: u64::try_from(times.running.as_millis()).unwrap_or(u64::MAX),
            awaited: awaited.into_iter().take(MAX_AWAITED).collect(),
            trashes: self.trashes.lock().clone(),
            snapshots: self.snapshots.lock().clone(),
            jobs: self.jobs.report(),
            has_refused_writes: self.refusals.are_recent(),
        }
    }

    /// Returns the share of time in which the rank has had work lately, in thousandths.
    pub(crate) fn busy_permille(&self) -> u32 {
        permille(self.state.lock().busy_share)
    }

    /// Returns the oldest wait for a lease, and the oldest one for the open files of a session, each with its length.
    pub(crate) fn oldest_client_waits(&self, now: Duration) -> Vec<(Awaited, Duration)> {
        let state = self.state.lock();
        let mut waits = Vec::new();
        let for_leases = state.gauges.values().filter_map(|gauge| *gauge.awaited_holder.lock());
        if let Some((client, since)) = for_leases.min_by_key(|(_, since)| *since) {
            waits.push((Awaited::Client(client), now.saturating_sub(since)));
        }
        let for_open_files = state.gauges.values().filter_map(|gauge| gauge.wait_for_open_files(now));
        if let Some((client, since)) = for_open_files.min_by_key(|(_, since)| *since) {
            waits.push((Awaited::OpenFiles(client), now.saturating_sub(since)));
        }
        waits
    }

    fn busy(&self) -> Duration {
        match &self.runtime {
            Some(runtime) => runtime.metrics().worker_total_busy_duration(0),
            None => self.state.lock().gauges.values().map(|gauge| gauge.busy()).sum(),
        }
    }
}

impl State {
    /// `busy` is the total time in the runtime's tasks. `runnable` also has the waits for a CPU before them, which is where
    /// a rank under a CPU quota spends most of its time.
    fn measure(&mut self, interval: Duration, busy: Duration, runnable: Duration) {
        let seconds = interval.as_secs_f64();
        let had_work = busy.saturating_sub(self.busy).max(runnable.saturating_sub(self.runnable));
        self.busy_share = blend(self.busy_share, had_work.min(interval).as_secs_f64() / seconds);
        (self.busy, self.runnable) = (busy, runnable);
        for (id, gauge) in &self.gauges {
            let reported = self.reported.entry(*id).or_default();
            let operations = gauge.operations.load(Ordering::Relaxed);
            let nanos = gauge.busy_nanos.load(Ordering::Relaxed);
            reported.ops_per_s = blend(reported.ops_per_s, (operations - reported.operations) as f64 / seconds);
            reported.busy =
                blend(reported.busy, Duration::from_nanos(nanos - reported.busy_nanos).as_secs_f64() / seconds);
            (reported.operations, reported.busy_nanos) = (operations, nanos);
            let heat = std::mem::take(&mut *gauge.heat.lock());
            reported.decay();
            for (ino, (name, count)) in heat {
                let entry = reported.hot.entry(ino).or_insert((name, 0.0));
                entry.1 += count / seconds * EWMA_ALPHA;
            }
        }
    }
}

impl ReportedLoad {
    fn decay(&mut self) {
        self.hot.retain(|_, (_, rate)| {
            *rate *= 1.0 - EWMA_ALPHA;
            *rate > 0.5
        });
    }

    fn to_proto(&self, id: SubtreeId, gauge: Option<&Arc<Gauge>>) -> SubtreeLoad {
        let mut hot: Vec<HotDirectory> = self
            .hot
            .iter()
            .map(|(ino, (name, rate))| HotDirectory { ino: ino.0, name: name.clone(), ops_per_s: *rate })
            .collect();
        hot.sort_by(|one, other| other.ops_per_s.total_cmp(&one.ops_per_s));
        hot.truncate(MAX_HOT_DIRECTORIES);
        SubtreeLoad {
            subtree: id.0,
            ops_per_s: self.ops_per_s,
            busy_permille: permille(self.busy),
            cached_inodes: gauge.map_or(0, |gauge| gauge.inodes.load(Ordering::Relaxed)),
            hot,
            usage: gauge.and_then(|gauge| *gauge.usage.lock()),
            divisible_permille: gauge.map_or(0, |gauge| gauge.divisible.load(Ordering::Relaxed)),
            divisible_soon_permille: gauge.map_or(0, |gauge| gauge.divisible_soon.load(Ordering::Relaxed)),
        }
    }
}

/// Times of this thread, which runs the whole rank.
#[derive(Default)]
struct ThreadTimes {
    running: Duration,
    /// Time in which the thread had work and no CPU.
    waiting: Duration,
}

impl ThreadTimes {
    /// Reads `schedstat` (proc(5)). The times are 0 if the file does not exist.
    fn read() -> Self {
        let [running, waiting] = pando_rpc::procfs::cpu_times("thread-self");
        Self { running, waiting }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pando_rpc::SystemClock;

    #[test]
    fn the_report_contains_the_counted_load() {
        let loads = Loads::new(Arc::new(SystemClock), None);
        let (one, other) = (loads.gauge(SubtreeId(1)), loads.gauge(SubtreeId(2)));
        one.turn(1000, Duration::from_millis(5), 7);
        one.add_heat(vec![(Ino(20), Bytes::from_static(b"hot"), 800.0), (Ino(21), Bytes::from_static(b"warm"), 100.0)]);
        other.turn(10, Duration::from_millis(1), 1);
        let load = loads.report();
        assert_eq!(load.operations, 1010);
        assert_eq!(load.subtrees.len(), 2);
        assert!(load.subtrees[0].ops_per_s > load.subtrees[1].ops_per_s);
        assert_eq!(load.subtrees[0].cached_inodes, 7);
        assert_eq!(load.subtrees[0].hot.first().map(|hot| hot.ino), Some(20));
        one.awaits([7, 8].map(ClientId).into_iter());
        other.awaits([8, 9].map(ClientId).into_iter());
        assert_eq!(loads.report().awaited, [7, 8, 9]);
        one.awaits(std::iter::empty());
        assert_eq!(loads.report().awaited, [8, 9]);
        loads.forget(SubtreeId(1));
        let load = loads.report();
        assert_eq!((load.operations, load.subtrees.len()), (1010, 1), "what was done stays counted");
    }

    #[test]
    fn r59_an_awaited_session_is_reported_only_while_a_request_waits_for_it() {
        let loads = Loads::new(Arc::new(SystemClock), None);
        let gauge = loads.gauge(SubtreeId(1));
        let at = Duration::from_secs;
        let wait = |client, seconds| [(Awaited::OpenFiles(ClientId(client)), at(seconds))];
        gauge.awaits([7, 8].map(ClientId).into_iter());
        assert_eq!(loads.oldest_client_waits(at(9)), []);
        (10..=15).for_each(|second| gauge.note_refused_transfer(at(second)));
        assert_eq!(loads.oldest_client_waits(at(16)), wait(7, 6));
        assert_eq!(loads.oldest_client_waits(at(18)), [], "the client has given up");
        gauge.note_refused_transfer(at(20));
        gauge.awaits([ClientId(8)].into_iter());
        assert_eq!(loads.oldest_client_waits(at(21)), wait(8, 1));
        gauge.awaits(std::iter::empty());
        assert_eq!(loads.oldest_client_waits(at(21)), []);
    }

    #[test]
    fn a_rank_that_waits_for_a_cpu_counts_as_busy() {
        let mut state = State::default();
        let second = Duration::from_secs(1);
        for seconds in 1..=4 {
            state.measure(second, second * seconds / 5, second * seconds);
        }
        assert!(state.busy_share > 0.9, "{}", state.busy_share);
    }
}
