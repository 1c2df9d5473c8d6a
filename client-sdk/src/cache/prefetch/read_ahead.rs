//! Data of an open file that are fetched before a reader asks for them (R64).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::cache::extents::overlap;
use crate::cache::types::ContentVersion;

/// Bytes of one request that reads ahead. Chunks begin at multiples of their size.
const CHUNK_BYTES: u64 = 1 << 20;
/// The size of the chunks of a larger program, and the number of them that one open keeps for reads in no order.
const PROGRAM_CHUNK_BYTES: u64 = 512 << 10;
const MAX_PROGRAM_CHUNKS: usize = 16;
/// The data ahead of a reader are as many as it has read in sequence, up to this size.
const MAX_WINDOW_BYTES: u64 = 16 << 20;
/// A read within this distance of the end of the last one continues it. The kernel sends several at a time.
const MAX_GAP_BYTES: u64 = 256 << 10;
/// Time for which a chunk waits for its reader. An idle open file must not keep the memory of all others.
const CHUNK_LIFETIME: Duration = Duration::from_secs(5);
/// Chunks may take this part of the cache's budget, and at most so many bytes.
const BUDGET_DIVISOR: u64 = 8;
const MAX_MEMORY_BYTES: u64 = 1 << 30;

/// Returns one permit for each byte of the chunks that a cache with this budget may hold.
pub(in crate::cache) fn memory_for(budget_bytes: u64) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((budget_bytes / BUDGET_DIVISOR).min(MAX_MEMORY_BYTES) as usize))
}

#[derive(Clone, Debug)]
enum ChunkState {
    Fetching,
    Ready(Bytes),
    /// The request has failed, or the chunk has expired.
    Gone,
}

/// A chunk that somebody has to fetch.
pub(in crate::cache) struct Fetch {
    pub range: Range<u64>,
    state: watch::Sender<ChunkState>,
    _memory: OwnedSemaphorePermit,
}

impl Fetch {
    /// Runs the request, and keeps its result until no reader can need it.
    pub async fn run(self, read: impl Future<Output = Option<Bytes>>) {
        let offering = async {
            if let Some(data) = read.await {
                self.state.send_replace(ChunkState::Ready(data));
                tokio::time::sleep(CHUNK_LIFETIME).await;
            }
        };
        tokio::select! {
            biased;
            // The open file and all readers have dropped the chunk.
            () = self.state.closed() => {}
            () = offering => {}
        }
        self.state.send_replace(ChunkState::Gone);
    }
}

/// The chunks that contain the bytes of one read.
pub(in crate::cache) struct Prefetched {
    range: Range<u64>,
    chunks: Vec<(u64, watch::Receiver<ChunkState>)>,
}

