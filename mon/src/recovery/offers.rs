//! [`Offers`]: the maps that a recovery has found, and the choice of the newest one.

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::access::Identity;
use pando_proto::ids::METADATA_POOL;
use pando_proto::ids::hex_id;
use pando_proto::{OsdId, PgId, Reason};

use crate::Error;

/// Largest number of data directories, which is that of the OSDs in a cluster.
const MAX_OFFERS: usize = 4096;

/// The maps that were found until now.
#[derive(Debug)]
pub(super) struct Offers {
    /// The cluster that is recovered. `None` until the first map arrives, unless the administrator has named it.
    cluster_id: Option<[u8; 16]>,
    /// The map in the data directory of this mon.
    own: Option<ClusterMap>,
    /// The saved map of each OSD, by the id of its data directory. Directories of older programs have none.
    saved: BTreeMap<[u8; 16], Option<ClusterMap>>,
    /// The newest map in the bucket, as an OSD has read it.
    of_bucket: Option<ClusterMap>,
    /// The URL of the bucket, if the administrator has named it.
    named_bucket: String,
    /// The credentials with which maps were handed in.
    senders: Vec<Identity>,
}

impl Offers {
    pub(super) fn new(cluster_id: Option<[u8; 16]>, own: Option<ClusterMap>, named_bucket: String) -> Self {
        Self { cluster_id, own, saved: BTreeMap::new(), of_bucket: None, named_bucket, senders: Vec::new() }
    }

    /// Notes the credential of an OSD. Returns false if it was known before.
    pub(super) fn add_sender(&mut self, sender: Identity) -> bool {
        let is_new = self.senders.len() < MAX_OFFERS && !self.senders.contains(&sender);
        if is_new {
            self.senders.push(sender);
        }
        is_new
    }

    /// Refuses to go on if any map has revoked a sender (R72). The sender's own map may be forged.
    fn check_senders(&self) -> Result<(), Error> {
        let maps = || self.saved.values().flatten().chain(&self.of_bucket).chain(&self.own);
        match self.senders.iter().find(|sender| maps().any(|map| map.access.is_revoked(sender))) {
            Some(Identity { name, serial, .. }) => Err(Error::Recovery(format!(
                "a revoked credential of {name} (serial number {serial}) has handed in a map: stop its holder, or give \
                 it a new one, and recover again"
            ))),
            None => Ok(()),
        }
    }

    /// Stores the maps that an OSD has found. Returns false if they were handed in before.
    pub(super) fn add(
        &mut self,
        uuid: [u8; 16],
        map: Option<ClusterMap>,
        of_bucket: Option<ClusterMap>,
    ) -> Result<bool, pando_proto::Error> {
        for map in map.iter().chain(&of_bucket) {
            let cluster = *self.cluster_id.get_or_insert(map.cluster_id);
            if cluster != map.cluster_id {
                let message = format!(
                    "the recovery is for cluster {}, and this OSD belongs to cluster {}: check --mons",
                    hex_id(&cluster),
                    hex_id(&map.cluster_id)
                );
                return Err(pando_proto::Error::new(Reason::WrongCluster, message));
            }
        }
        let is_new_bucket = self.of_bucket.is_none() && of_bucket.is_some();
        if is_new_bucket {
            self.of_bucket = of_bucket;
        }
        let is_new_osd = self.saved.len() < MAX_OFFERS && self.saved.insert(uuid, map).is_none();
        Ok(is_new_osd || is_new_bucket)
    }

    /// Returns the URL of the bucket while its map is still needed, and otherwise an empty text.
    pub(super) fn wanted_bucket(&self) -> String {
        let named_by_map = self.newest().ok().flatten().map(|map| &map.stores.bucket);
        let url = Some(&self.named_bucket).filter(|url| !url.is_empty()).or(named_by_map);
        url.filter(|_| self.of_bucket.is_none()).cloned().unwrap_or_default()
    }

    /// True if the missing OSDs can have nothing that the external stores lack.
    pub(super) fn can_spare_missing(&self, newest: &ClusterMap) -> bool {
        let is_unused = |id: &PgId| id.pool == METADATA_POOL && newest.stores.metadata_in_database;
        self.of_bucket.is_some() && newest.pgs.iter().all(|(id, pg)| pg.is_shared || is_unused(id))
    }

