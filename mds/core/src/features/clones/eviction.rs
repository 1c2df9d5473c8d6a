//! The bases of branches that a job may end early, to make room (R179).

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::CloneState;
use pando_proto::mon::Snapshot;
use pando_proto::{ClientId, Errno, Error, SubtreeId};

use super::{RENEWAL_MARGIN_DIVISOR, after_seconds};

/// Refuses the eviction of a subtree while a job or a promotion uses it, or if somebody has given it a setting or a snapshot.
///
/// # Errors
/// EBUSY.
pub fn check_unused(map: &ClusterMap, subtree: SubtreeId) -> Result<(), Error> {
    let is_used = |snapshot: &Snapshot| {
        snapshot.holder != 0 || snapshot.users.iter().any(|user| map.session_is_live(ClientId(user.session)))
    };
    if map.snapshots_of(subtree).any(is_used) {
        return Err(Error::explained(Errno::EBUSY, "a job uses this base".to_owned()));
    }
    map.check_fixed_only_by_jobs(subtree)
}

/// Finds the uses of clones in a map.
pub(super) struct Uses<'a> {
    map: &'a ClusterMap,
    /// The subtrees by their paths, each with a slash at its end.
    by_path: BTreeMap<Vec<u8>, SubtreeId>,
}

impl<'a> Uses<'a> {
    pub fn of(map: &'a ClusterMap) -> Self {
        Self { map, by_path: map.subtrees.keys().map(|id| ([&map.path_of(*id)[..], b"/"].concat(), *id)).collect() }
    }

    /// Returns the last known start of a job in a clone that gives way and is not in use. One whose removal has begun comes
    /// before all others.
    pub fn last_start(&self, path: &[u8], state: &CloneState) -> Option<i64> {
        let map = self.map;
        let end = state.end.as_ref().filter(|end| end.gives_way)?;
        if end.has_come {
            return Some(i64::MIN);
        }
        let top = [path, b"/"].concat();
        let mut inside = self.by_path.range(top.clone()..).take_while(|(below, _)| below.starts_with(&top));
        let path = String::from_utf8_lossy(path);
        if inside.any(|(_, id)| check_unused(map, *id).is_err())
            || map.sessions.values().any(|it| it.has_mounted(&path))
        {
            return None;
        }
        // A renewal within the margin changes nothing, but the first job after each promotion takes a snapshot.
        let renewed = end.at.saturating_sub(after_seconds(0, end.seconds + end.seconds / RENEWAL_MARGIN_DIVISOR));
        let newest = self.by_path.get(&top).and_then(|own| map.snapshots_for_jobs(*own).next_back());
        Some(newest.map_or(renewed, |snapshot| renewed.max(snapshot.created)))
    }
}
