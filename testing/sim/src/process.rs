//! Simulated processes. Each process has its own tokio runtime; turmoil's host only carries its connections.
//!
//! After each step of the network, the simulation runs every process for a short time, or not at all if its host is
//! frozen. A frozen process stands still with all its tasks and timers. When it continues, all the missed time passes
//! at once, as after SIGSTOP and SIGCONT.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pando_rpc::{Env, Shutdown};
use tokio::runtime::{Builder, RngSeed, Runtime, UnhandledPanic};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::Instant;

use crate::host_control::{HostControl, SimClock};
use crate::net;

/// Wall clock at the start of every process.
pub(crate) const WALL_START_NANOS: i64 = 1_700_000_000_000_000_000;

/// All processes of a simulation, by host.
pub(crate) struct Processes {
    tick: Duration,
    seed: u64,
    /// Number of processes that were ever started.
    started: Cell<u64>,
    /// Processes that begin with the next step.
    new: RefCell<Vec<NewProcess>>,
    running: RefCell<BTreeMap<String, Process>>,
}

struct NewProcess {
    host: String,
    control: HostControl,
    main: LocalBoxFuture<'static, ()>,
}

impl Processes {
    /// `tick` is the virtual time for which each process runs in a step.
    pub fn new(seed: u64, tick: Duration) -> Self {
        Self { tick, seed, started: Cell::new(0), new: RefCell::default(), running: RefCell::default() }
    }

    /// Runs a process, and carries its connections. Must be awaited on its host.
    ///
    /// # Errors
    /// The error of `main`.
    pub async fn run<F>(
        self: Rc<Self>,
        host: String,
        control: HostControl,
        main: impl FnOnce(Env) -> F + 'static,
    ) -> turmoil::Result
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        let (net, wires) = net::attach(control.clone());
        let (ended, end) = oneshot::channel();
        let clock_gate = control.clone();
        let main = Box::pin(async move {
            let clock = Arc::new(SimClock::new(clock_gate, WALL_START_NANOS));
            let env = Env { net: Arc::new(net), clock, shutdown: Shutdown::default() };
            // Nobody hears it when the host has lost its power.
            let _ = ended.send(main(env).await);
        });
        self.new.borrow_mut().push(NewProcess { host, control, main });
        drop(self);
        tokio::select! {
            biased;
            ended = end => ended.unwrap_or_else(|_| Err("a process ended by itself".into())),
            never = wires.run() => match never {},
        }
    }

    /// Runs each process for a tick. Called after each step of the network.
    pub fn step(&self) {
        let mut running = self.running.borrow_mut();
        for birth in self.new.take() {
            let number = self.started.replace(self.started.get() + 1);
            running.insert(birth.host, Process::new(birth.control, birth.main, self.seed, number));
        }
        for process in running.values_mut() {
            process.step(self.tick);
        }
        running.retain(|_, process| !process.main.is_finished());
    }

    /// Ends the process of a host without any cleanup.
    pub fn kill(&self, host: &str) {
        self.new.borrow_mut().retain(|birth| birth.host != host);
        let killed = self.running.borrow_mut().remove(host);
        drop(killed);
    }
}

struct Process {
    local: LocalSet,
    runtime: Runtime,
    main: JoinHandle<()>,
    control: HostControl,
    /// Virtual time that the process has reached, or would have reached if it had not been frozen.
    due: Instant,
}

impl Process {
    fn new(control: HostControl, main: LocalBoxFuture<'static, ()>, seed: u64, number: u64) -> Self {
        let dice = [seed.to_be_bytes(), number.to_be_bytes()].concat();
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true).rng_seed(RngSeed::from_bytes(&dice));
        builder.unhandled_panic(UnhandledPanic::ShutdownRuntime);
        let runtime = builder.build().expect("a runtime without sockets needs nothing that could be missing");
        let mut local = LocalSet::new();
        local.unhandled_panic(UnhandledPanic::ShutdownRuntime);
        let due = runtime.block_on(async {
            // From here on, time advances in whole milliseconds, as in turmoil.
            tokio::time::sleep(Duration::from_millis(1)).await;
            Instant::now()
        });
        let main = local.spawn_local(main);
        Self { local, runtime, main, control, due }
    }

    fn step(&mut self, tick: Duration) {
        let (from, until) = (self.due, self.due + tick);
        self.due = until;
        if self.control.is_frozen() {
            return;
        }
        let control = self.control.clone();
        let context = async move {
            let missed = from.saturating_duration_since(Instant::now());
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            tokio::select! {
                biased;
                () = control.until_frozen() => {}
                () = tokio::time::sleep_until(until) => {}
            }
        };
        self.runtime.block_on(self.local.run_until(context));
    }
}

impl Drop for Process {
    /// tokio drops tasks in an order that depends on their ids, and all runs of a test program share these ids. That
    /// order must not decide in which order the host closes the connections, so the host's tasks are woken before.
    fn drop(&mut self) {
        self.control.wake_connections();
    }
}

#[cfg(test)]
mod tests;
