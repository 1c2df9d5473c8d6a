//! The copy of the objects that a file shares, before its first write (R106). The copy is the second step of a spill.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mon_client::MapWatch;
use pando_proto::mds::{PurgeRecord, SharedObjects};
use pando_proto::osd::ObjectId;
use pando_proto::{Epoch, Error, Ino, PgId, PoolId, Reason, SubtreeId};

use crate::backends::Objects;
use crate::results::not_served;

/// Objects that are copied at the same time.
const PARALLEL_COPIES: usize = 4;
/// A file with more objects may be sparse, so the placement groups are asked which ones exist.
const MAX_UNLISTED: u64 = 64;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The epoch of the subtree in which a copy runs.
pub(crate) struct Owner {
    pub maps: MapWatch,
    pub subtree: SubtreeId,
    pub epoch: Epoch,
}

impl Owner {
    /// Returns a new token, because a long copy outlives each one (R55).
    fn token(&self) -> Result<Epoch, Error> {
        let map = self.maps.current();
        let is_owner = map.subtrees.get(&self.subtree).is_some_and(|subtree| subtree.epoch == self.epoch);
        if is_owner { Ok(map.epoch) } else { Err(not_served()) }
    }
}

/// Writes the objects of a file. `layout` is the purge record of the intent. Objects that do not exist stay holes,
/// unless a loss after `losses_before` may have taken them (R125).
pub(crate) async fn unshare(
    objects: Rc<dyn Objects>,
    owner: Owner,
    (shared, losses_before): (SharedObjects, u64),
    ino: Ino,
    layout: PurgeRecord,
) -> Result<(), Error> {
    let PurgeRecord { pool, object_size, max_size, generation, .. } = layout;
    let count = max_size.div_ceil(object_size.max(1));
    let source = |index: u64| ObjectId { pool, ino: shared.ino, index, vintage: Some(shared.vintage) };
    let read = |index: u64| objects.read(source(index), object_size.min(max_size - index * object_size), losses_before);
    let copy = async |index: u64| {
        let data = read(index).await?;
        let object = ObjectId { pool, ino: ino.0, index, vintage: None };
        while !data.is_empty()
            && let Err(error) = objects.write(object, generation - 1, owner.token()?, 0, data.clone()).await
        {
            if !error.is_retryable() && error.reason != Reason::StaleEpoch {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    };
    let copy_all =
        |indexes: Vec<u64>| stream::iter(indexes).map(&copy).buffer_unordered(PARALLEL_COPIES).try_collect::<()>();
    copy_all((0..count.min(MAX_UNLISTED)).collect()).await?;
    let pgs = owner.maps.current().pools.get(&PoolId(pool)).map(|pool| pool.pg_count);
    let pgs =
        pgs.ok_or_else(|| Error::new(Reason::Corrupt, format!("the file shares objects of the unknown pool {pool}")))?;
    for index in (0..pgs).filter(|_| count > MAX_UNLISTED) {
        let mut after = Some(MAX_UNLISTED - 1);
        while let Some(last) = after {
            let (page, has_more) = objects.list(PgId { pool: PoolId(pool), index }, source(last)).await?;
            after = page.last().map(|object| object.index).filter(|last| has_more && *last < count);
            copy_all(page.iter().map(|object| object.index).filter(|index| *index < count).collect()).await?;
        }
    }
    // A list does not show that an object is lost, and a read does.
    let map = owner.maps.current();
    for index in map.objects_in_doubt(PoolId(pool), Ino(shared.ino), MAX_UNLISTED..count, losses_before) {
        read(index).await?;
    }
    Ok(())
}
