//! The supervisor of a mount: the process that holds its descriptors, and replaces the *worker* that serves it (R140, R141).
//!
//! | file | contents |
//! |---|---|
//! | this one | [`Supervisor`] waits for events, and carries out effects |
//! | `machine.rs`, `crashes.rs` | the states and decisions, without I/O |
//! | `worker.rs` | the process of a worker |
//! | `messages.rs`, `control.rs` | the messages to workers and to `pando update-mount`; the socket for that command |

#[cfg(test)]
mod compatibility;
pub mod control;
mod crashes;
mod machine;
mod messages;
mod worker;

use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use pando_rpc::StopSignals;
use tokio::time::{sleep, sleep_until};

pub use self::control::{UpdateOutcome, request_update};
use self::machine::{Effect, Event, Machine, POLL_INTERVAL, WorkerEvent};
pub use self::machine::{Ending, PANIC_CODE};
pub use self::messages::{Order, Report, Update, VERSION, check_version};
use self::worker::{Recipe, Worker};
pub use self::worker::{WorkerCommand, open_program};
use crate::{KeptMount, Link, Listener};

/// See the [module](self).
pub struct Supervisor {
    machine: Machine,
    /// The effects that are still to be carried out.
    effects: VecDeque<Effect>,
    command: WorkerCommand,
    worker: Option<Worker>,
    /// The new program of an update, until it replaces the worker.
    candidate: Option<Worker>,
    /// The command that has asked for the update.
    caller: Option<Link>,
    /// The descriptors, once the file system is mounted.
    kept: Option<KeptMount>,
    control: Option<Listener>,
    /// The mounter of Kubernetes. When it closes this link, the mount is left to the next supervisor.
    mounter: Option<Link>,
}

/// Waits for a future if there is one, and for ever otherwise.
async fn if_any<T>(future: Option<impl Future<Output = T>>) -> T {
    let Some(future) = future else { return std::future::pending().await };
    future.await
}

impl Supervisor {
    /// Starts the first worker. It mounts, or continues the mount that the mounter sends.
    ///
    /// # Errors
    /// The worker does not start, or the mounter has gone.
    pub async fn start(mut command: WorkerCommand, options: Vec<String>, mounter: Option<Link>) -> io::Result<Self> {
        let kept = match &mounter {
            Some(link) => KeptMount::from_files(link.receive::<()>().await?.1),
            None => None,
        };
        let recipe = Recipe::of_this_program(options);
        let worker = Some(Worker::spawn(&recipe, &command)?);
        // Later workers start after this process has left its working directory.
        command.dir = std::path::absolute(&command.dir).unwrap_or(command.dir);
        let (machine, mut effects) = Machine::new(recipe, kept.is_some());
        if let Some(kept) = &kept {
            while !kept.claim() {
                sleep(POLL_INTERVAL).await;
            }
            // The worker of a killed supervisor gets its signal a moment after the end of the claim.
            sleep(POLL_INTERVAL).await;
            if kept.has_ended() {
                effects = vec![Effect::End(Ending::Exited(0))];
            }
        }
        let effects = effects.into();
        Ok(Self { machine, effects, command, worker, candidate: None, caller: None, kept, control: None, mounter })
    }

    /// Runs until the mount ends.
    pub async fn run(mut self, signals: &mut StopSignals) -> Ending {
        loop {
            if let Err(ending) = self.await_mount(signals).await {
                return ending;
            }
        }
    }

    /// Runs until the file system is mounted, or else until the end.
    pub async fn await_mount(&mut self, signals: &mut StopSignals) -> Result<(), Ending> {
        loop {
            let event = match self.effects.pop_front() {
                Some(Effect::Mounted) => return Ok(()),
                Some(Effect::End(ending)) => return Err(self.end(ending).await),
                Some(effect) => self.carry_out(effect).await,
                None => self.next_event(signals).await,
            };
            if let Some(event) = event {
                let is_unmounted = self.kept.as_ref().is_some_and(KeptMount::has_ended);
                let _span = tracing::error_span!("mount", dir = ?self.command.dir).entered();
                self.effects.extend(self.machine.handle(event, Instant::now(), is_unmounted));
            }
        }
    }

