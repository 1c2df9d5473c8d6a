//! [`DiskCache`]: only its own threads touch the disk, and callers wait for them with a deadline.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::content::{Chunk, Content, ContentStore};
use crate::directory::{Location, OpenError};
use crate::reader::read_range;
use crate::space::{MIN_BYTES, Survey};
use crate::writer;

const MAX_THREADS: usize = 16;
/// The longest wait for a read, and for room in the queue.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait at the start and at the end.
const SET_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without reads after a late one, and without offers after a refused batch.
const SLOW_PAUSE: Duration = Duration::from_secs(10);
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// Fetches wait while more bytes are not written, and offers are dropped beyond the second limit.
const QUEUE_BYTES: usize = 8 << 20;
const MAX_QUEUE_BYTES: usize = 48 << 20;
/// The memory of a queued chunk beside its data.
const ITEM_BYTES: usize = 256;
/// A smaller batch waits so long for further chunks.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// So many chunks are remembered as just read or queued, for up to so many seconds. Their offers cost no work.
const RECENT_CHUNKS: usize = 32 << 10;
const RECENT_SECONDS: u64 = 4;
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The work of one process with a cache.
#[derive(Debug, Default)]
pub struct Counters {
    /// The bytes that came from the disk.
    pub hit_bytes: AtomicU64,
    /// The bytes that came from the cluster instead.
    pub miss_bytes: AtomicU64,
    /// The bytes that were written to the disk.
    pub stored_bytes: AtomicU64,
    /// The bytes that were not, because the cache was full, slow or failing.
    pub dropped_bytes: AtomicU64,
    /// Damaged records, errors of the disk, and missed deadlines.
    pub faults: AtomicU64,
    /// The bytes of all processes, at the last write of this one.
    pub used_bytes: AtomicU64,
    /// The size of the cache at that time.
    pub limit_bytes: AtomicU64,
}

/// The chunks that wait for the writer.
#[derive(Debug, Default)]
struct Queue {
    chunks: Vec<(Chunk, Bytes)>,
    /// The memory of these chunks, and of the batch that is being written.
    bytes: usize,
    /// The knowledge of the writer. It is missing while the writer runs.
    survey: Option<Survey>,
    /// A wait for the writer has timed out. Nobody waits again before the queue is empty.
    is_behind: bool,
    refused_at: Option<Instant>,
}

impl Queue {
    fn takes_offers(&self) -> bool {
        !self.is_behind && self.refused_at.is_none_or(|time| time.elapsed() > FULL_PAUSE)
    }
}

/// The values that callers and threads share.
#[derive(Debug)]
struct Parts {
    location: Location,
    counters: Counters,
    queue: Mutex<Queue>,
    /// This signal follows each batch.
    progress: Notify,
    /// The time of the last read that has missed its deadline, and a value that lives until that read ends.
    late_read: Mutex<Option<(Instant, Weak<()>)>>,
    recent: Vec<AtomicU64>,
    began: Instant,
    warned_at: Mutex<Option<Instant>>,
}

/// See the [crate].
#[derive(Debug)]
pub struct DiskCache {
    parts: Arc<Parts>,
    /// Only the pool of this runtime is used. That of the caller would wait for a hanging disk at its end.
    threads: Option<Runtime>,
}

