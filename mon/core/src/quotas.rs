//! The quotas in force in a subtree (R97). A quota also covers the subtrees below, so it follows the map alone.

use pando_proto::{Errno, Error, SubtreeId, shown};

use crate::map::{ClusterMap, Subtree};

impl Subtree {
    /// Returns true if the usage of the root directory has to be counted, whatever lies above it.
    pub fn needs_counting(&self) -> bool {
        self.is_tracked || self.quota.is_set()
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
            Some((id, subtree)) => Err(self.quota_error(id, if subtree.reached.bytes { "bytes" } else { "files" })),
            None => Ok(()),
        }
    }

    /// Returns the error for a change that the quota of a subtree refuses. `limit` is `bytes` or `files`.
    pub fn quota_error(&self, subtree: SubtreeId, limit: &str) -> Error {
        let path = shown(&self.path_of(subtree));
        let message = format!(
            "the quota of {path} has no room for these {limit}: delete something there, or ask an administrator for \
             `pando quota set --{limit}`"
        );
        Error::explained(Errno::EDQUOT, message)
    }
}
