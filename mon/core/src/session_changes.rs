//! Differences between maps that differ only in their sessions (R70).

use std::collections::BTreeSet;

use pando_proto::mon::SessionChanges;
use pando_proto::{ClientId, Epoch};

use crate::command::{Command, CommandValue};
use crate::convert::MapError;
use crate::map::{ClusterMap, Session};

impl Command {
    /// Returns the sessions that the command has changed with this result, if it is a command for sessions. Such a
    /// command changes nothing else, except that the end of a session may shorten the lineage.
    pub fn changed_sessions(&self, value: CommandValue) -> Option<Vec<ClientId>> {
        match (self, value) {
            (Self::RegisterClient(_), CommandValue::Client(client)) => Some(vec![client]),
            (Self::EndSession(end), _) => Some(vec![ClientId(end.client_id)]),
            (Self::EndSessions(end), _) => Some(end.client_ids.iter().copied().map(ClientId).collect()),
            (Self::FenceSession(fence), _) => Some(vec![ClientId(fence.client_id)]),
            _ => None,
        }
    }
}

impl ClusterMap {
    /// Returns the difference to the map of the epoch `since`. Only these sessions may have changed since then.
    pub fn session_changes(&self, since: Epoch, clients: &BTreeSet<ClientId>) -> SessionChanges {
        let mut changes = SessionChanges {
            since_epoch: since.0,
            epoch: self.epoch.0,
            next_client_id: self.next_client_id,
            ..SessionChanges::default()
        };
        for client in clients {
            match self.sessions.get(client) {
                Some(session) => changes.changed.push(session.to_proto(*client)),
                None => changes.ended.push(client.0),
            }
        }
        changes
    }

    /// Turns this map into the newer one of a difference.
    ///
    /// # Errors
    /// The difference begins at another epoch, or has an invalid session. The map must not be used then.
    pub fn apply_session_changes(&mut self, changes: &SessionChanges) -> Result<(), MapError> {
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
