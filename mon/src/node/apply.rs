//! Processing of a Raft `Ready`: write the log, send messages, apply committed entries, in the order that the
//! documentation of the `raft` crate requires.

use std::sync::Arc;

use pando_cluster_map::{Command, CommandError, CommandResult, CommandValue, FEATURE_LEVEL, invariants};
use pando_mon_client::Daemon;
use pando_proto::{Error, Rank, Reason, SubtreeId};
use raft::SnapshotStatus;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType};

use super::leader::Leader;
use super::{Leadership, Node, Pending};
use crate::storage::Position;

/// The content of a log entry. The first entry of a term has none.
pub(crate) struct DecodedEntry {
    /// The command for the map.
    pub(crate) command: Option<Command>,
    /// The change of the Raft group.
    members: Option<ConfChangeV2>,
}

/// Decodes a committed log entry.
///
/// Errors: the entry is damaged or from a newer version. The mon must stop, because other mons may apply it (R56).
pub(crate) fn decode_entry(entry: &Entry) -> Result<DecodedEntry, crate::Error> {
    let unknown = || crate::Error::UnknownCommand { index: entry.index };
    let members: Option<ConfChangeV2> = match entry.get_entry_type() {
        EntryType::EntryNormal => None,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            Some(protobuf::Message::parse_from_bytes(&entry.data).map_err(|_| unknown())?)
        }
    };
    let bytes = members.as_ref().map_or(&entry.data, |change| &change.context);
    let command = if bytes.is_empty() { None } else { Some(Command::from_bytes(bytes).map_err(|_| unknown())?) };
    Ok(DecodedEntry { command, members })
}

impl Node {
    /// Processes everything that Raft has ready, and publishes the results.
    pub(super) fn process_ready(&mut self) -> Result<(), crate::Error> {
        let epoch = self.map.epoch;
        self.request_confirmations();
        while self.raw.has_ready() {
            self.process_one_ready()?;
            self.resign_if_removed();
            self.update_leadership();
            // This mon may have become the ready leader, which can confirm reads.
            self.request_confirmations();
        }
        // A message may change the leadership without a `Ready`.
        self.update_leadership();
        if self.map.epoch != epoch {
            // The mark may be in the log, which a start does not read.
            crate::error::check_credential(&self.map, self.peers.net())?;
            self.bind_directory()?;
            self.published.send_replace(Arc::clone(&self.map));
            self.feed.publish(Arc::clone(&self.map));
        }
        self.answer_reads();
        if self.raw.store().entries_since_snapshot() >= self.compact_every {
            self.raw.mut_store().compact(self.compact_every / 4)?;
        }
        Ok(())
    }

