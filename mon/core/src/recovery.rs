//! The copy of the map that OSDs and the database keep, and the map from which a cluster continues after the loss of
//! its mons (R58).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::ids::INO_NUMBER_BITS;
use pando_proto::{Epoch, Error, Reason, mon};
use prost::Message as _;

use crate::map::{ClusterMap, Mon};
use crate::table::Table;

/// The amount by which a recovery raises each counter. The lost mons may have handed out higher numbers than any saved
/// map shows, but not so many.
const JUMP: u64 = 1 << 32;
/// The amount by which a recovery raises the next id of an OSD, which has only 32 bits.
const OSD_ID_JUMP: u32 = 1000;

/// Key of the record with the saved map.
const MAP_KEY: Bytes = Bytes::from_static(b"map");
/// Key of the record with the epoch of the newest map that differs from the saved one only in its sessions.
const EPOCH_KEY: Bytes = Bytes::from_static(b"epoch");

/// The map that a store has saved. Most maps differ from the one before only in their sessions, and no session survives
/// a recovery. For such a map, only the epoch is written.
#[derive(Debug, Default)]
pub struct SavedMap(Option<ClusterMap>);

/// Records that have to be written in one commit.
#[derive(Debug)]
pub struct MapRecords {
    /// The keys and values.
    pub records: Vec<(Bytes, Bytes)>,
    /// More than sessions has changed. Nothing that follows from the map may become durable before these records.
    pub has_decisions: bool,
}

impl SavedMap {
    /// The keys of the records, in the order that [`decode`](Self::decode) expects.
    pub const KEYS: [Bytes; 2] = [MAP_KEY, EPOCH_KEY];

    /// Returns the records that save a map. If they cannot be written, the caller starts again with a new value.
    pub fn update(&mut self, map: &ClusterMap) -> MapRecords {
        let mut records = vec![(EPOCH_KEY, Bytes::copy_from_slice(&map.epoch.0.to_be_bytes()))];
        // The mons make a new key after a recovery, so no store needs the secret.
        let map = ClusterMap { sessions: Table::default(), token_key: None, ..map.clone() };
        let has_decisions = self.0.as_ref().is_none_or(|saved| has_decisions(&map, saved));
        if has_decisions {
            records.push((MAP_KEY, map.to_proto().encode_to_vec().into()));
            self.0 = Some(map);
        }
        MapRecords { records, has_decisions }
    }

    /// Decodes the values of [`KEYS`](Self::KEYS). `None` if no map was saved.
    ///
    /// # Errors
    /// The values are damaged.
    pub fn decode(values: &[Option<Bytes>]) -> Result<Option<ClusterMap>, Error> {
        let [Some(map), Some(epoch)] = values else { return Ok(None) };
        let epoch = u64::from_be_bytes(epoch[..].try_into().map_err(|_| damaged())?);
        Ok(Some(ClusterMap { epoch: Epoch(epoch), ..Self::decode_map(map.clone())? }))
    }

    /// Decodes the [`whole_map`](MapRecords::whole_map) of some records.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn decode_map(value: Bytes) -> Result<ClusterMap, Error> {
        let proto = mon::ClusterMap::decode(value).map_err(|_| damaged())?;
        ClusterMap::from_proto(&proto).map_err(|_| damaged())
    }
}

impl MapRecords {
    /// The encoded map, if the records have decisions. A store without records saves only this value.
    pub fn whole_map(&self) -> Option<Bytes> {
        self.records.iter().find(|(key, _)| *key == MAP_KEY).map(|(_, value)| value.clone())
    }
}

fn damaged() -> Error {
    Error::new(Reason::Corrupt, "the saved cluster map cannot be read")
}

/// True if two maps without sessions differ in more than what the beginning and the end of a session change.
fn has_decisions(map: &ClusterMap, saved: &ClusterMap) -> bool {
    // The end of a session removes entries from the lineage. Superfluous ones do no harm.
    let has_new_lineage = map.lineage.last().is_some_and(|newest| !saved.lineage.contains(newest));
    let expected = ClusterMap {
        epoch: map.epoch,
        next_client_id: map.next_client_id,
        lineage: map.lineage.clone(),
        // The tokens of all sessions end with the recovery.
        token_expiry: map.token_expiry,
        ..saved.clone()
    };
    has_new_lineage || *map != expected
}

impl ClusterMap {
    /// The map that follows this saved one after the loss of the mons. It has one mon, and begins the era `era`.
    ///
    /// No number that the lost mons have handed out is used again. All subtrees and placement groups begin new epochs and
    /// configurations, which fence all processes of before. From there on, the recovery is a restart of all daemons.
    pub fn recovered(&self, era: u64, mon_id: u64, mon: Mon) -> Self {
        // Eras need level 1. A higher level is the leader's decision, because OSDs may be older than this program (R56).
        let mut map = Self { sessions: Table::default(), feature_level: self.feature_level.max(1), ..self.clone() };
        map.begin_era(era);
        map.epoch = Epoch(map.epoch.0 + JUMP);
        map.history.recovered_at = map.epoch;
        map.mons = BTreeMap::from([(mon_id, mon)]);
        map.next_client_id += JUMP;
        map.next_subtree_id += JUMP;
        map.next_osd_id = map.next_osd_id.saturating_add(OSD_ID_JUMP);
        map.rank_incarnation_floor += JUMP;
        map.ino_grants.clear();
        map.token_key = None;
        for next in map.ino_cursors.values_mut() {
            *next = (*next + JUMP).min(1 << INO_NUMBER_BITS);
        }
        for osd in map.osds.values_mut() {
            osd.incarnation += JUMP;
        }
        for rank in map.ranks.values_mut() {
            rank.incarnation += JUMP;
        }
        // The configuration 0 means that the placement group has never had members.
        for pg in map.pgs.values_mut().filter(|pg| pg.config > 0) {
            pg.config += JUMP;
        }
        for subtree in map.subtrees.values_mut() {
            subtree.epoch = Epoch(subtree.epoch.0 + JUMP);
            subtree.since = map.epoch;
            subtree.route += JUMP;
            subtree.clear_move();
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::{ClientId, ShardId};

    use super::*;
    use crate::Session;

    #[test]
    fn r58_a_change_of_sessions_saves_only_the_epoch() {
        let mut map = ClusterMap { cluster_id: [1; 16], epoch: Epoch(5), ..ClusterMap::default() };
        let mut saved = SavedMap::default();
        let mut store = BTreeMap::new();
        let mut save = |map: &ClusterMap| {
            let MapRecords { records, has_decisions } = saved.update(map);
            store.extend(records);
            let loaded = SavedMap::decode(&SavedMap::KEYS.map(|key| store.get(&key).cloned())).unwrap().unwrap();
            assert_eq!((loaded.version(), &loaded.ino_cursors), (map.version(), &map.ino_cursors));
            has_decisions
        };
        assert!(save(&map));
        map.sessions.insert(ClientId(1), Session::default());
        map.next_client_id = 2;
        map.epoch = Epoch(6);
        assert!(!save(&map));
        map.ino_cursors.insert(ShardId(3), 100);
        map.epoch = Epoch(7);
        assert!(save(&map));
    }
}
