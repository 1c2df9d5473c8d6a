//! Leases of all daemons, as the leader knows them (R13). They are in memory only. A new leader assumes that each
//! daemon got a full lease at the moment of the election. If longer leases may still be held, the map says so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_cluster_map::{
    ClusterMap, Command, DaemonState, ForgetLongerLease, PreviousLeaseLength, RankDown, placement, settings,
};
use pando_mon_client::Daemon;
use pando_proto::mon::{DiskUsage, StoreReport};
use pando_proto::{OsdId, Rank};

/// Largest difference in speed between the clocks of two machines, in percent.
const DRIFT_PERCENT: u32 = 5;
/// Safety margin for the time between a look at the clock and its effect.
const LEASE_MARGIN: Duration = Duration::from_millis(100);
/// Pause before the command that forgets a previous lease length is proposed again.
const FORGET_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A lease that a daemon may hold.
#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The arrival of the heartbeat. The holder counts from the time when it sent the heartbeat, which is earlier.
    from: Duration,
    length: Duration,
}

impl Grant {
    /// The time when the holder has certainly stopped.
    fn expires_at(self) -> Duration {
        self.from + self.length + self.length * DRIFT_PERCENT / 100 + LEASE_MARGIN
    }
}

/// The longer lease length that was valid before `lease_millis` was lowered.
#[derive(Clone, Copy, Debug)]
struct PreviousLength {
    /// The record in the map.
    record: PreviousLeaseLength,
    /// A lease of that length, granted when this mon learnt of the change. All real leases of that length began
    /// earlier, because the leader of that time was the first to apply the change.
    grant: Grant,
    /// The time when this mon last proposed to forget the record.
    proposed_at: Option<Duration>,
}

/// The leases of all daemons. All times are boottime.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The time from which daemons without a known lease are assumed to hold one.
    elected_at: Duration,
    /// The last lease of each daemon.
    grants: BTreeMap<Daemon, Grant>,
    /// Daemons that get no lease, because a command is under way that assumes the end of their lease.
    frozen: BTreeSet<Daemon>,
    /// The disk usage that each OSD has reported.
    disks: BTreeMap<OsdId, DiskUsage>,
    /// The last report of each daemon about its external store.
    pub(crate) stores: BTreeMap<Daemon, StoreReport>,
    /// The time since when an OSD is down, as this leader knows it.
    down_since: BTreeMap<OsdId, Duration>,
    /// The previous lease length, while leases of that length may still be held.
    previous_length: Option<PreviousLength>,
    /// The time of the last tick. A long gap shows that this process was paused.
    last_tick: Duration,
}

/// The length of a new lease.
fn length(map: &ClusterMap) -> Duration {
    Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS))
}

impl Leases {
    /// Begins a term of this mon as the leader. Commands of earlier leaders are in the log before the first entry of
    /// this term, so nothing is frozen.
    pub(crate) fn on_elected(&mut self, now: Duration) {
        self.frozen.clear();
        self.down_since.clear();
        self.assume_full_leases(now);
    }

    /// Assumes that each daemon has just got a full lease.
    fn assume_full_leases(&mut self, now: Duration) {
        self.elected_at = now;
        self.grants.clear();
        self.last_tick = now;
    }

    /// Looks for a change of the previous lease length. The node calls this for each map, also while another mon leads,
    /// so that the waiting time begins early.
    pub(crate) fn observe_map(&mut self, map: &ClusterMap, now: Duration) {
        if map.longer_lease == self.previous_length.map(|previous_length| previous_length.record) {
            return;
        }
        self.previous_length = map.longer_lease.map(|record| {
            let grant = Grant { from: now, length: Duration::from_millis(record.millis) };
            PreviousLength { record, grant, proposed_at: None }
        });
    }

    /// Returns the command that forgets the previous lease length, when no lease of that length can be held any more.
    /// The leader calls this on each tick.
    pub(crate) fn forget_previous_length(&mut self, now: Duration) -> Option<Command> {
        let previous_length = self.previous_length.as_mut()?;
        let waits = previous_length.proposed_at.is_some_and(|before| now.saturating_sub(before) < FORGET_RETRY_DELAY);
        if waits || previous_length.grant.expires_at() > now {
            return None;
        }
        previous_length.proposed_at = Some(now);
        Some(Command::ForgetLongerLease(ForgetLongerLease { since: previous_length.record.since.0 }))
    }

    /// The lease that a daemon may hold: the last known one, or a full lease since the election.
    fn grant_of(&self, daemon: Daemon, map: &ClusterMap) -> Grant {
        self.grants.get(&daemon).copied().unwrap_or_else(|| {
            let full = Grant { from: self.elected_at, length: length(map) };
            let previous_grant = self.previous_length.map(|previous_length| previous_length.grant);
            let previous_length = previous_grant.filter(|grant| grant.expires_at() > full.expires_at());
            previous_length.unwrap_or(full)
        })
    }

