//! Subtrees that must not be merged, because the map says something about their root directories.

use pando_proto::mon::Snapshot;
use pando_proto::{Errno, Error, SubtreeId};

use crate::map::{ClusterMap, Subtree};

impl Subtree {
    /// Returns the settings of administrators that fix the subtree, each with the command that ends it.
    pub(crate) fn fixed_by(&self) -> impl Iterator<Item = &'static str> {
        let causes = [
            (self.quota.is_set(), "this directory has a quota: run `pando quota rm DIR` first"),
            (self.is_tracked, "the usage of this directory is tracked: run `pando du --untrack DIR` first"),
            (self.trash_seconds > 0, "this directory has a trash: run `pando trash off DIR` first"),
        ];
        causes.into_iter().filter_map(|(holds, cause)| holds.then_some(cause))
    }
}

impl ClusterMap {
    /// Refuses the merge of a subtree with a right (R74), a quota (R97), a trash (R99), snapshots (R104) or an expiry
    /// rule (R164). These would be lost, or cover the parent.
    ///
    /// # Errors
    /// EBUSY, with all causes and their cures.
    pub fn check_not_fixed(&self, subtree: SubtreeId) -> Result<(), Error> {
        self.check_fixed_only_by(subtree, |_| false)
    }

    /// Checks as [`check_not_fixed`](Self::check_not_fixed), but lets the snapshots of jobs pass. The removal of a tree
    /// ends these (R128).
    ///
    /// # Errors
    /// EBUSY, with all causes and their cures.
    pub fn check_fixed_only_by_jobs(&self, subtree: SubtreeId) -> Result<(), Error> {
        self.check_fixed_only_by(subtree, |snapshot| snapshot.watched_until > 0 && !self.is_locked(snapshot))
    }

    fn check_fixed_only_by(&self, subtree: SubtreeId, passes: impl Fn(&Snapshot) -> bool) -> Result<(), Error> {
        let user = self.access.users.iter().find(|(_, user)| user.rights.contains_key(&subtree));
        let by_right = user.map(|(name, _)| {
            format!("{name} has a right to this directory: run `pando user withdraw {name} --path DIR` first")
        });
        let own = self.subtrees.get(&subtree).into_iter().flat_map(Subtree::fixed_by);
        let by_expiry = self.subtrees.get(&subtree).and_then(|it| it.expiry.as_ref());
        let by_expiry = by_expiry.map(|_| "this directory has an expiry rule: run `pando expiry rm DIR` first");
        let by_map = self.fixed_by_snapshots(subtree, passes).chain(own).chain(by_expiry).map(str::to_owned);
        let causes: Vec<String> = by_right.into_iter().chain(by_map).collect();
        if causes.is_empty() { Ok(()) } else { Err(Error::explained(Errno::EBUSY, causes.join("; "))) }
    }
}
