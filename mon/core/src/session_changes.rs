//! Differences between maps that differ only in their sessions, which are all that release 0.6 knows (R70).

use pando_proto::mon::SessionChanges;
use pando_proto::{ClientId, Epoch};

use crate::convert::MapError;
use crate::map::{ClusterMap, Session};

impl ClusterMap {
    /// Returns the difference to an older map, unless more than the sessions has changed.
    pub fn session_changes(&self, older: &Self) -> Option<SessionChanges> {
        let sessions = self.sessions.clone();
        let expected = Self { epoch: self.epoch, next_client_id: self.next_client_id, sessions, ..older.clone() };
        (*self == expected).then(|| SessionChanges {
            since_epoch: older.epoch.0,
            epoch: self.epoch.0,
            next_client_id: self.next_client_id,
            changed: self.sessions.changed_since(&older.sessions).map(|(id, session)| session.to_proto(*id)).collect(),
            ended: self.sessions.removed_since(&older.sessions).map(|(id, _)| id.0).collect(),
        })
    }

    /// Turns this map into the newer one of a difference.
    ///
    /// # Errors
    /// The difference begins at another epoch, or has an invalid session. The map must not be used then.
    pub(crate) fn apply_session_changes(&mut self, changes: &SessionChanges) -> Result<(), MapError> {
        if changes.since_epoch != self.epoch.0 {
            return Err(MapError::OutOfRange { what: "first epoch of session changes", value: changes.since_epoch });
        }
        for session in &changes.changed {
            self.sessions.insert(ClientId(session.client_id), Session::from_proto(session)?);
        }
        for client in &changes.ended {
            self.sessions.remove(&ClientId(*client));
        }
        self.epoch = Epoch(changes.epoch);
        self.next_client_id = changes.next_client_id;
        Ok(())
    }
}
