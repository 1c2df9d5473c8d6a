//! Commands for ranks: processes start and stop, and subtrees get new owners.

use std::collections::BTreeMap;

use pando_proto::access::identity_of_host;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::{Epoch, Ino, Rank};

use super::{Applied, CHANGED, UNCHANGED, check_address, check_token};
use crate::command::{
    CommandError, CommandValue, DaemonState, DrainRank, RankDown, RegisterRank, RemoveDaemon, ReserveRanks,
};
use crate::map::{ClusterMap, RankInfo, Subtree};

/// Highest number of a rank.
const MAX_RANK: u32 = 1023;

pub(super) fn register(map: &mut ClusterMap, command: &RegisterRank) -> Applied {
    check_token("boot id", &command.boot_id)?;
    check_address(&command.address)?;
    if command.rank > MAX_RANK {
        return Err(CommandError::Invalid(format!("ranks are numbered 0 to {MAX_RANK}")));
    }
    let rank = Rank(command.rank);
    let new = RankInfo { incarnation: map.rank_incarnation_floor, ..RankInfo::default() };
    let before = map.ranks.get(&rank).cloned().unwrap_or(new);
    let restarted = before.boot_id != command.boot_id;
    let info = RankInfo {
        address: command.address.clone(),
        up: true,
        incarnation: before.incarnation + u64::from(restarted),
        boot_id: command.boot_id.clone(),
        draining: before.draining,
        host: before.host.clone(),
    };
    let value = CommandValue::Rank(info.incarnation);
    if info == before {
        return Ok((false, value));
    }
    map.ranks.insert(rank, info);
    if restarted {
        let now = map.next_epoch();
        // New epochs fence the old process (R2, R3). Moves to this rank are cancelled, because the copied cache is
        // lost.
        for subtree in map.subtrees.values_mut() {
            if subtree.owner == rank {
                subtree.set_owner(rank, now);
            } else if subtree.move_id != 0 && subtree.moving_to == rank {
                subtree.clear_move();
            }
        }
    }
    let since = map.next_epoch();
    map.subtrees.entry(ROOT_SUBTREE).or_insert_with(|| root(rank, since));
    assign_unowned(map, rank);
    Ok((true, value))
}

/// Gives a host the lowest free numbers for the ranks that it lacks, or removes its highest ones.
pub(super) fn reserve(map: &mut ClusterMap, command: &ReserveRanks) -> Applied {
    let host = &command.host;
    identity_of_host(host).map_err(CommandError::Invalid)?;
    if command.count == 0 {
        return Err(CommandError::Invalid("a host has at least one rank".to_owned()));
    }
    if let Some((rank, info)) = map.ranks_of_host(host).find(|(_, info)| info.up) {
        let message = format!("{rank} (at {}) holds a lease: stop the pando-mds of {host} first", info.address);
        return Err(CommandError::InUse(message));
    }
    let count = command.count as usize;
    let own: Vec<Rank> = map.ranks_of_host(host).map(|(rank, _)| rank).collect();
    if count == own.len() {
        return Ok(UNCHANGED);
    }
    if count < own.len() {
        retire(map, &own[count..], own[0]);
        return Ok(CHANGED);
    }
    let lacking = count - own.len();
    let free: Vec<Rank> = (0..=MAX_RANK).map(Rank).filter(|rank| !map.ranks.contains_key(rank)).take(lacking).collect();
    if free.len() < lacking {
        let message = format!("ranks are numbered 0 to {MAX_RANK}, and only {} numbers are free", free.len());
        return Err(CommandError::Invalid(message));
    }
    // No process of a removed rank with the same number may have this incarnation, or its heartbeat would revive it.
    let incarnation = map.rank_incarnation_floor + 1;
    let reserved = RankInfo { incarnation, host: host.clone(), ..RankInfo::default() };
    for rank in free {
        map.ranks.insert(rank, reserved.clone());
    }
    Ok(CHANGED)
}

/// Gives the subtrees of ranks that are down to `heir`, or removes the ranks if they own none. They own subtrees only
/// while no rank is up, so the first rank that registers takes those over from the heir.
fn retire(map: &mut ClusterMap, ranks: &[Rank], heir: Rank) {
    let now = map.next_epoch();
    let mut were_owners = false;
    for subtree in map.subtrees.values_mut().filter(|subtree| ranks.contains(&subtree.owner)) {
        subtree.set_owner(heir, now);
        were_owners = true;
    }
    if !were_owners {
        for rank in ranks {
            forget(map, *rank);
        }
    }
}

fn root(owner: Rank, since: Epoch) -> Subtree {
    let path_hint = b"/".to_vec();
    Subtree { root: Ino::ROOT, owner, epoch: Epoch(1), path_hint, route: 1, since, ..Subtree::default() }
}

/// Gives a rank all subtrees whose owner is down. There are such subtrees only if no other rank was up.
fn assign_unowned(map: &mut ClusterMap, rank: Rank) {
    let now = map.next_epoch();
    let ranks = &map.ranks;
    let is_up = |rank: &Rank| ranks.get(rank).is_some_and(|info| info.up);
    for subtree in map.subtrees.values_mut().filter(|subtree| !is_up(&subtree.owner)) {
        let before = subtree.owner;
        subtree.take_over(rank, now, before);
    }
}

