//! The owners of sessions, and the part of the map that the role `client` may see (R73).

use std::sync::Arc;

use pando_proto::access::{AccessList, Principal};
use pando_proto::{ClientId, Error, mon};

use crate::map::ClusterMap;

impl AsRef<Arc<AccessList>> for ClusterMap {
    fn as_ref(&self) -> &Arc<AccessList> {
        &self.access
    }
}

impl ClusterMap {
    /// Refuses a caller that names the session of another identity. The map must be new enough to have the session.
    ///
    /// # Errors
    /// The session belongs to another identity.
    pub fn check_owner(&self, client: ClientId, caller: Option<&Principal>) -> Result<(), Error> {
        match (self.sessions.get(&client), caller) {
            (Some(session), Some(caller)) if session.identity != caller.session_identity() => {
                Err(Error::not_permitted(format!("{client} is no session of {}: register a session", caller.name)))
            }
            _ => Ok(()),
        }
    }

    /// Returns the map for the role `client`, before [`hide_details`]: the part that all clients need, and all sessions.
    pub fn client_part(&self) -> Self {
        let shared = self.shared_part();
        // By this mark, a daemon that still runs without a credential sees that the map is not whole.
        let access = Arc::new(AccessList { is_secured: true, ..AccessList::clone(&shared.access) });
        let sessions = self.sessions.clone();
        Self { epoch: self.epoch, next_client_id: self.next_client_id, sessions, access, ..shared }
    }

    /// Returns the map for the role `client`: the part that all clients need, and the ids of all sessions.
    pub fn to_client_proto(&self) -> mon::ClusterMap {
        let mut map = self.client_part().to_proto();
        hide_details(&mut map.sessions);
        map
    }
}

/// Removes everything from sessions that the role `client` may not see. Anonymous sessions stay whole, because released
/// clients read their nonces from the map.
pub fn hide_details(sessions: &mut [mon::Session]) {
    for session in sessions.iter_mut().filter(|session| !session.identity.is_empty()) {
        let mon::Session { client_id, since_epoch, kind, rank, without_handles, feature_level, fenced_at, .. } =
            *session;
        let hidden = mon::Session::default();
        *session =
            mon::Session { client_id, since_epoch, kind, rank, without_handles, feature_level, fenced_at, ..hidden };
    }
}
