//! Conversion of OSDs.

use bytes::Bytes;
use pando_proto::{OsdId, mon};

use super::{MapError, bad_state, id16};
use crate::map::Osd;

impl Osd {
    /// Converts to the protobuf form.
    pub fn to_proto(&self, id: OsdId) -> mon::Osd {
        let state = if self.up { mon::OsdState::Up } else { mon::OsdState::Down };
        mon::Osd {
            id: id.0,
            uuid: Bytes::copy_from_slice(&self.uuid),
            address: self.address.clone(),
            host: self.host.clone(),
            weight: self.weight,
            state: state.into(),
            incarnation: self.incarnation,
            boot_id: self.boot_id.clone().into(),
            total_bytes: self.total_bytes,
            used_bytes: self.used_bytes,
            draining: self.draining,
            is_avoided: self.is_avoided,
            data_dir: self.data_dir.clone(),
            mount_point: self.mount_point.clone(),
            holds: self.holds.into(),
            ..mon::Osd::default()
        }
    }

    pub(super) fn from_proto(proto: &mon::Osd) -> Result<Self, MapError> {
        Ok(Self {
            uuid: id16("OSD uuid", &proto.uuid)?,
            address: proto.address.clone(),
            host: proto.host.clone(),
            weight: proto.weight,
            up: match proto.state() {
                mon::OsdState::Up => true,
                mon::OsdState::Down => false,
                mon::OsdState::Unspecified => return Err(bad_state("OSD state", proto.state)),
            },
            incarnation: proto.incarnation,
            boot_id: proto.boot_id.to_vec(),
            total_bytes: proto.total_bytes,
            used_bytes: proto.used_bytes,
            draining: proto.draining,
            is_avoided: proto.is_avoided,
            data_dir: proto.data_dir.clone(),
            mount_point: proto.mount_point.clone(),
            holds: proto.holds(),
        })
    }
}
