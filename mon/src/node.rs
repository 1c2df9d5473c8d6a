//! [`Node`]: the task that owns the Raft state, the cluster map and the leases. Other tasks send it [`Input`]s.
//!
//! Only the leader's node proposes commands. Raft does not forward proposals to another leader. Otherwise a decision of
//! one term, for example that a lease has ended, could enter the log in a later term.

mod apply;
mod check;
mod heartbeat;
mod leader;
mod members;
mod metrics;
mod raft_state;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, CommandResult, FEATURE_LEVEL};
use pando_mon_client::Daemon;
use pando_proto::random;
use pando_proto::{Error, Reason};
use pando_rpc::{Clock, Shutdown};
use raft::eraftpb::Message;
use raft::{RawNode, SnapshotStatus, StateRole};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

pub(crate) use self::apply::decode_entry;
use self::leader::Leader;
use crate::Config;
use crate::addresses::Addresses;
use crate::feed::MapFeed;
use crate::input::{Input, Reply, Status};
use crate::peers::Peers;
use crate::reads::{Reads, Waiter};
use crate::storage::{Position, RaftStorage};
use crate::storage_watch::StorageWatch;

/// Largest number of inputs that wait for the node.
pub(crate) const MAX_QUEUED_INPUTS: usize = 4096;
/// Largest number of inputs that the node handles between two writes to the disk.
const MAX_INPUTS_PER_TURN: usize = 512;
/// Largest number of proposals that wait for their commit.
const MAX_PENDING: usize = 4096;
/// Ticks without a leader after which a mon stands for election. Raft adds a random part of the same length.
const ELECTION_TICKS: usize = 10;
/// Ticks between two heartbeats of the leader to the other mons.
const HEARTBEAT_TICKS: usize = 2;

/// The leader of the mons, as this mon knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// Number of the leading mon. 0 if there is no leader.
    pub(crate) leader: u64,
    /// The term of the Raft group.
    pub(crate) term: u64,
    /// True if this mon lacks log entries that it has confirmed (R45). Such a mon neither votes nor confirms entries.
    pub(crate) lacks_confirmed_entries: bool,
}

/// A proposal that waits for its commit.
struct Pending {
    /// The caller that gets the result. `None` for proposals of the node itself.
    reply: Option<Reply<CommandResult>>,
    /// The daemon that gets no lease until the command is decided.
    frozen: Option<Daemon>,
}

/// State of the node. One task owns it, so that it needs no locks.
pub(crate) struct Node {
    /// The number of this mon.
    id: u64,
    /// The length of a Raft tick.
    tick: Duration,
    /// The number of log entries after which the node writes a snapshot.
    compact_every: u64,
    /// The seed for election timeouts. Only simulations set it.
    election_seed: Option<u64>,
    /// The clock that leases use.
    clock: Arc<dyn Clock>,
    /// The queues for messages to the other mons.
    peers: Peers,
    /// The addresses of the other mons.
    addresses: Addresses,
    /// The sender that gives each new map to the services.
    pub(crate) published: watch::Sender<Arc<ClusterMap>>,
    /// The maps for the streams of daemons and clients.
    pub(crate) feed: Arc<MapFeed>,
    /// The sender that gives each change of the leadership to the services.
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The sender that gives the cluster id to the services and peers.
    cluster: watch::Sender<[u8; 16]>,
    /// The Raft state machine of the `raft` crate, with the log on disk.
    raw: RawNode<RaftStorage>,
    /// The cluster map after the last applied log entry.
    map: Arc<ClusterMap>,
    /// The position of the last applied log entry.
    applied: Position,
    /// A number that distinguishes proposals of this process from those of earlier processes of this mon.
    process_nonce: u64,
    /// The number of the last proposal of this process.
    last_proposal: u64,
    /// The proposals of this process that wait for their commit, by number.
    pending: BTreeMap<u64, Pending>,
    /// The map after all commands in `pending`, except those for sessions. Only valid while there are some.
    planned: Option<ClusterMap>,
    /// The reads and heartbeats that wait until Raft confirms the leadership.
    reads: Reads,
    /// The state of this mon as the leader. `None` while this mon does not lead.
    leading: Option<Leader>,
    /// The state at the end of this mon's last term as the leader, and empty during a term. The next term continues parts
    /// of it. Meanwhile it answers questions about the status, but decides nothing.
    former_leader: Leader,
    /// The observations of the stored data.
    storage: StorageWatch,
    /// The errors with which daemons have ended, as far as they were reported to this mon.
    failures: BTreeMap<Daemon, String>,
    /// The last term in which this mon has proposed the beginning of an era (R57).
    era_term: u64,
    /// The state of the group's members that is not in the map.
    members: members::Members,
    /// The counters for Prometheus.
    metrics: metrics::RaftMetrics,
    /// The time when the node last logged a refused message. The node logs one refusal per second at most.
    last_refusal: Option<Duration>,
}

