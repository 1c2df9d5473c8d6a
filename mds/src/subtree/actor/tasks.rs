//! Work of the actor outside its turns. The result of a task comes back as an [`Event`].

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use actix::Addr;
use tokio::task::JoinSet;

use super::Subtree;
use super::messages::Event;

/// The tasks of one actor. They end with the actor.
pub(in crate::subtree) struct Tasks {
    address: Addr<Subtree>,
    pub running: JoinSet<()>,
    /// Results of tasks, to be handled in a turn.
    pub events: VecDeque<Event>,
}

impl Tasks {
    pub fn new(address: Addr<Subtree>) -> Self {
        Self { address, running: JoinSet::new(), events: VecDeque::new() }
    }

    /// Runs work outside the turns. Its result comes back as an event.
    pub fn spawn(&mut self, work: impl Future<Output = Event> + 'static) {
        self.spawn_boxed(Box::pin(work));
    }

    /// tokio's code for a task is large, so all kinds of work share one type.
    fn spawn_boxed(&mut self, work: Pin<Box<dyn Future<Output = Event>>>) {
        let address = self.address.clone();
        self.running.spawn_local(async move {
            let event = work.await;
            // Fails only if the actor has ended, and then nobody waits for the event.
            let _ = address.send(event).await;
        });
    }

    /// Handles an event after a delay.
    pub fn spawn_timer(&mut self, delay: Duration, event: Event) {
        self.spawn(async move {
            tokio::time::sleep(delay).await;
            event
        });
    }

    /// Frees the tasks that have ended. If one has panicked, its event will never come, so the actor panics too.
    pub fn reap(&mut self) {
        while let Some(ended) = self.running.try_join_next() {
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }
}
