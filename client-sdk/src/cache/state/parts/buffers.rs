//! Written data that are neither in the log nor in objects (R41).
//!
//! Writes to a file collect in its *buffer*. A *sealed* buffer takes no further writes, and waits until it is written to
//! objects.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::api::BatchId;
use pando_mds_core::object_history::MAX_WRITTEN_RANGES;
use pando_proto::mds::Attr;
use pando_proto::{Ino, SubtreeId};

use crate::cache::extents::{Extents, overlap};

/// Memory that counts for each write, beside its data.
const WRITE_OVERHEAD_BYTES: usize = 64;

/// One write to a buffer.
pub(in crate::cache) struct Write<'d> {
    pub subtree: SubtreeId,
    pub offset: u64,
    pub data: &'d Bytes,
    /// The size of the file after the write.
    pub size: u64,
    /// The file has no stored content.
    pub is_empty: bool,
    /// The time of the write on the clock of leases.
    pub at: Duration,
    /// The modification time that the write sets.
    pub modified: i64,
}

/// The content of a buffer that was taken from its file.
#[derive(Debug, PartialEq)]
pub(in crate::cache) struct TakenBuffer {
    pub subtree: SubtreeId,
    /// The written ranges in the order of their offsets.
    pub parts: Vec<(u64, Bytes)>,
    /// The end of the last part.
    pub end: u64,
    /// The size of the file with all its data.
    pub size: u64,
    /// The modification time of the last write.
    pub modified: i64,
    bytes: usize,
}

impl TakenBuffer {
    /// Returns the starts and ends of ranges that contain all parts. Neighbours share a range if there are many.
    pub fn bounds(&self) -> Vec<u64> {
        let groups = self.parts.chunks(self.parts.len().div_ceil(MAX_WRITTEN_RANGES).max(1));
        let bounds = |group: &[(u64, Bytes)]| {
            let (start, bytes) = group.last()?;
            Some([group.first()?.0, start + bytes.len() as u64])
        };
        groups.filter_map(bounds).flatten().collect()
    }
}

/// A buffer for which the log has reserved objects.
#[derive(Debug, PartialEq)]
pub(in crate::cache) struct SealedBuffer {
    /// The entry that reserves the objects.
    pub reservation: BatchId,
    pub content: TakenBuffer,
}

impl SealedBuffer {
    /// Returns false if the two buffers certainly have no byte in common.
    fn may_overlap(&self, other: &Self) -> bool {
        let start = |buffer: &Self| buffer.content.parts.first().map_or(0, |(start, _)| *start);
        start(self) < other.content.end && start(other) < self.content.end
    }
}

#[derive(Default)]
struct DirtyFile {
    subtree: SubtreeId,
    /// The size of the file with all its data.
    size: u64,
    /// The file had no stored content at the first of these writes.
    was_empty: bool,
    buffer: Extents,
    buffer_bytes: usize,
    /// The time of the first write to the buffer.
    buffered_at: Duration,
    /// The modification time of the last write to the buffer.
    modified: i64,
    /// The sealed buffers, in the order in which they are reported as written. The file has a writer while it has any.
    sealed: VecDeque<Arc<SealedBuffer>>,
}

impl DirtyFile {
    fn bytes(&self) -> usize {
        self.buffer_bytes + self.sealed.iter().map(|sealed| sealed.content.bytes).sum::<usize>()
    }
}

/// See the [module](self).
#[derive(Default)]
pub(in crate::cache) struct WriteBuffers {
    files: BTreeMap<Ino, DirtyFile>,
    /// The memory of all buffers.
    bytes: usize,
    /// The files whose first sealed buffer was refused for lack of space, with their subtrees (R61).
    refused: BTreeMap<Ino, SubtreeId>,
}

impl WriteBuffers {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn contains(&self, ino: Ino) -> bool {
        self.files.contains_key(&ino)
    }

    pub fn files(&self) -> impl Iterator<Item = Ino> {
        self.files.keys().copied()
    }

    pub fn subtree_of(&self, ino: Ino) -> Option<SubtreeId> {
        self.files.get(&ino).map(|file| file.subtree)
    }

    /// Returns the size of a file with all its data.
    pub fn size_of(&self, ino: Ino) -> Option<u64> {
        self.files.get(&ino).map(|file| file.size)
    }

    /// Returns the files whose buffer got its first write at this time or earlier.
    pub fn buffered_until(&self, time: Duration) -> Vec<Ino> {
        let is_old = |file: &DirtyFile| !file.buffer.is_empty() && file.buffered_at <= time;
        self.files.iter().filter(|(_, file)| is_old(file)).map(|(ino, _)| *ino).collect()
    }

