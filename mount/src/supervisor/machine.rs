//! The decisions of a supervisor: a state machine that takes events and returns effects.
//!
//! An update has three steps. The new program, the *candidate*, rehearses while the worker serves. The worker parks. The
//! candidate takes over. After a failure in any step, the earlier program serves again.

use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::crashes::Crashes;
use super::messages::{Answer, Order, Report, Update};
use super::worker::Recipe;

/// The exit code of a worker after a panic.
pub const PANIC_CODE: i32 = 101;
/// Longest time for a new program to rehearse or to take over.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time for a worker to park. Its own limits end an attempt earlier.
const PARK_TIMEOUT: Duration = Duration::from_secs(240);
/// Pause after a worker has failed to start or to park.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time between two checks whether the earlier supervisor has ended, and whether a mount without a worker has.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub enum WorkerEvent {
    Said(Report),
    Ended(ExitStatus),
    NotStarted(String),
}

pub enum Event {
    Worker(WorkerEvent),
    Candidate(WorkerEvent),
    /// A signal asks for the unmount. `stop_wait` is the option of that name.
    Signal {
        number: i32,
        stop_wait: Option<Duration>,
    },
    MounterGone,
    /// `pando update-mount` has sent a request and a program.
    Update(Update, Option<OwnedFd>),
    /// The time of [`Machine::next_tick`] has come.
    Tick,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send an order to the worker.
    Send(Order),
    /// Kill the worker if it lives, and start another one with this order.
    Restart(Order),
    StartCandidate(Order),
    /// Kill the worker, and put the candidate in its place with this order.
    Switch(Order),
    /// Kill the candidate if there is one, and close the link of the update's caller after this answer.
    EndUpdate(Option<Answer>),
    /// Print a line for the user.
    Say(&'static str),
    Mounted,
    End(Ending),
}

/// The reason why a supervisor ends.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// The worker has exited by its own decision, and has printed its error. The code is 0 after an unmount.
    Exited(i32),
    /// The next supervisor continues the mount.
    Left,
    /// The signal with this number has ended the start.
    Interrupted(i32),
    /// The first worker has died in this way, before it could mount.
    DiedAtStart(String),
    /// The mount cannot continue, for this reason.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// The first worker mounts. A signal may have asked it to stop.
    Mounting {
        signal: Option<i32>,
    },
    Serving,
    /// A new worker takes over. One that refuses names its reason, and exits.
    TakingOver {
        refusal: Option<String>,
    },
    /// The next worker starts at the deadline.
    Pausing,
    Rehearsing,
    Parking,
    /// The candidate has become the worker, and takes over.
    Switching,
}

struct Candidate {
    recipe: Recipe,
    accepts_loss: bool,
    /// The version of the program. It is empty before its first message.
    version: String,
}

/// See the [module](self).
pub struct Machine {
    state: State,
    /// The end of the pause before another worker or another order to park, or of the time for a step of an update.
    deadline: Option<Instant>,
    recipe: Recipe,
    /// The version of the worker's program.
    version: String,
    candidate: Option<Candidate>,
    crashes: Crashes,
    /// The number of signals that have asked for the unmount.
    stops: usize,
    /// The end of the option `stop_wait`, after such a signal.
    stop_deadline: Option<Instant>,
    has_lost_mounter: bool,
}

/// Returns the code of a worker that has exited by its own decision.
fn own_exit_code(status: ExitStatus) -> Option<i32> {
    status.code().filter(|code| *code != PANIC_CODE)
}

fn describe(status: ExitStatus) -> String {
    if status.code() == Some(PANIC_CODE) { "a panic".to_owned() } else { status.to_string() }
}

fn fail(reason: impl Into<String>) -> Vec<Effect> {
    vec![Effect::End(Ending::Failed(reason.into()))]
}

