//! Invariants of each step from one map to the next, which the tests of the commands and of the balancer check.

use pando_proto::PgId;
use pando_proto::ids::ROOT_SUBTREE;

use super::{Check, require};
use crate::map::{ClusterMap, Decision, Pg, PreviousLeaseLength};
use crate::settings;

/// Checks the invariants of the step from one map to the next.
pub fn check_step(before: &ClusterMap, after: &ClusterMap) -> Check {
    let same = ClusterMap { epoch: after.epoch, ..before.clone() } == *after;
    let rise = after.epoch.0.wrapping_sub(before.epoch.0);
    require(rise == u64::from(!same), "the epoch rises with each change", || format!("{rise}"))?;
    let fixed = !before.exists() || before.cluster_id == after.cluster_id;
    require(fixed, "the cluster id is fixed", || format!("{:?}", after.cluster_id))?;
    let level = || after.feature_level.to_string();
    require(before.feature_level <= after.feature_level, "the feature level never falls (R56)", level)?;
    let history = || format!("{:?}", after.history);
    require(after.continues(before.version()), "a map continues the one before (R57)", history)?;
    for (id, pg) in &before.pgs {
        check_pg_step(*id, pg, after)?;
    }
    check_min_sizes(before, after)?;
    check_owner_step(before, after)?;
    check_lease_step(before, after)?;
    check_transactions(before, after)?;
    check_removals(before, after)?;
    let reused = after.osds.keys().find(|id| !before.osds.contains_key(id) && id.0 < before.next_osd_id);
    require(reused.is_none(), "OSD ids are never reused (R26)", || format!("{reused:?}"))?;
    let newcomers = after.sessions.keys().filter(|id| !before.sessions.contains_key(id));
    let fresh = newcomers.into_iter().all(|id| id.0 >= before.next_client_id);
    require(fresh, "client ids are never reused (R9)", || format!("{}", before.next_client_id))?;
    let counters = before.next_client_id <= after.next_client_id
        && before.next_subtree_id <= after.next_subtree_id
        && before.next_osd_id <= after.next_osd_id;
    require(counters, "counters never fall", || "next ids".to_owned())?;
    let cursors = before.ino_cursors.iter().all(|(shard, next)| after.ino_cursors.get(shard) >= Some(next));
    require(cursors, "ino cursors never fall (R20)", || format!("{:?}", after.ino_cursors))
}

/// A higher `min_size` stops no writes, and fewer copies leave the primary of a complete placement group (R184).
fn check_min_sizes(before: &ClusterMap, after: &ClusterMap) -> Check {
    for (id, old) in &before.pgs {
        let (Some(earlier), Some(pool)) = (before.pools.get(&id.pool), after.pools.get(&id.pool)) else { continue };
        let Some(pg) = after.pgs.get(id) else { continue };
        let detail = || format!("PG {id}: {earlier:?} {old:?} -> {pool:?} {pg:?}");
        let has_copies = pg.members.len() >= after.pg_size(*id);
        require(pool.min_size <= earlier.min_size || has_copies, "min_size rises after the copies (R184)", detail)?;
        let was_whole = before.pg_state(*id) == crate::PgState::Healthy && pg.primary() == old.primary();
        let is_safe = pool.size >= earlier.size || old.members.is_empty() || was_whole;
        require(is_safe && pool.min_size <= pool.size, "only complete groups give up copies (R184)", detail)?;
    }
    Ok(())
}

/// When leases get shorter, the map remembers the longest one until `ForgetLongerLease` (R13).
fn check_lease_step(before: &ClusterMap, after: &ClusterMap) -> Check {
    let length = |map: &ClusterMap| map.setting_u64(settings::LEASE_MILLIS);
    let detail = || format!("{:?} -> {:?}", before.longer_lease, after.longer_lease);
    if length(after) >= length(before) {
        let kept = after.longer_lease.is_none() || after.longer_lease == before.longer_lease;
        return require(kept, "no lease gets longer by itself (R13)", detail);
    }
    let longest = length(before).max(before.longer_lease.map_or(0, |longer| longer.millis));
    let remembered = Some(PreviousLeaseLength { millis: longest, since: after.epoch });
    require(after.longer_lease == remembered, "a longer lease is remembered (R13)", detail)
}

