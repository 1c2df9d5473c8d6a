//! Order in which the actors of a rank work on their backlogs (R27).
//!
//! An actor serves its quiet sessions as soon as it is woken. But a request reaches it only when the runtime looks at
//! the network, and tokio does that only after 61 polls while a task is ready. If each busy actor simply woke itself, a
//! request would wait for dozens of turns. So the actors with a backlog queue up here, and one of them gets one turn
//! after each look at the network.
//!
//! An actor keeps the first place for a *quantum* of [`TURNS_PER_QUANTUM`] turns. It sends the commits of its logs at
//! the end of the quantum, because a commit and an acknowledgement for each turn would cost throughput.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;

/// Turns in a row in which one actor works on its backlog.
const TURNS_PER_QUANTUM: u32 = 8;

/// What an actor may do in a turn, besides its urgent work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::subtree) struct Allowance {
    /// The actor may run jobs of its backlog.
    pub runs_backlog: bool,
    /// The actor's quantum continues after this turn, if a backlog remains.
    pub continues: bool,
}

/// The actors that have a backlog, by their numbers.
#[derive(Default)]
struct Rotation {
    /// Unless this queue is empty, its first actor has been woken, or `awaits_network` is set.
    waiting: VecDeque<(u64, Waker)>,
    /// Turns that the first actor has had in its quantum.
    turns: u32,
    /// No backlog runs until the runtime has looked at the network.
    awaits_network: bool,
    /// The number of the last actor that has started.
    last_actor: u64,
}

impl Rotation {
    fn is_next(&self, actor: u64) -> bool {
        self.waiting.front().is_none_or(|(first, _)| *first == actor)
    }

    fn allowance(&self, actor: u64) -> Allowance {
        let is_next = self.is_next(actor);
        let runs_backlog = is_next && !self.awaits_network;
        Allowance { runs_backlog, continues: is_next && self.turns + u32::from(runs_backlog) < TURNS_PER_QUANTUM }
    }

    /// Notes the end of a turn. `waker` is set if the actor has a backlog. Returns true if the caller has to call
    /// [`network_polled`](Self::network_polled) after the next look at the network.
    #[must_use]
    fn end_turn(&mut self, actor: u64, waker: Option<&Waker>) -> bool {
        let Allowance { runs_backlog, continues } = self.allowance(actor);
        let keeps_place = continues || !runs_backlog;
        self.turns += u32::from(runs_backlog);
        if waker.is_none() || !keeps_place {
            self.remove(actor);
        }
        if let Some(waker) = waker
            && self.waiting.iter().all(|(waiting, _)| *waiting != actor)
        {
            self.waiting.push_back((actor, waker.clone()));
        }
        let needs_poll = runs_backlog && !self.waiting.is_empty();
        self.awaits_network |= needs_poll;
        needs_poll
    }

    /// Takes an actor out of the queue. If it was the first one, its quantum ends.
    fn remove(&mut self, actor: u64) {
        if self.is_next(actor) {
            self.turns = 0;
        }
        self.waiting.retain(|(waiting, _)| *waiting != actor);
    }

    fn network_polled(&mut self) {
        self.awaits_network = false;
        self.wake_first();
    }

    fn wake_first(&self) {
        if let Some((_, waker)) = self.waiting.front() {
            waker.wake_by_ref();
        }
    }
}

/// The scheduler that the actors of a rank share. See the [module](self).
#[derive(Default)]
pub(crate) struct Scheduler(Rc<RefCell<Rotation>>);

impl Scheduler {
    /// Registers an actor, until the result is dropped.
    pub(in crate::subtree) fn register(&self) -> Registration {
        let mut rotation = self.0.borrow_mut();
        rotation.last_actor += 1;
        Registration { actor: rotation.last_actor, rotation: Rc::clone(&self.0) }
    }
}

/// One actor's access to the [`Scheduler`].
pub(in crate::subtree) struct Registration {
    actor: u64,
    rotation: Rc<RefCell<Rotation>>,
}

impl Registration {
    /// Returns what the actor may do in the turn that begins now.
    pub fn allowance(&self) -> Allowance {
        self.rotation.borrow().allowance(self.actor)
    }

    /// Ends that turn. If a backlog remains, `waker` is woken when the actor may continue with it.
    pub fn end_turn(&self, has_backlog: bool, waker: &Waker) {
        if self.rotation.borrow_mut().end_turn(self.actor, has_backlog.then_some(waker)) {
            let rotation = Rc::clone(&self.rotation);
            tokio::task::spawn_local(async move {
                // tokio resumes a task that yields only after it has polled the network and the timers.
                tokio::task::yield_now().await;
                rotation.borrow_mut().network_polled();
            });
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut rotation = self.rotation.borrow_mut();
        rotation.remove(self.actor);
        rotation.wake_first();
    }
}

#[cfg(test)]
mod tests;
