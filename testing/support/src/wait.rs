//! Waits of tests, and their deadline.
//!
//! A test waits for an event, and never for a time. The deadline only turns a hang into a failure.

use std::panic::Location;
use std::pin::Pin;
use std::time::{Duration, Instant};

/// Deadline of each wait. A test without an error does not reach it, also on a slow and busy machine.
pub const DEADLINE: Duration = Duration::from_secs(240);
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two checks is the time waited so far, divided by this number.
const PAUSE_DIVISOR: u32 = 10;

/// Blocks the thread until a condition holds. `what` describes the condition.
///
/// # Panics
/// The condition does not hold after [`DEADLINE`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < DEADLINE, "timed out before {what}");
        std::thread::sleep(pause_since(began));
    }
}

/// Waits until a condition holds, while other tasks run. `what` describes the condition.
///
/// # Panics
/// The condition does not hold after [`DEADLINE`].
#[track_caller]
pub fn wait_until_async<'a>(what: &'a str, mut holds: impl AsyncFnMut() -> bool + 'a) -> impl Future<Output = ()> {
    let checking = async move {
        let began = Instant::now();
        while !holds().await {
            tokio::time::sleep(pause_since(began)).await;
        }
    };
    run_until_deadline(what, Location::caller(), Box::pin(checking))
}

/// Returns the output of a future.
///
/// # Panics
/// The future is not ready after [`DEADLINE`].
#[track_caller]
pub fn within<'a, T>(work: impl Future<Output = T> + 'a) -> impl Future<Output = T> {
    run_until_deadline("the call ends", Location::caller(), Box::pin(work))
}

/// Runs a future with the deadline. The box keeps the caller's future small, and this function is compiled only once
/// for each type of output.
async fn run_until_deadline<T>(what: &str, caller: &Location<'_>, work: Pin<Box<dyn Future<Output = T> + '_>>) -> T {
    match tokio::time::timeout(DEADLINE, work).await {
        Ok(output) => output,
        Err(_) => panic!("{caller}: timed out before {what}"),
    }
}

/// Returns the next pause of a wait. An early event is seen soon, and a long wait leaves the CPU to other tests.
fn pause_since(began: Instant) -> Duration {
    (began.elapsed() / PAUSE_DIVISOR).clamp(MIN_PAUSE, MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_at_the_first_check_that_holds() {
        let mut checks = 0;
        wait_until("the third check", || {
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out before the answer comes")]
    async fn a_check_that_hangs_fails_at_the_deadline() {
        wait_until_async("the answer comes", std::future::pending).await;
    }
}
