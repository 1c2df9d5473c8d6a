//! Commands for sessions (R9).

use pando_proto::access::Role;
use pando_proto::{ClientId, Epoch, Rank};

use super::{Applied, CHANGED, MAX_TEXT, UNCHANGED, check_text, check_token, rank, subtree};
use crate::command::{
    BeginTokenPeriod, CommandError, CommandValue, EndSession, EndSessions, FenceSession, RegisterClient,
};
use crate::features::Feature;
use crate::map::{ClusterMap, Session, rank_in_description};
use crate::settings;
use crate::token_expiry::{PeriodStart, TokenExpiry};

/// Maximum number of sessions. The map must stay small, because each daemon holds all of it.
const MAX_SESSIONS: usize = 20_000;
/// Maximum number of sessions from one address, so that one machine cannot lock out all others.
const MAX_SESSIONS_PER_ADDRESS: usize = 4000;
/// Sessions that ranks and administrators may have beyond both limits.
const RESERVED_SESSIONS: usize = 2000;
/// Maximum length of a stored description, and of a mounted path, in bytes.
const MAX_DESCRIPTION: usize = 255;

pub(super) fn register(map: &mut ClusterMap, command: &RegisterClient) -> Applied {
    check_token("nonce", &command.nonce)?;
    // The mon may have admitted the caller a moment before the revocation.
    if map.access.revoked_names.contains(&command.identity) {
        return Err(CommandError::Invalid(format!("{} was revoked", command.identity)));
    }
    let mut neighbours = 0;
    let mut of_identity = 0;
    // A repeated call usually concerns one of the newest sessions.
    for (id, session) in map.sessions.iter().rev() {
        if session.nonce == command.nonce && session.identity == command.identity {
            let will_open = session.without_handles && !command.without_handles;
            let id = *id;
            map.sessions.entry(id).and_modify(|session| session.without_handles &= command.without_handles);
            return Ok((will_open, CommandValue::Client(id)));
        }
        neighbours += usize::from(!session.address.is_empty() && session.address == command.address);
        of_identity += u64::from(session.identity == command.identity && !session.is_of_rank());
    }
    // R88: users must not lock out the ranks, nor the administrator who wants to end their sessions.
    let is_user = command.of_rank.is_none() && Role::is_user(&command.identity);
    let reserved = if is_user || !map.supports(Feature::UserLimits) { 0 } else { RESERVED_SESSIONS };
    if map.sessions.len() >= MAX_SESSIONS + reserved {
        return Err(refusal(command, "20000 sessions"));
    }
    if is_user && of_identity >= map.setting_u64(settings::MAX_SESSIONS_PER_USER) {
        return Err(refusal(command, "as many sessions of this user as max_sessions_per_user allows"));
    }
    check_text("address", &command.address, MAX_TEXT)?;
    if neighbours >= MAX_SESSIONS_PER_ADDRESS + reserved {
        return Err(refusal(command, "4000 sessions of this address"));
    }
    let description = sanitize_description(&command.description);
    let rank = rank_of(map, command, &description)?;
    let id = ClientId(map.next_client_id);
    map.next_client_id += 1;
    let kept_path_bytes = if map.supports(Feature::MountedPaths) { MAX_DESCRIPTION } else { 0 };
    let session = Session {
        mounted_path: command.mounted_path.iter().take(kept_path_bytes).copied().collect(),
        description,
        since: map.next_epoch(),
        nonce: command.nonce.clone(),
        rank,
        without_handles: command.without_handles,
        address: command.address.clone(),
        feature_level: if map.supports(Feature::ClientLevels) { command.feature_level } else { 0 },
        fenced_at: Epoch(0),
        identity: command.identity.clone(),
        credential_expires: command.credential_expires,
        credential_due: if map.supports(Feature::UserLimits) { command.credential_due } else { 0 },
    };
    map.sessions.insert(id, session);
    Ok((true, CommandValue::Client(id)))
}

/// Returns the error for a session beyond a limit. A client learns of it at once. A rank tries again, because the cluster
/// needs it.
fn refusal(command: &RegisterClient, limit: &'static str) -> CommandError {
    let too_many = CommandError::TooMany(limit);
    if !command.is_client {
        return too_many;
    }
    CommandError::InUse(format!("{too_many}: stop some clients; `pando session ls` lists them"))
}

/// The rank that registers, or `None` for a client.
///
/// A client cannot pretend to be a rank by its description, because sessions of ranks are treated differently: they
/// never time out, no rank waits for their handles (R19), and the rank's next process ends them.
fn rank_of(map: &mut ClusterMap, command: &RegisterClient, description: &str) -> Result<Option<Rank>, CommandError> {
    if let Some(process) = command.of_rank {
        return rank::find(map, process.id, process.incarnation).map(|(rank, _)| Some(rank));
    }
    match rank_in_description(description) {
        Some(rank) if command.is_client => Err(CommandError::Invalid(format!(
            "only a rank is called `{rank}`: describe the client otherwise (or, if it is a pando-mds, update it)"
        ))),
        rank => Ok(rank),
    }
}

/// The beginning of a description, without control characters, which could disturb a terminal.
fn sanitize_description(description: &str) -> String {
    let mut kept: String = description.chars().filter(|c| !c.is_control()).take(MAX_DESCRIPTION).collect();
    while kept.len() > MAX_DESCRIPTION {
        kept.pop();
    }
    kept
}

/// Raises the fence of a session to the new epoch. A session that has ended needs no fence.
pub(super) fn fence(map: &mut ClusterMap, command: FenceSession) -> Applied {
    let (id, owned) = subtree::find(map, command.subtree)?;
    subtree::check_epoch(id, owned, command.subtree_epoch)?;
    let now = map.next_epoch();
    let Some(session) = map.sessions.get_mut(&ClientId(command.client_id)) else { return Ok(UNCHANGED) };
    session.fenced_at = now;
    Ok(CHANGED)
}

pub(super) fn begin_token_period(map: &mut ClusterMap, command: BeginTokenPeriod) -> Applied {
    let previous = map.token_expiry.current;
    if previous.epoch.0 != command.after {
        return Ok(UNCHANGED);
    }
    let current = PeriodStart { epoch: map.next_epoch(), next_client_id: map.next_client_id };
    map.token_expiry = TokenExpiry { previous, current };
    // No session gets this id. So the tombstones of the new period differ from all earlier ones (R55).
    map.next_client_id += 1;
    Ok(CHANGED)
}

pub(super) fn end(map: &mut ClusterMap, command: EndSession) -> Applied {
    let id = ClientId(command.client_id);
    if id.0 == 0 || id.0 >= map.next_client_id {
        return Err(CommandError::Unknown(id.to_string()));
    }
    if map.sessions.remove(&id).is_none() {
        return Ok(UNCHANGED);
    }
    subtree::trim_lineage(map);
    Ok(CHANGED)
}

pub(super) fn end_several(map: &mut ClusterMap, command: &EndSessions) -> Applied {
    let before = map.sessions.len();
    for id in &command.client_ids {
        map.sessions.remove(&ClientId(*id));
    }
    if map.sessions.len() == before {
        return Ok(UNCHANGED);
    }
    subtree::trim_lineage(map);
    Ok(CHANGED)
}
