//! [`Difference`]: the changes from one map to another (R70).
//!
//! A difference consists of two partial maps, so it needs no encoding of its own. It comes from a comparison of the maps,
//! so it knows nothing about commands. The lists below name the way of each field, and each way is a module.

use std::ops::DerefMut;
use std::sync::Arc;

use pando_proto::mon;

use crate::convert::MapError;
use crate::map::ClusterMap;
use crate::snapshots::Snapshots;
use crate::table::Table;

/// The changes from one value to another. Both fields are empty or default where nothing has changed.
#[derive(Debug, Default)]
pub struct Difference<T = ClusterMap> {
    /// The parts that only the older value has.
    pub removed: T,
    /// The parts that are new, or have changed.
    pub changed: T,
}

/// Defines the way for a struct by the ways of its fields. It does not compile if a field is missing.
macro_rules! by_fields {
    ($way:ident for $type:ident { $($field:ident: $field_way:ident,)* }) => {
        mod $way {
            use super::{Difference, $type};

            pub fn compare(older: &$type, newer: &$type) -> Difference<$type> {
                $(let $field = super::$field_way::compare(&older.$field, &newer.$field);)*
                Difference {
                    removed: $type { $($field: $field.removed,)* },
                    changed: $type { $($field: $field.changed,)* },
                }
            }

            pub fn apply(value: &mut $type, removed: &$type, changed: &$type) {
                $(super::$field_way::apply(&mut value.$field, &removed.$field, &changed.$field);)*
            }
        }
    };
}

by_fields!(map_fields for ClusterMap {
    cluster_id: always,
    epoch: always,
    osds: entries,
    pools: whole,
    pgs: indexed_entries,
    ranks: entries,
    subtrees: entries,
    sessions: entries,
    next_client_id: always,
    next_subtree_id: always,
    next_osd_id: always,
    settings: whole,
    mons: whole,
    ino_cursors: entries,
    shard_bindings: entries,
    first_metadata_pgs: always,
    lineage: list,
    ino_grants: list,
    expected_osds: always,
    rank_incarnation_floor: always,
    transactions: entries,
    longer_lease: always,
    stores: whole,
    feature_level: always,
    history: whole,
    token_expiry: always,
    scrub_round: always,
    trash: whole,
    snapshots: optional_snapshots,
    access: whole,
    token_key: always,
    reduced_for: always,
});

by_fields!(snapshot_fields for Snapshots {
    last_number: always,
    by_number: indexed_entries,
    covers: entries,
    schedules: entries,
    schedule_states: entries,
    locked: whole,
    wanted_indexes: whole,
    has_ending_clones: always,
});

/// A small value, which each difference has.
mod always {
    use super::Difference;

    pub fn compare<T: Clone + Default>(_older: &T, newer: &T) -> Difference<T> {
        Difference { removed: T::default(), changed: newer.clone() }
    }

    pub fn apply<T: Clone>(value: &mut T, _removed: &T, changed: &T) {
        value.clone_from(changed);
    }
}

/// A value that seldom changes. Then the difference has both versions, because the newer one may be the default.
mod whole {
    use super::Difference;

    pub fn compare<T: Clone + Default + PartialEq>(older: &T, newer: &T) -> Difference<T> {
        if older == newer {
            Difference::default()
        } else {
            Difference { removed: older.clone(), changed: newer.clone() }
        }
    }

    pub fn apply<T: Clone + PartialEq>(value: &mut T, removed: &T, changed: &T) {
        if removed != changed {
            value.clone_from(changed);
        }
    }
}

/// A table. The difference has its removed entries, and its new and changed ones.
mod entries {
    use super::{Difference, Table};

    fn owned<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
        (key.clone(), value.clone())
    }

    pub fn compare<K: Ord + Clone, V: Clone + PartialEq>(
        older: &Table<K, V>,
        newer: &Table<K, V>,
    ) -> Difference<Table<K, V>> {
        Difference {
            removed: newer.removed_since(older).map(owned).collect(),
            changed: newer.changed_since(older).map(owned).collect(),
        }
    }

    pub fn apply<K: Ord + Clone, V: Clone>(table: &mut Table<K, V>, removed: &Table<K, V>, changed: &Table<K, V>) {
        for key in removed.keys() {
            table.remove(key);
        }
        table.extend(changed.iter().map(owned));
    }
}

/// A table with indexes, which each mutable access drops.
mod indexed_entries {
    use super::{DerefMut, Difference, Table, entries};

