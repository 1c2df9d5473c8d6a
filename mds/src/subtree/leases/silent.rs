//! Sessions whose leases have ended by time. They may have files open for which the rank has no handles (R33).

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::ClientId;

/// The sessions, each with the ids of the recalls that it has not answered. `None` stands for all its leases.
#[derive(Default)]
pub(super) struct SilentHolders(BTreeMap<ClientId, BTreeSet<Option<u64>>>);

impl SilentHolders {
    pub fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.0.keys().copied()
    }

    /// Notes that the leases of a recall have ended without an answer, or all leases of the session.
    pub fn add(&mut self, client: ClientId, recall: Option<u64>) {
        self.0.entry(client).or_default().insert(recall);
    }

    /// Notes the late answer to a recall. Returns true if that was the last one that the session owed.
    pub fn answer(&mut self, client: ClientId, recall: u64) -> bool {
        let Some(recalls) = self.0.get_mut(&client) else { return false };
        recalls.remove(&Some(recall));
        recalls.is_empty() && self.remove(client)
    }

    /// Forgets a session that has registered all its open files, or has ended. Returns false if it was not silent.
    pub fn remove(&mut self, client: ClientId) -> bool {
        self.0.remove(&client).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ClientId = ClientId(1);

    #[test]
    fn a_session_is_silent_until_it_has_answered_each_recall() {
        let mut silent = SilentHolders::default();
        silent.add(A, Some(1));
        silent.add(A, Some(2));
        assert_eq!([2, 3, 1].map(|recall| silent.answer(A, recall)), [false, false, true]);
        assert_eq!(silent.clients().count(), 0);

        silent.add(A, None);
        assert!(!silent.answer(A, 1));
        assert!(silent.remove(A));
    }
}
