//! Threads that may still hold a page that the mount has removed (R44).
//!
//! A read takes the page first, and the size of the file after it, both without a lock. If the size rises in between, the
//! zeros at the end of a removed page are read as data. So the size waits until each reader has slept, or has run on.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::requests::caller::{Activity, Processes};

/// Threads that are remembered for one file, at most. The earliest are forgotten first.
const MAX_THREADS: usize = 256;
/// CPU time after which a thread that held a page has taken the size too.
const RUN_TIME: Duration = Duration::from_micros(20);
/// CPU time after which a thread has left its read. It asks the mount again before the next one.
const READ_TIME: Duration = Duration::from_millis(1);
/// Time after which an answer has been sent. Until then, a thread that sleeps may still wait for it.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Time between two checks of a thread that waits for a CPU.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Longest wait for threads that get no CPU.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A thread that has got an answer for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reader {
    thread: u32,
    answered_at: Instant,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Readers(Mutex<FxHashMap<u64, Vec<Reader>>>);

impl Readers {
    /// Notes a thread whose read of a file goes on with the next answer.
    pub fn note(&self, ino: u64, thread: u32) {
        let mut files = self.0.lock();
        let readers = files.entry(ino).or_default();
        readers.retain(|reader| reader.thread != thread);
        if readers.len() == MAX_THREADS {
            readers.remove(0);
        }
        readers.push(Reader { thread, answered_at: Instant::now() });
    }

    /// Forgets the readers of a file that is no longer open.
    pub fn forget(&self, ino: u64) {
        self.0.lock().remove(&ino);
    }

    /// Blocks until no reader of a file holds a page that was removed before this call.
    pub fn wait(&self, ino: u64, processes: &Processes) {
        self.wait_with(ino, |thread| processes.activity(thread));
    }

    fn wait_with(&self, ino: u64, activity: impl Fn(u32) -> Activity) {
        let Some(readers) = self.0.lock().get(&ino).cloned() else { return };
        // Each reader with its CPU time when it was first seen to be runnable.
        let mut awaited: Vec<(Reader, Option<Duration>)> = readers.into_iter().map(|reader| (reader, None)).collect();
        let mut finished = Vec::new();
        let began = Instant::now();
        loop {
            awaited.retain_mut(|(reader, since)| match activity(reader.thread) {
                Activity::Runnable(time) => {
                    let progress = time.saturating_sub(*since.get_or_insert(time));
                    finished.extend((progress >= READ_TIME).then_some(*reader));
                    progress < RUN_TIME
                }
                Activity::AwaitsPage => {
                    *since = None;
                    true
                }
                // The thread holds no page. It may wait for the request that waits here.
                Activity::Blocked => false,
                Activity::Asleep => {
                    finished.extend((reader.answered_at.elapsed() >= ANSWER_TIME).then_some(*reader));
                    false
                }
            });
            if awaited.is_empty() || began.elapsed() >= MAX_WAIT {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        // A thread that gets no CPU delays only one write.
        finished.extend(awaited.into_iter().map(|(reader, _)| reader));
        if let Some(present) = self.0.lock().get_mut(&ino) {
            present.retain(|reader| !finished.contains(reader));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Waits for a reader that does these things. Returns true if it is still remembered.
    fn is_kept_after(steps: &[Activity]) -> bool {
        let readers = Readers::default();
        readers.note(7, 1);
        readers.note(8, 2);
        let steps = RefCell::new(steps.iter().copied());
        readers.wait_with(7, |_| steps.borrow_mut().next().expect("the wait goes on"));
        assert_eq!(steps.borrow().len(), 0, "the wait has ended early");
        !readers.0.lock()[&7].is_empty()
    }

    #[test]
    fn r44_the_wait_ends_when_a_reader_has_slept_or_run() {
        let after = |time| Activity::Runnable(Duration::from_secs(5) + time);
        let start = after(Duration::ZERO);
        is_kept_after(&[start, start, Activity::Asleep]);
        assert!(!is_kept_after(&[start, after(READ_TIME)]));
        assert!(is_kept_after(&[start, after(RUN_TIME)]));
        assert!(is_kept_after(&[Activity::Blocked]));
        assert!(is_kept_after(&[start, Activity::AwaitsPage, after(RUN_TIME), after(2 * RUN_TIME)]));
    }

    #[test]
    fn r44_a_sleeping_reader_is_forgotten_unless_it_gets_an_answer() {
        let readers = Readers::default();
        readers.note(7, 1);
        readers.note(7, 2);
        readers.0.lock().entry(7).or_default().iter_mut().for_each(|reader| reader.answered_at -= ANSWER_TIME);
        readers.wait_with(7, |_| {
            readers.note(7, 2);
            Activity::Asleep
        });
        assert_eq!(readers.0.lock()[&7].iter().map(|reader| reader.thread).collect::<Vec<_>>(), [2]);
    }
}