    /// Grants a lease for a heartbeat that arrived at `from`. Returns its length.
    pub(crate) fn grant(&mut self, daemon: Daemon, from: Duration, map: &ClusterMap) -> Duration {
        let new = Grant { from, length: length(map) };
        let old = self.grant_of(daemon, map);
        // A new, shorter lease does not end a longer one that the daemon already holds.
        let lasting = if new.expires_at() >= old.expires_at() { new } else { old };
        self.grants.insert(daemon, lasting);
        new.length
    }

    /// Returns how long a daemon may still hold its lease. `None` if the lease has certainly ended.
    pub(crate) fn remaining(&self, daemon: Daemon, now: Duration, map: &ClusterMap) -> Option<Duration> {
        self.grant_of(daemon, map).expires_at().checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Stops leases for a daemon while a command is under way that assumes the end of its lease.
    pub(crate) fn freeze(&mut self, daemon: Daemon) {
        self.frozen.insert(daemon);
    }

    /// Allows leases for a daemon again.
    pub(crate) fn thaw(&mut self, daemon: Daemon) {
        self.frozen.remove(&daemon);
    }

    pub(crate) fn is_frozen(&self, daemon: Daemon) -> bool {
        self.frozen.contains(&daemon)
    }

    pub(crate) fn report_disk(&mut self, osd: OsdId, disk: DiskUsage) {
        self.disks.insert(osd, disk);
    }

    pub(crate) fn disks(&self) -> &BTreeMap<OsdId, DiskUsage> {
        &self.disks
    }

    /// Returns the commands that are due: daemons without a lease are down, and OSDs that are down for long are out.
    /// The leader calls this on each tick.
    pub(crate) fn due_commands(&mut self, now: Duration, map: &ClusterMap) -> Vec<(Daemon, Command)> {
        // The process was paused, for example by a suspended machine or a slow disk. Heartbeats may have arrived
        // unread.
        if now.saturating_sub(self.last_tick) > length(map) / 2 {
            tracing::warn!("this mon was paused: it assumes that each daemon has just got a full lease");
            self.assume_full_leases(now);
        }
        self.last_tick = now;
        let mut commands = Vec::new();
        for (id, osd) in map.osds.iter().filter(|(_, osd)| osd.up) {
            self.down_since.remove(id);
            if self.is_due_to_end(Daemon::Osd(*id), now, map) {
                let state = DaemonState { id: id.0, incarnation: osd.incarnation };
                commands.push((Daemon::Osd(*id), Command::OsdDown(state)));
            }
        }
        for (id, rank) in map.ranks.iter().filter(|(_, rank)| rank.up) {
            if self.is_due_to_end(Daemon::Rank(*id), now, map) {
                let down = RankDown { id: id.0, incarnation: rank.incarnation, assignments: Vec::new() };
                commands.push((Daemon::Rank(*id), Command::RankDown(down)));
            }
        }
        self.add_out_osds(&mut commands, now, map);
        commands
    }

    /// True if the lease of a daemon has expired, and no command that ends it is under way.
    fn is_due_to_end(&self, daemon: Daemon, now: Duration, map: &ClusterMap) -> bool {
        !self.is_frozen(daemon) && self.remaining(daemon, now, map).is_none()
    }

    fn add_out_osds(&mut self, commands: &mut Vec<(Daemon, Command)>, now: Duration, map: &ClusterMap) {
        let limit = Duration::from_millis(map.setting_u64(settings::DOWN_OUT_MILLIS));
        for (id, osd) in map.osds.iter().filter(|(_, osd)| !osd.up) {
            let since = *self.down_since.entry(*id).or_insert(now);
            let daemon = Daemon::Osd(*id);
            let waited = now.saturating_sub(since) >= limit;
            if waited && !self.frozen.contains(&daemon) && placement::can_replace(map, *id) {
                let state = DaemonState { id: id.0, incarnation: osd.incarnation };
                commands.push((daemon, Command::OsdOut(state)));
            }
        }
    }
}

/// Returns the daemon whose lease must have ended when a command is applied.
pub(crate) fn ends_lease_of(command: &Command) -> Option<Daemon> {
    match command {
        Command::OsdDown(state) | Command::OsdOut(state) | Command::OsdUp(state) => Some(Daemon::Osd(OsdId(state.id))),
        Command::RankDown(down) => Some(Daemon::Rank(Rank(down.id))),
        Command::RankUp(state) => Some(Daemon::Rank(Rank(state.id))),
        Command::RegisterRank(command) => Some(Daemon::Rank(Rank(command.rank))),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
