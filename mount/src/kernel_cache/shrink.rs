//! State of a file that another client has shortened, until the kernel surely has the smaller size (R111).
//!
//! Only an answer lowers the size: one with attributes, or a short read. The kernel ignores the size in an answer if it
//! has got a notification about the inode since the request began.

use std::time::{Duration, Instant};

/// Longest time for which a notification waits.
pub const MAX_DELAY: Duration = Duration::from_secs(1);
/// Longest time for which notifications wait for a thread to take one answer.
const HOLD_TIME: Duration = Duration::from_millis(250);
/// Time within which a request reaches the mount, and within which a thread takes its answer.
const TRANSIT_TIME: Duration = Duration::from_secs(1);
/// Threads that are remembered for one file, at most. The earliest are forgotten first.
const MAX_THREADS: usize = 64;

/// The time between two notifications.
#[derive(Clone, Copy, Debug)]
pub struct Step(u64);

/// See the [module](self).
#[derive(Debug)]
pub struct Shrink {
    /// The largest size that the kernel may still have.
    pub old_size: u64,
    /// The kernel may have filled a page since the file has shrunk.
    pub is_filled: bool,
    /// The threads that have got an answer since the last notification. Their next requests begin after it.
    in_step: Vec<u32>,
    /// A read was refused since the last notification. Any thread may repeat it, and does so after that notification.
    are_all_in_step: bool,
    /// The threads that may not have taken an answer with the smaller size yet, each with the time of that answer.
    holders: Vec<(u32, Instant)>,
    /// The number of events that have made the kernel ignore answers, and the time of the last one.
    disturbances: u64,
    disturbed_at: Instant,
    /// The time of an answer whose request has begun after that event.
    answered_at: Option<Instant>,
}

pub fn push_limited<T>(list: &mut Vec<T>, item: T) {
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
            are_all_in_step: false,
            holders: Vec::new(),
            disturbances: 0,
            disturbed_at: now,
            answered_at: None,
        }
    }

    /// Notes an event that makes the kernel ignore the answers that are under way.
    pub fn disturb(&mut self, now: Instant) {
        self.in_step.clear();
        self.are_all_in_step = false;
        self.disturbances += 1;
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
        if !self.in_step.contains(&thread) {
            push_limited(&mut self.in_step, thread);
        }
    }

    pub fn step(&self) -> Step {
        Step(self.disturbances)
    }

    /// Returns the step of a thread, if it has got an answer since the last notification.
    pub fn step_of(&self, thread: u32) -> Option<Step> {
        (self.are_all_in_step || self.in_step.contains(&thread)).then_some(self.step())
    }

    /// Returns true if no notification has come since a request began in this step.
    pub fn is_present(&self, step: Step) -> bool {
        step.0 == self.disturbances
    }

    /// Notes that the kernel gets an error for a short read.
    pub fn refuse(&mut self, thread: u32, now: Instant) {
        self.are_all_in_step = true;
        self.hold(thread, now);
    }

    /// Returns true if the reads of a thread may be on their way to the smaller size.
    pub fn leads_to_end(&self, thread: u32) -> bool {
        self.are_all_in_step || self.holders.iter().any(|(holder, _)| *holder == thread)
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