/// A decision never changes, and the map remembers it until all participants have applied it (R18). A subtree gets
/// another parent only by such a decision, or when its parent is split.
fn check_transactions(before: &ClusterMap, after: &ClusterMap) -> Check {
    for (id, known) in &before.transactions {
        let detail = || format!("{id:?}: {known:?}");
        let Some(new) = after.transactions.get(id) else {
            let open = known.participants.iter().filter(|subtree| after.subtrees.contains_key(*subtree)).count();
            let left = open.saturating_sub(known.finished.len());
            require(left <= 1, "a decision is remembered until all have done it (R18)", detail)?;
            continue;
        };
        // The participant that proposed the abort may not have known all others.
        let same = new.participants == known.participants;
        let more = known.decision != Decision::Committed && new.participants.is_superset(&known.participants);
        let kept = new.decision == known.decision && (same || more);
        require(kept && new.finished.is_superset(&known.finished), "a decision stays (R18)", detail)?;
    }
    let decided = after.transactions.keys().any(|id| !before.transactions.contains_key(id));
    for (id, subtree) in &before.subtrees {
        let Some(new) = after.subtrees.get(id) else { continue };
        let split = new.parent.is_some_and(|parent| !before.subtrees.contains_key(&parent));
        let same = (new.parent, new.parent_dir, &new.name) == (subtree.parent, subtree.parent_dir, &subtree.name);
        let detail = || format!("{id}: {subtree:?} -> {new:?}");
        require(same || split || decided, "a transaction gives a subtree another name (R17)", detail)?;
        require(same || split || new.route > subtree.route, "another name is another route (R16)", detail)?;
    }
    Ok(())
}

fn check_pg_step(id: PgId, before: &Pg, after: &ClusterMap) -> Check {
    let Some(pg) = after.pgs.get(&id) else {
        return require(false, "PGs stay", || id.to_string());
    };
    let detail = || format!("PG {id}: {before:?} -> {pg:?}");
    require(pg.config >= before.config, "configurations never fall (R25)", detail)?;
    require(pg.forgiven >= before.forgiven, "what is given up is not taken back (R26)", detail)?;
    let kept = pg.members == before.members || pg.config > before.config;
    require(kept, "other members are another configuration (R25)", detail)?;
    require(before.members.is_empty() || !pg.members.is_empty(), "a PG never loses its last member (R26)", detail)?;
    require(pg.is_shared || !before.is_shared, "a shared PG stays in the bucket (R52)", detail)?;
    // R26: one of the new members was a member or a joining OSD before, unless an administrator has accepted the loss.
    let continued = before.members.is_empty()
        || pg.is_shared
        || pg.forgiven > before.forgiven
        || pg.members.iter().any(|osd| before.members.contains(osd) || before.joining.contains(osd));
    require(continued, "a configuration continues the one before (R26)", detail)
}

/// Only OSDs and ranks that are not in use are removed.
fn check_removals(before: &ClusterMap, after: &ClusterMap) -> Check {
    let mut osds = before.osds.iter().filter(|(id, _)| !after.osds.contains_key(id));
    let needed = osds.find(|(id, osd)| osd.up || !before.pgs_of_osd(**id).is_empty());
    require(needed.is_none(), "no OSD in use is removed (R26)", || format!("{needed:?}"))?;
    let owns = |rank| before.subtrees.values().any(|subtree| subtree.owner == rank);
    let mut ranks = before.ranks.iter().filter(|(rank, _)| !after.ranks.contains_key(rank));
    let needed = ranks.find(|(rank, info)| info.up || owns(**rank) || info.incarnation > after.rank_incarnation_floor);
    require(needed.is_none(), "no rank in use is removed (R13)", || format!("{needed:?}"))
}

