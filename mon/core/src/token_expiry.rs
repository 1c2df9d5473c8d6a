//! Expiry of object tokens, which lets OSDs delete tombstones while older sessions live (R55).
//!
//! Tokens use no clock. Instead, the leader of the mons ends a *period* at regular times, and a token expires at the
//! end of the period after its own. A token names its time by a map epoch, and a tombstone by the next client id. So
//! the begin of a period raises and records both numbers.

use pando_proto::{Epoch, mon};

use crate::map::ClusterMap;

/// The moment at which a period began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeriodStart {
    /// The epoch of the first map of the period.
    pub epoch: Epoch,
    /// The next client id of the last map before the period. All later maps have a higher one.
    pub next_client_id: u64,
}

/// The two periods whose tokens are valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenExpiry {
    /// The period before the current one.
    pub previous: PeriodStart,
    /// The period in which ranks issue tokens now.
    pub current: PeriodStart,
}

impl TokenExpiry {
    /// Tokens below this epoch have expired.
    pub fn oldest_token(&self) -> Epoch {
        self.previous.epoch
    }

    pub(crate) fn to_proto(self) -> Option<mon::TokenExpiry> {
        (self != Self::default()).then_some(mon::TokenExpiry {
            previous_epoch: self.previous.epoch.0,
            previous_next_client_id: self.previous.next_client_id,
            current_epoch: self.current.epoch.0,
            current_next_client_id: self.current.next_client_id,
        })
    }

    pub(crate) fn from_proto(proto: mon::TokenExpiry) -> Self {
        Self {
            previous: PeriodStart { epoch: Epoch(proto.previous_epoch), next_client_id: proto.previous_next_client_id },
            current: PeriodStart { epoch: Epoch(proto.current_epoch), next_client_id: proto.current_next_client_id },
        }
    }
}

impl ClusterMap {
    /// Tokens below this epoch have expired, by their period or with their key (R76).
    pub fn oldest_token(&self) -> Epoch {
        let key_since = self.token_key.as_ref().map_or(0, |key| key.since_epoch);
        self.token_expiry.oldest_token().max(Epoch(key_since))
    }

    /// Returns a next client id. A tombstone that was written under a map with at most this id refuses only requests
    /// whose tokens have expired.
    pub fn covered_tombstones(&self) -> u64 {
        self.token_expiry.previous.next_client_id
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::{ClientId, Rank};

    use super::*;
    use crate::{BeginTokenPeriod, Command, FEATURE_LEVEL, Session};

    fn begin_period(map: &mut ClusterMap) {
        let command = Command::BeginTokenPeriod(BeginTokenPeriod { after: map.token_expiry.current.epoch.0 });
        let epoch = map.apply(&command).unwrap().epoch;
        assert_eq!(map.apply(&command).unwrap().epoch, epoch, "a second copy changes nothing");
    }

    /// Returns a map with the session of a rank and that of an updated client.
    fn map() -> ClusterMap {
        let rank = Session { rank: Some(Rank(0)), ..Session::default() };
        let client = Session { feature_level: FEATURE_LEVEL, ..Session::default() };
        ClusterMap {
            cluster_id: [1; 16],
            epoch: Epoch(5),
            feature_level: FEATURE_LEVEL,
            sessions: [(ClientId(1), rank), (ClientId(2), client)].into(),
            next_client_id: 3,
            ..ClusterMap::default()
        }
    }

    #[test]
    fn r55_a_tombstone_is_covered_exactly_when_the_tokens_of_its_time_have_expired() {
        let mut map = map();
        let mut periods = Vec::new();
        for _ in 0..4 {
            periods.push((map.epoch, map.next_client_id));
            begin_period(&mut map);
            for (age, (token, tombstone)) in periods.iter().rev().enumerate() {
                assert_eq!(*token < map.token_expiry.oldest_token(), age > 0);
                assert_eq!(*tombstone <= map.covered_tombstones(), age > 0);
            }
        }
        assert_eq!(map.token_expiry.to_proto().map(TokenExpiry::from_proto), Some(map.token_expiry));
    }
}
