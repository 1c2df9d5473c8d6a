//! Balancer of the leader. It collects the loads of all ranks, asks the planner once per interval, starts a few moves
//! at a time, and remembers its decisions. All state is in memory; a new leader waits for new reports.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pando_cluster_map::balancer::{self, Cause, Decision, History, Load, Mode, Move, Policy};
use pando_cluster_map::{Assignment, CancelMove, ClusterMap, Command, StartMove, settings};
use pando_proto::{Epoch, MAX_NAME_BYTES, Rank, SubtreeId, mon};

/// Largest number of moves that are under way.
const MAX_PARALLEL_MOVES: usize = 4;
/// Time after which a move is cancelled.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which a requested move counts as refused, if the map does not show it.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a decision's last move or deal at which its effect is measured. The clients have their leases again by then.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Largest number of decisions that are remembered.
const MAX_DECISIONS: usize = 256;
/// Largest number of subtrees that one command assigns. The map chooses the owners of the others.
const MAX_ASSIGNMENTS: usize = 2048;
/// Largest number of awaited sessions in a report.
const MAX_AWAITED: usize = 1024;
/// Largest number of subtrees in a report.
const MAX_SUBTREES: usize = 4096;
/// Largest number of background jobs in one report: two for each subtree, and those of the whole cluster.
const MAX_JOBS: usize = 3 * MAX_SUBTREES;
/// Largest number of busy directories of a subtree in a report.
const MAX_HOT_DIRS: usize = 64;

/// The last load report of a rank.
struct Report {
    /// The boottime of the arrival.
    at: Duration,
    raw: mon::RankLoad,
    load: Load,
}

/// Deals and merges that a rank is asked for in the answer to its next heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Hints {
    pub(crate) deals: Vec<mon::Deal>,
    pub(crate) merges: Vec<u64>,
}

/// A decision of the planner. Equal decisions in sequence share one entry.
struct DecisionEntry {
    at: i64,
    last_at: i64,
    epoch: Epoch,
    decision: Decision,
    /// The paths of the subtrees that the decision names. They may be merged or renamed later.
    paths: BTreeMap<u64, String>,
    times: u32,
    /// The move ids of the moves that this decision has started.
    started_moves: BTreeMap<SubtreeId, u64>,
    /// The directories of the deals that are done.
    splits: Vec<mon::SplitRequest>,
    /// The boottime at which the effect is measured, if the decision is being carried out.
    measure_at: Option<Duration>,
}

/// State of the balancer. All times are boottime, unless a comment says otherwise.
#[derive(Default)]
pub(crate) struct Balancer {
    /// The last load report of each rank.
    reports: BTreeMap<Rank, Report>,
    /// The state that the planner keeps between rounds.
    history: History,
    /// The time of the next round.
    next_round: Option<Duration>,
    /// True if an administrator has changed a pin, a spread or a drain. Such changes do not wait for the next round.
    have_constraints_changed: bool,
    /// Moves that were decided and not started yet.
    queue: VecDeque<Move>,
    /// Moves that were proposed and are not in the map yet: destination and time of the proposal.
    requested: BTreeMap<SubtreeId, (Rank, Duration)>,
    /// Moves in the map: move id, and the time when this mon first saw the move.
    under_way: BTreeMap<SubtreeId, (u64, Duration)>,
    /// Hints that wait for the next heartbeat of each rank.
    hints: BTreeMap<Rank, Hints>,
    /// The newest decisions, oldest first.
    decisions: VecDeque<DecisionEntry>,
}

/// Limits the memory that a report can take.
fn bounded(mut load: mon::RankLoad) -> mon::RankLoad {
    load.awaited.truncate(MAX_AWAITED);
    load.subtrees.truncate(MAX_SUBTREES);
    load.jobs.truncate(MAX_JOBS);
    for subtree in &mut load.subtrees {
        subtree.hot.truncate(MAX_HOT_DIRS);
        for hot in &mut subtree.hot {
            // The name is copied, because a slice of it would keep the whole message in memory.
            hot.name = bytes::Bytes::copy_from_slice(&hot.name[..hot.name.len().min(MAX_NAME_BYTES)]);
        }
    }
    load
}

