//! Process of the clients: a writer and a reader on each mount, and on each SDK client.
//!
//! The clients have a process of their own, because they must not share their open files with a process that starts
//! programs. A new program closes its copies of these files. On a mount, that call waits for a paused mount, and takes
//! the error that was meant for the writer (R42).

pub(super) mod files;
mod ledger;
mod sharing;
mod steps;
mod worker;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use loadgen_harness::content::mix;
use loadgen_harness::random::Random;
use loadgen_harness::runtime::Runtime;
use loadgen_harness::target::pando::Pando;
use loadgen_harness::target::posix::Posix;
use loadgen_harness::target::{Outcome, Session, Target};
use rustix::process::Gid;

use self::ledger::Ledger;
use self::worker::Worker;
use super::messages::{self, CLIENTS, Event, Order, Setup, WorkerId, client_group};
use super::pace::{Pace, Phases};

/// Stack of a worker. Without optimization, each nested future of a step is copied to the stack.
const WORKER_STACK_BYTES: usize = 8 << 20;
/// Deadline of an SDK call. The monitor ends the run long before.
const SDK_DEADLINE: Duration = Duration::from_secs(3600);
/// Shortest and longest pause between two steps at the steady pace, and after a failure, in milliseconds.
const STEP_PAUSE_MILLIS: (u64, u64) = (0, 300);
/// Shortest and longest period of [`Pace::Tick`], in milliseconds. The calls drift slowly against timers of a second.
const TICK_PERIOD_MILLIS: (u64, u64) = (1000, 1013);
/// Clients of [`Pace::Turns`], one for each second. A mount gets an exclusive lease only after a second alone (R35).
const TURNS: [usize; 10] = [0, 0, 0, 0, 2, 1, 1, 1, 1, 3];
/// Shortest and longest pause between two steps of a turn, in milliseconds.
const TURN_PAUSE_MILLIS: (u64, u64) = (0, 40);
/// Time after which a worker without work looks at the phase again.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Data that all workers share.
struct Load {
    setup: Setup,
    ledger: Ledger,
    start: Instant,
    is_stopping: AtomicBool,
}

/// Task of a worker.
#[derive(Clone, Copy)]
enum Job {
    /// The worker makes steps until the load stops.
    Work,
    /// The worker reads all files once.
    Verify,
}

/// Runs the clients by the orders on the standard input, and reports on the standard output.
///
/// # Errors
/// The input is not that of `loadgen torture`, or a worker cannot start.
pub fn serve() -> anyhow::Result<()> {
    let mut input = io::stdin().lock();
    let setup = messages::receive(&mut input)?.context("only `loadgen torture` can use this command")?;
    let load = Load { setup, ledger: Ledger::default(), start: Instant::now(), is_stopping: AtomicBool::new(false) };
    let writers = (0..CLIENTS).map(|client| WorkerId { client, is_writer: true });
    let readers = (0..CLIENTS).map(|client| WorkerId { client, is_writer: false });
    let order: Option<Order> = std::thread::scope(|scope| {
        for id in writers.chain(readers.clone()) {
            load.spawn_worker(scope, id, Job::Work);
        }
        let order = messages::receive(&mut input);
        load.is_stopping.store(true, Ordering::Relaxed);
        order
    })?;
    anyhow::ensure!(order == Some(Order::Stop), "the run has ended early");
    report(&Event::OrderDone);

    anyhow::ensure!(messages::receive(&mut input)? == Some(Order::Verify), "the run has ended early");
    std::thread::scope(|scope| {
        for id in readers {
            load.spawn_worker(scope, id, Job::Verify);
        }
    });
    report(&Event::OrderDone);
    // The run takes the end of this process for a failure, so the process stays until it is killed.
    messages::receive::<Order>(&mut input)?;
    Ok(())
}

/// Sends an event to the run. The event is dropped if the run has ended.
fn report(event: &Event) {
    let _ = messages::send(io::stdout().lock(), event);
}

fn client_in_turn(time: Duration) -> usize {
    TURNS[time.as_secs() as usize % TURNS.len()]
}

impl Load {
    /// Starts the thread of a worker. If the worker cannot go on, the whole process ends, so that the run notices.
    fn spawn_worker<'scope>(&'scope self, scope: &'scope std::thread::Scope<'scope, '_>, id: WorkerId, job: Job) {
        let thread = std::thread::Builder::new().stack_size(WORKER_STACK_BYTES);
        let spawned = thread.spawn_scoped(scope, move || {
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.run_worker(id, job)));
            match outcome {
                Ok(Ok(())) => return,
                Ok(Err(error)) => eprintln!("loadgen: {id:?} cannot run: {error}"),
                // The panic has printed its message.
                Err(_) => {}
            }
            std::process::exit(2);
        });
        spawned.expect("the process can start a thread");
    }

    fn run_worker(&self, id: WorkerId, job: Job) -> io::Result<()> {
        let runtime = Runtime::new()?;
        match self.setup.mount_points.get(id.client) {
            Some(mount_point) => runtime.block_on(self.run_job(&Posix::new(mount_point), id, job)),
            None => {
                // Linux keeps the group for each thread, and this thread opens all sockets of the session.
                rustix::thread::set_thread_gid(Gid::from_raw(client_group(id.client)))?;
                let target = Pando::new(&self.setup.mons).with_deadline(SDK_DEADLINE);
                runtime.block_on(self.run_job(&target, id, job));
            }
        }
        Ok(())
    }

    async fn run_job<T: Target>(&self, target: &T, id: WorkerId, job: Job) {
        let seed = mix(mix(self.setup.seed, id.client as u64), id.is_writer.into());
        let mut random = Random::new(seed);
        let mut phases = Phases::new(&self.setup.paces, self.setup.seed);
        // A failure may have ended the session, so the worker continues with a new one. The monitor judges the failure.
        loop {
            if let Ok(mut worker) = Worker::connect(target, id, &self.ledger).await {
                let outcome = match job {
                    Job::Work => self.work(&mut worker, &mut phases, &mut random).await,
                    Job::Verify => steps::verify_all(&mut worker).await,
                };
                worker.disconnect().await;
                if outcome.is_ok() {
                    return;
                }
            }
            tokio::time::sleep(random.millis(STEP_PAUSE_MILLIS)).await;
        }
    }

    async fn work<S: Session>(
        &self,
        worker: &mut Worker<'_, S>,
        phases: &mut Phases,
        random: &mut Random,
    ) -> Outcome<()> {
        let WorkerId { client, is_writer } = worker.id();
        while !self.is_stopping.load(Ordering::Relaxed) {
            let began = Instant::now();
            let phase = phases.at(self.start.elapsed());
            let pause = match phase.pace {
                Pace::Steady | Pace::Burst if !is_writer => {
                    steps::read(worker, random).await?;
                    random.millis(STEP_PAUSE_MILLIS)
                }
                Pace::Steady => {
                    steps::change(worker, random).await?;
                    random.millis(STEP_PAUSE_MILLIS)
                }
                Pace::Burst => {
                    steps::burst(worker, random).await?;
                    Duration::ZERO
                }
                Pace::Tick if is_writer && phase.choice % CLIENTS as u64 == client as u64 => {
                    steps::tick(worker, random).await?;
                    random.millis(TICK_PERIOD_MILLIS).saturating_sub(began.elapsed())
                }
                Pace::Turns if is_writer && client == client_in_turn(self.start.elapsed()) => {
                    steps::take_turn(worker, random).await?;
                    random.millis(TURN_PAUSE_MILLIS)
                }
                Pace::Tick | Pace::Turns | Pace::Idle => IDLE_POLL_INTERVAL,
            };
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }
}
