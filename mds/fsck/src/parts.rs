//! Temporary store that sorts records and objects into parts, so that the check needs memory for one part at a time.
//!
//! Each part has everything about some inodes. It stays in memory while it is small, and moves to a file without a name
//! when it grows.

use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use bytes::{Buf as _, BufMut as _, Bytes};
use pando_mds_core::check::Part;
use pando_proto::{Error, Ino, Reason, ShardId};
use tempfile::SpooledTempFile;

/// Bytes of a part that stay in memory.
const MAX_MEMORY_BYTES: usize = 128 << 10;
/// The directory of the files if `$TMPDIR` is not set. `/tmp` is often in memory.
const DEFAULT_DIRECTORY: &str = "/var/tmp";

/// Something that was read from the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A record other than a body.
    Record { shard: ShardId, key: Bytes, value: Bytes },
    /// The body of a file, with the bytes of its content.
    Body { shard: ShardId, ino: Ino, bytes: u64 },
    /// An object, with its index in its file.
    Object { ino: Ino, index: u64 },
}

impl Item {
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
            Self::Body { shard, ino, bytes } => {
                out.put_u8(b'b');
                out.put_u16(shard.0);
                out.put_u64(ino.0);
                out.put_u64(*bytes);
            }
            Self::Object { ino, index } => {
                out.put_u8(b'o');
                out.put_u64(ino.0);
                out.put_u64(*index);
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
                bytes: bytes.try_get_u64().ok()?,
            },
            b'o' => Self::Object { ino: Ino(bytes.try_get_u64().ok()?), index: bytes.try_get_u64().ok()? },
            _ => return None,
        })
    }
}

/// The items of one part, each after its length.
pub(crate) struct PartFile {
    file: BufWriter<SpooledTempFile>,
    items: u64,
}

impl PartFile {
    /// Passes the items to `visit`, in the order in which they were added.
    pub fn read(self, mut visit: impl FnMut(Item)) -> Result<(), Error> {
        let read = || {
            let mut file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
            file.rewind()?;
            let mut file = BufReader::new(file);
            for _ in 0..self.items {
                let mut length = [0; 4];
                file.read_exact(&mut length)?;
                let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
                file.read_exact(&mut bytes)?;
                visit(Item::decode(bytes.into()).ok_or(io::ErrorKind::InvalidData)?);
            }
            Ok(())
        };
        read().map_err(file_error)
    }
}

/// See the [module](self).
pub(crate) struct Parts(Vec<PartFile>);

impl Parts {
    pub fn new() -> Self {
        let part =
            || PartFile { file: BufWriter::new(SpooledTempFile::new_in(MAX_MEMORY_BYTES, directory())), items: 0 };
        Self(Part::all().map(|_| part()).collect())
    }

    pub fn add(&mut self, part: Part, item: &Item) -> Result<(), Error> {
        let PartFile { file, items } = &mut self.0[usize::from(part.0)];
        let bytes = item.encode();
        *items += 1;
        file.write_all(&(bytes.len() as u32).to_le_bytes()).and_then(|()| file.write_all(&bytes)).map_err(file_error)
    }

    pub fn into_files(self) -> impl Iterator<Item = (Part, PartFile)> {
        Part::all().zip(self.0)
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

    #[test]
    fn a_part_that_outgrows_its_memory_returns_all_items_in_order() {
        let item = |number: u64| match number % 3 {
            0 => Item::Record { shard: ShardId(7), key: number.to_string().into(), value: vec![1; 100].into() },
            1 => Item::Body { shard: ShardId(8), ino: Ino(number), bytes: 2 * number },
            _ => Item::Object { ino: Ino(number), index: 3 * number },
        };
        let mut parts = Parts::new();
        (0..10_000).for_each(|number| parts.add(Part(5), &item(number)).unwrap());
        assert!(parts.0[5].file.get_ref().is_rolled());
        let mut found = Vec::new();
        for (part, file) in parts.into_files() {
            file.read(|item| found.push((part, item))).unwrap();
        }
        assert!(found.into_iter().eq((0..10_000).map(|number| (Part(5), item(number)))));
    }
}
