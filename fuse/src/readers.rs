//! Threads that may still hold a page that the mount has removed (R44).
//!
//! A read takes the page first, and the size of the file after it, both without a lock. If the size rises in between, the
//! zeros at the end of a removed page are read as data. So the size waits until each reader has slept, or has run on.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::caller::Processes;

/// Threads that are remembered for one file, at most. The earliest are forgotten first.
const MAX_THREADS: usize = 256;
/// CPU time after which a thread that held a page has taken the size too.
const RUN_TIME: Duration = Duration::from_micros(20);
/// Time between two checks of a thread that waits for a CPU.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Longest wait for threads that get no CPU.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A thread that has got an answer for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reader {
    thread: u32,
    /// Tells this answer from later ones.
    answer: u64,
}

#[derive(Debug, Default)]
struct Table {
    files: HashMap<u64, Vec<Reader>>,
    answers: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Readers(Mutex<Table>);

impl Readers {
    /// Notes a thread whose read of a file goes on with the next answer.
    pub fn note(&self, ino: u64, thread: u32) {
        let Table { files, answers } = &mut *self.0.lock();
        let readers = files.entry(ino).or_default();
        readers.retain(|reader| reader.thread != thread);
        if readers.len() == MAX_THREADS {
            readers.remove(0);
        }
        *answers += 1;
        readers.push(Reader { thread, answer: *answers });
    }

    /// Forgets the readers of a file that is no longer open.
    pub fn forget(&self, ino: u64) {
        self.0.lock().files.remove(&ino);
    }

    /// Blocks until no reader of a file holds a page that was removed before this call.
    pub fn wait(&self, ino: u64, processes: &Processes) {
        self.wait_with(ino, |thread| processes.run_time_if_runnable(thread));
    }

    fn wait_with(&self, ino: u64, run_time: impl Fn(u32) -> Option<Duration>) {
        let Some(readers) = self.0.lock().files.get(&ino).cloned() else { return };
        let mut runnable: Vec<_> =
            readers.iter().filter_map(|reader| Some((reader.thread, run_time(reader.thread)?))).collect();
        let began = Instant::now();
        while !runnable.is_empty() && began.elapsed() < MAX_WAIT {
            std::thread::sleep(POLL_INTERVAL);
            runnable.retain(|(thread, before)| run_time(*thread).is_some_and(|now| now < *before + RUN_TIME));
        }
        if let Some(present) = self.0.lock().files.get_mut(&ino) {
            present.retain(|reader| !readers.contains(reader));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn r44_the_wait_ends_when_each_reader_has_slept_or_run() {
        let readers = Readers::default();
        readers.note(7, 1);
        readers.note(7, 2);
        readers.note(8, 3);
        let checks = Cell::new(0);
        readers.wait_with(7, |thread| {
            assert_ne!(thread, 3, "it reads another file");
            checks.set(checks.get() + u32::from(thread == 2));
            (thread == 2).then(|| if checks.get() < 3 { Duration::ZERO } else { RUN_TIME })
        });
        assert_eq!(checks.get(), 3);
        readers.wait_with(7, |thread| panic!("thread {thread} has got no answer since"));
    }

    #[test]
    fn r44_a_reader_that_gets_an_answer_during_the_wait_is_kept() {
        let readers = Readers::default();
        readers.note(7, 1);
        readers.wait_with(7, |thread| {
            readers.note(7, thread);
            None
        });
        assert_eq!(readers.0.lock().files[&7].len(), 1);
    }
}
