//! The words for a host and its daemons.

use crate::mon::{Host, HostState};
use crate::{OsdId, Rank};

impl Host {
    /// Returns the names of the daemons, such as `mon.1` and `osd.2`.
    pub fn daemon_names(&self) -> Vec<String> {
        let mons = self.mons.iter().map(|id| format!("mon.{id}"));
        let osds = self.osds.iter().map(|id| OsdId(*id).to_string());
        mons.chain(osds).chain(self.ranks.iter().map(|id| Rank(*id).to_string())).collect()
    }

    /// Returns the state as one word.
    pub fn state_word(&self) -> &'static str {
        match self.state() {
            HostState::Unspecified => "unknown",
            HostState::Up => "up",
            HostState::Degraded => "degraded",
            HostState::Down => "down",
            HostState::Draining => "draining",
            HostState::Drained => "drained",
        }
    }
}
