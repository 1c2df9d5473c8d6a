//! [`DataThreads`]: threads that carry large data, beside the thread that decides (R134).
//!
//! Each thread has a runtime of its own. So a connection and its calls stay on one thread, and never wait for a lock of
//! each other. A thread starts with its first work.

use std::io;
use std::sync::{Arc, OnceLock};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// See the [module](self). Dropping the value ends the threads, with all their tasks.
#[derive(Debug, Default)]
pub struct DataThreads(Vec<Slot>);

#[derive(Debug, Default)]
struct Slot {
    /// The runtime, and the sender whose drop ends it. `None` if the system has refused the thread.
    thread: OnceLock<Option<(Handle, oneshot::Sender<()>)>>,
    /// Each seat has a clone.
    seats: Arc<()>,
}

/// Work on one of the threads. It counts as load of that thread until the seat is dropped.
#[derive(Debug)]
pub struct Seat {
    /// The number of the thread, from 0.
    pub index: usize,
    /// The runtime of the thread.
    pub runtime: Handle,
    _load: Arc<()>,
}

impl DataThreads {
    /// The number of threads of a mount and of an OSD, unless an option names another one.
    pub const DEFAULT_COUNT: usize = 4;
    /// The largest number that an option may name.
    pub const MAX_COUNT: usize = 64;

    /// Allows so many threads.
    pub fn new(count: usize) -> Self {
        Self(std::iter::repeat_with(Slot::default).take(count.min(Self::MAX_COUNT)).collect())
    }

    /// Takes a seat on the first thread with the least load. Returns `None` if the caller has to do the work itself.
    pub fn seat(&self) -> Option<Seat> {
        let usable = self.0.iter().enumerate().filter(|(_, slot)| !matches!(slot.thread.get(), Some(None)));
        let (index, slot) = usable.min_by_key(|(_, slot)| Arc::strong_count(&slot.seats))?;
        let warn =
            |error: &io::Error| tracing::warn!(%error, "cannot start a thread for data: the others carry its part");
        let (runtime, _) = slot.thread.get_or_init(|| start(index).inspect_err(warn).ok()).as_ref()?;
        Some(Seat { index, runtime: runtime.clone(), _load: Arc::clone(&slot.seats) })
    }
}

fn start(index: usize) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let (alive, ended) = oneshot::channel();
    let (started, handle) = std::sync::mpsc::sync_channel(1);
    // The thread builds the runtime, because the caller must not drop one.
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let _ = started.send(Ok(runtime.handle().clone()));
            let _ = runtime.block_on(ended);
        }
        Err(error) => drop(started.send(Err(error))),
    };
    std::thread::Builder::new().name(format!("pando-data-{index}")).spawn(run)?;
    Ok((handle.recv().map_err(io::Error::other)??, alive))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn work_goes_to_the_idlest_thread_and_ends_with_the_threads() {
        assert!(DataThreads::new(0).seat().is_none());
        let threads = DataThreads::new(2);
        assert_eq!([(); 2].map(|()| threads.seat().unwrap().index), [0, 0]);
        let seats = [(); 3].map(|()| threads.seat().unwrap());
        assert_eq!(seats.each_ref().map(|seat| seat.index), [0, 1, 0]);
        let thread = seats[1].runtime.spawn(async { std::thread::current() }).await.unwrap();
        assert_eq!(thread.name(), Some("pando-data-1"));

        let endless = seats[0].runtime.spawn(std::future::pending::<()>());
        drop(threads);
        assert!(tokio::time::timeout(Duration::from_secs(30), endless).await.unwrap().unwrap_err().is_cancelled());
    }
}
