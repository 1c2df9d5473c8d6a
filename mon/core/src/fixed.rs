//! Subtrees that must not be merged, because the map says something about their root directories.

use pando_proto::{Errno, Error, SubtreeId};

use crate::map::{ClusterMap, Subtree};

impl Subtree {
    /// Returns the reason why the subtree itself is fixed, and the command that ends it.
    pub(crate) fn fixed_by(&self) -> Option<&'static str> {
        if self.quota.is_set() {
            Some("this directory has a quota: run `pando quota rm DIR` first")
        } else if self.is_tracked {
            Some("the usage of this directory is tracked: run `pando du --untrack DIR` first")
        } else if self.trash_seconds > 0 {
            Some("this directory has a trash: run `pando trash off DIR` first")
        } else {
            None
        }
    }
}

impl ClusterMap {
    /// Refuses the merge of a subtree with a right (R74), a quota (R97), a trash (R99) or snapshots (R104). These would be
    /// lost, or cover the parent.
    ///
    /// # Errors
    /// EBUSY, with the cure.
    pub fn check_not_fixed(&self, subtree: SubtreeId) -> Result<(), Error> {
        let user = self.access.users.iter().find(|(_, user)| user.rights.contains_key(&subtree));
        let by_right = user.map(|(name, _)| {
            format!("{name} has a right to this directory: run `pando user withdraw {name} --path DIR` first")
        });
        let by_map = || self.fixed_by_snapshots(subtree).or_else(|| self.subtrees.get(&subtree)?.fixed_by());
        let cause = by_right.or_else(|| by_map().map(str::to_owned));
        cause.map_or(Ok(()), |cause| Err(Error::explained(Errno::EBUSY, cause)))
    }
}