fn interval(map: &ClusterMap) -> Duration {
    Duration::from_millis(map.setting_u64(settings::BALANCER_INTERVAL_MILLIS))
}

/// Returns the time before which reports are outdated.
fn oldest_recent_report(now: Duration, map: &ClusterMap) -> Duration {
    now.saturating_sub((2 * interval(map)).max(lease(map)))
}

impl Balancer {
    /// Begins a term of this mon as the leader. Everything but the decisions is outdated.
    pub(crate) fn on_elected(&mut self) {
        *self = Self { decisions: std::mem::take(&mut self.decisions), ..Self::default() };
        for entry in &mut self.decisions {
            entry.measure_at = None;
        }
    }

    /// Records the load that a rank has reported.
    pub(crate) fn report(&mut self, rank: Rank, load: mon::RankLoad, now: Duration) {
        let raw = bounded(load);
        let load = Load::from_proto(&raw);
        self.reports.insert(rank, Report { at: now, raw, load });
    }

    /// Returns the hints for a rank, and forgets them. If the answer is lost, a later round repeats the hints that are
    /// still useful.
    pub(crate) fn take_hints(&mut self, rank: Rank) -> Hints {
        self.hints.remove(&rank).unwrap_or_default()
    }

    /// Returns true if a rank should ask its clients for short logs (R71).
    pub(crate) fn wants_short_logs(&self, rank: Rank, now: Duration, map: &ClusterMap) -> bool {
        let oldest = oldest_recent_report(now, map);
        let load_of = |rank| self.reports.get(&rank).filter(|report| report.at >= oldest).map(|report| &report.load);
        balancer::wants_short_logs(map, &Policy::of(map), &self.history, rank, load_of)
    }

    /// Chooses new owners for the subtrees of a rank that is down.
    pub(crate) fn assignments(&self, map: &ClusterMap, dead: Rank) -> Vec<Assignment> {
        let loads = self.reports.iter().map(|(rank, report)| (*rank, report.load.clone())).collect();
        let assigned = balancer::assign(map, &loads, dead).into_iter().take(MAX_ASSIGNMENTS);
        assigned.map(|(id, rank)| Assignment { subtree: id.0, rank: rank.0 }).collect()
    }

    /// Requests moves for changed pins, spreads and drains, without waiting for the next round.
    pub(crate) fn request_constraints(&mut self) {
        self.have_constraints_changed = true;
    }

    /// Returns the commands that are due. The leader calls this on each tick. `wall` is the wall-clock time in
    /// nanoseconds.
    pub(crate) fn due_commands(&mut self, now: Duration, wall: i64, map: &ClusterMap) -> Vec<Command> {
        self.reports.retain(|rank, _| map.ranks.contains_key(rank));
        if self.next_round.is_none_or(|at| now >= at) {
            // The first round of a term only waits for reports.
            if self.next_round.is_some() {
                self.run_round(now, wall, map);
            }
            self.next_round = Some(now + interval(map));
        } else if self.have_constraints_changed {
            self.apply_constraints(now, wall, map);
        }
        self.have_constraints_changed = false;
        self.track_moves(now, map);
        let mut commands = self.expired_moves(now, map);
        commands.extend(self.start_moves(now, map));
        self.measure_effects(now, map);
        commands
    }

    /// Adds the present load to the decisions that were carried out, when their subtrees have come to rest.
    fn measure_effects(&mut self, now: Duration, map: &ClusterMap) {
        for entry in self.decisions.iter_mut().filter(|entry| entry.measure_at.is_some()) {
            let is_under_way = |(id, move_id): (_, &u64)| self.under_way.get(id).is_some_and(|it| it.0 == *move_id);
            if entry.started_moves.iter().any(is_under_way) {
                entry.measure_at = Some(now + SETTLE_TIME);
            }
        }
        if self.decisions.iter().all(|entry| entry.measure_at.is_none_or(|at| now < at)) {
            return;
        }
        let loads = self.recent_loads(now, map);
        for entry in &mut self.decisions {
            if entry.measure_at.take_if(|at| now >= *at).is_some()
                && let Some(gain) = &mut entry.decision.gain
                && let Some(load) = loads.get(&Rank(gain.rank))
            {
                gain.busy_realized_permille = Some(load.busy);
                gain.ops_per_s_realized = Some(loads.values().map(|load| load.ops).sum());
            }
        }
    }