    /// Adds the effect of a file's data to its attributes from the copy.
    pub fn apply_to(&self, attr: &mut Attr) {
        let Some(file) = self.files.get(&Ino(attr.ino)) else { return };
        // The written bytes count as if they filled holes, also where they replace stored bytes.
        attr.hole_bytes = file.size.saturating_sub(attr.size - attr.hole_bytes + file.bytes() as u64);
        attr.size = file.size;
        (attr.digest, attr.tag_ino, attr.tag_version) = (None, 0, 0);
        // The entry of a sealed buffer has set the times in the copy already.
        if !file.buffer.is_empty() {
            attr.mtime = file.modified;
            attr.ctime = file.modified;
        }
    }

    /// Returns the data of a file in a range. Later parts replace earlier ones.
    pub fn parts_within(&self, ino: Ino, range: &Range<u64>) -> Vec<(u64, Bytes)> {
        let Some(file) = self.files.get(&ino) else { return Vec::new() };
        let sealed = file.sealed.iter().flat_map(|sealed| &sealed.content.parts).filter_map(|(start, bytes)| {
            overlap(*start, bytes.len(), range).map(|part| (start + part.start as u64, bytes.slice(part)))
        });
        sealed.chain(file.buffer.within(range.clone())).collect()
    }

    /// Adds a write to the buffer of a file. Returns the memory of that buffer.
    pub fn write(&mut self, ino: Ino, write: &Write<'_>) -> usize {
        let file =
            self.files.entry(ino).or_insert_with(|| DirtyFile { was_empty: write.is_empty, ..DirtyFile::default() });
        if file.buffer.is_empty() {
            file.buffered_at = write.at;
        }
        file.subtree = write.subtree;
        file.size = write.size;
        file.modified = write.modified;
        file.buffer.write_shared(write.offset, write.data);
        let bytes = write.data.len() + WRITE_OVERHEAD_BYTES;
        file.buffer_bytes += bytes;
        self.bytes += bytes;
        file.buffer_bytes
    }

    /// Takes the buffer of a file, if it has one.
    pub fn take_buffer(&mut self, ino: Ino) -> Option<TakenBuffer> {
        let file = self.files.get_mut(&ino)?;
        let parts = std::mem::take(&mut file.buffer).into_parts();
        let end = parts.last().map(|(start, bytes)| start + bytes.len() as u64)?;
        let bytes = std::mem::take(&mut file.buffer_bytes);
        self.bytes -= bytes;
        Some(TakenBuffer { subtree: file.subtree, parts, end, size: file.size, modified: file.modified, bytes })
    }

    /// Queues a buffer that was taken from a file, after the other sealed buffers of the file.
    pub fn push_sealed(&mut self, ino: Ino, sealed: Arc<SealedBuffer>) {
        self.bytes += sealed.content.bytes;
        self.files.entry(ino).or_default().sealed.push_back(sealed);
    }

    /// Returns true if this very buffer is the first sealed one of a file, and not only one with the same content.
    pub fn is_first_sealed(&self, ino: Ino, sealed: &Arc<SealedBuffer>) -> bool {
        self.first_sealed(ino).is_some_and(|first| Arc::ptr_eq(first, sealed))
    }

    pub fn first_sealed(&self, ino: Ino) -> Option<&Arc<SealedBuffer>> {
        self.files.get(&ino)?.sealed.front()
    }

    /// Returns the sealed buffer that follows the first `running` ones, if it may be written at the same time as these.
    pub fn next_sealed(&self, ino: Ino, running: usize) -> Option<&Arc<SealedBuffer>> {
        let sealed = &self.files.get(&ino)?.sealed;
        let next = sealed.get(running)?;
        // Writes of the same bytes have to keep their order. While data wait for space, a file writes one buffer at a
        // time.
        let must_wait = |earlier: &Arc<SealedBuffer>| earlier.may_overlap(next) || self.waits_for_space();
        (!sealed.range(..running).any(must_wait)).then_some(next)
    }

    /// Returns true if sealed buffers bring the first content of a file.
    pub fn is_filling(&self, ino: Ino) -> bool {
        self.files.get(&ino).is_some_and(|file| file.was_empty && !file.sealed.is_empty())
    }

    pub fn last_sealed(&self, ino: Ino) -> Option<&Arc<SealedBuffer>> {
        self.files.get(&ino)?.sealed.back()
    }

    /// Removes the first sealed buffer of a file, because it is in objects.
    pub fn pop_sealed(&mut self, ino: Ino) -> Option<Arc<SealedBuffer>> {
        let sealed = self.files.get_mut(&ino)?.sealed.pop_front()?;
        self.bytes -= sealed.content.bytes;
        self.refused.remove(&ino);
        Some(sealed)
    }

    /// Forgets a file if it has no data left. Returns true if it did.
    pub fn remove_if_clean(&mut self, ino: Ino) -> bool {
        let is_clean = self.files.get(&ino).is_some_and(|file| file.buffer.is_empty() && file.sealed.is_empty());
        if is_clean {
            self.files.remove(&ino);
        }
        is_clean
    }