fn raft_config(id: u64, applied: u64) -> raft::Config {
    raft::Config {
        id,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: 1 << 20,
        max_inflight_msgs: 256,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: 64 << 20,
        max_committed_size_per_ready: 16 << 20,
        ..raft::Config::default()
    }
}

impl Node {
    pub(crate) fn new(
        config: &Config,
        clock: Arc<dyn Clock>,
        storage: RaftStorage,
        peers: Peers,
        cluster: watch::Sender<[u8; 16]>,
    ) -> Result<Self, crate::Error> {
        let (applied, map) = storage.applied();
        let raft_config = raft_config(storage.raft_id(), applied.index);
        let raw = RawNode::new(&raft_config, storage, &crate::logger::logger())?;
        let process_nonce = clock.boottime().as_nanos() as u64 ^ (clock.wall_nanos() as u64).rotate_left(32);
        let mut node = Self {
            id: config.id,
            tick: config.tick,
            compact_every: config.compact_every,
            election_seed: config.election_seed,
            clock,
            peers,
            addresses: Addresses::new(config.peers.clone()),
            published: watch::Sender::new(Arc::clone(&map)),
            feed: Arc::new(MapFeed::new(Arc::clone(&map))),
            leadership: watch::Sender::default(),
            cluster,
            raw,
            map,
            applied,
            process_nonce,
            last_proposal: 0,
            pending: BTreeMap::new(),
            planned: None,
            reads: Reads::new(config.id, process_nonce),
            leading: None,
            former_leader: Leader::default(),
            storage: StorageWatch::default(),
            failures: BTreeMap::new(),
            era_term: 0,
            members: members::Members::default(),
            metrics: metrics::RaftMetrics::new(),
            last_refusal: None,
        };
        node.observe_lease_length();
        node.connect_peers();
        node.seed_election_timeout();
        if node.raw.raft.prs().conf().voters().ids().len() == 1 && node.raw.raft.promotable() {
            // This mon is the only voter, and need not wait for an election timeout.
            node.raw.campaign()?;
        }
        node.process_ready()?;
        Ok(node)
    }

    pub(crate) fn metrics(&self) -> pando_metrics::Metrics {
        self.metrics.all.clone()
    }

