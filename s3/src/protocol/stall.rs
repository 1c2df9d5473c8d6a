//! [`Stall`]: the timer for a client that neither sends nor reads.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Stall(Option<Pin<Box<Sleep>>>);

impl Stall {
    /// Passes the result of a poll on. Gives `None` when the polls have been pending for too long.
    pub fn limit<T>(&mut self, cx: &mut Context<'_>, poll: Poll<T>) -> Poll<Option<T>> {
        if poll.is_ready() {
            self.0 = None;
            return poll.map(Some);
        }
        self.0.get_or_insert_with(|| Box::pin(sleep(STALL_LIMIT))).as_mut().poll(cx).map(|()| None)
    }
}