impl Machine {
    /// Begins with a worker that has no order yet. It mounts, unless it `continues` the mount of an earlier supervisor.
    pub fn new(recipe: Recipe, continues: bool) -> (Self, Vec<Effect>) {
        let options = recipe.options.clone();
        let (state, effects) = if continues {
            let order = Order::TakeOver { options, accepts_loss: false, fails_repeats: false };
            (State::TakingOver { refusal: None }, vec![Effect::Send(order), Effect::Mounted])
        } else {
            (State::Mounting { signal: None }, vec![Effect::Send(Order::Mount { options })])
        };
        let machine = Self {
            state,
            deadline: None,
            recipe,
            version: String::new(),
            candidate: None,
            crashes: Crashes::default(),
            stops: 0,
            stop_deadline: None,
            has_lost_mounter: false,
        };
        (machine, effects)
    }

    pub fn recipe(&self) -> &Recipe {
        &self.recipe
    }

    pub fn new_recipe(&self) -> Option<&Recipe> {
        self.candidate.as_ref().map(|candidate| &candidate.recipe)
    }

    pub fn takes_updates(&self) -> bool {
        self.state == State::Serving
    }

    /// Returns true while the events of the candidate are wanted.
    pub fn is_rehearsing(&self) -> bool {
        self.state == State::Rehearsing
    }

    pub fn next_tick(&self, now: Instant) -> Option<Instant> {
        if self.lacks_worker() { Some(now + POLL_INTERVAL) } else { self.deadline }
    }

    fn lacks_worker(&self) -> bool {
        matches!(self.state, State::TakingOver { .. } | State::Pausing)
    }

    /// Returns true if the mounter has gone, and has not asked for the unmount.
    fn is_leaving(&self) -> bool {
        self.has_lost_mounter && self.stops == 0
    }

    fn enter(&mut self, state: State, deadline: Option<Instant>) {
        self.state = state;
        self.deadline = deadline;
    }

    /// Takes an event. `is_unmounted` says whether the kernel has ended the mount.
    pub fn handle(&mut self, event: Event, now: Instant, is_unmounted: bool) -> Vec<Effect> {
        let must_end = is_unmounted || self.stop_deadline.is_some_and(|end| now > end);
        let effects = match event {
            Event::Worker(event) => self.on_worker_event(event, now),
            Event::Candidate(event) => self.on_candidate_event(event, now),
            Event::Signal { number, stop_wait } => {
                self.stop_deadline = stop_wait.and_then(|time| now.checked_add(time));
                self.on_signal(number)
            }
            Event::MounterGone => {
                self.has_lost_mounter = true;
                self.park_if_leaving()
            }
            Event::Update(update, program) => self.begin_update(update, program, now),
            Event::Tick if self.deadline.is_some_and(|deadline| now >= deadline) => self.on_deadline(now),
            Event::Tick => Vec::new(),
        };
        if !self.lacks_worker() || matches!(effects.last(), Some(Effect::End(_))) {
            return effects;
        }
        // No worker starts for a mount that is gone, or that belongs to the next supervisor.
        let ending = if self.is_leaving() {
            Ending::Left
        } else if must_end {
            Ending::Failed("the mount was stopped while it had no worker: unsynced changes may be lost".to_owned())
        } else {
            return effects;
        };
        let others = effects.into_iter().filter(|effect| !matches!(effect, Effect::Restart(_)));
        others.chain([Effect::End(ending)]).collect()
    }

