//! Subscriptions of the actors to the keep-alives of sessions (R9, R19).

use pando_proto::{ClientId, SubtreeId};

use super::Sessions;

/// Subtrees that a keep-alive concerns.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct KeepAliveTargets {
    /// Subtrees whose actors have requests of the session, and do not know yet which answers it has confirmed.
    pub outdated: Vec<SubtreeId>,
    /// Subtrees that wait until the session has registered its handles. The reply to the keep-alive names them.
    pub awaited: Vec<SubtreeId>,
}

impl Sessions {
    /// Records that the session has the answers to all its requests below `lowest`, in all subtrees (R9). Only actors
    /// that have a table of the session's requests need the new value at once.
    pub fn confirm(&self, client: ClientId, lowest: u64) -> KeepAliveTargets {
        let mut sessions = self.0.lock();
        let state = sessions.entry(client).or_default();
        state.lowest = state.lowest.max(lowest);
        let lowest = state.lowest;
        let mut outdated = Vec::new();
        for (subtree, sent) in &mut state.remembered {
            if *sent < lowest {
                *sent = lowest;
                outdated.push(*subtree);
            }
        }
        KeepAliveTargets { outdated, awaited: state.awaited.iter().copied().collect() }
    }

    /// Returns the number of subtrees that have a table of the session's requests.
    pub fn tables_of(&self, client: ClientId) -> usize {
        self.0.lock().get(&client).map_or(0, |state| state.remembered.len())
    }
}

/// Subscriptions of the actor of one subtree. Dropping them ends all.
pub(crate) struct SessionSubscriptions {
    sessions: Sessions,
    subtree: SubtreeId,
}

impl SessionSubscriptions {
    /// Begins without any subscription.
    pub fn new(sessions: Sessions, subtree: SubtreeId) -> Self {
        Self { sessions, subtree }
    }

    /// Returns the number below which the session has all answers.
    pub fn lowest(&self, client: ClientId) -> u64 {
        self.sessions.0.lock().get(&client).map_or(0, |state| state.lowest)
    }

    /// Subscribes to the keep-alives of a session, because the actor has a table of its requests.
    pub fn remembers(&self, client: ClientId) {
        self.sessions.0.lock().entry(client).or_default().remembered.insert(self.subtree, 0);
    }

    /// Ends the subscription to a session whose table was removed.
    pub fn forgets(&self, client: ClientId) {
        if let Some(state) = self.sessions.0.lock().get_mut(&client) {
            state.remembered.remove(&self.subtree);
        }
    }

    /// Records that the subtree waits until these sessions have registered their handles, and asks them for that (R19).
    pub fn awaits(&self, clients: impl Iterator<Item = ClientId>) {
        let mut sessions = self.sessions.0.lock();
        for client in clients {
            let state = sessions.entry(client).or_default();
            state.awaited.insert(self.subtree);
            if let Some(stream) = state.stream.upgrade() {
                stream.ask_for_handles(self.subtree);
            }
        }
    }

    /// Records that a session has registered its handles, or has ended.
    pub fn awaits_no_more(&self, client: ClientId) {
        if let Some(state) = self.sessions.0.lock().get_mut(&client) {
            state.awaited.remove(&self.subtree);
        }
    }
}

impl Drop for SessionSubscriptions {
    fn drop(&mut self) {
        for state in self.sessions.0.lock().values_mut() {
            state.remembered.remove(&self.subtree);
            state.awaited.remove(&self.subtree);
        }
    }
}
