//! The copy of a file's data into an empty file. Holes stay holes.

use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_proto::Errno;
use smart_default::SmartDefault;

use crate::{Error, File, Metadata, Result};

/// Blocks of zeros are not written, unless fewer than this lie between two blocks with data.
const BLOCK_BYTES: usize = 4096;
const MIN_HOLE_BYTES: usize = 64 << 10;

/// The size of a copy's reads, and their number at a time. The product is the memory that the copy takes.
#[derive(Clone, Copy, Debug, SmartDefault)]
pub struct Pieces {
    /// The bytes of one piece.
    #[default(4 << 20)]
    pub bytes: u64,
    /// The pieces that are under way.
    #[default(4)]
    pub parallel: usize,
}

/// A file that is copied. Its calls fail with an `E`.
pub trait DataSource<E> {
    /// Returns the size at the start of the copy.
    fn size(&self) -> u64;

    /// Returns true if the ranges of [`data_ranges`](Self::data_ranges) contain further holes.
    fn has_small_holes(&self) -> bool {
        false
    }

    /// Returns the ranges below the size that may have data, in their order.
    fn data_ranges(&self) -> impl Future<Output = Result<Vec<Range<u64>>, E>>;

    /// Reads a range. The result is shorter only if the file is.
    fn read(&self, range: Range<u64>) -> impl Future<Output = Result<Bytes, E>>;

    /// Runs after the last read. Fails if the file has lost data meanwhile, whose place would look like a hole.
    /// `was_short` says that a read has ended early.
    fn check_whole(&self, was_short: bool) -> impl Future<Output = Result<(), E>>;
}

/// An empty file that gets a copy.
pub trait DataSink<E> {
    /// All long runs of zeros become holes, also if the source has none.
    const MAKES_HOLES: bool = false;

    /// Waits until a piece of this size may be read. The copy keeps the result until it has written the piece.
    fn admit(&self, _bytes: u64) -> impl Future<Output = impl Sized> {
        std::future::ready(())
    }

    /// Writes data.
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), E>>;

    /// Adds a hole at the end.
    fn extend(&self, size: u64) -> impl Future<Output = Result<(), E>>;
}

/// Copies all data of a source.
///
/// Errors: those of the source and of the sink.
pub async fn copy_data<E, S: DataSink<E>>(source: &impl DataSource<E>, sink: &S, pieces: Pieces) -> Result<(), E> {
    let size = source.size();
    let ranges = source.data_ranges().await?;
    let has_holes = source.has_small_holes() || ranges.iter().map(|range| range.end - range.start).sum::<u64>() < size;
    let mut copied = Copied::default();
    let mut running = FuturesUnordered::new();
    for Range { mut start, end } in ranges {
        while start < end {
            if running.len() >= pieces.parallel {
                copied.add(running.try_next().await?.unwrap_or_default());
            }
            // Pieces end at multiples of their size, as objects do.
            let piece = start..end.min((start / pieces.bytes + 1).saturating_mul(pieces.bytes));
            start = piece.end;
            running.push(copy_piece(source, sink, piece, has_holes || S::MAKES_HOLES));
        }
    }
    while let Some(piece) = running.next().await {
        copied.add(piece?);
    }
    source.check_whole(copied.was_short).await?;
    if copied.end < size { sink.extend(size).await } else { Ok(()) }
}

/// The result of some pieces.
#[derive(Default)]
struct Copied {
    /// The end of the last write.
    end: u64,
    was_short: bool,
}

impl Copied {
    fn add(&mut self, other: Self) {
        self.end = self.end.max(other.end);
        self.was_short |= other.was_short;
    }
}

async fn copy_piece<E>(
    source: &impl DataSource<E>,
    sink: &impl DataSink<E>,
    piece: Range<u64>,
    skips_zeros: bool,
) -> Result<Copied, E> {
    let length = piece.end - piece.start;
    let _admitted = sink.admit(length).await;
    let data = source.read(piece.clone()).await?;
    let mut copied = Copied { end: 0, was_short: (data.len() as u64) < length };
    let ranges = if skips_zeros { without_zeros(&data) } else { Vec::from_iter(Some(0..data.len())) };
    for range in ranges {
        copied.end = piece.start + range.end as u64;
        sink.write(piece.start + range.start as u64, data.slice(range)).await?;
    }
    Ok(copied)
}

/// Returns the ranges of some data that have to be written to a new file.
pub fn without_zeros(data: &[u8]) -> Vec<Range<usize>> {
    let mut ranges = Vec::<Range<usize>>::new();
    for (index, block) in data.chunks(BLOCK_BYTES).enumerate() {
        let start = index * BLOCK_BYTES;
        match ranges.last_mut() {
            _ if *block == [0; BLOCK_BYTES][..block.len()] => {}
            Some(last) if start - last.end < MIN_HOLE_BYTES => last.end = start + block.len(),
            _ => ranges.push(start..start + block.len()),
        }
    }
    ranges
}

/// An open file in the cluster, as a source.
pub struct FileData<'a> {
    file: &'a File,
    found: Metadata,
    cut_marks: (u64, u32),
}

impl<'a> FileData<'a> {
    /// Takes the size that the file had at its last call.
    ///
    /// Errors: the cluster has sent no attributes.
    pub fn new(file: &'a File) -> Result<Self> {
        Ok(Self { file, found: file.last_metadata()?, cut_marks: file.cut_marks() })
    }
}

