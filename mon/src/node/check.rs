//! Checks of Raft messages from outside (R45). The `raft` crate panics on invalid values, so it must not see them.

use pando_cluster_map::{ClusterMap, Feature, invariants};
use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{INVALID_ID, RawNode, StateRole};

use crate::storage::{RaftStorage, read_map};

/// Largest number of terms by which a message may raise the term of this mon.
///
/// An election takes at least half a second, so a real message exceeds this limit only after a mon was away for hours.
/// The mon then asks the sender for its term. A sender of forged messages that the mon accepts at 100,000 per second
/// needs centuries to reach the last term.
const MAX_TERMS_AHEAD: u64 = 10_000;
/// Largest distance between a log index in a message and the end of this mon's log.
const MAX_ENTRIES_AHEAD: u64 = 1 << 40;

/// The reason why a message is refused.
pub(super) type Fault = &'static str;

/// Returns whether a term is so far above the own one that only an answer of the sender can confirm it.
pub(super) fn is_distant(term: u64, own: u64) -> bool {
    term > own.saturating_add(MAX_TERMS_AHEAD)
}

/// Checks a message against the state of this mon.
///
/// The sender of a response must be a member of the group. The sender of other messages may be unknown to this mon,
/// because the log entry that added the sender has not arrived yet.
pub(super) fn check(message: &Message, raw: &RawNode<RaftStorage>, map: &ClusterMap) -> Result<(), Fault> {
    let raft = &raw.raft;
    if message.to != raft.id {
        return Err("it is for another data directory");
    }
    if message.from == raft.id || message.from == INVALID_ID {
        return Err("its sender cannot be a member");
    }
    check_kind(message, raft.prs().get(message.from).is_some())?;
    // A mon that is joining has no log to compare with, and no vote.
    let is_joining = raft.prs().conf().voters().ids().is_empty();
    if is_joining && matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) {
        return Err("this mon has no vote yet");
    }
    let (last, committed) = (raft.raft_log.last_index(), raft.raft_log.committed);
    if is_distant(message.term, raft.term) {
        return Err("its term is much higher than that of this mon, which asks the sender for its term now");
    }
    if message.log_term > message.term {
        return Err("its log entry is of a later term than the message");
    }
    let max_index = if is_joining { u64::MAX / 2 } else { last.saturating_add(MAX_ENTRIES_AHEAD) };
    let newest = message.entries.last().map_or(0, |entry| entry.index);
    let snapshot_index = message.get_snapshot().get_metadata().index;
    let indexes = [message.index, message.commit, message.reject_hint, newest, snapshot_index];
    if indexes.iter().any(|index| *index > max_index) {
        return Err("its log index is not plausible");
    }
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            // The `raft` crate looks for the last common entry of both logs. It panics if that lies below the committed
            // entries.
            let committed_term = raft.raft_log.term(committed).unwrap_or(0);
            if message.index == 0 || message.log_term == 0 {
                return Err("a log starts with a snapshot");
            }
            if message.index >= committed && message.log_term < committed_term {
                return Err("it contradicts committed entries");
            }
            check_entries(message)
        }
        MessageType::MsgAppendResponse => {
            let is_ahead = message.index > last || message.reject_hint > last;
            if raft.state == StateRole::Leader && message.term == raft.term && is_ahead {
                return Err("it confirms entries that this leader does not have");
            }
            if message.request_snapshot == 0 { Ok(()) } else { Err("mons do not ask for snapshots") }
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
            (message.entries.len() == 1).ok_or("a read has one entry")
        }
        // Raft answers a snapshot that is older than the log, and does not install it.
        MessageType::MsgSnapshot if snapshot_index < committed => Ok(()),
        MessageType::MsgSnapshot => check_snapshot(message, map, raw.store().cluster_id()),
        _ => Ok(()),
    }
}

fn check_kind(message: &Message, is_member: bool) -> Result<(), Fault> {
    // The `raft` crate treats a message without a term as a local one. Only reads have no term.
    let has_term = message.term != 0;
    let is_valid = match message.get_msg_type() {
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => has_term,
        // A vote request with a context would end the term of a healthy leader.
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => has_term && message.context.is_empty(),
        MessageType::MsgAppendResponse
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgReadIndexResp => has_term && is_member,
        // A follower forwards a read to the leader. That works only without a term.
        MessageType::MsgReadIndex => !has_term && is_member,
        // Proposals arrive through `Propose`, which checks their conditions. Mons do not send the other kinds.
        _ => return Err("mons do not send each other messages of this kind"),
    };
    if is_valid { Ok(()) } else { Err("its sender is no member, or it has no term") }
}

fn check_entries(message: &Message) -> Result<(), Fault> {
    let mut before = (message.index, message.log_term);
    for entry in &*message.entries {
        if entry.index != before.0 + 1 || entry.term < before.1 || entry.term > message.term {
            return Err("its log entries are not in order");
        }
        before = (entry.index, entry.term);
    }
    Ok(())
}

/// Checks a snapshot that would replace the map of this mon.
///
/// The map of this mon may not name the sender yet. So the snapshot itself must name it as a member.
fn check_snapshot(message: &Message, own: &ClusterMap, cluster: Option<[u8; 16]>) -> Result<(), Fault> {
    let metadata = message.get_snapshot().get_metadata();
    if metadata.index == 0 || metadata.term == 0 || metadata.term > message.term {
        return Err("its snapshot has no position in the log");
    }
    let members = metadata.get_conf_state();
    is_simple(members).ok_or("its snapshot's members do not form a valid group")?;
    members.voters.contains(&message.from).ok_or("its snapshot does not name the sender as a voter")?;
    let map = read_map(message.get_snapshot().get_data()).ok_or("its snapshot cannot be read")?;
    if members.voters.iter().chain(&members.learners).any(|raft_id| map.mon_with_raft_id(*raft_id).is_none()) {
        return Err("its snapshot's map does not name all members");
    }
    if cluster.or(own.exists().then_some(own.cluster_id)).is_some_and(|own| own != map.cluster_id) {
        return Err("its snapshot is of another cluster");
    }
    let has_valid_mons = map.supports(Feature::MonChanges) || map.mons.keys().eq(own.mons.keys());
    if own.exists() && (map.epoch < own.epoch || map.feature_level < own.feature_level || !has_valid_mons) {
        return Err("its snapshot's map is older than the map of this mon, or has other mons");
    }
    invariants::check(&map).map_err(|_| "its snapshot's map is not consistent")
}

/// Returns whether each member is listed once, and no change of members is half done.
fn is_simple(members: &ConfState) -> bool {
    let mut ids: Vec<u64> = members.voters.iter().chain(&members.learners).copied().collect();
    ids.sort_unstable();
    let are_unique = ids.windows(2).all(|pair| pair[0] != pair[1]) && !ids.contains(&INVALID_ID);
    let is_joint = !members.voters_outgoing.is_empty() || !members.learners_next.is_empty() || members.auto_leave;
    !members.voters.is_empty() && are_unique && !is_joint
}
