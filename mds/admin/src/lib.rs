//! Splits and merges of subtrees, for tools. Each call finds the owner, and asks again if the owner changes meanwhile.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pando_client::Client;
use pando_mon_client::AdminClient;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{MergeRequest, SplitRequest, Target};
use pando_proto::{Epoch, Error, Reason, SubtreeId};
use pando_rpc::Net;
use tokio::time::Instant;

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
    /// Waits before a further attempt.
    ///
    /// # Errors
    /// `error` is returned if it is not temporary, or if no time is left.
    pub async fn pause_after(&self, error: Error, deadline: Instant) -> Result<(), Error> {
        if !(self.is_temporary)(&error) || Instant::now() + self.pause >= deadline {
            return Err(error);
        }
        tokio::time::sleep(self.pause).await;
        Ok(())
    }
}

/// Outcome of a split of a directory that is the root of a subtree already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfSplit {
    /// The call returns that subtree.
    Succeed,
    /// The call returns the refusal of the owner.
    Fail,
}

/// Client for the owners of subtrees.
pub struct SubtreeAdmin {
    net: Arc<dyn Net>,
    retries: RetryPolicy,
}

impl SubtreeAdmin {
    /// Creates the client. Each attempt opens a connection on `net`.
    pub fn new(net: Arc<dyn Net>, retries: RetryPolicy) -> Self {
        Self { net, retries }
    }

    /// Makes a directory a subtree. Returns the subtree, and the epoch of a map that contains it. `path` must not
    /// contain symlinks and `..`.
    ///
    /// # Errors
    /// The path is not a directory, or the owner refuses.
    pub async fn split(&self, client: &Client, path: &Path, if_split: IfSplit) -> Result<(SubtreeId, Epoch), Error> {
        let deadline = Instant::now() + self.retries.timeout;
        let mut has_asked = false;
        loop {
            let at = client.locate(path).await?;
            let map = client.map();
            let Some(root) = map.subtrees.get(&at.subtree).map(|subtree| subtree.root) else {
                // The rank has a newer map than this client.
                let error = Error::new(Reason::NotOwner, "the subtree changes its owner again and again");
                self.retries.pause_after(error, deadline).await?;
                continue;
            };
            // An earlier attempt may have succeeded, although its answer was lost.
            if root == at.ino && (has_asked || if_split == IfSplit::Succeed) {
                return Ok((at.subtree, map.epoch));
            }
            let target = Target { base: root.0, path: at.path.as_os_str().as_bytes().to_vec().into() };
            let mut owner = self.connect(&at.address)?;
            match await_answer(deadline, owner.split(SplitRequest { target: Some(target) })).await {
                Ok(done) => return Ok((SubtreeId(done.subtree), Epoch(done.map_epoch))),
                Err(error) => self.retries.pause_after(error, deadline).await?,
            }
            has_asked = true;
        }
    }

    /// Merges a subtree into its parent. Returns the epoch of a map without the subtree.
    ///
    /// # Errors
    /// The subtree is unknown, has no parent, has children, or its parent has another owner.
    pub async fn merge(&self, mons: &AdminClient, subtree: SubtreeId) -> Result<Epoch, Error> {
        let deadline = Instant::now() + self.retries.timeout;
        let mut has_asked = false;
        loop {
            let address = match find_owner_address(mons, subtree).await? {
                Some(address) => address,
                // An earlier attempt has succeeded, and its answer was lost.
                None if has_asked => return Ok(Epoch(mons.status().await?.map_epoch)),
                None => return Err(Error::new(Reason::UnknownId, format!("there is no {subtree}"))),
            };
            let mut owner = self.connect(&address)?;
            match await_answer(deadline, owner.merge(MergeRequest { subtree: subtree.0 })).await {
                Ok(done) => return Ok(Epoch(done.map_epoch)),
                Err(error) => self.retries.pause_after(error, deadline).await?,
            }
            has_asked = true;
        }
    }

    fn connect(&self, address: &str) -> Result<SubtreeServiceClient<tonic::transport::Channel>, Error> {
        Ok(SubtreeServiceClient::new(pando_rpc::channel(&self.net, address)?))
    }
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

async fn await_answer<T>(
    deadline: Instant,
    answer: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Error> {
    match tokio::time::timeout_at(deadline, answer).await {
        Ok(answer) => Ok(answer?.into_inner()),
        Err(_) => Err(Error::new(Reason::Timeout, "the owner of the subtree did not answer in time")),
    }
}