impl Prefetched {
    /// Returns the bytes, or `None` if the caller has to read them itself.
    pub async fn wait(self) -> Option<Bytes> {
        let is_single = self.chunks.len() == 1;
        let mut joined = BytesMut::new();
        for (start, mut chunk) in self.chunks {
            let state = chunk.wait_for(|state| !matches!(state, ChunkState::Fetching)).await.ok()?.clone();
            let ChunkState::Ready(data) = state else { return None };
            let part = data.slice(overlap(start, data.len(), &self.range)?);
            if is_single {
                return Some(part);
            }
            joined.extend_from_slice(&part);
        }
        Some(joined.freeze())
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(in crate::cache) struct ReadAhead {
    version: Option<ContentVersion>,
    /// The bytes that were read in sequence.
    sequence: Range<u64>,
    /// The chunks by their offsets.
    chunks: BTreeMap<u64, watch::Receiver<ChunkState>>,
}

fn chunk_bytes(version: ContentVersion) -> u64 {
    if version.is_program && version.size > CHUNK_BYTES { PROGRAM_CHUNK_BYTES } else { CHUNK_BYTES }
}

impl ReadAhead {
    /// Notes a read of a range that is not empty. Returns its chunks if all of them are requested, and the chunks to
    /// fetch now. These take their bytes from `memory`.
    pub fn note_read(
        &mut self,
        version: ContentVersion,
        range: Range<u64>,
        memory: &Arc<Semaphore>,
    ) -> (Option<Prefetched>, Vec<Fetch>) {
        let chunk_bytes = chunk_bytes(version);
        // The kernel would read a small file in several steps, and a program page by page.
        let reads_whole_chunks = version.size <= CHUNK_BYTES || version.is_program;
        let is_jump = range.start.abs_diff(self.sequence.end) > MAX_GAP_BYTES;
        // A change of the file, or a jump, begins a new sequence. Dropping the chunks ends their fetches.
        if self.version != Some(version) || is_jump && !reads_whole_chunks {
            *self = Self { version: Some(version), sequence: range.clone(), chunks: BTreeMap::new() };
            if !reads_whole_chunks {
                return (None, Vec::new());
            }
        } else if is_jump {
            self.sequence = range.clone();
        }
        self.sequence.end = self.sequence.end.max(range.end);
        let window = (self.sequence.end - self.sequence.start).min(MAX_WINDOW_BYTES) / CHUNK_BYTES * CHUNK_BYTES;
        if window > 0 {
            // Chunks stay for a while behind the reader, because reads may arrive out of order.
            self.chunks.retain(|start, _| start + chunk_bytes + MAX_GAP_BYTES > range.start);
        }

        let mut fetches = Vec::new();
        let own = range.start / chunk_bytes * chunk_bytes..range.end;
        let is_partial = range.end - range.start < version.size.min(chunk_bytes);
        if reads_whole_chunks && is_partial && self.chunks.len() < MAX_PROGRAM_CHUNKS {
            self.fetch_missing(version, own.clone(), memory, &mut fetches);
            // The loader reads the header of a library, and then the tables at its end.
            if range.start == 0 {
                let tables = version.size.saturating_sub(CHUNK_BYTES).next_multiple_of(chunk_bytes);
                self.fetch_missing(version, tables..version.size, memory, &mut fetches);
            }
        }
        let ahead = self.sequence.end.next_multiple_of(chunk_bytes)..self.sequence.end + window;
        self.fetch_missing(version, ahead, memory, &mut fetches);
        let starts = own.step_by(chunk_bytes as usize);
        let chunks: Option<Vec<_>> = starts.map(|start| Some((start, self.chunks.get(&start)?.clone()))).collect();
        (chunks.map(|chunks| Prefetched { range, chunks }), fetches)
    }

    /// Adds a fetch for each chunk that begins in a range, and is not requested yet.
    fn fetch_missing(
        &mut self,
        version: ContentVersion,
        starts: Range<u64>,
        memory: &Arc<Semaphore>,
        fetches: &mut Vec<Fetch>,
    ) {
        let chunk_bytes = chunk_bytes(version);
        for start in (starts.start..starts.end.min(version.size)).step_by(chunk_bytes as usize) {
            let Entry::Vacant(place) = self.chunks.entry(start) else { continue };
            let end = version.size.min(start + chunk_bytes);
            // A reader never waits for memory. Without memory, the reader fetches its bytes itself.
            let Ok(permit) = Arc::clone(memory).try_acquire_many_owned((end - start) as u32) else { break };
            let (state, chunk) = watch::channel(ChunkState::Fetching);
            place.insert(chunk);
            fetches.push(Fetch { range: start..end, state, _memory: permit });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: ContentVersion =
        ContentVersion { invalidations: 0, inode_version: 1, size: 100 * CHUNK_BYTES, is_program: false };
    const MEMORY_BYTES: usize = 16 << 20;
    const STEP: u64 = CHUNK_BYTES / 4;

    /// Reads the first two chunks in steps. Returns the fetches.
    fn warm_up(ahead: &mut ReadAhead, memory: &Arc<Semaphore>) -> Vec<Fetch> {
        (0..8).flat_map(|step| ahead.note_read(VERSION, step * STEP..(step + 1) * STEP, memory).1).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_sequential_reader_gets_fetched_chunks_until_they_expire() {
        let mut ahead = ReadAhead::default();
        let memory = Arc::new(Semaphore::new(MEMORY_BYTES));
        let fetches = warm_up(&mut ahead, &memory);
        assert_eq!(fetches.iter().map(|fetch| fetch.range.start / CHUNK_BYTES).collect::<Vec<_>>(), [1, 2, 3]);
        for fetch in fetches {
            let data = vec![(fetch.range.start / CHUNK_BYTES) as u8; CHUNK_BYTES as usize];
            tokio::spawn(fetch.run(std::future::ready(Some(data.into()))));
        }
        let mut read = |range| ahead.note_read(VERSION, range, &memory).0.unwrap().wait();
        assert_eq!(read(2 * CHUNK_BYTES - 1..2 * CHUNK_BYTES + 2).await.unwrap(), [1, 2, 2][..]);
        tokio::time::sleep(2 * CHUNK_LIFETIME).await;
        assert_eq!(read(2 * CHUNK_BYTES + 2..2 * CHUNK_BYTES + 3).await, None);
        assert_eq!(memory.available_permits(), MEMORY_BYTES);
    }

    #[test]
    fn r64_a_change_or_a_jump_drops_all_chunks() {
        let memory = Arc::new(Semaphore::new(MEMORY_BYTES));
        let next = 2 * CHUNK_BYTES;
        for (version, offset) in [
            (ContentVersion { inode_version: 2, ..VERSION }, next),
            (ContentVersion { invalidations: 1, ..VERSION }, next),
            (VERSION, next + CHUNK_BYTES),
        ] {
            let mut ahead = ReadAhead::default();
            let fetches = warm_up(&mut ahead, &memory);
            let (prefetched, further) = ahead.note_read(version, offset..offset + STEP, &memory);
            assert!(prefetched.is_none() && further.is_empty());
            assert!(fetches.iter().all(|fetch| fetch.state.is_closed()));
        }
    }

    #[test]
    fn the_memory_limits_the_window() {
        assert_eq!(warm_up(&mut ReadAhead::default(), &Arc::new(Semaphore::new(2 << 20))).len(), 2);
    }

    /// Returns the ranges that reads of 4 KiB at these offsets fetch. All reads have to find their chunks.
    fn fetched_for(version: ContentVersion, offsets: &[u64]) -> Vec<Range<u64>> {
        let mut ahead = ReadAhead::default();
        let memory = Arc::new(Semaphore::new(MEMORY_BYTES));
        let mut ranges = Vec::new();
        for offset in offsets {
            let (prefetched, fetches) = ahead.note_read(version, *offset..offset + 4096, &memory);
            assert!(prefetched.is_some());
            ranges.extend(fetches.into_iter().map(|fetch| fetch.range));
        }
        ranges
    }

    #[test]
    fn r64_a_small_file_is_fetched_once_and_a_program_in_chunks() {
        let small = ContentVersion { size: 900_000, ..VERSION };
        assert_eq!(fetched_for(small, &[16_384, 0, 800_000]), Vec::from_iter(Some(0..900_000)));
        let program = ContentVersion { is_program: true, ..VERSION };
        let far = 9 * CHUNK_BYTES;
        let starts = [0, program.size - CHUNK_BYTES, program.size - PROGRAM_CHUNK_BYTES, far];
        let expected = starts.map(|start| start..start + PROGRAM_CHUNK_BYTES);
        assert_eq!(fetched_for(program, &[0, far + 8192, 300_000, far]), expected);
    }
}
