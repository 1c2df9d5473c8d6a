//! Control of a simulated host from outside: freezes, broken or delayed connections, and clock errors.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pando_rpc::Clock;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Control of one host. It stays the same when the host crashes and starts again.
#[derive(Clone, Debug, Default)]
pub struct HostControl(Arc<State>);

#[derive(Debug, Default)]
struct State {
    frozen: AtomicBool,
    /// Wakes the task that runs the host's process, when the host is frozen.
    freeze_waker: Mutex<Option<Waker>>,
    /// Open connections of the host.
    connections: Mutex<Vec<Weak<Connection>>>,
    /// Number of connections that the host has ever had.
    connection_count: AtomicU64,
    /// The host freezes instead of this write, counted from now. 0: it does not freeze.
    writes_until_freeze: AtomicU64,
    wall_jump_nanos: AtomicI64,
    drift_ppm: AtomicI64,
}

/// Part of the connections whose reads are paused together: one in this number.
const PAUSED_ONE_IN: u64 = 3;

/// A connection of the host.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    /// Number of the connection on this host.
    number: u64,
    /// Host at the other end.
    peer: String,
    /// The process does not get the data that arrive.
    reads_paused: AtomicBool,
    broken: AtomicBool,
    wakers: Mutex<[Option<Waker>; 2]>,
    /// Wakes the task of the host that carries the data.
    host_waker: Mutex<Option<Waker>>,
}

impl Connection {
    /// True if the connection is broken. Otherwise the task is woken when the state changes. There is one waker for
    /// each direction.
    pub fn poll_broken(&self, direction: usize, cx: &Context<'_>) -> bool {
        self.wakers.lock()[direction] = Some(cx.waker().clone());
        self.broken.load(Ordering::Relaxed)
    }

    /// True if reads are paused. Call [`poll_broken`](Self::poll_broken) first, because it stores the waker.
    pub fn is_read_paused(&self) -> bool {
        self.reads_paused.load(Ordering::Relaxed)
    }

    /// Notes the task of the host that carries the data.
    pub fn set_host_waker(&self, waker: Waker) {
        *self.host_waker.lock() = Some(waker);
    }

    fn wake(&self) {
        for waker in self.wakers.lock().iter_mut().filter_map(Option::take) {
            waker.wake();
        }
    }
}

impl HostControl {
    /// Control of a host whose CLOCK_BOOTTIME is too fast by `drift_ppm` millionths, or too slow.
    pub fn new(drift_ppm: i64) -> Self {
        let control = Self::default();
        control.0.drift_ppm.store(drift_ppm, Ordering::Relaxed);
        control
    }

    /// Stops the host, as SIGSTOP stops a process.
    pub fn freeze(&self) {
        self.0.frozen.store(true, Ordering::Relaxed);
        if let Some(waker) = self.0.freeze_waker.lock().take() {
            waker.wake();
        }
    }

    /// Lets the host continue.
    pub fn thaw(&self) {
        self.0.frozen.store(false, Ordering::Relaxed);
        self.for_each_connection(|place| place.wake());
    }

    /// Breaks all connections. Data that have not arrived are lost.
    pub fn reset(&self) {
        self.for_each_connection(|place| {
            place.broken.store(true, Ordering::Relaxed);
            place.wake();
        });
    }

    /// Pauses the reads of some of the current connections. Other and later connections work, so a repeated request can
    /// overtake the first one.
    pub fn pause_reads(&self, which: u64) {
        let is_one = |number: u64| number % PAUSED_ONE_IN == which % PAUSED_ONE_IN;
        self.for_each_connection(|place| place.reads_paused.store(is_one(place.number), Ordering::Relaxed));
    }

    /// Pauses the reads of all current connections to one host.
    pub fn pause_reads_from(&self, peer: &str) {
        self.for_each_connection(|place| {
            place.reads_paused.fetch_or(place.peer == peer, Ordering::Relaxed);
        });
    }

    /// Resumes all reads. The process also gets data whose sender has given up.
    pub fn resume_reads(&self) {
        self.for_each_connection(|place| {
            place.reads_paused.store(false, Ordering::Relaxed);
            place.wake();
        });
    }

    /// Makes the host freeze instead of its write number `writes`, counted from now. 0 cancels this.
    pub(crate) fn freeze_at_write(&self, writes: u64) {
        self.0.writes_until_freeze.store(writes, Ordering::Relaxed);
    }

    /// Called before each write. False if the host has frozen instead.
    pub(crate) fn may_write(&self) -> bool {
        let left = self.0.writes_until_freeze.load(Ordering::Relaxed);
        self.0.writes_until_freeze.store(left.saturating_sub(1), Ordering::Relaxed);
        if left == 1 {
            self.freeze();
        }
        left != 1
    }

    /// Changes the wall clock by `nanos`. CLOCK_BOOTTIME stays.
    pub fn jump(&self, nanos: i64) {
        self.0.wall_jump_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.0.frozen.load(Ordering::Relaxed)
    }

    /// Registers a new connection to another host.
    pub(crate) fn connection(&self, peer: String) -> Arc<Connection> {
        let number = self.0.connection_count.fetch_add(1, Ordering::Relaxed);
        let place = Arc::new(Connection { number, peer, ..Connection::default() });
        let mut places = self.0.connections.lock();
        places.retain(|place| place.strong_count() > 0);
        places.push(Arc::downgrade(&place));
        place
    }

    /// Wakes the tasks of the host that carry its connections, the oldest connection first.
    pub(crate) fn wake_connections(&self) {
        self.for_each_connection(|place| {
            if let Some(waker) = place.host_waker.lock().take() {
                waker.wake();
            }
        });
    }

    fn for_each_connection(&self, what: impl Fn(&Connection)) {
        let places: Vec<_> = self.0.connections.lock().iter().filter_map(Weak::upgrade).collect();
        places.iter().for_each(|place| what(place));
    }

    /// Waits until the host is frozen.
    pub(crate) async fn until_frozen(&self) {
        poll_fn(|cx| {
            *self.0.freeze_waker.lock() = Some(cx.waker().clone());
            if self.is_frozen() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// The clocks of a host.
#[derive(Debug)]
pub(crate) struct SimClock {
    control: HostControl,
    start: Instant,
    wall_start_nanos: i64,
}

impl SimClock {
    /// Clocks for a process of the host. Must be called in that process.
    pub fn new(control: HostControl, wall_start_nanos: i64) -> Self {
        Self { control, start: Instant::now(), wall_start_nanos }
    }

    fn elapsed_nanos(&self) -> i64 {
        let nanos = i64::try_from(self.start.elapsed().as_nanos()).unwrap_or(i64::MAX);
        nanos + nanos / 1_000_000 * self.control.0.drift_ppm.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn boottime(&self) -> Duration {
        // The clock begins at one second, because no lease may end at 0.
        Duration::from_secs(1) + Duration::from_nanos(self.elapsed_nanos().unsigned_abs())
    }

    fn wall_nanos(&self) -> i64 {
        self.wall_start_nanos + self.elapsed_nanos() + self.control.0.wall_jump_nanos.load(Ordering::Relaxed)
    }
}