/// Subtrees appear only by splits and disappear only by merges, and the lineage lists both (R10, R11).
fn check_lineage_step(before: &ClusterMap, after: &ClusterMap) -> Check {
    for (id, subtree) in after.subtrees.iter().filter(|(id, _)| !before.subtrees.contains_key(id)) {
        let detail = || format!("{id}: {subtree:?}");
        require(id.0 >= before.next_subtree_id || *id == ROOT_SUBTREE, "subtree ids are never reused (R11)", detail)?;
        let Some((parent, epoch)) = subtree.split_from else {
            require(*id == ROOT_SUBTREE, "a new subtree was split off", detail)?;
            continue;
        };
        let raised = before.subtrees.get(&parent).is_some_and(|old| old.epoch < epoch);
        let can_be_dealt_to = after.supports(crate::Feature::Deals)
            && after.ranks.get(&subtree.owner).is_some_and(|rank| rank.up && !rank.draining);
        let known = after.subtrees.get(&parent);
        let known = known.is_some_and(|new| new.epoch == epoch && (new.owner == subtree.owner || can_be_dealt_to));
        require(raised && known, "a split raises both epochs (R11)", detail)?;
        let listed = after.lineage.iter().any(|entry| entry.child == *id && entry.parent == parent && !entry.merged);
        require(listed, "a split is in the lineage (R10)", detail)?;
    }
    for (id, subtree) in before.subtrees.iter().filter(|(id, _)| !after.subtrees.contains_key(id)) {
        let detail = || format!("{id}: {subtree:?}");
        require(before.children(*id).next().is_none(), "only a subtree without children is merged", detail)?;
        let Some(entry) = after.lineage.iter().find(|entry| entry.merged && entry.child == *id) else {
            return require(false, "a merge is in the lineage (R10)", detail);
        };
        let fenced = entry.child_fence > subtree.epoch && entry.child_root == subtree.root;
        let epoch = |map: &ClusterMap| map.subtrees.get(&entry.parent).map(|parent| parent.epoch);
        require(fenced && epoch(after) > epoch(before), "a merge raises both epochs (R11)", detail)?;
    }
    Ok(())
}

fn check_owner_step(before: &ClusterMap, after: &ClusterMap) -> Check {
    for (id, subtree) in &before.subtrees {
        let Some(new) = after.subtrees.get(id) else { continue };
        let incarnation = |map: &ClusterMap, rank| map.ranks.get(&rank).map(|rank| rank.incarnation);
        let same = subtree.owner == new.owner && incarnation(before, subtree.owner) == incarnation(after, new.owner);
        let detail = || format!("{id}: {subtree:?} -> {new:?}");
        require(new.epoch >= subtree.epoch, "subtree epochs never fall (R11)", detail)?;
        require(same || new.epoch > subtree.epoch, "another owner is another epoch (I3)", detail)?;
        let since = if new.epoch == subtree.epoch { subtree.since } else { after.epoch };
        require(new.since == since, "it is known since when an epoch is (R19)", detail)?;
        require(new.route >= subtree.route, "routes never fall (R16)", detail)?;
        require(new.root == subtree.root, "a subtree keeps its root", detail)?;
        require(new.split_from == subtree.split_from, "a subtree keeps its origin (R10)", detail)?;
        let committed = new.last_move == subtree.last_move || new.last_move == subtree.move_id;
        require(committed, "only the move under way is committed (R12)", detail)?;
    }
    check_lineage_step(before, after)?;
    let falls =
        before.ranks.iter().any(|(id, rank)| after.ranks.get(id).is_some_and(|new| new.incarnation < rank.incarnation));
    let floor = before.rank_incarnation_floor;
    let reused = after.ranks.iter().any(|(id, new)| !before.ranks.contains_key(id) && new.incarnation <= floor);
    let falls = falls || reused || after.rank_incarnation_floor < floor;
    let osd_falls =
        before.osds.iter().any(|(id, osd)| after.osds.get(id).is_some_and(|new| new.incarnation < osd.incarnation));
    require(!falls && !osd_falls, "incarnations never fall", || "a daemon".to_owned())
}
