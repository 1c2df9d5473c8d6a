//! Requests to the node: proposals and reads.

use std::time::Duration;

use pando_cluster_map::invariants::{self, Violation};
use pando_cluster_map::{BeginEra, ClusterMap, Command, CommandResult, Feature, MonDirectory};
use pando_mon_client::Daemon;
use pando_proto::{Error, Rank, Reason};
use raft::RawNode;

use super::leader::Leader;
use super::{MAX_PENDING, Node, Pending};
use crate::input::Reply;
use crate::leases;
use crate::reads::Waiter;
use crate::storage::RaftStorage;

/// Retry hint while another command for the same daemon is under way.
pub(super) const RETRY_HINT: Duration = Duration::from_millis(20);

impl Node {
    pub(super) fn on_propose(&mut self, command: &Command, reply: Reply<CommandResult>) {
        let leader = match self.admit(command) {
            Ok(leader) => leader,
            Err(error) => {
                let _ = reply.send(Err(error));
                return;
            }
        };
        let removes_member = matches!(command, Command::RemoveMon(MonDirectory { raft_id: 1.., .. }));
        if removes_member || matches!(command, Command::AdmitMon(_) | Command::ReplaceMon(_)) {
            self.propose_members(command, reply);
            return;
        }
        let command = leader.with_assignments(command.clone(), &self.map);
        self.propose(&command, Some(reply));
    }

    /// Checks whether the node may propose a command now. Returns its state as the leader.
    fn admit(&self, command: &Command) -> Result<&Leader, Error> {
        self.is_leader().ok_or_else(|| self.not_leader())?;
        let Some(leader) = self.leading.as_ref().filter(|_| self.is_ready_leader()) else {
            let error = Error::new(Reason::Unavailable, "this mon was elected a moment ago and is catching up");
            return Err(error.retry_after(RETRY_HINT));
        };
        self.map.check_supported(command)?;
        if self.pending.len() >= MAX_PENDING {
            return Err(
                Error::new(Reason::Overloaded, "too many changes of the cluster map at once").retry_after(RETRY_HINT)
            );
        }
        if let Some(daemon) = leases::ends_lease_of(command).filter(|daemon| leader.leases.is_frozen(*daemon)) {
            let error = Error::new(Reason::Unavailable, format!("another change of {daemon} is under way"));
            return Err(error.retry_after(RETRY_HINT));
        }
        if let Command::ReserveRanks(reserve) = command
            && let Some((rank, info)) = self.map.ranks_of_host(&reserve.host).find(|(_, info)| info.up)
        {
            let message = format!("another process (at {}) may still run the ranks of {}", info.address, info.host);
            let remaining = leader.leases.remaining(Daemon::Rank(rank), self.clock.boottime(), &self.map);
            return Err(Error::new(Reason::Unavailable, message).retry_after(remaining.unwrap_or(RETRY_HINT)));
        }
        let Command::RegisterRank(register) = command else { return Ok(leader) };
        let rank = Rank(register.rank);
        let others = self.map.ranks.get(&rank).filter(|info| info.up && info.boot_id != register.boot_id);
        let remaining = leader.leases.remaining(Daemon::Rank(rank), self.clock.boottime(), &self.map);
        match (others, remaining) {
            (Some(info), Some(remaining)) => {
                let message = format!("another process (at {}) may still hold the lease of {rank}", info.address);
                Err(Error::new(Reason::Unavailable, message).retry_after(remaining))
            }
            _ => Ok(leader),
        }
    }

    /// Appends a command to the log. The caller has checked that this mon leads.
    pub(super) fn propose(&mut self, command: &Command, reply: Option<Reply<CommandResult>>) {
        self.begin_era();
        if let Err(violation) = self.check_result(command) {
            tracing::error!(%violation, ?command, "a command would damage the cluster map and is refused: report this bug");
            // Tests and the simulator must not overlook the bug.
            debug_assert!(false, "{violation}, after {command:?}");
            if let Some(reply) = reply {
                let message = format!("the command would damage the cluster map, and is refused: {violation}");
                let _ = reply.send(Err(Error::new(Reason::Internal, message)));
            }
            return;
        }
        let frozen = leases::ends_lease_of(command);
        self.append(reply, frozen, |raw, context| raw.propose(context, command.to_bytes()));
    }

    /// Proposes a new era before the first change of the map in this term (R57).
    pub(super) fn begin_era(&mut self) {
        let term = self.raw.raft.term;
        if !self.map.supports(Feature::History) || std::mem::replace(&mut self.era_term, term) == term {
            return;
        }
        // The nonce differs between two starts from the same backup.
        let era = (self.process_nonce ^ term.rotate_left(20) ^ self.raw.raft.id).max(1);
        self.propose(&Command::BeginEra(BeginEra { era }), None);
    }