    /// Drops all data of a file. Returns its subtree if it had some.
    pub fn discard(&mut self, ino: Ino) -> Option<SubtreeId> {
        let file = self.files.remove(&ino)?;
        self.bytes -= file.bytes();
        self.refused.remove(&ino);
        Some(file.subtree)
    }

    /// Notes that OSDs have no space for the first sealed buffer of a file. Returns true if no data waited before.
    pub fn note_refusal(&mut self, ino: Ino) -> bool {
        let Some(subtree) = self.subtree_of(ino) else { return false };
        let is_first = self.refused.is_empty();
        self.refused.insert(ino, subtree);
        is_first
    }

    /// Returns true if any data wait for space.
    pub fn waits_for_space(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Returns true if data of a file in this subtree wait for space.
    pub fn waits_for_space_in(&self, subtree: SubtreeId) -> bool {
        self.refused.values().any(|other| *other == subtree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(7);
    const SUBTREE: SubtreeId = SubtreeId(3);

    fn write(buffers: &mut WriteBuffers, offset: u64, data: &[u8]) {
        let size = buffers.size_of(FILE).unwrap_or(0).max(offset + data.len() as u64);
        buffers.write(
            FILE,
            &Write {
                subtree: SUBTREE,
                offset,
                data: &data.to_vec().into(),
                size,
                is_empty: true,
                at: Duration::ZERO,
                modified: 9,
            },
        );
    }

    fn seal(buffers: &mut WriteBuffers) {
        let content = buffers.take_buffer(FILE).unwrap();
        buffers.push_sealed(FILE, Arc::new(SealedBuffer { reservation: BatchId(1), content }));
    }

    #[test]
    fn reads_see_sealed_data_below_later_writes() {
        let mut buffers = WriteBuffers::default();
        write(&mut buffers, 0, b"abcd");
        seal(&mut buffers);
        write(&mut buffers, 3, b"XY");
        assert_eq!(buffers.parts_within(FILE, &(2..9)), [(2, Bytes::from("cd")), (3, Bytes::from("XY"))]);
        let mut attr = Attr { ino: FILE.0, ..Attr::default() };
        buffers.apply_to(&mut attr);
        assert_eq!((attr.size, attr.mtime), (5, 9));
    }

    #[test]
    fn a_buffer_waits_for_the_earlier_ones_that_it_overlaps() {
        let mut buffers = WriteBuffers::default();
        for offset in [0, 4, 3] {
            write(&mut buffers, offset, b"abcd");
            seal(&mut buffers);
        }
        let next_end =
            |buffers: &WriteBuffers, running| buffers.next_sealed(FILE, running).map(|next| next.content.end);
        assert_eq!([0, 1, 2].map(|running| next_end(&buffers, running)), [Some(4), Some(8), None]);
        buffers.pop_sealed(FILE).unwrap();
        assert_eq!(next_end(&buffers, 1), None);
        buffers.pop_sealed(FILE).unwrap();
        assert_eq!(next_end(&buffers, 0), Some(7));
    }

    #[test]
    fn r125_the_bounds_of_a_buffer_contain_all_its_parts() {
        let bounds_of = |count: u64| {
            let mut buffers = WriteBuffers::default();
            (0..count).for_each(|number| write(&mut buffers, 10 * number, b"abcd"));
            buffers.take_buffer(FILE).unwrap().bounds()
        };
        assert_eq!(bounds_of(2), [0, 4, 10, 14]);
        let many = bounds_of(2 * MAX_WRITTEN_RANGES as u64);
        assert_eq!((many.len(), &many[..4]), (2 * MAX_WRITTEN_RANGES, &[0, 14, 20, 34][..]));
    }

    #[test]
    fn written_and_discarded_data_free_their_memory() {
        let mut buffers = WriteBuffers::default();
        for _ in 0..2 {
            write(&mut buffers, 0, b"abcd");
            seal(&mut buffers);
        }
        buffers.pop_sealed(FILE).unwrap();
        assert_eq!(buffers.bytes(), 4 + WRITE_OVERHEAD_BYTES);
        assert!(!buffers.remove_if_clean(FILE));
        write(&mut buffers, 9, b"e");
        assert_eq!(buffers.discard(FILE), Some(SUBTREE));
        assert_eq!((buffers.bytes(), buffers.contains(FILE)), (0, false));
    }

    #[test]
    fn r61_data_wait_for_space_until_they_are_written() {
        let mut buffers = WriteBuffers::default();
        write(&mut buffers, 0, b"abcd");
        seal(&mut buffers);
        assert_eq!([buffers.note_refusal(FILE), buffers.note_refusal(FILE)], [true, false]);
        assert!(buffers.waits_for_space_in(SUBTREE) && !buffers.waits_for_space_in(SubtreeId(4)));
        buffers.pop_sealed(FILE).unwrap();
        assert!(!buffers.waits_for_space() && buffers.remove_if_clean(FILE));
    }
}
