//! The places of the data directories of OSDs, which show when a new directory has appeared in the place of a known one
//! (R81).

use std::path::Path;

use pando_proto::OsdId;

use crate::map::{ClusterMap, Osd};

/// The host of all OSDs that were given none.
const DEFAULT_HOST: &str = "localhost";

impl Osd {
    /// Returns true if another OSD is on the same machine. Without a host name, the addresses decide.
    pub fn is_neighbour_of(&self, other: &Self) -> bool {
        let machine = |osd: &Self| osd.address.rsplit_once(':').map(|(machine, _)| machine.to_owned());
        self.host == other.host && (self.host != DEFAULT_HOST || machine(self) == machine(other))
    }

    /// Returns true if the data directory of another OSD has the same path on the same machine.
    pub fn has_place_of(&self, other: &Self) -> bool {
        !self.data_dir.is_empty() && self.data_dir == other.data_dir && self.is_neighbour_of(other)
    }

    /// Returns true if this directory lies on the file system below the mount point of an earlier one.
    pub fn is_beneath_disk_of(&self, earlier: &Self) -> bool {
        self.mount_point != earlier.mount_point && Path::new(&earlier.mount_point).starts_with(&self.mount_point)
    }
}

impl ClusterMap {
    /// Returns the OSDs whose data directory was where that of `osd` is.
    pub fn osds_in_place_of<'m>(&'m self, osd: &'m Osd) -> impl Iterator<Item = (OsdId, &'m Osd)> {
        let others = self.osds.iter().filter(|(_, other)| other.uuid != osd.uuid && other.has_place_of(osd));
        others.map(|(id, other)| (*id, other))
    }
}
