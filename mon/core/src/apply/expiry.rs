//! The command for the rules by which files expire (R164).

use pando_proto::mon::StoreExpiryRequest;

use super::quota::update_counting;
use super::subtree::find_mut;
use super::{Applied, CHANGED, UNCHANGED};
use crate::command::CommandError;
use crate::expiry;
use crate::map::ClusterMap;

pub(super) fn store(map: &mut ClusterMap, command: &StoreExpiryRequest) -> Applied {
    if let Some(rule) = &command.expiry {
        expiry::check(rule).map_err(CommandError::Invalid)?;
    }
    let now = map.next_epoch();
    let subtree = find_mut(map, command.subtree)?;
    if subtree.expiry.as_deref() == command.expiry.as_ref() {
        return Ok(UNCHANGED);
    }
    if subtree.expiry_since.0 != command.expiry_since {
        let what = "the epoch of the expiry rule".to_owned();
        return Err(CommandError::Stale { what, have: subtree.expiry_since.0, given: command.expiry_since });
    }
    subtree.expiry = command.expiry.clone().map(Into::into);
    subtree.expiry_since = now;
    update_counting(map);
    Ok(CHANGED)
}
