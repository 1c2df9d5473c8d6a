//! [`Pgs`]: the table of the placement groups, with a summary of their losses.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use pando_proto::PgId;

use crate::losses::LossSummary;
use crate::map::Pg;
use crate::table::{self, Table};

/// The placement groups by their ids. Reads and writes of files ask for losses, so the table searches them only once
/// after each change.
#[derive(Clone, Default, Eq)]
pub struct Pgs {
    groups: Table<PgId, Pg>,
    /// Each mutable access to the groups clears this.
    losses: OnceLock<LossSummary>,
}

impl Pgs {
    pub(crate) fn losses(&self) -> &LossSummary {
        self.losses.get_or_init(|| LossSummary::of(&self.groups))
    }
}

impl Deref for Pgs {
    type Target = Table<PgId, Pg>;

    fn deref(&self) -> &Self::Target {
        &self.groups
    }
}

impl DerefMut for Pgs {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.losses.take();
        &mut self.groups
    }
}

impl<const N: usize> From<[(PgId, Pg); N]> for Pgs {
    fn from(groups: [(PgId, Pg); N]) -> Self {
        Self { groups: groups.into(), losses: OnceLock::new() }
    }
}

impl<'a> IntoIterator for &'a Pgs {
    type Item = (&'a PgId, &'a Pg);
    type IntoIter = table::Iter<'a, PgId, Pg>;

    fn into_iter(self) -> Self::IntoIter {
        self.groups.iter()
    }
}

impl PartialEq for Pgs {
    fn eq(&self, other: &Self) -> bool {
        self.groups == other.groups
    }
}

impl fmt::Debug for Pgs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.groups.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::ids::DATA_POOL;

    use super::*;
    use crate::ClusterMap;

    #[test]
    fn the_summary_of_losses_follows_each_change_of_a_group() {
        let id = PgId { pool: DATA_POOL, index: 0 };
        let mut map = ClusterMap { pgs: [(id, Pg::default())].into(), ..ClusterMap::default() };
        let summary = |map: &ClusterMap| (map.has_unchecked_loss(), map.last_loss(), map.loss_number());
        assert_eq!(summary(&map), (false, 0, 0));
        map.pgs.insert(id, Pg { forgiven: 3, loss_number: 3, ..Pg::default() });
        let unread = map.clone();
        assert_eq!(summary(&map), (true, 3, 3));
        assert_eq!(map, unread);
        map.pgs.get_mut(&id).unwrap().checked = 3;
        assert_eq!(summary(&map), (false, 3, 3));
    }
}
