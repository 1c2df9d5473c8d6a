//! [`Concerned`]: the subtrees for which a change of the map may bring work, although their actors are idle (R70).
//!
//! That work begins in `update_map` of the actor, and in its supervisor. The patterns below name each field of the map, so
//! that a new one needs a decision. A field that an actor only reads during other work is `_`.

use std::collections::BTreeSet;

use pando_cluster_map::{ClusterMap, Subtree};
use pando_proto::SubtreeId;

/// All actors get one of so many maps. This limits the number of old maps that sleeping actors keep in memory.
pub(super) const MAX_MISSED_MAPS: u64 = 256;

/// See the [module](self).
pub(super) enum Concerned {
    All,
    Only(BTreeSet<SubtreeId>),
}

impl Concerned {
    pub fn by_change(before: &ClusterMap, after: &ClusterMap) -> Self {
        let ClusterMap {
            epoch,
            // The ownership of all subtrees ends with the incarnation of their rank (I3).
            ranks,
            settings,
            feature_level,
            subtrees,
            transactions,
            // Only a loss counts: it opens each subtree again (R127).
            pgs: _,
            // Each sleeping actor names the sessions whose end concerns it.
            sessions: _,
            // An actor is not idle during a cut (R105), and its counting looks for new indexes by a timer.
            snapshots: _,
            // The timer of an actor with leases gives it the newest rights.
            access: _,
            cluster_id: _,
            osds: _,
            pools: _,
            next_client_id: _,
            next_subtree_id: _,
            next_osd_id: _,
            mons: _,
            ino_cursors: _,
            shard_bindings: _,
            first_metadata_pgs: _,
            lineage: _,
            ino_grants: _,
            expected_osds: _,
            rank_incarnation_floor: _,
            longer_lease: _,
            stores: _,
            history: _,
            token_expiry: _,
            scrub_round: _,
            trash: _,
            token_key: _,
            reduced_for: _,
        } = after;
        if epoch.0 / MAX_MISSED_MAPS != before.epoch.0 / MAX_MISSED_MAPS
            || *ranks != before.ranks
            || *settings != before.settings
            || *feature_level != before.feature_level
            || after.last_loss() != before.last_loss()
        {
            return Self::All;
        }

        let mut concerned = BTreeSet::new();
        let mut with_all_below = Vec::new();
        for id in subtrees.differing_keys(&before.subtrees) {
            let (old, new) = (before.subtrees.get(id), subtrees.get(id));
            // The owner of a parent keeps the entries of its children up to date (R124, R132).
            let parents = old.into_iter().chain(new).filter_map(|subtree| subtree.parent);
            concerned.extend(parents.chain([*id]));
            if old.zip(new).is_some_and(|(old, new)| concerns_all_below(old, new)) {
                with_all_below.push(*id);
            }
        }
        if !with_all_below.is_empty() {
            concerned.extend(after.with_descendants(with_all_below));
        }
        // A participant reports a transaction that it does not know (R18).
        for (_, transaction) in transactions.changed_since(&before.transactions) {
            concerned.extend(transaction.participants.difference(&transaction.finished));
        }
        Self::Only(concerned)
    }

    pub fn contains(&self, subtree: SubtreeId) -> bool {
        match self {
            Self::All => true,
            Self::Only(subtrees) => subtrees.contains(&subtree),
        }
    }
}

/// Returns true if the change of a subtree's entry may bring work for all subtrees below it.
fn concerns_all_below(old: &Subtree, new: &Subtree) -> bool {
    let Subtree {
        // Rights (R74) and the standing (R132) come from all subtrees above.
        parent,
        standing,
        // These reach the subtrees below through their own entries.
        route: _,
        inherited_limit: _,
        counted_since: _,
        root: _,
        owner: _,
        epoch: _,
        path_hint: _,
        move_id: _,
        moving_to: _,
        parent_dir: _,
        parent_dir_path: _,
        name: _,
        pin: _,
        split_from: _,
        spread: _,
        last_move: _,
        automatic: _,
        since: _,
        taken_from: _,
        quota: _,
        reached: _,
        is_tracked: _,
        trash_seconds: _,
        emptied_at: _,
        trash_expires_early: _,
        trash_dropped_until: _,
        expiry: _,
        expiry_since: _,
    } = new;
    *parent != old.parent || *standing != old.standing
}