impl<E: From<Error>> DataSource<E> for FileData<'_> {
    fn size(&self) -> u64 {
        self.found.len()
    }

    fn has_small_holes(&self) -> bool {
        self.found.stored_len() < self.found.len()
    }

    async fn data_ranges(&self) -> Result<Vec<Range<u64>>, E> {
        let mut ranges = crate::internal::data_ranges(self.file).await?;
        // The file may have grown.
        for range in &mut ranges {
            *range = range.start.min(self.found.len())..range.end.min(self.found.len());
        }
        Ok(ranges)
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, E> {
        Ok(self.file.read_at(range.start, (range.end - range.start) as usize).await?)
    }

    async fn check_whole(&self, was_short: bool) -> Result<(), E> {
        // An inline file has no holes, and a snapshot does not change.
        let may_hide_cut = self.file.is_in_objects() && !self.found.is_in_snapshot();
        let is_cut = may_hide_cut
            && (self.file.metadata().await?.len() < self.found.len() || self.file.cut_marks() != self.cut_marks);
        if was_short || is_cut {
            let error = Error::with_message(Errno::EAGAIN, "was truncated during the copy: copy it again");
            return Err(error.at(self.file.path()).into());
        }
        Ok(())
    }
}

impl<E: From<Error>> DataSink<E> for File {
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), E> {
        Ok(self.write_bytes_at(offset, data).await?)
    }

    async fn extend(&self, size: u64) -> Result<(), E> {
        Ok(self.set_len_unbuffered(size).await?)
    }
}

/// Copies the data of a file in the cluster into an empty one, and returns their size.
///
/// Errors: EAGAIN if the source is truncated meanwhile; those of reads and writes.
pub async fn copy_file_data(source: &File, copy: &File, pieces: Pieces) -> Result<u64> {
    let source = FileData::new(source)?;
    copy_data::<Error, _>(&source, copy, pieces).await.map(|()| source.found.len())
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures_util::FutureExt as _;

    use super::*;

    /// A file whose data may have become shorter than its size.
    struct Source {
        data: Bytes,
        size: u64,
        ranges: Vec<Range<u64>>,
    }

    impl DataSource<&'static str> for Source {
        fn size(&self) -> u64 {
            self.size
        }

        async fn data_ranges(&self) -> Result<Vec<Range<u64>>, &'static str> {
            Ok(self.ranges.clone())
        }

        async fn read(&self, range: Range<u64>) -> Result<Bytes, &'static str> {
            let [start, end] = [range.start, range.end].map(|at| self.data.len().min(at as usize));
            Ok(self.data.slice(start..end))
        }

        async fn check_whole(&self, was_short: bool) -> Result<(), &'static str> {
            if was_short { Err("truncated") } else { Ok(()) }
        }
    }

    #[derive(Default)]
    struct Sink {
        data: RefCell<Vec<u8>>,
        written: Cell<usize>,
    }

    impl DataSink<&'static str> for Sink {
        async fn write(&self, offset: u64, data: Bytes) -> Result<(), &'static str> {
            let range = offset as usize..offset as usize + data.len();
            self.extend(range.end as u64).await?;
            self.data.borrow_mut()[range].copy_from_slice(&data);
            self.written.set(self.written.get() + data.len());
            Ok(())
        }

        async fn extend(&self, size: u64) -> Result<(), &'static str> {
            let length = self.data.borrow().len().max(size as usize);
            self.data.borrow_mut().resize(length, 0);
            Ok(())
        }
    }

    /// Returns the bytes that a copy writes.
    fn copy(data: &[u8], size: u64, ranges: &[(u64, u64)]) -> Result<usize, &'static str> {
        let ranges = ranges.iter().map(|(start, end)| *start..*end).collect();
        let source = Source { data: Bytes::copy_from_slice(data), size, ranges };
        let sink = Sink::default();
        copy_data(&source, &sink, Pieces { bytes: 256 << 10, parallel: 2 }).now_or_never().unwrap()?;
        assert!(*sink.data.borrow() == data);
        Ok(sink.written.get())
    }

    #[test]
    fn r155_a_copy_has_holes_only_if_its_source_has_some() {
        let mut data = vec![0; 2_000_000];
        data[300_000] = 1;
        data[1_000_000] = 2;
        assert_eq!(copy(&data, 2_000_000, &[(0, 2_000_000)]), Ok(2_000_000));
        assert_eq!(copy(&data, 2_000_000, &[(100_000, 1_500_000)]), Ok(2 * BLOCK_BYTES));
        assert_eq!(copy(&[0; 100], 100, &[]), Ok(0));
        assert_eq!(copy(&[], 0, &[(0, 0)]), Ok(0));
    }

    #[test]
    fn r155_the_lost_end_of_a_source_is_not_taken_for_a_hole() {
        assert_eq!(copy(&[1; 500_000], 600_000, &[(0, 600_000)]), Err("truncated"));
    }

    #[test]
    fn long_runs_of_zeros_become_holes() {
        let mut data = vec![0; 200_001];
        assert_eq!(without_zeros(&data), []);
        for at in [5000, 20_000, 200_000] {
            data[at] = 1;
        }
        assert_eq!(without_zeros(&data), [4096..20_480, 196_608..200_001]);
    }
}