    /// Checks the map that a command would cause. Other mons could not load a map that breaks an invariant, and refuse
    /// its snapshots.
    ///
    /// The commands in flight take effect before this one, so the node keeps the map that they will cause. With 1,000
    /// placement groups, the check takes about as long as the copy of the map that follows each commit. Commands for
    /// sessions are not checked: they are the most frequent ones by far, and change nothing but the list of sessions.
    pub(super) fn check_result(&mut self, command: &Command) -> Result<(), Violation> {
        if matches!(command, Command::RegisterClient(_) | Command::EndSession(_) | Command::EndSessions(_)) {
            return Ok(());
        }
        let planned = self.planned.take().filter(|_| !self.pending.is_empty());
        let mut planned = planned.unwrap_or_else(|| ClusterMap::clone(&self.map));
        if planned.apply(command).is_ok()
            && let Err(violation) = invariants::check(&planned)
            // If the map is damaged already, a refusal of all commands would make everything worse.
            && invariants::check(&self.map).is_ok()
        {
            return Err(violation);
        }
        self.planned = Some(planned);
        Ok(())
    }

    /// Appends an entry to the log, and remembers the caller that waits for the result.
    pub(super) fn append(
        &mut self,
        reply: Option<Reply<CommandResult>>,
        frozen: Option<Daemon>,
        propose: impl FnOnce(&mut RawNode<RaftStorage>, Vec<u8>) -> raft::Result<()>,
    ) {
        self.last_proposal += 1;
        let number = self.last_proposal;
        let context = [self.process_nonce.to_be_bytes(), number.to_be_bytes()].concat();
        if let Err(error) = propose(&mut self.raw, context) {
            tracing::debug!(%error, "raft dropped a proposal");
            if let Some(reply) = reply {
                let error = Error::new(Reason::Overloaded, "too many changes of the cluster map at once");
                let _ = reply.send(Err(error.retry_after(RETRY_HINT)));
            }
            return;
        }
        if let Some(daemon) = frozen
            && let Some(leader) = &mut self.leading
        {
            leader.leases.freeze(daemon);
        }
        self.pending.insert(number, Pending { reply, frozen });
    }

    pub(super) fn wait_for_read(&mut self, waiter: Waiter) {
        if matches!(waiter, Waiter::Heartbeat(..)) && !self.is_leader() {
            waiter.refuse(self.not_leader());
            return;
        }
        if let Err(waiter) = self.reads.push(waiter) {
            waiter.refuse(Error::new(Reason::Overloaded, "too many reads of the cluster map at once"));
        }
    }

    /// Describes the mons that do not answer, if they are so many that no leader can be elected.
    pub(super) fn missing_majority(&self) -> Option<String> {
        let states = (self.leader() == 0).then(|| self.mon_states())?;
        let missing: Vec<u64> =
            states.voters.iter().copied().filter(|mon| states.unreachable.contains_key(mon)).collect();
        let voters = states.voters.len();
        if missing.is_empty() || 2 * (voters - missing.len()) > voters {
            return None;
        }
        let address = |mon: &u64| self.map.mons.get(mon).map_or("an unknown address", |mon| &mon.address);
        let named: Vec<String> = missing.iter().map(|mon| format!("mon {mon} at {}", address(mon))).collect();
        Some(format!(
            "the mons have no majority: mon {} reaches only {} of {voters}, and not {}. Start these, or repair the \
             network; if their disks are lost, see `pando daemon mon --recover`",
            self.id,
            voters - missing.len(),
            named.join(", ")
        ))
    }

    /// Refuses the reads that wait for a leader, if there cannot be one. So the caller learns the cause.
    pub(super) fn refuse_reads_without_majority(&mut self) {
        if self.missing_majority().is_some() {
            for waiter in self.reads.take_waiting() {
                waiter.refuse(self.not_leader());
            }
        }
    }

    /// Asks Raft to confirm the leadership for all new reads.
    pub(super) fn request_confirmations(&mut self) {
        // Without a ready leader, Raft would drop the request.
        let has_leader = if self.is_leader() { self.is_ready_leader() } else { self.raw.raft.leader_id != 0 };
        if has_leader && let Some(context) = self.reads.next_context() {
            self.raw.read_index(context);
        }
    }

    /// Answers the reads whose log index is applied.
    pub(super) fn answer_reads(&mut self) {
        for waiter in self.reads.ready(self.applied.index) {
            match waiter {
                Waiter::Map(reply) => drop(reply.send(Ok(self.map.clone()))),
                Waiter::Heartbeat(heartbeat, reply) => {
                    let answer = self.grant_lease(*heartbeat);
                    let _ = reply.send(answer);
                }
            }
        }
    }
}