    /// Returns the map that continues those of all OSDs. `None` if no map was found yet.
    ///
    /// Errors: the maps of two OSDs are from different histories, or a revoked credential has handed in a map.
    pub(super) fn newest(&self) -> Result<Option<&ClusterMap>, Error> {
        self.check_senders()?;
        let own = self.own.as_ref().filter(|own| self.cluster_id.is_none_or(|id| id == own.cluster_id));
        let Some(newest) = self.saved.values().flatten().chain(&self.of_bucket).max_by_key(|map| map.epoch) else {
            return Ok(own);
        };
        for (uuid, map) in &self.saved {
            // An earlier recovery has already given up the maps that it did not get.
            let Some(map) = map.as_ref().filter(|map| map.epoch >= newest.history.recovered_at) else { continue };
            if !newest.continues(map.version()) {
                let osd = map.osds.iter().find(|(_, osd)| osd.uuid == *uuid);
                let name = osd.map_or_else(|| "an OSD".to_owned(), |(id, osd)| format!("{id} ({})", osd.address));
                return Err(Error::Recovery(format!(
                    "the map of {name} (epoch {}) and the newest one (epoch {}) are from different histories, because \
                     some OSDs ran with a restored mon: stop those, and recover with --accept-data-loss",
                    map.epoch, newest.epoch
                )));
            }
        }
        // The own directory may be an old backup, or that of a new cluster with the old id.
        Ok(Some(own.filter(|own| own.continues(newest.version())).unwrap_or(newest)))
    }

    /// Returns the OSDs of a map that have handed in nothing.
    pub(super) fn missing(&self, map: &ClusterMap) -> Vec<OsdId> {
        map.osds.iter().filter(|(_, osd)| !self.saved.contains_key(&osd.uuid)).map(|(id, _)| *id).collect()
    }

    /// Returns the reason why a newer map than this one may exist, if there is one.
    pub(super) fn risk(&self, newest: &ClusterMap) -> Option<String> {
        let name = |id: &OsdId| format!("{id} ({} on {})", newest.osds[id].address, newest.osds[id].host);
        let missing: Vec<String> = self.missing(newest).iter().map(name).collect();
        if !missing.is_empty() {
            return Some(format!("these OSDs may have a newer map, and have not started: {}", missing.join(", ")));
        }
        let has_saved_map = self.saved.values().any(Option::is_some) || self.of_bucket.is_some();
        (!has_saved_map).then(|| "no OSD has a saved map, and that of this mon may be old".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{History, MapVersion, Osd};
    use pando_proto::Epoch;

    use super::*;

    /// A map with two OSDs, whose era 1 ended at epoch 10.
    fn map(era: u64, epoch: u64) -> ClusterMap {
        let history = History { era, ended: vec![MapVersion { era: 1, epoch: Epoch(10) }], ..History::default() };
        let osds = [1, 2].map(|id| (OsdId(id.into()), Osd { uuid: [id; 16], ..Osd::default() })).into();
        ClusterMap { cluster_id: [9; 16], epoch: Epoch(epoch), history, osds, ..ClusterMap::default() }
    }

    #[test]
    fn r58_the_recovery_waits_for_all_osds_and_takes_the_newest_map() {
        for (own, expected) in [(map(2, 15), 30), (map(2, 35), 35), (map(3, 99), 30)] {
            let mut offers = Offers::new(None, Some(own), String::new());
            assert_eq!(offers.add([1; 16], Some(map(2, 20)), None), Ok(true));
            assert!(offers.risk(offers.newest().unwrap().unwrap()).unwrap().contains("osd.2"));
            offers.add([2; 16], Some(map(2, 30)), None).unwrap();
            let newest = offers.newest().unwrap().unwrap();
            assert_eq!((newest.epoch.0, offers.risk(newest)), (expected, None));
        }
    }

    #[test]
    fn r58_maps_of_other_clusters_and_histories_are_refused() {
        let mut offers = Offers::new(None, None, String::new());
        offers.add([1; 16], Some(map(2, 20)), None).unwrap();
        let foreign = ClusterMap { cluster_id: [8; 16], ..map(2, 50) };
        assert_eq!(offers.add([3; 16], Some(foreign), None).unwrap_err().reason, Reason::WrongCluster);
        offers.add([2; 16], Some(map(3, 30)), None).unwrap();
        assert!(offers.newest().unwrap_err().to_string().contains("osd.1"));
    }

    #[test]
    fn r72_a_map_from_a_revoked_credential_stops_the_recovery() {
        let map = |epoch| ClusterMap { cluster_id: [1; 16], epoch: pando_proto::Epoch(epoch), ..Default::default() };
        let mut offers = Offers::new(None, None, String::new());
        offers.add_sender(Identity { name: "osd.1".into(), serial: "a".into(), ..Identity::default() });
        offers.add([1; 16], Some(map(9)), None).unwrap();
        assert!(offers.newest().is_ok());
        let mut older = map(5);
        std::sync::Arc::make_mut(&mut older.access).revoked_serials.insert("a".into());
        offers.add([2; 16], Some(older), None).unwrap();
        assert!(offers.newest().unwrap_err().to_string().contains("a revoked credential of osd.1"));
    }
}
