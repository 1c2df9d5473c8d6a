//! Labels that say what a future waits for, for the log of slow calls.
//!
//! A label passes from the inner future to its poller through a variable of the thread, so a call that does not wait
//! pays nothing.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

thread_local! {
    /// The label of the innermost future that was pending in the present poll.
    static LABEL: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Runs a future. While it is pending, [`label_of`] returns `label`, unless a future inside has a label too.
pub async fn waiting_for<T>(label: &'static str, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        let poll = future.as_mut().poll(context);
        if poll.is_pending() && LABEL.get().is_none() {
            LABEL.set(Some(label));
        }
        poll
    })
    .await
}

/// Calls `poll`, which polls a future. Returns also what the future waits for.
pub fn label_of<T>(poll: impl FnOnce() -> T) -> (T, Option<&'static str>) {
    LABEL.set(None);
    let outcome = poll();
    (outcome, LABEL.take())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_innermost_pending_future_gives_the_label() {
        let nested = waiting_for("outer", waiting_for("inner", pending::<()>()));
        assert_eq!(label_of(|| nested.now_or_never()), (None, Some("inner")));
        let after_ready = waiting_for("outer", waiting_for("inner", ready(())).then(|()| pending::<()>()));
        assert_eq!(label_of(|| after_ready.now_or_never()), (None, Some("outer")));
        assert_eq!(label_of(|| waiting_for("none", ready(1)).now_or_never()), (Some(1), None));
    }
}
