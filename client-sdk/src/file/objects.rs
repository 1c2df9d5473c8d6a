//! Reads and writes of a file's objects, with parallel requests to OSDs.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_osd_client::ObjectClient;
use pando_proto::mds::{DataHome, Placement};
use pando_proto::osd::{ObjectId, ObjectToken, TrimKind};
use pando_proto::{Ino, PgId, PoolId, Reason};
use pando_rpc::buffer::Buffer;
use pando_rpc::waiting_for;
use parking_lot::Mutex;

use crate::session::Session;
use crate::stripe::{Piece, pieces};
use crate::{Error, Result};

/// Pause before the owner of a file is asked again for a token, if its map is older than that of the OSD.
const RENEWAL_DELAY: Duration = Duration::from_millis(20);
/// Largest number of requests to OSDs that one call has under way.
pub(super) const MAX_PARALLEL_REQUESTS: usize = 16;

/// Checks a placement from a server.
pub(crate) fn check_placement(placement: Option<Placement>) -> Result<Placement> {
    let placement = placement.ok_or_else(|| Error::protocol("no placement"))?;
    match DataHome::try_from(placement.home) {
        Ok(DataHome::Inline) => Ok(placement),
        Ok(DataHome::Lost) => Err(pando_proto::Error::lost_parts().into()),
        Ok(DataHome::Objects) if placement.object_size > 0 => Ok(placement),
        _ => Err(Error::protocol("an impossible placement")),
    }
}

/// A way to ask the owner of a file for a new token (R54).
pub(crate) trait PlacementSource: Sync {
    /// Returns the present placement of the file.
    fn fetch_placement(&self) -> BoxFuture<'_, Result<Placement>>;
}

/// The objects of one generation of a file.
///
/// All calls fail with StaleGeneration if the file was truncated, moved or purged after the placement was given.
pub(crate) struct FileObjects<'a> {
    pub(super) session: &'a Session,
    ino: u64,
    pub(super) placement: Placement,
    /// The newest token for the generation of `placement`.
    token: Mutex<ObjectToken>,
    /// The source of newer tokens. Without one, calls with an old token fail with StaleEpoch.
    source: Option<&'a dyn PlacementSource>,
}

impl<'a> FileObjects<'a> {
    /// Returns objects whose calls replace an old token, and go on.
    pub fn new(session: &'a Session, ino: u64, placement: Placement, source: &'a dyn PlacementSource) -> Self {
        Self { source: Some(source), ..Self::under_lease(session, ino, placement) }
    }

    /// Returns objects whose calls use only the token of `placement`. Only the lease stream may renew the token of
    /// buffered data: a token from an ordinary request would let them replace newer data after the lease (R54).
    pub fn under_lease(session: &'a Session, ino: u64, placement: Placement) -> Self {
        Self { session, ino, placement, token: Mutex::new(placement.object_token()), source: None }
    }