    async fn next_event(&mut self, signals: &mut StopSignals) -> Option<Event> {
        let Self { machine, worker, candidate, control, mounter, kept, command, .. } = self;
        let stop_wait = || (command.stop_wait)(&machine.recipe().options);
        let mounter_leaves = mounter.as_ref().map(async |link| while link.receive::<()>().await.is_ok() {});
        tokio::select! {
            biased;
            number = signals.next() => Some(Event::Signal { number, stop_wait: stop_wait() }),
            (event, files) = if_any(worker.as_mut().map(Worker::next)) => {
                match &event {
                    WorkerEvent::Said(Report::Serving { device }) if self.kept.is_none() => {
                        // After a quick unmount, the message has no descriptors, and the worker's exit follows.
                        self.hold(KeptMount::from_files(files)?, device).await;
                    }
                    WorkerEvent::Ended(_) => self.worker = None,
                    _ => {}
                }
                Some(Event::Worker(event))
            }
            (event, _) = if_any(candidate.as_mut().map(Worker::next)), if machine.is_rehearsing() => {
                Some(Event::Candidate(event))
            }
            () = if_any(mounter_leaves), if kept.is_some() => {
                self.mounter = None;
                Some(Event::MounterGone)
            }
            caller = if_any(control.as_ref().map(control::next_caller)), if machine.takes_updates() => {
                if kept.as_ref()?.has_ended() {
                    return None;
                }
                tokio::select! {
                    request = control::read_request(&caller) => {
                        let (update, program) = request?;
                        self.caller = Some(caller);
                        Some(Event::Update(update, program))
                    }
                    number = signals.next() => Some(Event::Signal { number, stop_wait: stop_wait() }),
                }
            }
            () = if_any(machine.next_tick(Instant::now()).map(|time| sleep_until(time.into()))) => Some(Event::Tick),
        }
    }

    /// Takes the descriptors of a new mount.
    async fn hold(&mut self, kept: KeptMount, device: &str) {
        kept.claim();
        if let Some(link) = &self.mounter {
            let _ = link.send(&device, &kept.files()).await;
        } else {
            self.control =
                control::listen(device).inspect_err(|error| tracing::warn!(%error, "the mount takes no updates")).ok();
        }
        self.kept = Some(kept);
    }

    /// Returns an event if a process does not start.
    async fn carry_out(&mut self, effect: Effect) -> Option<Event> {
        let not_started = |error: io::Error| WorkerEvent::NotStarted(error.to_string());
        match effect {
            Effect::Send(order) => self.worker.as_ref()?.send(order, self.kept.as_ref()).await,
            Effect::Restart(order) => {
                self.kill_worker().await;
                match Worker::spawn(self.machine.recipe(), &self.command) {
                    Ok(worker) => self.worker.insert(worker).send(order, self.kept.as_ref()).await,
                    Err(error) => return Some(Event::Worker(not_started(error))),
                }
            }
            Effect::StartCandidate(order) => match Worker::spawn(self.machine.new_recipe()?, &self.command) {
                Ok(worker) => self.candidate.insert(worker).send(order, self.kept.as_ref()).await,
                Err(error) => return Some(Event::Candidate(not_started(error))),
            },
            Effect::Switch(order) => {
                self.kill_worker().await;
                self.worker.insert(self.candidate.take()?).send(order, self.kept.as_ref()).await;
            }
            Effect::EndUpdate(answer) => {
                self.candidate = None;
                if let (Some(caller), Some(answer)) = (self.caller.take(), answer) {
                    let _ = caller.send(&answer, &[]).await;
                }
            }
            Effect::Say(text) => pando_rpc::complain!("pando: {text}"),
            Effect::Mounted | Effect::End(_) => {}
        }
        None
    }

    async fn kill_worker(&mut self) {
        if let Some(worker) = self.worker.take() {
            worker.kill().await;
        }
    }

    async fn end(&mut self, ending: Ending) -> Ending {
        if ending == Ending::Left {
            self.kill_worker().await;
        } else if let Some(kept) = &self.kept {
            kept.give_up();
        }
        ending
    }
}
