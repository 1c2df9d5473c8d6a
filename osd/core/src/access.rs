//! Sessions and tokens that may use objects, by the cluster map (R22, R54, R55).

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::{ClientId, Epoch, Error, Reason};
use smart_default::SmartDefault;

/// The permission with which a session changes an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, SmartDefault)]
pub enum ObjectToken {
    /// A rank has issued the token under the map with this epoch.
    Issued(Epoch),
    /// The request has no token, because it is a purge of a rank, or comes from a client of an older release.
    #[default]
    Missing {
        /// The epoch of the sender's map.
        map_epoch: Epoch,
    },
}

/// The sessions of a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// The epoch of the map.
    pub epoch: Epoch,
    /// The sessions that have not ended.
    pub live: BTreeSet<ClientId>,
    /// The client id that the next session will get.
    pub next_client_id: u64,
    /// The oldest token with which a session may still write, for the sessions that were fenced (R54).
    pub fences: BTreeMap<ClientId, Epoch>,
    /// Tokens below this epoch have expired (R55).
    pub oldest_token: Epoch,
    /// A tombstone whose [`sessions_before`](crate::ObjectHeader::sessions_before) is at most this number would refuse
    /// only requests with expired tokens.
    pub covered_tombstones: u64,
}

impl Sessions {
    /// Checks that a session has not ended.
    pub fn check_live(&self, session: ClientId) -> Result<(), Error> {
        if self.live.contains(&session) {
            return Ok(());
        }
        Err(Error::new(Reason::StaleSession, format!("session {session} was closed or evicted")))
    }

    /// Checks that a session may read with the token of this epoch.
    pub fn check_read(&self, session: ClientId, token: Epoch) -> Result<(), Error> {
        self.check_live(session)?;
        self.check_expiry(token)
    }

    /// Checks that a live session may write with a token.
    pub(crate) fn check_write(&self, session: ClientId, token: ObjectToken) -> Result<(), Error> {
        let epoch = match token {
            ObjectToken::Issued(epoch) => {
                self.check_expiry(epoch)?;
                epoch
            }
            // Such a request cannot expire, so its session keeps the tombstones.
            ObjectToken::Missing { map_epoch } => map_epoch,
        };
        match self.fences.get(&session) {
            Some(fence) if epoch < *fence => {
                let message = format!("session {session} has lost leases since it started this write: get a new token");
                Err(Error::new(Reason::StaleEpoch, message).with_epoch(fence.0))
            }
            _ => Ok(()),
        }
    }

    fn check_expiry(&self, token: Epoch) -> Result<(), Error> {
        if token >= self.oldest_token {
            return Ok(());
        }
        let message = format!("the token of map {token} has expired: fetch the layout of the file again");
        Err(Error::new(Reason::StaleEpoch, message).with_epoch(self.oldest_token.0))
    }

    /// Returns the highest [`sessions_before`](crate::ObjectHeader::sessions_before) of a tombstone that may be
    /// deleted: all older sessions have ended, or their tokens of that time have expired.
    pub(crate) fn expired_tombstones(&self) -> u64 {
        let oldest_session = self.live.first().map_or(self.next_client_id, |client| client.0);
        oldest_session.max(self.covered_tombstones)
    }
}