    /// Reads `[offset, offset + length)`, which must lie below the file's size. Holes are read as zeros.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Bytes> {
        let mut parts = pieces(offset, length, self.placement.object_size);
        let Some(first) = parts.next() else { return Ok(Bytes::new()) };
        if parts.next().is_none() {
            let (_, data) = self.read_piece(first).await?;
            if data.len() as u64 == length {
                return Ok(data);
            }
            let mut whole = Buffer::new(length as usize);
            fill(&mut whole, &data);
            return Ok(whole.freeze());
        }
        let mut whole = Buffer::new(length as usize);
        let reads = pieces(offset, length, self.placement.object_size).map(|piece| self.read_piece(piece));
        let mut reading = futures_util::stream::iter(reads).buffer_unordered(MAX_PARALLEL_REQUESTS);
        while let Some((piece, data)) = reading.try_next().await? {
            fill(&mut whole[piece.at as usize..][..piece.length as usize], &data);
        }
        Ok(whole.freeze())
    }

    async fn read_piece(&self, piece: Piece) -> Result<(Piece, Bytes)> {
        let object = self.object(piece.index);
        let generation = self.placement.generation;
        let read = |losses_before: u64| {
            self.with_token(move |osds: ObjectClient| async move {
                osds.with_losses_before(losses_before).read(object, generation, piece.offset, piece.length).await
            })
        };
        let data = match (read(known_losses(&self.placement)).await, self.source) {
            // R125: the placement may be older than the loss. A new one says whether that has hit only holes.
            (Err(error), Some(source)) if error.reason() == Reason::Corrupt => {
                let fresh = source.fetch_placement().await?;
                if !self.is_same_content(&fresh) {
                    return Err(stale_generation());
                }
                if known_losses(&fresh) <= known_losses(&self.placement) {
                    return Err(error);
                }
                read(known_losses(&fresh)).await?
            }
            (data, _) => data?,
        };
        Ok((piece, data))
    }

    /// Returns up to `limit` of these indexes whose objects may be lost, and no holes, if they do not exist (R125).
    pub(super) fn in_doubt(&self, indexes: std::ops::Range<u64>, limit: usize) -> Vec<u64> {
        let pool = PoolId(self.placement.pool);
        let ino = Ino(self.object(0).ino);
        let map = self.session.map.current();
        map.objects_in_doubt(pool, ino, indexes, known_losses(&self.placement)).take(limit).collect()
    }

    /// Writes `data` at `offset`. The end must lie below the placement's `max_size` (R23). The data are durable when
    /// this call returns. After an error, a part of the data may have been written.
    pub async fn write(&self, offset: u64, data: &Bytes) -> Result<()> {
        let mut pieces = pieces(offset, data.len() as u64, self.placement.object_size).peekable();
        if let Some(only) = pieces.next_if(|first| first.length == data.len() as u64) {
            return self.write_piece(only, data).await;
        }
        let writes = pieces.map(|piece| self.write_piece(piece, data));
        futures_util::stream::iter(writes).buffer_unordered(MAX_PARALLEL_REQUESTS).try_collect().await
    }

    async fn write_piece(&self, piece: Piece, data: &Bytes) -> Result<()> {
        let object = self.object(piece.index);
        let generation = self.placement.generation;
        let write = |osds: ObjectClient| {
            let part = data.slice(piece.at as usize..(piece.at + piece.length) as usize);
            let osds = osds.with_losses_before(self.placement.losses_before);
            async move { osds.write(object, generation, piece.offset, part).await }
        };
        self.with_token(write).await.map(drop)
    }

    /// Zeroes `length` bytes from `offset` in the object with this index.
    pub async fn zero(&self, index: u64, offset: u64, length: u64) -> Result<()> {
        let object = self.object(index);
        let generation = self.placement.generation;
        let zero =
            |osds: ObjectClient| async move { osds.trim(object, generation, TrimKind::Zero, offset, length).await };
        self.with_token(zero).await
    }

    /// Returns true if the object with this index exists.
    pub async fn exists(&self, index: u64) -> Result<bool> {
        let object = self.object(index);
        Ok(self.with_token(|osds: ObjectClient| async move { osds.stat(object).await }).await?.exists)
    }

    /// Returns up to `limit` objects of a placement group after the one with this index, and whether there are more. The
    /// last ones may belong to other files.
    pub async fn list_after(&self, pg: PgId, index: u64, limit: u32) -> Result<(Vec<ObjectId>, bool)> {
        let after = Some(self.object(index));
        self.with_token(|osds: ObjectClient| async move { osds.list(pg, after, limit).await }).await
    }

    /// Returns the id of an object. Shared objects are those of another file, in one vintage (R106).
    pub(super) fn object(&self, index: u64) -> ObjectId {
        let shared = self.placement.shared;
        let ino = shared.map_or(self.ino, |shared| shared.ino);
        ObjectId { pool: self.placement.pool, ino, index, vintage: shared.map(|shared| shared.vintage) }
    }

    /// Runs a request to an OSD, and repeats it while its token is too old. Only the refused request is repeated, so a
    /// call that takes longer than a token lives still ends, and an append keeps its range.
    async fn with_token<T, F>(&self, request: impl Fn(ObjectClient) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, pando_proto::Error>>,
    {
        loop {
            let token = *self.token.lock();
            // Each caller moves its future, so the large one of the request stays in a box.
            let result = waiting_for("an OSD", Box::pin(request(self.session.objects.with_token(token)))).await;
            match (result, self.source) {
                (Err(error), Some(source)) if error.reason == Reason::StaleEpoch => {
                    let needed = error.epoch.unwrap_or(0).max(token.epoch.saturating_add(1));
                    self.renew_token(source, needed).await?;
                }
                (result, _) => return Ok(result?),
            }
        }
    }

    /// Gets a token of at least this epoch, unless a parallel request has done that. The caller has a deadline.
    async fn renew_token(&self, source: &dyn PlacementSource, needed: u64) -> Result<()> {
        while self.token.lock().epoch < needed {
            let fresh = source.fetch_placement().await?;
            // A token vouches only for the generation that it came with. The tombstones of an older one may be gone.
            if !self.is_same_content(&fresh) {
                return Err(stale_generation());
            }
            self.keep_newer(fresh.object_token());
            if fresh.token_epoch < needed {
                tokio::time::sleep(RENEWAL_DELAY).await;
            }
        }
        Ok(())
    }

    fn is_same_content(&self, fresh: &Placement) -> bool {
        let is_same = (fresh.generation, fresh.shared) == (self.placement.generation, self.placement.shared);
        is_same && fresh.home() == DataHome::Objects
    }

    fn keep_newer(&self, fresh: ObjectToken) {
        let mut token = self.token.lock();
        if fresh.epoch > token.epoch {
            *token = fresh;
        }
    }
}

/// Returns the last loss that cannot have taken bytes of a file (R125).
fn known_losses(placement: &Placement) -> u64 {
    placement.losses_before.max(placement.spared_until)
}

/// Returns the error for a placement that is out of date.
pub(crate) fn stale_generation() -> Error {
    pando_proto::Error::new(Reason::StaleGeneration, "the file was truncated or replaced: fetch its layout again")
        .into()
}

/// Copies the data of a piece to its place, and fills the rest with zeros. `ObjectClient` has checked that they fit.
fn fill(place: &mut [u8], data: &[u8]) {
    let (stored, hole) = place.split_at_mut(data.len());
    stored.copy_from_slice(data);
    hole.fill(0);
}