    fn process_one_ready(&mut self) -> Result<(), crate::Error> {
        let mut ready = self.raw.ready();
        // The leader sends entries to the other mons while it writes them itself.
        self.send(ready.take_messages());
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        let entries = ready.take_entries();
        if ready.must_sync() {
            let began = self.clock.boottime();
            let installed = self.raw.mut_store().persist(entries, ready.hs(), ready.snapshot())?;
            self.metrics.sync_times.observe(self.clock.boottime().saturating_sub(began).as_secs_f64());
            if let Some(map) = installed {
                self.map = map;
                (self.applied, _) = self.raw.store().applied();
                self.observe_lease_length();
            }
        } else if let Some(hard_state) = ready.hs() {
            // The hard state has only a higher commit index, which need not be durable.
            self.raw.mut_store().set_commit(hard_state.commit);
        }
        self.apply_all(ready.take_committed_entries())?;
        self.send(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().set_commit(commit);
        }
        self.send(light.take_messages());
        self.apply_all(light.take_committed_entries())?;
        self.raw.advance_apply();
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let (to, is_snapshot) = (message.to, message.get_msg_type() == MessageType::MsgSnapshot);
            let is_queued = self.mon_of(to).is_some_and(|mon| self.peers.send(mon, message));
            if is_snapshot && !is_queued {
                self.raw.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
    }

    fn apply_all(&mut self, entries: Vec<Entry>) -> Result<(), crate::Error> {
        if entries.is_empty() {
            return Ok(());
        }
        self.metrics.applied_entries.inc_by(entries.len() as f64);
        for entry in entries {
            let DecodedEntry { command, members } = decode_entry(&entry)?;
            self.applied = Position { index: entry.index, term: entry.term };
            let result = match &command {
                Some(command) => self.apply_command(command),
                None => Ok(CommandResult { epoch: self.map.epoch, value: CommandValue::Done }),
            };
            // If the command fails, the members stay the same.
            if let Some(change) = members.filter(|_| result.is_ok()) {
                self.apply_members(&change)?;
            }
            self.complete(&entry, result);
        }
        self.raw.mut_store().set_applied(self.applied, Arc::clone(&self.map));
        Ok(())
    }

    pub(super) fn apply_command(&mut self, command: &Command) -> Result<CommandResult, CommandError> {
        let result = Arc::make_mut(&mut self.map).apply(command);
        if cfg!(debug_assertions)
            && result.is_ok()
            && let Err(violation) = invariants::check(&self.map)
        {
            panic!("{violation}, after {command:?}");
        }
        self.observe_lease_length();
        if let Ok(result) = &result {
            self.observe_command(command, result);
        }
        result
    }

    /// Updates leases and balancer after a command. A daemon that was registered gets a full lease time for its first
    /// heartbeat.
    fn observe_command(&mut self, command: &Command, result: &CommandResult) {
        if matches!(command, Command::PinSubtree(_) | Command::SpreadSubtree(_) | Command::DrainRank(_))
            && let Some(leader) = &mut self.leading
        {
            leader.balancer.request_constraints();
        }
        if let (Command::StartMove(start), CommandValue::Move(move_id)) = (command, result.value) {
            // A move that this mon has proposed may be committed by the next leader.
            let latest = self.leading.as_mut().unwrap_or(&mut self.former_leader);
            latest.balancer.on_move_started(SubtreeId(start.subtree), Rank(start.to), move_id);
        }
        if let Some(leader) = &mut self.leading {
            match (command, result.value) {
                (Command::DealSubtree(dealt), CommandValue::Subtree(first)) => {
                    leader.balancer.on_dealt(dealt, first, self.clock.boottime(), &self.map);
                }
                (Command::DecideTransaction(decided), _) if decided.commit => {
                    leader.balancer.on_transaction(&decided.participants);
                }
                _ => {}
            }
        }
        if matches!(command, Command::AddMon(_) | Command::RemoveMon(_) | Command::SetMon(_)) {
            self.connect_peers();
        }
        let daemon = match (command, result.value) {
            (_, CommandValue::Osd(osd, _)) => Daemon::Osd(osd),
            (Command::RegisterRank(register), _) => Daemon::Rank(Rank(register.rank)),
            (Command::OsdUp(state), _) => Daemon::Osd(pando_proto::OsdId(state.id)),
            (Command::RankUp(state), _) => Daemon::Rank(Rank(state.id)),
            _ => return,
        };
        self.failures.remove(&daemon);
        if let Some(leader) = &mut self.leading {
            leader.leases.grant(daemon, self.clock.boottime(), &self.map);
        }
    }

    /// Sends the result to the caller that proposed the entry, if this process has proposed it.
    fn complete(&mut self, entry: &Entry, result: Result<CommandResult, CommandError>) {
        let context = entry.context.strip_prefix(self.process_nonce.to_be_bytes().as_slice());
        let number = context.and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
        let Some(Pending { reply, frozen }) = number.and_then(|number| self.pending.remove(&number)) else { return };
        if let Some(daemon) = frozen
            && let Some(leader) = &mut self.leading
        {
            leader.leases.thaw(daemon);
        }
        if let Some(reply) = reply {
            let _ = reply.send(result.map_err(Error::from));
        }
    }

    /// Publishes a change of the leadership, and starts or ends the duties of the leader.
    fn update_leadership(&mut self) {
        let term = self.raw.raft.term;
        let leading = self.is_leader().then_some(term);
        if leading != self.leading.as_ref().map(|leader| leader.term) {
            if let Some(ended) = self.leading.take() {
                self.former_leader = ended;
            }
            self.fail_pending();
            if leading.is_some() {
                tracing::info!(term, "this mon leads");
                let former = std::mem::take(&mut self.former_leader);
                self.leading = Some(Leader::begin_term(former, term, self.clock.boottime()));
            }
        }
        let now =
            Leadership { leader: self.leader(), term, lacks_confirmed_entries: self.members.lacks_confirmed_entries() };
        if now.leader != 0 && now.leader != self.leadership.borrow().leader {
            self.metrics.leader_changes.inc();
        }
        self.leadership.send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    /// Answers all pending proposals with an error. This mon does not lead any more, and does not know their outcome.
    fn fail_pending(&mut self) {
        for (_, pending) in std::mem::take(&mut self.pending) {
            if let Some(reply) = pending.reply {
                let message = "the mons elect another leader: the change may or may not have happened";
                let _ = reply.send(Err(Error::new(Reason::Unavailable, message).retry_after(self.tick)));
            }
        }
    }

    /// Stores the id of the cluster and its feature level in the data directory.
    ///
    /// Errors: a snapshot has brought a map with features that this program does not know.
    fn bind_directory(&mut self) -> Result<(), crate::Error> {
        if !self.map.exists() {
            return Ok(());
        }
        self.raw.mut_store().bind(&self.map)?;
        if self.map.feature_level > FEATURE_LEVEL {
            return Err(crate::Error::NewerFeatures(self.map.feature_level));
        }
        let id = self.map.cluster_id;
        self.cluster.send_if_modified(|known| std::mem::replace(known, id) != id);
        Ok(())
    }
}