impl DiskCache {
    /// Opens or creates a cache. Without `bytes`, it keeps its size. A disk that fails or hangs is only logged.
    /// `mount_point` is a directory that the caller is about to hide.
    ///
    /// # Errors
    /// The directory or the size is not fit for a cache.
    pub async fn open(dir: &Path, bytes: Option<u64>, mount_point: Option<&Path>) -> Result<Arc<Self>, OpenError> {
        if let Some(bytes @ ..MIN_BYTES) = bytes {
            return Err(OpenError::TooSmall(bytes));
        }
        let path = std::path::absolute(dir).map_err(|error| OpenError::BadPath(dir.to_owned(), error))?;
        let parts = Arc::new(Parts {
            location: Location::new(path),
            counters: Counters::default(),
            queue: Mutex::default(),
            progress: Notify::new(),
            late_read: Mutex::default(),
            recent: std::iter::repeat_with(AtomicU64::default).take(RECENT_CHUNKS).collect(),
            began: Instant::now(),
            warned_at: Mutex::default(),
        });
        let mut threads = tokio::runtime::Builder::new_current_thread();
        let threads = threads.max_blocking_threads(MAX_THREADS).thread_name("pando-disk").build()?;
        let cache = Self { parts, threads: Some(threads) };
        let (sender, checked) = oneshot::channel();
        let mount_point = mount_point.map(Path::to_owned);
        let prepare = move |location: &Location| {
            mount_point.map_or(Ok(()), |point| location.check_outside_of(&point))?;
            location.create().map(drop)
        };
        cache.spawn(move |parts| match prepare(&parts.location) {
            // The first batch is empty. It applies the size, and logs a fault of the disk.
            Ok(()) | Err(OpenError::Disk(_)) => {
                drop(sender);
                parts.write_queue(Survey::new(bytes));
            }
            Err(refusal) => sender.send(refusal).unwrap_or_else(|too_late| parts.note_fault(too_late)),
        });
        match timeout(SET_UP_TIMEOUT, checked).await {
            Ok(Ok(refusal)) => return Err(refusal),
            Ok(Err(_)) => {}
            Err(_) => cache.parts.note_fault("the disk does not answer"),
        }
        Ok(Arc::new(cache))
    }

    /// Returns the counters.
    pub fn counters(&self) -> &Counters {
        &self.parts.counters
    }

    fn spawn(&self, job: impl FnOnce(&Parts) + Send + 'static) {
        let parts = Arc::clone(&self.parts);
        if let Some(threads) = &self.threads {
            threads.spawn_blocking(move || job(&parts));
        }
    }

    /// Waits until the queue is in some state. Returns false after the deadline.
    async fn await_queue(&self, limit: Duration, is_done: impl Fn(&Queue) -> bool) -> bool {
        let waiting = async {
            loop {
                let progress = self.parts.progress.notified();
                if is_done(&self.parts.queue.lock()) {
                    return;
                }
                progress.await;
            }
        };
        timeout(limit, waiting).await.is_ok()
    }
}

impl Drop for DiskCache {
    fn drop(&mut self) {
        if let Some(threads) = self.threads.take() {
            threads.shutdown_background();
        }
    }
}

impl ContentStore for DiskCache {
    fn read(&self, wanted: Vec<(Content, Range<u64>)>) -> BoxFuture<'_, Vec<Option<Bytes>>> {
        Box::pin(async move {
            let count = wanted.len();
            let is_slow = |(time, read): &(Instant, Weak<()>)| time.elapsed() < SLOW_PAUSE || read.strong_count() > 0;
            if self.parts.late_read.lock().as_ref().is_some_and(is_slow) {
                return vec![None; count];
            }
            let (sender, answer) = oneshot::channel();
            let running = Arc::new(());
            let watched = Arc::downgrade(&running);
            self.spawn(move |parts| {
                let _running = running;
                if !sender.is_closed() {
                    let _ = sender.send(parts.read_all(&wanted));
                }
            });
            if let Ok(Ok(found)) = timeout(DISK_TIMEOUT, answer).await {
                self.counters().hit_bytes.fetch_add(found.iter().flatten().map(|it| it.len() as u64).sum(), Relaxed);
                return found;
            }
            *self.parts.late_read.lock() = Some((Instant::now(), watched));
            self.parts.note_fault("a read takes too long");
            vec![None; count]
        })
    }

    fn count_miss(&self, bytes: u64) {
        self.counters().miss_bytes.fetch_add(bytes, Relaxed);
    }

    fn await_room(&self, bytes: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if !self.await_queue(DISK_TIMEOUT, |queue| queue.bytes <= QUEUE_BYTES || !queue.takes_offers()).await {
                self.parts.note_fault("writes take too long, or a stopped process holds the lock");
                let mut queue = self.parts.queue.lock();
                queue.is_behind = queue.survey.is_none();
            }
            let has_room = self.parts.queue.lock().takes_offers();
            if !has_room {
                self.counters().dropped_bytes.fetch_add(bytes, Relaxed);
            }
            has_room
        })
    }

    fn offer(&self, content: Content, start: u64, mut data: Bytes) {
        let range = start..start + data.len() as u64;
        if content.whole_chunks(&range) != range {
            return;
        }
        let mut queue = self.parts.queue.lock();
        for chunk in content.chunks(&range) {
            let part = data.split_to(chunk.length());
            let (place, mark) = self.parts.recent_place(&chunk);
            if place.load(Relaxed) == mark {
                continue;
            }
            if queue.takes_offers() && queue.bytes < MAX_QUEUE_BYTES {
                queue.bytes += ITEM_BYTES + part.len();
                queue.chunks.push((chunk, part));
                place.store(mark, Relaxed);
            } else {
                self.counters().dropped_bytes.fetch_add(part.len() as u64, Relaxed);
            }
        }
        if !queue.chunks.is_empty()
            && let Some(survey) = queue.survey.take()
        {
            self.spawn(|parts| parts.write_queue(survey));
        }
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if !self.await_queue(SET_UP_TIMEOUT, |queue| queue.survey.is_some() || queue.is_behind).await {
                self.parts.note_fault("writes take too long");
            }
            // Somebody may have emptied the directory, or made room. The next offers find that out.
            self.parts.queue.lock().refused_at = None;
            for place in &self.parts.recent {
                place.store(0, Relaxed);
            }
        })
    }
}