    /// Runs until `shutdown`, or until the disk fails or turns out to be damaged.
    pub(crate) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<Input>,
        shutdown: Shutdown,
    ) -> Result<(), crate::Error> {
        let mut ticker = tokio::time::interval(self.tick);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = shutdown.stopped() => return Ok(()),
                _ = ticker.tick() => self.on_tick(),
                input = inputs.recv() => {
                    let Some(input) = input else { return Ok(()) };
                    self.handle(input);
                    for _ in 1..MAX_INPUTS_PER_TURN {
                        let Ok(input) = inputs.try_recv() else { break };
                        self.handle(input);
                    }
                }
            }
            self.process_ready()?;
        }
    }

    fn on_tick(&mut self) {
        let now = self.clock.boottime();
        if !self.members.lacks_confirmed_entries() {
            self.raw.tick();
        }
        self.seed_election_timeout();
        self.connect_peers();
        self.ask_peers();
        self.reads.tick();
        self.refuse_reads_without_majority();
        self.leading.as_mut().unwrap_or(&mut self.former_leader).expire_reports(now, &self.map);
        if self.is_ready_leader() {
            self.propose_due_commands(now);
            self.raise_feature_level();
            self.promote_learners();
        }
    }

    fn propose_due_commands(&mut self, now: Duration) {
        let Some(leader) = &mut self.leading else { return };
        self.storage.tick(now, &self.map, || !leader.reachability.pairs(&self.map).is_empty());
        let wall = self.clock.wall_nanos();
        let due = leader.due_commands(now, wall, &self.map);
        for command in due.into_iter().chain(self.storage.due_commands(now, &self.map)) {
            self.propose(&command, None);
        }
        // Without the first condition, each tick would repeat the command until it is applied.
        if self.pending.is_empty()
            && let Some(command) =
                self.map.due_growth().or_else(|| pando_cluster_map::Times::due_command(&self.map, wall))
        {
            self.propose(&command, None);
        }
    }

    /// Proposes the next step towards the feature level of this program (R56).
    fn raise_feature_level(&mut self) {
        // Pending commands may register daemons whose versions are not known yet.
        if self.map.feature_level < FEATURE_LEVEL
            && self.pending.is_empty()
            && let Some(leader) = &self.leading
            && let Some(command) = leader.versions.due_command(&self.map, &self.peers.versions())
        {
            self.propose(&command, None);
        }
    }

    /// Returns the state of this mon's present or last term as the leader.
    fn latest_leader(&self) -> &Leader {
        self.leading.as_ref().unwrap_or(&self.former_leader)
    }

    /// Looks for a lowered lease length in the map. A follower does that too, so that its waiting time begins early.
    fn observe_lease_length(&mut self) {
        let latest = self.leading.as_mut().unwrap_or(&mut self.former_leader);
        latest.leases.observe_map(&self.map, self.clock.boottime());
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Message { message, sender } => self.step(message, sender),
            Input::RaftState { raft_id, reply } => drop(reply.send(self.raft_state_for(raft_id))),
            Input::PeerState(state) => self.on_peer_state(state),
            Input::Propose { command, reply } => self.on_propose(&command, reply),
            Input::Read { reply } => self.wait_for_read(Waiter::Map(reply)),
            Input::Heartbeat { heartbeat, reply } => self.wait_for_read(Waiter::Heartbeat(heartbeat, reply)),
            Input::ReportOfClient { client, osds, waits, reply } => {
                let _ = reply.send(self.report_client(client, &osds, &waits));
            }
            Input::HangingDisk { osd, age, reply } => drop(reply.send(self.report_hanging_disk(osd, age))),
            Input::Failure { daemon, message } => drop(self.failures.insert(daemon, message)),
            Input::Stranger { mon, address } => {
                self.addresses.add_stranger(mon, address);
                self.connect_peers();
            }
            Input::Status { reply } => drop(reply.send(self.status())),
            Input::Decisions { limit, reply } => drop(reply.send(self.latest_leader().balancer.decisions(limit))),
            Input::Loads { reply } => drop(reply.send(self.latest_leader().balancer.loads(self.clock.boottime()))),
            Input::MonUnreachable(mon) => {
                if let Some(raft_id) = self.raft_id_of(mon) {
                    self.raw.report_unreachable(raft_id);
                }
            }
            Input::SnapshotSent { to, arrived } => {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                if let Some(raft_id) = self.raft_id_of(to) {
                    self.raw.report_snapshot(raft_id, status);
                }
            }
        }
    }

    fn status(&self) -> Status {
        let leader = self.latest_leader();
        Status {
            disks: leader.leases.disks().clone(),
            stores: leader.leases.stores.clone(),
            mons: self.mon_states(),
            broken_links: self.broken_links(),
            waits: leader.progress.waits().collect(),
            suspended: leader.progress.suspended(self.clock.boottime()),
            failures: self.failures.clone(),
            storage: self.storage.status(self.clock.boottime(), &self.map),
            versions: leader.versions.list(&self.map, &self.peers.versions()),
        }
    }

    /// Checks a message of the Raft group, and gives it to Raft.
    fn step(&mut self, mut message: Message, sender: u64) {
        let sender = self.map.mon_with_raft_id(message.from).unwrap_or(sender);
        if let Err(fault) = check::check(&message, &self.raw, &self.map) {
            if check::is_distant(message.term, self.raw.raft.term) {
                self.members.add_question(sender);
            }
            self.refuse_message(&message, sender, fault);
            return;
        }
        if !self.members.observe_message(&mut message, sender, &self.raw.raft) {
            return;
        }
        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "raft refused a message");
        }
        self.seed_election_timeout();
    }

    /// Logs a refused message, at most once per second.
    fn refuse_message(&mut self, message: &Message, sender: u64, fault: check::Fault) {
        const PERIOD: Duration = Duration::from_secs(1);
        let now = self.clock.boottime();
        if self.last_refusal.is_some_and(|last| now < last + PERIOD) {
            return;
        }
        self.last_refusal = Some(now);
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        tracing::warn!(mon = sender, from, term, ?kind, "refused a message of the Raft group: {fault}");
    }

    /// Replaces the random election timeout of the `raft` crate by one from the seed, so that a simulation is
    /// deterministic.
    fn seed_election_timeout(&mut self) {
        let Some(seed) = self.election_seed else { return };
        let mixed = random::mix(seed ^ self.id.rotate_left(40) ^ self.raw.raft.term.wrapping_mul(random::GOLDEN));
        let spread = (mixed % ELECTION_TICKS as u64) as usize;
        self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + spread);
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether this mon leads and has applied an entry of its own term. Then it has also applied all entries
    /// that earlier leaders have committed.
    fn is_ready_leader(&self) -> bool {
        self.is_leader() && self.applied.term == self.raw.raft.term
    }

    /// The error for a request that only the leader can serve.
    fn not_leader(&self) -> Error {
        let leader = self.leader();
        if leader == 0 || leader == self.id {
            let cause = self.missing_majority().unwrap_or_else(|| "the mons have no leader at the moment".to_owned());
            let error = Error::new(Reason::Unavailable, cause);
            return error.retry_after(self.tick * 2);
        }
        Error::new(Reason::NotOwner, format!("mon {leader} leads, not this one"))
    }
}

#[cfg(test)]
mod tests;
