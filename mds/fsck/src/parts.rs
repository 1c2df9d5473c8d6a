//! Temporary store that sorts records and objects into parts, so that the check needs memory for one part at a time.
//!
//! Each part has everything about some inodes. It stays in memory while it is small, and moves to a file without a name
//! when it grows. A part with too many items is split before it is read.

use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_mds_core::check::{Part, inodes_of_record};
use pando_mds_core::records::Key;
use pando_proto::generation::original_of_copy;
use pando_proto::{Error, Ino, Reason, Result, ShardId};
use tempfile::SpooledTempFile;

/// Bytes of a part that stay in memory.
const MAX_MEMORY_BYTES: usize = 128 << 10;
/// All inodes are halved so many times at first, and a part that is too large so many times more.
const FIRST_BITS: u32 = 8;
const FURTHER_BITS: u32 = 4;
/// A part with more items is split. The check needs about 100 bytes of memory for each.
const MAX_ITEMS: u64 = 1 << 20;
/// No part is split further. All names of a directory are in its part, and need no memory there.
const MAX_BITS: u32 = 20;
/// The directory of the files if `$TMPDIR` is not set. `/tmp` is often in memory.
const DEFAULT_DIRECTORY: &str = "/var/tmp";

/// Something that was read from the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A record other than a body.
    Record { shard: ShardId, key: Bytes, value: Bytes },
    /// The body of a file, with the bytes of its content.
    Body { shard: ShardId, ino: Ino, vintage: u32, bytes: u64 },
    /// An object, with its index in its file.
    Object { ino: Ino, index: u64 },
    /// A directory, the one that contains it, and one that is at least as far above it.
    Directory { ino: Ino, parent: Ino, ancestor: Ino },
}

impl Item {
    /// Returns the inodes whose parts need the item.
    fn inodes(&self) -> [Option<Ino>; 2] {
        match self {
            Self::Record { shard, key, value } => {
                Key::decode(*shard, key).map(|key| inodes_of_record(&key, value)).unwrap_or_default()
            }
            Self::Body { ino, .. } => [Some(*ino), None],
            Self::Object { ino, index } => [Some(original_of_copy(*ino, *index).map_or(*ino, |(ino, _)| ino)), None],
            Self::Directory { ino, ancestor, .. } => [Some(*ino), Some(*ancestor)],
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Record { shard, key, value } => {
                out.put_u8(b'r');
                out.put_u16(shard.0);
                out.put_u16(key.len() as u16);
                out.put_slice(key);
                out.put_slice(value);
            }
            Self::Body { shard, ino, vintage, bytes } => {
                out.put_u8(b'b');
                out.put_u16(shard.0);
                out.put_u64(ino.0);
                out.put_u32(*vintage);
                out.put_u64(*bytes);
            }
            Self::Object { ino, index } => {
                out.put_u8(b'o');
                out.put_u64(ino.0);
                out.put_u64(*index);
            }
            Self::Directory { ino, parent, ancestor } => {
                out.put_u8(b'd');
                [ino, parent, ancestor].into_iter().for_each(|ino| out.put_u64(ino.0));
            }
        }
        out
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(match bytes.try_get_u8().ok()? {
            b'r' => {
                let shard = ShardId(bytes.try_get_u16().ok()?);
                let key_bytes = usize::from(bytes.try_get_u16().ok()?);
                let key = (key_bytes <= bytes.len()).then(|| bytes.split_to(key_bytes))?;
                Self::Record { shard, key, value: bytes }
            }
            b'b' => Self::Body {
                shard: ShardId(bytes.try_get_u16().ok()?),
                ino: Ino(bytes.try_get_u64().ok()?),
                vintage: bytes.try_get_u32().ok()?,
                bytes: bytes.try_get_u64().ok()?,
            },
            b'o' => Self::Object { ino: Ino(bytes.try_get_u64().ok()?), index: bytes.try_get_u64().ok()? },
            b'd' => {
                let mut next = || bytes.try_get_u64().ok().map(Ino);
                Self::Directory { ino: next()?, parent: next()?, ancestor: next()? }
            }
            _ => return None,
        })
    }
}

/// The items of one part, each after its length.
pub(crate) struct PartFile {
    pub part: Part,
    file: BufWriter<SpooledTempFile>,
    items: u64,
}

impl PartFile {
    fn add(&mut self, item: &[u8]) -> io::Result<()> {
        self.items += 1;
        self.file.write_all(&(item.len() as u32).to_le_bytes())?;
        self.file.write_all(item)
    }