impl Parts {
    fn note_fault(&self, cause: impl std::fmt::Display) {
        self.counters.faults.fetch_add(1, Relaxed);
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|time| time.elapsed() > WARNING_PAUSE) {
            *warned_at = Some(Instant::now());
            drop(warned_at);
            let dir = &self.location.path;
            tracing::warn!(?dir, %cause, "the disk cache has a fault, so reads go to the cluster: check its disk");
        }
    }

    /// Returns the entry for a chunk in `recent`, and the value that stands for the chunk now.
    fn recent_place(&self, chunk: &Chunk) -> (&AtomicU64, u64) {
        let mark = xxh3_64_with_seed(&chunk.key(), self.began.elapsed().as_secs() / RECENT_SECONDS);
        (&self.recent[mark as usize % RECENT_CHUNKS], mark)
    }

    fn read_all(&self, wanted: &[(Content, Range<u64>)]) -> Vec<Option<Bytes>> {
        let directory = self.location.open().inspect_err(|error| self.note_fault(error)).ok().flatten();
        let mut last = None;
        let read = |(content, range): &(Content, Range<u64>)| {
            let outcome =
                directory.as_ref().map_or(Ok(None), |directory| read_range(directory, &mut last, content, range));
            let found = outcome.inspect_err(|error| self.note_fault(error)).ok().flatten();
            for chunk in content.chunks(range) {
                let (place, mark) = self.recent_place(&chunk);
                place.store(if found.is_some() { mark } else { 0 }, Relaxed);
            }
            found
        };
        wanted.iter().map(read).collect()
    }

    /// Stores batches until the queue is empty.
    fn write_queue(&self, mut survey: Survey) {
        loop {
            if self.queue.lock().bytes < BATCH_BYTES {
                std::thread::sleep(BATCH_DELAY);
            }
            let chunks = std::mem::take(&mut self.queue.lock().chunks);
            let bytes: usize = chunks.iter().map(|(_, data)| data.len()).sum();
            let memory = bytes + chunks.len() * ITEM_BYTES;
            let dropped = match writer::store(&self.location, &mut survey, chunks) {
                Ok(stored) => {
                    if stored.is_disk_full {
                        self.note_fault("the disk has less room than `cache_dir_bytes`");
                    }
                    self.counters.stored_bytes.fetch_add(stored.written, Relaxed);
                    self.counters.used_bytes.store(stored.used, Relaxed);
                    self.counters.limit_bytes.store(survey.limit.unwrap_or_default(), Relaxed);
                    stored.refused
                }
                Err(error) => {
                    self.note_fault(error);
                    bytes as u64
                }
            };
            self.counters.dropped_bytes.fetch_add(dropped, Relaxed);
            let mut queue = self.queue.lock();
            queue.bytes -= memory;
            queue.refused_at = (dropped > 0).then(Instant::now);
            // The callers look at the queue when its lock is free.
            self.progress.notify_waiters();
            if queue.chunks.is_empty() {
                queue.is_behind = false;
                queue.survey = Some(survey);
                return;
            }
        }
    }
}
