//! State of a file that another client has shortened, until the kernel surely has the smaller size (R111).
//!
//! Only an answer lowers the size: one with attributes, or a short read. The kernel ignores the size in an answer if it
//! has got a notification about the inode since the request began.

use std::time::{Duration, Instant};

/// Longest time for which notifications wait for a thread to take an answer.
pub const HOLD_TIME: Duration = Duration::from_millis(250);
/// Time within which a request reaches the mount, and within which a thread takes its answer.
const TRANSIT_TIME: Duration = Duration::from_secs(1);
/// Threads that are remembered for one file, at most. The earliest are forgotten first.
const MAX_THREADS: usize = 64;

/// See the [module](self).
#[derive(Debug)]
pub struct Shrink {
    /// The largest size that the kernel may still have.
    pub old_size: u64,
    /// The kernel may have filled a page since the file has shrunk.
    pub is_filled: bool,
    /// The threads that have got an answer since the last notification. Their next requests begin after it.
    in_step: Vec<u32>,
    /// The threads that may not have taken an answer with the smaller size yet, each with the time of that answer.
    holders: Vec<(u32, Instant)>,
    /// The time of the last event that makes the kernel ignore answers.
    disturbed_at: Instant,
    /// The time of an answer whose request has begun after that event.
    answered_at: Option<Instant>,
}

fn push_limited<T>(list: &mut Vec<T>, item: T) {
    if list.len() == MAX_THREADS {
        list.remove(0);
    }
    list.push(item);
}

impl Shrink {
    pub fn new(old_size: u64, now: Instant) -> Self {
        Self {
            old_size,
            is_filled: false,
            in_step: Vec::new(),
            holders: Vec::new(),
            disturbed_at: now,
            answered_at: None,
        }
    }

    /// Notes an event that makes the kernel ignore the answers that are under way.
    pub fn disturb(&mut self, now: Instant) {
        self.in_step.clear();
        self.disturbed_at = now;
        self.answered_at = None;
    }

    /// Notes an answer with attributes. Returns true if the kernel has taken an earlier one.
    pub fn answer(&mut self, now: Instant) -> bool {
        if self.answered_at.is_none() && now >= self.disturbed_at + TRANSIT_TIME {
            self.answered_at = Some(now);
        }
        self.answered_at.is_some_and(|at| now >= at + TRANSIT_TIME)
    }

    /// Notes that the next request of a thread begins after all notifications so far.
    pub fn bring_in_step(&mut self, thread: u32) {
        if !self.is_in_step(thread) {
            push_limited(&mut self.in_step, thread);
        }
    }

    pub fn is_in_step(&self, thread: u32) -> bool {
        self.in_step.contains(&thread)
    }

    /// Makes notifications wait until a thread has taken its answer.
    pub fn hold(&mut self, thread: u32, now: Instant) {
        self.release(thread);
        push_limited(&mut self.holders, (thread, now));
    }

    /// Notes that a thread has taken its answers.
    pub fn release(&mut self, thread: u32) {
        self.holders.retain(|(holder, _)| *holder != thread);
    }

    pub fn is_held(&self, now: Instant) -> bool {
        self.holders.iter().any(|(_, since)| now < *since + HOLD_TIME)
    }
}
