//! Placement groups of the metadata pool that have no space, as far as this rank knows.
//!
//! R7: when the pool refuses a batch, later batches already depend on it, and the subtree must be opened again. So a
//! rank remembers which placement groups are full, and refuses new writes to them before these change the state in
//! memory. I9: changes that delete something are sent all the same.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::PgId;

/// A placement group counts as full for so long. Then the next change tries again, because nobody reports free space.
const ENOSPC_TTL: Duration = Duration::from_secs(1);
/// Time without client leases after a placement group was full (R42).
const NO_LEASES_TIME: Duration = Duration::from_secs(30);

/// Full placement groups. All subtrees of a rank share them, and they survive the actors. There is at most one entry
/// for each placement group.
#[derive(Default)]
pub(crate) struct FullPgs(RefCell<BTreeMap<PgId, Duration>>);

impl FullPgs {
    /// Records that a placement group refused a batch for lack of space.
    pub fn mark_full(&self, pg: PgId, now: Duration) {
        self.0.borrow_mut().insert(pg, now);
    }

    /// Returns true if no placement group has refused a batch, which is the usual case.
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns true if a placement group was full so recently that clients should get no leases.
    pub fn was_any_full(&self, now: Duration) -> bool {
        self.0.borrow().values().any(|at| now.saturating_sub(*at) < NO_LEASES_TIME)
    }

    /// Returns true if the placement group would probably refuse a change for lack of space.
    pub fn is_full(&self, pg: PgId, now: Duration) -> bool {
        self.0.borrow().get(&pg).is_some_and(|at| now.saturating_sub(*at) < ENOSPC_TTL)
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::ids::METADATA_POOL;

    use super::*;

    #[test]
    fn i9_a_placement_group_counts_as_full_for_a_limited_time() {
        let full = FullPgs::default();
        let [one, other] = [0, 1].map(|index| PgId { pool: METADATA_POOL, index });
        let at = Duration::from_secs(9);
        assert!(!full.is_full(one, at));
        full.mark_full(one, at);
        assert!(full.is_full(one, at) && !full.is_full(other, at));
        assert!(!full.is_full(one, at + ENOSPC_TTL));
        full.mark_full(one, at + ENOSPC_TTL);
        assert!(full.is_full(one, at + ENOSPC_TTL));
    }
}