    /// Passes the items to `visit`, in the order in which they were added.
    pub fn read(&mut self, mut visit: impl FnMut(Item) -> Result<()>) -> Result<()> {
        self.file.rewind().map_err(file_error)?;
        let mut file = BufReader::new(self.file.get_mut());
        let mut next = || {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
            file.read_exact(&mut bytes)?;
            Item::decode(bytes.into()).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        (0..self.items).try_for_each(|_| visit(next().map_err(file_error)?))
    }
}

/// See the [module](self).
pub(crate) struct Parts {
    /// The parts result from halving `whole` so many times.
    bits: u32,
    whole: Part,
    files: Vec<PartFile>,
    max_items: u64,
}

impl Parts {
    pub fn new() -> Self {
        Self::of(Part::default(), FIRST_BITS, MAX_ITEMS)
    }

    fn of(whole: Part, bits: u32, max_items: u64) -> Self {
        let file = || BufWriter::new(SpooledTempFile::new_in(MAX_MEMORY_BYTES, directory()));
        let files = whole.split(bits).map(|part| PartFile { part, file: file(), items: 0 }).collect();
        Self { bits, whole, files, max_items }
    }

    /// Adds an item once to each part that needs it.
    pub fn add(&mut self, item: &Item) -> Result<()> {
        let [first, second] = item.inodes().map(|ino| self.whole.index_of(ino?, self.bits));
        let bytes = item.encode();
        let mut indexes = first.into_iter().chain(second.filter(|_| second != first));
        indexes.try_for_each(|index| self.files[index].add(&bytes)).map_err(file_error)
    }

    /// Takes one of the parts, after the last item was added. Returns `None` if all are taken.
    pub fn take(&mut self) -> Result<Option<PartFile>> {
        loop {
            match self.files.pop() {
                Some(mut file) if file.items > self.max_items && file.part.bits() < MAX_BITS => {
                    let mut smaller = Self::of(file.part, FURTHER_BITS, self.max_items);
                    file.read(|item| smaller.add(&item))?;
                    self.files.extend(smaller.files);
                }
                file => return Ok(file),
            }
        }
    }
}

fn directory() -> PathBuf {
    std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map_or(DEFAULT_DIRECTORY.into(), PathBuf::from)
}

fn file_error(error: io::Error) -> Error {
    let cure = "set $TMPDIR to a directory with 300 bytes of space for each file of the cluster";
    Error::new(Reason::Storage, format!("cannot use temporary files in {} ({error}): {cure}", directory().display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(mut parts: Parts) -> Vec<(Part, Vec<Item>)> {
        let read = |mut file: PartFile| {
            let mut found = (file.part, Vec::new());
            let visit = |item| {
                found.1.push(item);
                Ok(())
            };
            file.read(visit).unwrap();
            found
        };
        std::iter::from_fn(|| parts.take().unwrap()).map(read).filter(|(_, items)| !items.is_empty()).collect()
    }

    #[test]
    fn a_part_that_outgrows_its_memory_returns_all_items_in_order() {
        let ino = Ino(5);
        let item = |number: u64| match number % 4 {
            0 => Item::Record { shard: ino.shard(), key: Key::Inode(ino).encode(), value: vec![1; 100].into() },
            1 => Item::Body { shard: ShardId(8), ino, vintage: 3, bytes: 2 * number },
            2 => Item::Directory { ino, parent: Ino(number), ancestor: ino },
            _ => Item::Object { ino, index: 3 * number },
        };
        let mut parts = Parts::of(Part::default(), FIRST_BITS, 100);
        (0..10_000).for_each(|number| parts.add(&item(number)).unwrap());
        assert!(parts.files.iter().any(|it| it.file.get_ref().is_rolled()));
        let [(part, items)] = &read_all(parts)[..] else { panic!("one inode has one part") };
        assert!(part.contains(ino));
        assert_eq!(*items, (0..10_000).map(item).collect::<Vec<_>>());
    }

    #[test]
    fn a_part_with_too_many_items_is_split() {
        let mut parts = Parts::of(Part::default(), 1, 100);
        for number in 0..10_000 {
            parts.add(&Item::Directory { ino: Ino(number), parent: Ino(0), ancestor: Ino(number + 1) }).unwrap();
        }
        let mut seen = [0, 0];
        for (part, items) in read_all(parts) {
            assert!(items.len() <= 100, "{part:?} has {} items", items.len());
            for item in items {
                let needed = item.inodes().map(|ino| usize::from(part.contains(ino.unwrap())));
                assert_ne!(needed, [0, 0]);
                seen = [seen[0] + needed[0], seen[1] + needed[1]];
            }
        }
        assert_eq!(seen, [10_000, 10_000]);
    }
}