    fn on_worker_event(&mut self, event: WorkerEvent, now: Instant) -> Vec<Effect> {
        use WorkerEvent::{Ended, NotStarted, Said};
        match (self.state.clone(), event) {
            (_, Said(Report::Started { version })) => self.version = version,
            (_, NotStarted(cause)) => return self.replace_dead(true, &cause, true, now),

            (State::Mounting { .. }, Said(Report::Serving { .. })) => {
                self.enter(State::Serving, None);
                return vec![Effect::Mounted];
            }
            (State::Mounting { signal }, Ended(status)) => {
                let ending = signal.map(Ending::Interrupted).or(own_exit_code(status).map(Ending::Exited));
                return vec![Effect::End(ending.unwrap_or_else(|| Ending::DiedAtStart(describe(status))))];
            }

            // The worker has got SIGTERM, an update has given up, or the mounter has gone.
            (State::Serving, Said(Report::Parked)) => return self.restart(now),
            (State::Serving, Said(Report::Refused(reason))) if self.is_leaving() => {
                tracing::warn!(reason, "the mount cannot hand over yet");
                self.deadline = Some(now + RETRY_DELAY);
            }
            (State::Serving, Ended(status)) => match own_exit_code(status) {
                Some(code) => return vec![Effect::End(Ending::Exited(code))],
                None => return self.on_death(status, None, now),
            },

            (State::TakingOver { .. }, Said(Report::Serving { .. })) => {
                self.enter(State::Serving, None);
                if self.stops > 0 {
                    return vec![Effect::Send(Order::Stop)];
                }
            }
            (State::TakingOver { .. }, Said(Report::Refused(reason))) => {
                self.state = State::TakingOver { refusal: Some(reason) };
            }
            (State::TakingOver { refusal }, Ended(status)) => return self.on_death(status, refusal, now),

            (State::Parking, Said(Report::Parked)) => return self.switch(now),
            (State::Parking | State::Switching, Said(Report::Refused(reason))) => return self.fail_update(reason, now),
            (State::Rehearsing | State::Parking, event) => {
                self.candidate = None;
                self.enter(State::Serving, None);
                let mut effects = vec![Effect::EndUpdate(Some(Answer::Interrupted))];
                effects.extend(self.on_worker_event(event, now));
                return effects;
            }
            (State::Switching, Said(_)) => return self.finish_update(),
            (State::Switching, Ended(status)) => return self.on_candidate_event(Ended(status), now),

            (State::Mounting { .. } | State::Serving | State::TakingOver { .. }, Said(_)) | (State::Pausing, _) => {}
        }
        Vec::new()
    }

    fn on_signal(&mut self, number: i32) -> Vec<Effect> {
        if let State::Mounting { signal } = &mut self.state {
            *signal = Some(number);
            self.stops = 1;
            return vec![Effect::Send(Order::Stop)];
        }
        let mut effects = Vec::new();
        // The next event of the worker shows how far the update has come.
        if self.candidate.take().is_some() {
            effects.push(Effect::EndUpdate(None));
            let is_switching = self.state == State::Switching;
            self.enter(if is_switching { State::TakingOver { refusal: None } } else { State::Serving }, None);
        }
        self.stops += 1;
        effects.push(match (self.lacks_worker(), self.stops) {
            (false, 1) => Effect::Send(Order::Stop),
            (false, _) => Effect::Send(Order::GiveUp),
            (true, 1) => Effect::Say("the unmount waits for the cluster: another signal cancels the wait"),
            (true, _) => return fail("the unmount was interrupted: unsynced changes may be lost"),
        });
        effects
    }

    fn on_deadline(&mut self, now: Instant) -> Vec<Effect> {
        self.deadline = None;
        let reason = match self.state {
            State::Pausing => return self.restart(now),
            State::Mounting { .. } | State::Serving | State::TakingOver { .. } => return self.park_if_leaving(),
            State::Parking => {
                "the process of the mount does not answer: if it is stuck, send SIGKILL to `pando-worker`"
            }
            State::Rehearsing | State::Switching => {
                "the new program does not answer: see `pando status`, and the log of the mount"
            }
        };
        self.fail_update(reason.to_owned(), now)
    }

    fn park_if_leaving(&self) -> Vec<Effect> {
        if self.is_leaving() && self.state == State::Serving { vec![Effect::Send(Order::Park)] } else { Vec::new() }
    }

    fn on_death(&mut self, status: ExitStatus, refusal: Option<String>, now: Instant) -> Vec<Effect> {
        let is_fault = status.signal() != Some(Signal::KILL.as_raw());
        let pauses = refusal.is_some();
        self.replace_dead(is_fault, &refusal.unwrap_or_else(|| describe(status)), pauses, now)
    }