    pub fn compare<K: Ord + Clone, V: Clone + PartialEq, T>(older: &T, newer: &T) -> Difference<T>
    where
        T: Default + DerefMut<Target = Table<K, V>>,
    {
        let Difference { removed, changed } = entries::compare::<K, V>(older, newer);
        let mut difference = Difference::<T>::default();
        *difference.removed = removed;
        *difference.changed = changed;
        difference
    }

    pub fn apply<K: Ord + Clone, V: Clone, T: DerefMut<Target = Table<K, V>>>(table: &mut T, removed: &T, changed: &T) {
        if !removed.is_empty() || !changed.is_empty() {
            entries::apply::<K, V>(table, removed, changed);
        }
    }
}

/// A list without equal entries, which grows at its end. The difference has the removed entries, and the appended ones.
/// An entry that changes in place is removed and appended, with all after it.
mod list {
    use super::Difference;

    pub fn compare<T: Clone + PartialEq>(older: &[T], newer: &[T]) -> Difference<Vec<T>> {
        let mut appended = newer.iter().peekable();
        let removed = older.iter().filter(|entry| appended.next_if_eq(entry).is_none()).cloned().collect();
        Difference { removed, changed: appended.cloned().collect() }
    }

    pub fn apply<T: Clone + PartialEq>(list: &mut Vec<T>, removed: &[T], appended: &[T]) {
        let mut removed = removed.iter().peekable();
        list.retain(|entry| removed.next_if(|next| *next == entry).is_none());
        list.extend_from_slice(appended);
    }
}

/// The snapshots. Each side of the difference is `None` if its map has none, and both are if nothing has changed.
mod optional_snapshots {
    use super::{Arc, Difference, snapshot_fields};

    type Snapshots = Option<Arc<super::Snapshots>>;

    #[allow(clippy::ref_option, reason = "all ways have this signature")]
    pub fn compare(older: &Snapshots, newer: &Snapshots) -> Difference<Snapshots> {
        match (older, newer) {
            _ if older == newer => Difference::default(),
            (Some(older), Some(newer)) => {
                let Difference { removed, changed } = snapshot_fields::compare(older, newer);
                Difference { removed: Some(Arc::new(removed)), changed: Some(Arc::new(changed)) }
            }
            _ => Difference { removed: older.clone(), changed: newer.clone() },
        }
    }

    #[allow(clippy::ref_option, reason = "all ways have this signature")]
    pub fn apply(snapshots: &mut Snapshots, removed: &Snapshots, changed: &Snapshots) {
        match (removed, changed) {
            (None, None) => {}
            (Some(removed), Some(changed)) => {
                snapshot_fields::apply(Arc::make_mut(snapshots.get_or_insert_default()), removed, changed);
            }
            _ => snapshots.clone_from(changed),
        }
    }
}

impl Difference {
    /// Converts to the protobuf form, without the epoch of the older map.
    pub fn to_proto(&self) -> mon::MapDifference {
        mon::MapDifference {
            since_epoch: 0,
            removed: Some(self.removed.to_proto()),
            changed: Some(self.changed.to_proto()),
        }
    }
}

impl ClusterMap {
    /// Returns the changes since an older map. That is cheap if this map was made from a copy of it.
    pub fn difference_since(&self, older: &Self) -> Difference {
        map_fields::compare(older, self)
    }

    /// Returns the map that a response of a mon's stream makes of this one.
    ///
    /// # Errors
    /// The response is a difference that begins at another epoch, or the new map is invalid.
    pub fn after_response(&self, response: &mon::WatchMapResponse) -> Result<Self, MapError> {
        if let Some(difference) = &response.difference {
            return self.with_difference(difference);
        }
        let Some(changes) = &response.session_changes else { return Self::from_proto_field(response.map.as_ref()) };
        let mut map = self.clone();
        map.apply_session_changes(changes)?;
        Ok(map)
    }

    pub(crate) fn with_difference(&self, difference: &mon::MapDifference) -> Result<Self, MapError> {
        if difference.since_epoch != self.epoch.0 {
            return Err(MapError::OutOfRange { what: "first epoch of a difference", value: difference.since_epoch });
        }
        let read = |part: Option<&mon::ClusterMap>| Self::from_partial_proto(part.ok_or(MapError::Missing)?);
        let mut map = self.clone();
        map_fields::apply(&mut map, &read(difference.removed.as_ref())?, &read(difference.changed.as_ref())?);
        map.check_references_since(self)?;
        Ok(map)
    }
}
