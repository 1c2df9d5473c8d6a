//! [`RuleChange`]: the way of a new expiry rule into the map (R164).

use pando_mds_core::expiry::new_rule;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{SetExpiryRequest, SetExpiryResponse};
use pando_proto::mon::StoreExpiryRequest;
use pando_proto::{Error, Ino, Reason};

use crate::ownership::Ownership;
use crate::subtree::actor::errors::retry_now;
use crate::subtree::borders::splitter::Splitter;

/// A request whose caller may change the rule of `dir`.
pub(in crate::subtree) struct RuleChange {
    pub request: SetExpiryRequest,
    pub dir: Ino,
    pub own: Ownership,
    /// The name in the credential; empty for an administrator, and in an open cluster.
    pub author: String,
}

impl RuleChange {
    /// Stores the rule. A plain directory first becomes a subtree, and the client then repeats its request.
    pub async fn run(self, splitter: Splitter) -> Result<Reply, Error> {
        let Self { request, dir, own, author } = self;
        let map = splitter.deps.maps.current();
        let subtree = if dir == own.root { map.subtrees.get(&own.subtree) } else { None };
        let present = subtree.and_then(|it| it.expiry.as_deref());
        let expiry = new_rule(present, &request, author)?;
        if expiry.is_some() && present.is_none() {
            map.check_snapshot_root(own.subtree, subtree.is_none())?;
        }
        match subtree {
            Some(subtree) => {
                let expiry_since = subtree.expiry_since.0;
                let command = StoreExpiryRequest { subtree: own.subtree.0, expiry: expiry.clone(), expiry_since };
                splitter.deps.backends.mons.store_expiry(command).await.map_err(|error| match error.reason {
                    Reason::StaleEpoch | Reason::UnknownId => retry_now("the directory or its rule has just changed"),
                    _ => error,
                })?;
            }
            None if expiry.is_some() => {
                splitter.split(dir).await?;
                return Err(retry_now("the directory has become a subtree"));
            }
            None => {}
        }
        Ok(Reply::SetExpiry(SetExpiryResponse { ino: dir.0, expiry }))
    }
}