    fn replace_dead(&mut self, is_fault: bool, cause: &str, pauses: bool, now: Instant) -> Vec<Effect> {
        if let Err(reason) = self.crashes.count(is_fault, now) {
            return fail(format!(
                "the mount is stopping, because {reason}, last by {cause}: see the log, unmount, and mount again"
            ));
        }
        tracing::error!(cause, "the process of the mount has died");
        if !pauses {
            return self.restart(now);
        }
        self.enter(State::Pausing, Some(now + RETRY_DELAY));
        Vec::new()
    }

    /// Replaces the worker by one with the same program.
    fn restart(&mut self, now: Instant) -> Vec<Effect> {
        self.enter(State::TakingOver { refusal: None }, None);
        let options = self.recipe.options.clone();
        let fails_repeats = self.crashes.suspects_request(now);
        vec![Effect::Restart(Order::TakeOver { options, accepts_loss: false, fails_repeats })]
    }

    fn begin_update(&mut self, update: Update, file: Option<OwnedFd>, now: Instant) -> Vec<Effect> {
        if update.needs_same_path && update.path != self.recipe.path {
            return vec![Effect::EndUpdate(Some(Answer::Skipped(self.recipe.path.clone())))];
        }
        let before = self.recipe.options.clone();
        // `systemctl reload` names the present options again.
        let mut options = before.clone();
        options.retain(|option| !update.options.contains(option));
        options.extend(update.options);
        let recipe = Recipe { file, path: update.path, options: options.clone() };
        self.candidate = Some(Candidate { recipe, accepts_loss: update.accepts_loss, version: String::new() });
        self.enter(State::Rehearsing, Some(now + STEP_TIMEOUT));
        vec![Effect::StartCandidate(Order::Rehearse { options, before, version: self.version.clone() })]
    }

    fn on_candidate_event(&mut self, event: WorkerEvent, now: Instant) -> Vec<Effect> {
        let Some(candidate) = &mut self.candidate else { return Vec::new() };
        let reason = match event {
            WorkerEvent::Said(Report::Started { version }) => {
                candidate.version = version;
                return Vec::new();
            }
            WorkerEvent::Said(Report::Refused(reason)) => reason,
            WorkerEvent::Said(_) => {
                self.enter(State::Parking, Some(now + PARK_TIMEOUT));
                return vec![Effect::Send(Order::Park)];
            }
            WorkerEvent::NotStarted(error) => format!("the new program does not start ({error}): check its file"),
            WorkerEvent::Ended(status) if candidate.version.is_empty() => {
                format!(
                    "the new program does not support hand-over ({status}): it has to be `pando`, and not older \
                    than 0.5"
                )
            }
            WorkerEvent::Ended(status) => {
                format!("the new program has exited ({}): see the log of the mount", describe(status))
            }
        };
        self.fail_update(reason, now)
    }

    fn switch(&mut self, now: Instant) -> Vec<Effect> {
        let Some(Candidate { recipe, accepts_loss, version }) = &self.candidate else { return self.restart(now) };
        let order =
            Order::TakeOver { options: recipe.options.clone(), accepts_loss: *accepts_loss, fails_repeats: false };
        self.version = version.clone();
        self.enter(State::Switching, Some(now + STEP_TIMEOUT));
        vec![Effect::Switch(order)]
    }

    fn finish_update(&mut self) -> Vec<Effect> {
        if let Some(candidate) = self.candidate.take() {
            self.recipe = candidate.recipe;
        }
        self.crashes = Crashes::default();
        self.enter(State::Serving, None);
        vec![Effect::EndUpdate(Some(Answer::Updated { version: self.version.clone() }))]
    }

    fn fail_update(&mut self, reason: String, now: Instant) -> Vec<Effect> {
        tracing::warn!(reason, "an update has failed, and the current program continues");
        self.candidate = None;
        let mut effects = vec![Effect::EndUpdate(Some(Answer::Refused(reason)))];
        if self.state == State::Switching {
            effects.extend(self.restart(now));
        } else {
            self.enter(State::Serving, None);
        }
        effects
    }
}

#[cfg(test)]
mod tests;
