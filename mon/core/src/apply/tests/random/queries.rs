//! Comparison of the reference with the answers of the map, on which the sweep and the ranks rely.

use std::collections::BTreeMap;

use pando_proto::SubtreeId;
use pando_proto::mds::Retention;
use pando_proto::mon::{Snapshot, TokenKey};
use pando_proto::snapshots::name_of;

use super::protection::History;
use super::reference::Kept;
use super::*;
use crate::MovedDirectory;

pub fn compare(history: &mut History) {
    compare_snapshots(history);
    compare_readers(history);
    compare_subtrees(history);
    compare_limits(history);
    compare_times(history);
}

fn numbers<'a>(snapshots: impl Iterator<Item = &'a Snapshot>) -> Vec<u32> {
    snapshots.map(|snapshot| snapshot.number).collect()
}

fn compare_snapshots(History { map, reference, now, .. }: &History) {
    assert_eq!(map.last_cut(), reference.last_cut);
    assert_eq!(numbers(map.all_snapshots()), Vec::from_iter(reference.snapshots.keys().copied()), "R108");
    for (snapshot, kept) in map.all_snapshots().zip(reference.snapshots.values()) {
        let as_taken = Snapshot { is_removed: false, client_id: 0, request: 0, merged_into: 0, ..snapshot.clone() };
        assert_eq!(as_taken, kept.taken);
        let is_open = reference.is_open(kept);
        assert_eq!(map.open_snapshot(snapshot.number).is_some(), is_open, "{kept:?}");
        assert_eq!(map.closed_snapshot(snapshot.number).is_some(), !is_open, "{kept:?}");
        assert_eq!(map.is_locked(snapshot), reference.is_locked(kept), "R118: {kept:?}");
        assert_eq!(map.has_expired(snapshot, *now), reference.has_expired(kept, *now), "R118: {kept:?} at {now}");
        assert_eq!(map.home_of(snapshot).0, reference.successor(snapshot.subtree), "R120: {kept:?}");
        // The map may forget its merges (R10), so the snapshot has to name its home itself.
        assert!([snapshot.subtree, snapshot.merged_into].contains(&map.home_of(snapshot).0), "R120: {snapshot:?}");
    }
}

/// R104: a version is read by the snapshots above its stamp and up to its end, also by closed ones.
fn compare_readers(history: &mut History) {
    for _ in 0..4 {
        let until = (history.reference.last_cut + 1).saturating_sub(history.below(8) as u32);
        let stamp = until.saturating_sub(history.below(4) as u32);
        let tops: Vec<u64> = (0..history.below(3)).map(|_| history.any_subtree()).collect();
        let Some(snapshots) = &history.map.snapshots else { return };
        let taken = history.reference.snapshots.values().map(|kept| &kept.taken);
        let of_tops = taken.filter(|it| tops.is_empty() || tops.contains(&it.subtree));
        let readers = numbers(of_tops.filter(|it| stamp < it.number && it.number <= until));
        assert_eq!(numbers(snapshots.readers(stamp, until, &tops)), readers, "{stamp} to {until} of {tops:?}");
        let is_read = !readers.is_empty() || until > history.reference.last_cut;
        assert_eq!(snapshots.is_read(stamp, until, &tops), is_read, "{stamp} to {until} of {tops:?}");
    }
}

fn compare_subtrees(history: &mut History) {
    let any_number = history.reference.last_cut.saturating_sub(history.below(4) as u32);
    let any_name = format!("s{}", history.below(6));
    let History { map, reference, .. } = history;
    assert!(map.subtrees.keys().map(|id| id.0).eq(reference.directories.keys().copied()));
    for merged in reference.merged.keys() {
        assert_eq!(map.covers_of(SubtreeId(*merged)).next(), None, "a merged subtree leaves no covers");
    }
    let counts = map.snapshot_counts();
    for (number, directory) in &reference.directories {
        let id = SubtreeId(*number);
        let subtree = &map.subtrees[&id];
        assert_eq!(subtree.parent.map(|parent| parent.0), directory.parent);
        let limits = (subtree.quota, subtree.reached, subtree.is_tracked);
        assert_eq!(limits, (directory.quota, directory.reached, directory.is_tracked), "R97: {id}");
        assert_eq!(Vec::from_iter(map.quotas_over(id).map(|(id, _)| id.0)), reference.quotas_over(*number));
        let trash = reference.trash_over(*number).map(|trash| (trash, reference.directories[&trash].trash_seconds));
        assert_eq!(map.trash_over(id).map(|(trash, time)| (trash.0, time.as_secs())), trash, "R99: {id}");

        let covering = reference.snapshots.values().filter(|kept| kept.covered.contains(number));
        let covers = BTreeMap::from_iter(covering.map(|kept| (SubtreeId(kept.taken.subtree), kept.taken.number)));
        assert_eq!(BTreeMap::from_iter(map.covers_of(id)), covers, "R104: {id}");
        let lost = directory.parent.map_or(0, |parent| reference.cover_lost(*number, parent));
        assert_eq!(map.cover_lost_by_merge(id), lost, "R104: {id}");
        assert_eq!(counts.get(&id).copied().unwrap_or(0), reference.count_snapshots_below(*number), "R120: {id}");

        let open: Vec<&Snapshot> = reference.open_of(*number).map(|kept| &kept.taken).collect();
        assert_eq!(numbers(map.snapshots_of(id)), numbers(open.iter().copied()));
        for name in [&name_of(any_number), &any_name, ""] {
            let named = open.iter().find(|it| name_of(it.number) == name || !name.is_empty() && it.name == name);
            let found = map.find_snapshot(id, name.as_bytes());
            assert_eq!(found.map(|it| it.number), named.map(|it| it.number), "`{name}` of {id}");
        }

        let schedule = directory.schedule.as_ref();
        assert_eq!(map.schedule_of(id), schedule.map(|schedule| schedule.times));
        assert_eq!(map.is_schedule_locked(id), schedule.is_some_and(|schedule| schedule.is_locked), "R118: {id}");
        assert_eq!(map.author_without_right(id).is_some(), reference.schedule_rests(*number), "R117: {id}");
        let is_scheduled = |kept: &&Kept| kept.taken.subtree == *number && kept.taken.expires > 0;
        let newest = reference.snapshots.values().rfind(is_scheduled).map(|kept| kept.taken.created);
        assert_eq!(map.last_scheduled(id), schedule.and_then(|schedule| schedule.last_made).or(newest), "R117: {id}");
    }
}

