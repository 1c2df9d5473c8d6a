//! [`Observer`]: the reports of the daemons about their activity, and their history. No decision depends on them, so they
//! stay outside the node. All of it is in memory.

mod events;
mod history;
mod recent;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mon_client::Daemon;
use pando_proto::mon::{
    ActivityReport, FinishedMove, GetHistoryRequest, GetHistoryResponse, MetricsTarget, SlowRequest,
};
use pando_proto::{Rank, SubtreeId, shown, shown_end};

pub(crate) use self::events::EventWatch;
use self::history::History;
pub(crate) use self::history::SAMPLE_INTERVAL;
pub(crate) use self::recent::{RecentReports, add_rates};
use self::tasks::Tasks;

/// Longest name in a summary, with its escapes.
const MAX_NAME_BYTES: usize = 200;
/// More moves in one report make only one event.
const MAX_NAMED_MOVES: usize = 3;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Observer {
    pub recent: RecentReports,
    pub history: History,
    pub tasks: Tasks,
    /// The last reported move of each subtree.
    pub moves: BTreeMap<SubtreeId, FinishedMove>,
    /// The addresses of the daemons' metrics. They stay while a daemon is down, so that Prometheus notices that.
    pub http_addresses: BTreeMap<String, String>,
}

/// Returns a name that a client or a daemon has chosen, as a short text.
pub(crate) fn short_text(name: impl AsRef<[u8]>) -> String {
    shown_end(shown(name.as_ref()).as_bytes(), MAX_NAME_BYTES)
}

/// Returns the path of a subtree, or its number if it does not exist any more.
pub(crate) fn subtree_text(map: &ClusterMap, id: SubtreeId) -> String {
    if map.subtrees.contains_key(&id) { short_text(map.path_of(id)) } else { id.to_string() }
}

impl Observer {
    /// Takes the report in a heartbeat. `now` is the boottime, and `at_millis` the wall clock.
    pub fn add_report(
        &mut self,
        daemon: Daemon,
        mut report: ActivityReport,
        map: &ClusterMap,
        now: Duration,
        at_millis: i64,
    ) {
        self.http_addresses.insert(daemon.to_string(), short_text(std::mem::take(&mut report.http_address)));
        let slow_requests = std::mem::take(&mut report.slow_requests);
        let moves = std::mem::take(&mut report.moves);
        self.recent.add(daemon, report, now);
        let Daemon::Rank(rank) = daemon else { return };
        for request in slow_requests {
            self.history.add_slow_request(SlowRequest {
                at_millis,
                rank: rank.0,
                operation: short_text(&request.operation),
                target: short_text(&request.target),
                subtree_path: subtree_text(map, SubtreeId(request.subtree)),
                client_description: short_text(&request.client_description),
                ..request
            });
        }
        for text in describe_moves(map, rank, &moves) {
            self.history.add_event(at_millis, &text, false);
        }
        self.moves.extend(moves.into_iter().map(|finished| (SubtreeId(finished.subtree), finished)));
    }

    /// Forgets old reports, and the subtrees and daemons that have left the map.
    pub fn expire(&mut self, map: &ClusterMap, now: Duration) {
        self.recent.expire(map, now);
        self.moves.retain(|id, _| map.subtrees.contains_key(id));
        let ranks = map.ranks.keys().map(ToString::to_string);
        let daemons: BTreeSet<_> = map.osds.keys().map(ToString::to_string).chain(ranks).collect();
        self.http_addresses.retain(|daemon, _| daemons.contains(daemon));
    }

    /// Returns the history with the addresses of the metrics, for another mon.
    pub fn export(&self, request: GetHistoryRequest, now_millis: i64) -> GetHistoryResponse {
        let targets =
            self.http_addresses.clone().into_iter().map(|(daemon, address)| MetricsTarget { daemon, address });
        GetHistoryResponse { targets: targets.collect(), ..self.history.read(request, now_millis) }
    }

    /// Adds the export of another mon. Only the addresses of a leader are newer than the own ones.
    pub fn import(&mut self, mut other: GetHistoryResponse, is_from_leader: bool) {
        for MetricsTarget { daemon, address } in std::mem::take(&mut other.targets) {
            if is_from_leader || !self.http_addresses.contains_key(&daemon) {
                self.http_addresses.insert(daemon, address);
            }
        }
        self.history.merge(other);
    }
}

fn describe_moves(map: &ClusterMap, from: Rank, moves: &[FinishedMove]) -> Vec<String> {
    let pause = |finished: &FinishedMove| finished.pause_micros as f64 / 1000.0;
    if moves.len() > MAX_NAMED_MOVES {
        let longest = moves.iter().map(pause).fold(0.0, f64::max);
        return vec![format!("{} subtrees moved away from {from}, with pauses of up to {longest:.1} ms", moves.len())];
    }
    let describe = |finished: &FinishedMove| {
        let path = subtree_text(map, SubtreeId(finished.subtree));
        format!("{path} moved from {from} to {}, with a pause of {:.1} ms", Rank(finished.to), pause(finished))
    };
    moves.iter().map(describe).collect()
}

#[cfg(test)]
mod tests;