/// Finds a rank, and checks that its current process is the given one.
pub(super) fn find(map: &mut ClusterMap, id: u32, incarnation: u64) -> Result<(Rank, &mut RankInfo), CommandError> {
    let rank = Rank(id);
    let info = map.ranks.get_mut(&rank).ok_or_else(|| CommandError::Unknown(rank.to_string()))?;
    if info.incarnation != incarnation {
        let what = format!("the incarnation of {rank}");
        return Err(CommandError::Stale { what, have: info.incarnation, given: incarnation });
    }
    Ok((rank, info))
}

/// Marks a rank as up again, after its process was silent. The subtrees that other ranks have taken over stay there.
pub(super) fn up(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (rank, info) = find(map, command.id, command.incarnation)?;
    if info.up {
        return Ok(UNCHANGED);
    }
    info.up = true;
    assign_unowned(map, rank);
    Ok(CHANGED)
}

/// Marks a rank as down after its lease has ended, and gives its subtrees to other ranks that are up (R13).
pub(super) fn down(map: &mut ClusterMap, command: &RankDown) -> Applied {
    let (rank, info) = find(map, command.id, command.incarnation)?;
    if !info.up {
        return Ok(UNCHANGED);
    }
    info.up = false;
    for subtree in map.subtrees.values_mut() {
        if subtree.move_id != 0 && (subtree.owner == rank || subtree.moving_to == rank) {
            subtree.clear_move();
        }
    }
    reassign_subtrees(map, rank, command);
    Ok(CHANGED)
}

fn reassign_subtrees(map: &mut ClusterMap, from: Rank, command: &RankDown) {
    let mut counts: BTreeMap<Rank, usize> = up_ranks(map).map(|rank| (rank, 0)).collect();
    for subtree in map.subtrees.values() {
        if let Some(count) = counts.get_mut(&subtree.owner) {
            *count += 1;
        }
    }
    let now = map.next_epoch();
    let named: BTreeMap<u64, Rank> = command.assignments.iter().map(|one| (one.subtree, Rank(one.rank))).collect();
    let ranks = &map.ranks;
    let drains = |rank: &Rank| ranks.get(rank).is_none_or(|info| info.draining);
    for (id, subtree) in map.subtrees.iter_mut().filter(|(_, subtree)| subtree.owner == from) {
        let fewest =
            || counts.iter().min_by_key(|(rank, count)| (drains(rank), **count, **rank)).map(|(rank, _)| *rank);
        let named = named.get(&id.0).copied().filter(|rank| counts.contains_key(rank));
        let Some(to) = named.or_else(fewest) else { return };
        subtree.take_over(to, now, from);
        *counts.entry(to).or_default() += 1;
    }
}

fn up_ranks(map: &ClusterMap) -> impl Iterator<Item = Rank> {
    map.ranks.iter().filter(|(_, info)| info.up).map(|(rank, _)| *rank)
}

/// Begins or ends the draining of a rank.
pub(super) fn drain(map: &mut ClusterMap, command: DrainRank) -> Applied {
    let rank = Rank(command.rank);
    let info = map.ranks.get_mut(&rank).ok_or_else(|| CommandError::Unknown(rank.to_string()))?;
    if info.draining == command.draining {
        return Ok(UNCHANGED);
    }
    info.draining = command.draining;
    for subtree in map.subtrees.values_mut() {
        if command.draining && subtree.move_id != 0 && subtree.moving_to == rank {
            subtree.clear_move();
        }
    }
    Ok(CHANGED)
}

/// Removes a rank from the map. A new process may use its number again, with a higher incarnation (R13).
pub(super) fn remove(map: &mut ClusterMap, command: RemoveDaemon) -> Applied {
    let rank = Rank(command.id);
    if command.id > MAX_RANK {
        return Err(CommandError::Unknown(rank.to_string()));
    }
    let Some(info) = map.ranks.get(&rank) else { return Ok(UNCHANGED) };
    if info.up {
        let message = format!("{rank} (at {}) holds a lease: stop its pando-mds first", info.address);
        return Err(CommandError::InUse(message));
    }
    if let Some((id, subtree)) = map.subtrees.iter().find(|(_, subtree)| subtree.owner == rank) {
        let hint = String::from_utf8_lossy(&subtree.path_hint);
        let message = format!("{rank} owns {id} (`{}`): move it to another rank first", hint.escape_debug());
        return Err(CommandError::InUse(message));
    }
    forget(map, rank);
    Ok(CHANGED)
}

/// Removes a rank that is down and owns nothing, with its pins.
fn forget(map: &mut ClusterMap, rank: Rank) {
    let incarnation = map.ranks.get(&rank).map_or(0, |info| info.incarnation);
    map.rank_incarnation_floor = map.rank_incarnation_floor.max(incarnation);
    map.ranks.remove(&rank);
    for subtree in map.subtrees.values_mut().filter(|subtree| subtree.pin == Some(rank)) {
        subtree.pin = None;
    }
}