    /// The loads of all ranks that are up and have reported recently.
    fn recent_loads(&self, now: Duration, map: &ClusterMap) -> BTreeMap<Rank, Load> {
        let oldest = oldest_recent_report(now, map);
        let is_fresh =
            |rank: &Rank, report: &Report| report.at >= oldest && map.ranks.get(rank).is_some_and(|info| info.up);
        let recent = self.reports.iter().filter(|(rank, report)| is_fresh(rank, report));
        recent.map(|(rank, report)| (*rank, report.load.clone())).collect()
    }

    /// Plans moves for pins, spreads and drains between two rounds. Load is left to the rounds, because the history
    /// counts them.
    fn apply_constraints(&mut self, now: Duration, wall: i64, map: &ClusterMap) {
        let policy = Policy { confirm_rounds: u64::MAX, max_merges: 0, ..Policy::of(map) };
        let mut history = self.history.clone();
        let mut decision = balancer::plan(map, &self.recent_loads(now, map), &policy, &mut history);
        decision.moves.retain(|one| one.cause != Cause::Load);
        let wanted: Vec<Move> =
            decision.moves.iter().filter(|one| one.cause.is_allowed(policy.mode)).cloned().collect();
        if wanted.is_empty() {
            return;
        }
        decision.merges.clear();
        self.queue.retain(|queued| !wanted.iter().any(|one| one.subtree == queued.subtree));
        for one in wanted.into_iter().rev() {
            self.queue.push_front(one);
        }
        self.record(wall, map, decision);
    }

    /// Plans moves, deals and merges.
    fn run_round(&mut self, now: Duration, wall: i64, map: &ClusterMap) {
        if map.ranks.is_empty() {
            return;
        }
        let policy = Policy::of(map);
        let decision = balancer::plan(map, &self.recent_loads(now, map), &policy, &mut self.history);
        // While moves are under way, the planner decides no others. The queued moves are still valid.
        let are_moves_under_way = !(self.under_way.is_empty() && self.requested.is_empty());
        if !(decision.moves.is_empty() && are_moves_under_way) {
            self.queue = decision.moves.iter().filter(|one| one.cause.is_allowed(policy.mode)).cloned().collect();
        }
        // A hint stays until the next heartbeat, which may come some rounds later.
        self.hints.retain(|rank, _| policy.mode == Mode::Auto && map.ranks.get(rank).is_some_and(|rank| rank.up));
        if policy.mode == Mode::Auto {
            self.add_hints(&decision, map);
        }
        self.record(wall, map, decision);
    }

    fn add_hints(&mut self, decision: &Decision, map: &ClusterMap) {
        for deal in &decision.deals {
            let deals = &mut self.hints.entry(Rank(deal.from)).or_default().deals;
            deals.retain(|earlier| earlier.subtree != deal.subtree);
            deals.push(deal.clone());
        }
        for (id, subtree) in decision.merges.iter().filter_map(|id| Some((id, map.subtrees.get(id)?))) {
            let merges = &mut self.hints.entry(subtree.owner).or_default().merges;
            merges.retain(|earlier| *earlier != id.0);
            merges.push(id.0);
        }
    }

    /// Counts a transaction that the map has committed.
    pub(crate) fn on_transaction(&mut self, participants: &[mon::TransactionParticipant]) {
        self.history.count_transaction(&Vec::from_iter(participants.iter().map(|one| SubtreeId(one.subtree))));
    }

