//! Reads and writes of a file's objects, with parallel requests to OSDs.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_proto::mds::{DataHome, Placement};
use pando_proto::osd::ObjectId;

use crate::session::Session;
use crate::stripe::{Piece, pieces};
use crate::{Error, Result};

/// Largest number of requests to OSDs that one call has under way.
pub(super) const MAX_PARALLEL_REQUESTS: usize = 16;

/// Checks a placement from a server.
pub(crate) fn check_placement(placement: Option<Placement>) -> Result<Placement> {
    let placement = placement.ok_or_else(|| Error::protocol("no placement"))?;
    match DataHome::try_from(placement.home) {
        Ok(DataHome::Inline) => Ok(placement),
        Ok(DataHome::Objects) if placement.object_size > 0 => Ok(placement),
        _ => Err(Error::protocol("an impossible placement")),
    }
}

/// The id of the object that contains a piece of a file.
fn object(ino: u64, placement: &Placement, piece: Piece) -> ObjectId {
    ObjectId { pool: placement.pool, ino, index: piece.index }
}

/// Reads `[offset, offset + length)`, which must lie below the file's size. Holes are read as zeros.
///
/// Errors: StaleGeneration if the file was truncated, moved or purged after the placement was given.
pub(crate) async fn read_objects(
    session: &Arc<Session>,
    ino: u64,
    placement: &Placement,
    offset: u64,
    length: u64,
) -> Result<Bytes> {
    let generation = placement.generation;
    let read = |piece: Piece| async move {
        let data = session.objects.read(object(ino, placement, piece), generation, piece.offset, piece.length).await?;
        Ok::<_, Error>((piece, data))
    };
    let mut parts = pieces(offset, length, placement.object_size);
    let (first, second) = (parts.next(), parts.next());
    let Some(first) = first else { return Ok(Bytes::new()) };
    if second.is_none() {
        let (_, data) = read(first).await?;
        if data.len() as u64 == length {
            return Ok(data);
        }
        return Ok(padded(&data, length).freeze());
    }
    let mut whole = padded(&[], length);
    let mut reading = futures_util::stream::iter(pieces(offset, length, placement.object_size).map(read))
        .buffer_unordered(MAX_PARALLEL_REQUESTS);
    while let Some((piece, data)) = reading.try_next().await? {
        let at = piece.at as usize;
        // `ObjectClient` has checked that `data` is not longer than the piece.
        whole[at..at + data.len()].copy_from_slice(&data);
    }
    Ok(whole.freeze())
}

/// Copies data into a buffer of `length` bytes, and fills the rest with zeros.
fn padded(data: &[u8], length: u64) -> BytesMut {
    let mut whole = BytesMut::zeroed(length as usize);
    whole[..data.len()].copy_from_slice(data);
    whole
}

/// Writes `data` at `offset`. The end must lie below the placement's `max_size` (R23). The data are durable when this
/// call returns.
///
/// Errors: StaleGeneration, as [`read_objects`]. A part of the data may have been written.
pub(crate) async fn write_objects(
    session: &Arc<Session>,
    ino: u64,
    placement: &Placement,
    offset: u64,
    data: &Bytes,
) -> Result<()> {
    let write = |piece: Piece| async move {
        let (from, to) = (piece.at as usize, (piece.at + piece.length) as usize);
        let part = data.slice(from..to);
        session.objects.write(object(ino, placement, piece), placement.generation, piece.offset, part).await?;
        Ok::<_, Error>(())
    };
    let mut writing = futures_util::stream::iter(pieces(offset, data.len() as u64, placement.object_size).map(write))
        .buffer_unordered(MAX_PARALLEL_REQUESTS);
    while writing.try_next().await?.is_some() {}
    Ok(())
}
