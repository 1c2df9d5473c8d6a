//! Directories about which the map says something, such as a quota. Each of them is the root of a subtree.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature};
use pando_mon_client::MonClient;
use pando_proto::mds::SplitRequest;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::{Epoch, Errno, Ino, Reason, SubtreeId};

use crate::path::by_ino;
use crate::{Client, Error, Result};

/// The pause before the owner of a directory is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

fn subtree_with_root(map: &ClusterMap, root: Ino) -> Option<SubtreeId> {
    map.subtrees.iter().find(|(_, subtree)| subtree.root == root).map(|(id, _)| *id)
}

impl Client {
    /// Returns the mons, for a change that needs an administrator and a feature of the cluster.
    pub(super) fn mons_for(&self, feature: Feature) -> Result<&MonClient> {
        if self.caller().is_some_and(|caller| caller.uid != 0) {
            return Err(Error::with_message(Errno::EPERM, "only root may change this: ask an administrator"));
        }
        self.require(feature)?;
        self.mon().ok_or_else(|| Error::posix(Errno::EOPNOTSUPP))
    }

    /// Waits until this client has a map.
    pub(super) async fn await_map(&self, epoch: Epoch) -> Result<()> {
        self.session().map.wait_for(epoch, self.deadline()).await?;
        Ok(())
    }

    /// Returns the subtree whose root a directory is. With `splits`, a plain directory becomes such a root.
    pub(super) async fn subtree_of_root(
        &self,
        mons: &MonClient,
        dir: &Path,
        splits: bool,
    ) -> Result<Option<SubtreeId>> {
        let found = self.metadata(dir).await?;
        let at = |error: Error| error.at(dir.as_os_str().as_bytes());
        if !found.is_dir() {
            return Err(at(Error::with_message(Errno::ENOTDIR, "is no directory: name the one around it")));
        }
        let root = Ino(found.ino());
        let finding = async {
            loop {
                let subtree = subtree_with_root(&*mons.get_map(Epoch(0)).await?, root);
                if subtree.is_some() || !splits {
                    return Ok(subtree);
                }
                match self.split_off(dir, root).await {
                    Ok(subtree) => return Ok(Some(subtree)),
                    Err(error)
                        if matches!(error.reason(), Reason::NotOwner | Reason::Unavailable | Reason::Overloaded) => {}
                    // Another call may have been faster.
                    Err(error) => {
                        return subtree_with_root(&*mons.get_map(Epoch(0)).await?, root).map(Some).ok_or(error);
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let outcome = tokio::time::timeout(self.deadline(), finding).await;
        outcome.unwrap_or_else(|_| Err(Error::timeout(self.deadline(), false, None))).map_err(at)
    }

    async fn split_off(&self, dir: &Path, root: Ino) -> Result<SubtreeId> {
        let channel = pando_rpc::channel(&self.session().net, &self.locate(dir).await?.address)?;
        let request = SplitRequest { target: Some(by_ino(root.0)) };
        let done = SubtreeServiceClient::new(channel).split(request).await.map_err(pando_proto::Error::from)?;
        Ok(SubtreeId(done.into_inner().subtree))
    }
}