    /// Adds the directories of a deal to the decision that has caused it. `first` is the first new subtree in `map`.
    pub(crate) fn on_dealt(
        &mut self,
        dealt: &mon::DealSubtreeRequest,
        first: SubtreeId,
        now: Duration,
        map: &ClusterMap,
    ) {
        let Some(split) = dealt.directories.first().and_then(|first| first.split.as_ref()) else { return };
        let is_cause = |deal: &mon::Deal| (deal.subtree, deal.epoch) == (split.parent, split.parent_epoch);
        let mut newest_first = self.decisions.iter_mut().rev();
        let Some(entry) = newest_first.find(|entry| entry.decision.deals.iter().any(is_cause)) else { return };
        let deal = entry.decision.deals.iter_mut().find(|deal| is_cause(deal) && deal.pieces.is_empty());
        let Some(deal) = deal else { return };
        for (directory, id) in dealt.directories.iter().zip((first.0..).map(SubtreeId)) {
            let Some(subtree) = map.subtrees.get(&id) else { continue };
            let path = crate::observer::short_text(map.path_of(id));
            deal.pieces.push(mon::Piece { subtree: id.0, path, rank: subtree.owner.0, permille: directory.permille });
            entry.splits.push(mon::SplitRequest { subtree: split.parent, dir: subtree.root.0 });
        }
        entry.measure_at = Some(now + SETTLE_TIME);
    }

    /// Remembers a decision.
    fn record(&mut self, at: i64, map: &ClusterMap, decision: Decision) {
        let has_changes = !(decision.moves.is_empty() && decision.deals.is_empty() && decision.merges.is_empty());
        if has_changes {
            let (moves, deals) = (decision.moves.len(), decision.deals.len());
            tracing::info!(reason = decision.reason, moves, deals, "the balancer decided");
        }
        if let Some(last) = self.decisions.back_mut()
            && last.decision.is_like(&decision)
        {
            last.times = last.times.saturating_add(1);
            (last.last_at, last.decision.ranks) = (at, decision.ranks);
            return;
        }
        if self.decisions.len() >= MAX_DECISIONS {
            self.decisions.pop_front();
        }
        let moved = decision.moves.iter().map(|one| one.subtree).chain(decision.merges.iter().copied());
        let named = moved.chain(decision.deals.iter().map(|deal| SubtreeId(deal.subtree)));
        self.decisions.push_back(DecisionEntry {
            at,
            last_at: at,
            epoch: map.epoch,
            paths: named.map(|id| (id.0, crate::observer::subtree_text(map, id))).collect(),
            decision,
            times: 1,
            started_moves: BTreeMap::new(),
            splits: Vec::new(),
            measure_at: None,
        });
    }

    /// Updates the sets of requested and running moves from the map.
    fn track_moves(&mut self, now: Duration, map: &ClusterMap) {
        for (id, subtree) in map.subtrees.iter().filter(|(_, subtree)| subtree.move_id != 0) {
            let known = self.under_way.get(id).is_some_and(|(move_id, _)| *move_id == subtree.move_id);
            if !known {
                self.under_way.insert(*id, (subtree.move_id, now));
            }
        }
        let moves = |id: &SubtreeId| map.subtrees.get(id).is_some_and(|subtree| subtree.move_id != 0);
        self.under_way.retain(|id, _| moves(id));
        self.requested.retain(|id, (_, since)| !moves(id) && now.saturating_sub(*since) < START_TIMEOUT);
    }

    /// Records that the map has begun a move.
    pub(crate) fn on_move_started(&mut self, id: SubtreeId, to: Rank, move_id: u64) {
        // The move may end before the next tick looks at the map.
        if move_id != 0
            && let Some(&(requested, at)) = self.requested.get(&id)
            && requested == to
        {
            self.requested.remove(&id);
            self.record_started_move(id, to, move_id, at);
        }
    }