/// Compares the checks that a rank makes before a snapshot and before a rename.
fn compare_limits(history: &mut History) {
    let (from, to) = (history.any_subtree(), history.any_subtree());
    let holder = if history.one_in(2) { history.any_session() } else { 0 };
    let name = if history.one_in(3) { String::new() } else { "s".to_owned() };
    let wanted = Snapshot { subtree: to, holder, name, expires: history.below(2) as i64, ..Snapshot::default() };
    let held_bytes = history.below(4);
    let History { map, reference, .. } = history;

    let is_over = |id: &u64| {
        let limit = reference.directories[id].quota.snapshot_bytes;
        limit > 0 && held_bytes >= limit && reference.count_snapshots_below(*id) > 0
    };
    let lacks_space = reference.has_limits(&wanted) && reference.line(to).iter().any(is_over);
    assert_eq!(map.check_snapshot_space(&wanted, |_| held_bytes).is_err(), lacks_space, "R120: {wanted:?}");

    let mut entered = reference.line(to).into_iter().filter(|id| !reference.line(from).contains(id));
    let enters_a_full_quota = entered.any(|id| reference.directories[&id].reached != Default::default());
    let refusal = map.check_quotas_for_rename(SubtreeId(from), SubtreeId(to));
    assert_eq!(refusal.is_err(), enters_a_full_quota, "R97: from {from} to {to}");

    let of_root = map.check_snapshot_root(SubtreeId(to), true).map_err(|error| error.errno);
    assert_eq!(of_root, reference.check_snapshot_root(to, true), "R121: in {to}");

    let needed = reference.needed();
    let children: Vec<SubtreeId> = map.children(SubtreeId(from)).map(|(child, _)| child).take(1).collect();
    let has_needed_child = children.iter().any(|child| needed.contains(&child.0));
    for (moved, is_needed, is_above_needed) in [
        (MovedDirectory::Root(SubtreeId(from)), needed.contains(&from), false),
        (MovedDirectory::Plain(SubtreeId(from), &children), false, has_needed_child),
    ] {
        let stays = is_needed || is_above_needed || reference.cover_lost(from, to) > 0;
        let share = reference.share_after(to, usize::from(!is_needed));
        let takes_too_much = share.is_some_and(|(of_team, left)| left < 3 * (of_team - 1));
        let refusal = map.check_subtrees_for_rename(moved, SubtreeId(to));
        assert_eq!(refusal.is_err(), stays && takes_too_much, "R121: {moved:?} to {to}");
    }
}

/// Compares the ends of the entries of trashes (R99, R100), and those of tokens (R55, R76).
fn compare_times(history: &mut History) {
    let key_since = history.below(history.map.epoch.0);
    // Few real entries outlive the merge of their trash, so a further one names any subtree that has ever existed.
    let trash = 1 + history.below(history.map.next_subtree_id - 1);
    let map_epoch = 1 + history.below(history.map.epoch.0);
    let History { map, reference, now, .. } = history;
    let further = (Retention { removed_at: *now, expires: i64::MAX, trash, map_epoch }, false);
    for (entry, is_dropped) in reference.entries.iter().chain([&further]) {
        assert_eq!(map.trash_keeps(entry, *now), reference.trash_keeps(entry, *is_dropped, *now), "{entry:?} at {now}");
    }
    let oldest = reference.periods.iter().nth_back(1).copied().unwrap_or(0);
    assert_eq!(map.oldest_token(), Epoch(oldest));
    let token_key = Some(TokenKey { since_epoch: key_since, ..TokenKey::default() });
    let with_new_key = ClusterMap { token_key, token_expiry: map.token_expiry, ..ClusterMap::default() };
    assert_eq!(with_new_key.oldest_token(), Epoch(oldest.max(key_since)));
}
