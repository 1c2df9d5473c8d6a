//! Timer of the leader for the periods after which object tokens expire (R55).

use std::time::Duration;

use pando_cluster_map::{BeginTokenPeriod, ClusterMap, Command, settings};
use pando_proto::Epoch;

/// Measures the length of the current period. A period that is too long only delays the deletion of tombstones.
#[derive(Default)]
pub(crate) struct TokenPeriods {
    /// The first epoch of the current period, and the time when this mon first saw it, or last proposed its end.
    current: Option<(Epoch, Duration)>,
}

impl TokenPeriods {
    /// Returns the command that begins the next period, if that is due. The leader calls this on each tick.
    pub(crate) fn due_command(&mut self, now: Duration, map: &ClusterMap) -> Option<Command> {
        let period = map.token_expiry.current.epoch;
        self.current.take_if(|(known, _)| *known != period);
        let (_, since) = self.current.get_or_insert((period, now));
        let lifetime = Duration::from_millis(map.setting_u64(settings::TOKEN_LIFETIME_MILLIS));
        if now.saturating_sub(*since) < lifetime {
            return None;
        }
        *since = now;
        Some(Command::BeginTokenPeriod(BeginTokenPeriod { after: period.0 }))
    }
}
