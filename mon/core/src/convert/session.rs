//! Conversion of sessions.

use pando_proto::{ClientId, Epoch, Rank, mon};

use super::{MapError, bad_state};
use crate::map::{Session, rank_in_description};

impl Session {
    pub(crate) fn to_proto(&self, id: ClientId) -> mon::Session {
        mon::Session {
            client_id: id.0,
            description: self.description.clone(),
            since_epoch: self.since.0,
            nonce: self.nonce.clone().into(),
            kind: if self.is_of_rank() { mon::SessionKind::Rank } else { mon::SessionKind::Client }.into(),
            rank: self.rank.map_or(0, |rank| rank.0),
            without_handles: self.without_handles,
            feature_level: self.feature_level,
            fenced_at: self.fenced_at.0,
            identity: self.identity.clone(),
            credential_expires: self.credential_expires,
            credential_due: self.credential_due,
            address: self.address.clone(),
            mounted_path: self.mounted_path.clone().into(),
        }
    }

    pub(crate) fn from_proto(proto: &mon::Session) -> Result<Self, MapError> {
        Ok(Self {
            description: proto.description.clone(),
            since: Epoch(proto.since_epoch),
            nonce: proto.nonce.to_vec(),
            rank: match mon::SessionKind::try_from(proto.kind) {
                Ok(mon::SessionKind::Rank) => Some(Rank(proto.rank)),
                Ok(mon::SessionKind::Client) => None,
                Ok(mon::SessionKind::Unspecified) => rank_in_description(&proto.description),
                Err(_) => return Err(bad_state("session kind", proto.kind)),
            },
            without_handles: proto.without_handles,
            feature_level: proto.feature_level,
            fenced_at: Epoch(proto.fenced_at),
            identity: proto.identity.clone(),
            credential_expires: proto.credential_expires,
            credential_due: proto.credential_due,
            address: proto.address.clone(),
            mounted_path: proto.mounted_path.to_vec(),
        })
    }
}
