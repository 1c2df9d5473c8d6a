//! A second map, which saves a copy of all sessions for each session that begins or ends (R70).
//!
//! Services read the newest map, so the node cannot change it in place. But they have let go of the map before it. The
//! node brings that one up to date, which needs only the sessions that differ, and changes it instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_proto::ClientId;

/// See the [module](self).
#[derive(Default)]
pub(super) struct SpareMap {
    /// An earlier map. It differs from the present one only in `changed`.
    earlier: Option<Arc<ClusterMap>>,
    changed: BTreeSet<ClientId>,
}

impl SpareMap {
    /// Returns the map for a change. Its other owners keep the map as it is.
    pub fn make_mut<'m>(&mut self, map: &'m mut Arc<ClusterMap>) -> &'m mut ClusterMap {
        if Arc::get_mut(map).is_none() {
            let changed = std::mem::take(&mut self.changed);
            let earlier = self.earlier.replace(Arc::clone(map));
            if let Some(mut spare) = earlier.and_then(Arc::into_inner)
                && spare.apply_session_changes(&map.session_changes(spare.epoch, &changed)).is_ok()
            {
                debug_assert_eq!(spare, **map, "R70: the maps differ only in the changed sessions");
                *map = Arc::new(spare);
            }
        }
        Arc::make_mut(map)
    }

    /// Notes that these sessions have changed.
    pub fn note_sessions(&mut self, clients: &[ClientId]) {
        self.changed.extend(clients);
    }

    /// Notes that other parts of the map have changed.
    pub fn discard(&mut self) {
        self.earlier = None;
    }
}
