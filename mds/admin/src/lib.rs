//! Merges of subtrees, for tools. Each call finds the owner, and asks again if the owner changes meanwhile.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pando_mon_client::AdminClient;
use pando_proto::mds::MergeRequest;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::{Epoch, Error, Reason, SubtreeId};
use pando_rpc::Net;
use tokio::time::{Instant, sleep, timeout_at};

/// Rule for the repetition of a call.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// A call ends after this time, with all its attempts.
    pub timeout: Duration,
    /// This time passes between two attempts.
    pub pause: Duration,
    /// This function returns true for the errors after which a further attempt may succeed.
    pub is_temporary: fn(&Error) -> bool,
}

impl RetryPolicy {
    /// Repeats a call that ends by itself.
    ///
    /// # Errors
    /// The last error is returned if it is not temporary, or if no time is left.
    pub async fn repeat<T, F: Future<Output = Result<T, Error>>>(&self, call: impl Fn() -> F) -> Result<T, Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match call().await {
                Err(error) if (self.is_temporary)(&error) && Instant::now() + self.pause < deadline => {
                    sleep(self.pause).await
                }
                outcome => return outcome,
            }
        }
    }
}

/// Merges a subtree into its parent. Returns the epoch of a map without the subtree.
///
/// # Errors
/// The subtree is unknown, has no parent, has children, or its parent has another owner.
pub async fn merge(
    net: &Arc<dyn Net>,
    mons: &AdminClient,
    subtree: SubtreeId,
    retries: RetryPolicy,
) -> Result<Epoch, Error> {
    let deadline = Instant::now() + retries.timeout;
    let has_asked = AtomicBool::new(false);
    let attempt = || async {
        let address = match find_owner_address(mons, subtree).await? {
            Some(address) => address,
            // An earlier attempt has succeeded, and its answer was lost.
            None if has_asked.load(Ordering::Relaxed) => return Ok(Epoch(mons.status().await?.map_epoch)),
            None => return Err(Error::new(Reason::UnknownId, format!("there is no {subtree}"))),
        };
        has_asked.store(true, Ordering::Relaxed);
        let mut owner = SubtreeServiceClient::new(pando_rpc::channel(net, &address)?);
        match timeout_at(deadline, owner.merge(MergeRequest { subtree: subtree.0 })).await {
            Ok(answer) => Ok(Epoch(answer?.into_inner().map_epoch)),
            Err(_) => Err(Error::new(Reason::Timeout, "the owner of the subtree did not answer in time")),
        }
    };
    retries.repeat(attempt).await
}

/// Returns `None` if the map does not contain the subtree.
async fn find_owner_address(mons: &AdminClient, subtree: SubtreeId) -> Result<Option<String>, Error> {
    let subtrees = mons.list_subtrees().await?;
    let Some(owner) = subtrees.iter().find(|found| found.id == subtree.0).map(|found| found.owner) else {
        return Ok(None);
    };
    let ranks = mons.list_ranks().await?;
    Ok(ranks.into_iter().find(|rank| rank.rank == owner).map(|rank| rank.address))
}
