//! The quotas in force in a subtree (R97). A quota also covers the subtrees below, so it follows the map alone.

use pando_proto::usage::Limit;
use pando_proto::{Errno, Error, SubtreeId, shown};

use crate::map::{ClusterMap, Subtree};

impl Subtree {
    /// Returns true if the usage of the root directory has to be counted, whatever lies above it.
    pub fn needs_counting(&self) -> bool {
        self.is_tracked || self.quota.is_set() || self.expiry.is_some()
    }
}

impl ClusterMap {
    /// Returns the subtrees whose quotas cover a subtree, the nearest one first.
    pub fn quotas_over(&self, subtree: SubtreeId) -> impl Iterator<Item = (SubtreeId, &Subtree)> {
        let line = self.with_ancestors(subtree).filter_map(|id| Some((id, self.subtrees.get(&id)?)));
        line.filter(|(_, subtree)| subtree.quota.is_set())
    }

    /// Refuses a rename that would bring a file or directory under a quota which is reached.
    ///
    /// # Errors
    /// EDQUOT.
    pub fn check_quotas_for_rename(&self, from: SubtreeId, to: SubtreeId) -> Result<(), Error> {
        let is_entered = |id: SubtreeId| !self.with_ancestors(from).any(|above| above == id);
        match self.quotas_over(to).find(|(id, subtree)| subtree.reached.is_any() && is_entered(*id)) {
            Some((id, subtree)) if subtree.reached.bytes => Err(self.quota_error(id, Limit::Bytes)),
            Some((id, subtree)) if subtree.reached.files => Err(self.quota_error(id, Limit::Files)),
            Some((id, _)) => Err(self.quota_error(id, Limit::UnnamedBytes)),
            None => Ok(()),
        }
    }

    /// Returns the error for a change that the quota of a subtree refuses.
    pub fn quota_error(&self, subtree: SubtreeId, limit: Limit) -> Error {
        let path = shown(&self.path_of(subtree));
        let (lack, cure, flag) = match limit {
            Limit::Bytes => ("these bytes", "delete something there", "bytes"),
            Limit::Files => ("these files", "delete something there", "files"),
            Limit::UnnamedBytes => {
                ("open files without a name", "stop the programs that keep deleted files open", "unnamed-bytes")
            }
            Limit::Snapshots => ("another snapshot", crate::snapshots::FREE_SNAPSHOTS, "snapshots"),
            Limit::SnapshotBytes => {
                ("the files that snapshots hold", "remove snapshots and their clones", "snapshot-bytes")
            }
        };
        let message = format!(
            "the quota of {path} has no room for {lack}: {cure}, or ask an administrator for `pando quota set --{flag}`"
        );
        Error::explained(Errno::EDQUOT, message)
    }
}
