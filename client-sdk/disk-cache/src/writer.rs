//! The steps that store a batch of chunks.

use std::io;

use bytes::Bytes;
use rustix::process::{Resource, getrlimit};

use crate::content::{Chunk, PackId};
use crate::directory::{Directory, Location, OpenError, is_damage};
use crate::pack::{Found, HEAD_BYTES, Pack, RECORD_HEAD_BYTES};
use crate::space::{Space, Survey, cost_of};

/// One append ends when it has so many bytes.
const APPEND_BYTES: usize = 512 << 10;

/// The outcome of a batch, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    pub written: u64,
    /// The cache had no room for so many.
    pub refused: u64,
    /// The cause of that is the free space of the disk.
    pub is_disk_full: bool,
    /// All packs take so many afterwards.
    pub used: u64,
}

/// Stores the chunks that the cache lacks, as far as it has room.
pub(crate) fn store(
    location: &Location,
    survey: &mut Survey,
    mut chunks: Vec<(Chunk, Bytes)>,
) -> Result<Stored, OpenError> {
    let directory = location.open()?.map_or_else(|| location.create(), Ok)?;
    chunks.sort_by_cached_key(|(chunk, _)| chunk.place());
    chunks.dedup_by_key(|(chunk, _)| *chunk);
    let mut space = Space::lock(&directory, survey)?;
    let mut stored = Stored::default();
    for of_pack in chunks.chunk_by(|(one, _), (next, _)| one.place().0 == next.place().0) {
        let id = of_pack[0].0.place().0;
        let missing = missing_in(&directory, &mut space, id, of_pack)?;
        let largest = missing.iter().map(|(_, data)| data.len()).max().unwrap_or(1);
        for group in missing.chunks(APPEND_BYTES.div_ceil(largest)) {
            let bytes: u64 = group.iter().map(|(_, data)| data.len() as u64).sum();
            // The reservation may delete this very pack, so it is one for a new pack.
            let added = HEAD_BYTES + bytes + (group.len() * RECORD_HEAD_BYTES) as u64;
            let reserved = cost_of(added);
            if exceeds_file_limit(&directory, id, added)? || !space.reserve(reserved)? {
                stored.refused += bytes;
                continue;
            }
            let mut pack = Pack::open_to_append(&directory, id)?;
            let before = cost_of(pack.length()?);
            pack.append(group)?;
            space.used = (space.used + cost_of(pack.length()?)).saturating_sub(reserved + before);
            stored.written += bytes;
        }
    }
    space.save()?;
    Ok(Stored { used: space.used, is_disk_full: stored.refused > 0 && space.is_limited_by_disk()?, ..stored })
}

/// Returns true if further bytes would take a pack beyond `ulimit -f`. Linux answers such a write with a signal.
fn exceeds_file_limit(directory: &Directory, id: PackId, added: u64) -> io::Result<bool> {
    let Some(limit) = getrlimit(Resource::Fsize).current else { return Ok(false) };
    let length = Pack::open(directory, id)?.map_or(Ok(0), |pack| pack.length())?;
    Ok(length + added > limit)
}

/// Returns the chunks that a pack lacks. Deletes the pack if it is mostly dead, or cannot be read.
fn missing_in(
    directory: &Directory,
    space: &mut Space<'_>,
    id: PackId,
    chunks: &[(Chunk, Bytes)],
) -> io::Result<Vec<(Chunk, Bytes)>> {
    let examine = || {
        let Some(pack) = Pack::open(directory, id)? else { return io::Result::Ok(None) };
        let mut missing = Vec::new();
        for (chunk, data) in chunks {
            // Another process may have stored the chunk meanwhile.
            if pack.offset_of(chunk).is_none() || pack.read(chunk, &mut vec![0; data.len()])? != Found::Whole {
                missing.push((*chunk, data.clone()));
            } else {
                pack.note_use();
            }
        }
        Ok(if !missing.is_empty() && pack.is_mostly_dead()? { None } else { Some(missing) })
    };
    match examine() {
        Ok(Some(missing)) => Ok(missing),
        Err(error) if !is_damage(&error) => Err(error),
        _ => space.remove(id).map(|()| chunks.to_vec()),
    }
}
