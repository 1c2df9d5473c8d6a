//! The renames that move the entries of a replaced tree out of the way (R130).

use futures_util::future::join_all;
use pando_mds_core::clones::Clearing;
use pando_mds_core::snapshots::Filling;
use pando_mon_client::MapWatch;
use pando_proto::{Error, SubtreeId};

use crate::backends::Backends;
use crate::excerpts::read_pool;
use crate::results::not_served;

/// Sends the renames as ordinary requests, because some need recalls or transactions. Returns the last slice.
pub(crate) async fn clear(
    backends: Backends,
    maps: MapWatch,
    subtree: SubtreeId,
    mut clearing: Clearing,
) -> Result<Filling, Error> {
    loop {
        let renames = read_pool(&*backends.records, |excerpt| clearing.next_renames(excerpt)).await?;
        if renames.is_empty() {
            return Ok(clearing.last_slice());
        }
        let map = maps.current();
        let (_, address) = map.owner(subtree).ok_or_else(not_served)?;
        let results = join_all(renames.into_iter().map(|op| backends.peers.run(address.to_owned(), op))).await;
        if let Some(error) = results.into_iter().filter_map(Result::err).find_map(Clearing::failure_of) {
            return Err(error);
        }
    }
}