    /// Adds the move id to the decision that caused the move. `pando explain` needs it.
    fn record_started_move(&mut self, id: SubtreeId, to: Rank, move_id: u64, at: Duration) {
        let planned = |one: &Move| one.subtree == id && one.to == to;
        let decided = self.decisions.iter_mut().rev().find(|recorded| recorded.decision.moves.iter().any(planned));
        if let Some(recorded) = decided {
            recorded.started_moves.insert(id, move_id);
            recorded.measure_at = Some(at + SETTLE_TIME);
        }
    }

    /// Returns commands that cancel the moves which take too long.
    fn expired_moves(&mut self, now: Duration, map: &ClusterMap) -> Vec<Command> {
        let mut commands = Vec::new();
        for (id, (move_id, since)) in &mut self.under_way {
            if now.saturating_sub(*since) >= MOVE_TIMEOUT {
                // If the command is lost, it is repeated after the same time.
                *since = now;
                let to = map.subtrees.get(id).map(|subtree| subtree.moving_to).unwrap_or_default();
                tracing::warn!(subtree = %id, %to, "a move takes too long and is cancelled");
                commands.push(Command::CancelMove(CancelMove { subtree: id.0, move_id: *move_id }));
            }
        }
        commands
    }

    /// Returns commands that start the next queued moves, up to the limit.
    fn start_moves(&mut self, now: Duration, map: &ClusterMap) -> Vec<Command> {
        let mut commands = Vec::new();
        while self.under_way.len() + self.requested.len() < MAX_PARALLEL_MOVES {
            let Some(next) = self.queue.pop_front() else { break };
            let still = map.subtrees.get(&next.subtree);
            let still = still.is_some_and(|subtree| subtree.owner == next.from && subtree.move_id == 0);
            let may = next.cause == Cause::Drain || next.cause.is_allowed(Policy::of(map).mode);
            if still && may && is_still_wanted(map, &next) && !self.requested.contains_key(&next.subtree) {
                self.requested.insert(next.subtree, (next.to, now));
                let (subtree, to) = (next.subtree.0, next.to.0);
                commands.push(Command::StartMove(StartMove { subtree, to, to_merge: false }));
            }
        }
        commands
    }

    /// Returns the newest decisions, newest first. `limit` 0 returns all.
    pub(crate) fn decisions(&self, limit: u32) -> Vec<mon::Decision> {
        let limit = if limit == 0 { MAX_DECISIONS } else { limit as usize };
        let newest = self.decisions.iter().rev().take(limit);
        let told = newest.map(|one| {
            let mut decision = one.decision.to_proto(one.at, one.epoch, one.times);
            decision.last_at = one.last_at;
            decision.splits.clone_from(&one.splits);
            decision.paths.clone_from(&one.paths);
            for planned in &mut decision.moves {
                planned.move_id = one.started_moves.get(&SubtreeId(planned.subtree)).copied().unwrap_or_default();
            }
            decision
        });
        told.collect()
    }

    /// Returns the last load report of each rank.
    pub(crate) fn loads(&self, now: Duration) -> Vec<mon::RankLoadOf> {
        let report = |(rank, report): (&Rank, &Report)| mon::RankLoadOf {
            rank: rank.0,
            age_millis: u64::try_from(now.saturating_sub(report.at).as_millis()).unwrap_or(u64::MAX),
            load: Some(report.raw.clone()),
        };
        self.reports.iter().map(report).collect()
    }
}

/// Returns whether the reason for a queued move is still valid.
fn is_still_wanted(map: &ClusterMap, planned: &Move) -> bool {
    let pin = balancer::pinned_to(map, planned.subtree);
    let drains = |rank: Rank| map.ranks.get(&rank).is_some_and(|rank| rank.draining);
    let can_have_it = map.ranks.get(&planned.to).is_some_and(|to| to.up && !to.draining);
    let cause = match planned.cause {
        Cause::Drain => drains(planned.from),
        Cause::Pin => pin == Some(planned.to),
        Cause::Spread | Cause::Load => pin.is_none(),
    };
    can_have_it && cause
}

fn lease(map: &ClusterMap) -> Duration {
    Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS))
}

#[cfg(test)]
mod tests;
