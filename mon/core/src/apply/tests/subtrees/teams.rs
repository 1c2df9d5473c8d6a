//! The shares of teams in snapshots and subtrees, and the limits of their quotas (R120, R121).

use pando_proto::mds::ReachedLimits;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    ChangeSnapshotsRequest, ForgetSnapshots, RemoveSnapshots, ReportQuotaRequest, SetQuotaRequest, Snapshot,
    TakeSnapshot,
};
use pando_proto::usage::Limit;
use pando_proto::{Epoch, Errno};

use super::*;
use crate::snapshots::{MAX_SNAPSHOTS, is_lack_of_snapshots};
use crate::subtree_limit::{full_map_error, is_full_map, is_lack_of_subtrees, making_room_error};
use crate::{FEATURE_LEVEL, MovedDirectory, settings};

const MAX_SUBTREES: usize = 32;

fn site() -> ClusterMap {
    let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..with_ranks(1) };
    let set = SetSetting { name: settings::MAX_SUBTREES.into(), value: MAX_SUBTREES.to_string() };
    step(&mut map, &Command::SetSetting(set)).unwrap();
    map
}

/// Splits a subtree off as a rank does for a snapshot or a rename.
fn add_subtree(map: &mut ClusterMap, parent: SubtreeId) -> Result<SubtreeId, CommandError> {
    let id = SubtreeId(map.next_subtree_id);
    let Command::SplitSubtree(split) = split(parent.0, map.subtrees[&parent].epoch.0, 100 + id.0, &[]) else {
        unreachable!()
    };
    step(map, &Command::SplitSubtree(SplitSubtree { automatic: true, ..split })).map(|_| id)
}

fn remove_subtree(map: &mut ClusterMap, child: SubtreeId, kept_through: u32) -> Result<CommandResult, CommandError> {
    let child_epoch = map.subtrees[&child].epoch.0;
    let parent_epoch = map.subtrees[&map.subtrees[&child].parent.unwrap()].epoch.0;
    let merge = MergeSubtree { child: child.0, child_epoch, parent_epoch, settled: Vec::new(), kept_through };
    step(map, &Command::MergeSubtree(merge))
}

fn add_team(map: &mut ClusterMap, quota: SetQuotaRequest) -> SubtreeId {
    let team = add_subtree(map, ROOT_SUBTREE).unwrap();
    step(map, &Command::SetQuota(SetQuotaRequest { subtree: team.0, bytes: Some(1 << 30), ..quota })).unwrap();
    team
}

fn change(map: &mut ClusterMap, change: Change) -> Result<CommandResult, CommandError> {
    map.apply(&Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) }))
}

fn take(map: &mut ClusterMap, top: SubtreeId) -> Result<u32, CommandError> {
    let number = map.last_cut() + 1;
    let root = map.subtrees[&top].root.0;
    let snapshot = Snapshot { number, subtree: top.0, root, name: format!("s{number}"), ..Snapshot::default() };
    let inside = map.with_descendants([top]).iter().map(|id| id.0).collect();
    change(map, Change::Take(TakeSnapshot { snapshot: Some(snapshot), map_epoch: map.epoch.0, inside })).map(|_| number)
}

fn remove(map: &mut ClusterMap, number: u32) {
    change(map, Change::Remove(RemoveSnapshots { numbers: vec![number], ..Default::default() })).unwrap();
}

/// Makes the first snapshot of a plain directory, with the steps of a rank.
fn take_in(map: &mut ClusterMap, parent: SubtreeId) -> Result<SubtreeId, Errno> {
    map.check_snapshot_root(parent, true).map_err(|error| error.errno)?;
    let top = add_subtree(map, parent).expect("the check has found room");
    take(map, top).expect("the check before the split is not milder");
    Ok(top)
}

/// Renames a plain directory, with the steps of a rank.
fn move_directory(map: &mut ClusterMap, from: SubtreeId, to: SubtreeId) -> Result<(), Errno> {
    map.check_subtrees_for_rename(MovedDirectory::Plain(from, &[]), to).map_err(|error| error.errno)?;
    let moved = add_subtree(map, from).expect("the check has found room");
    map.check_subtrees_for_rename(MovedDirectory::Root(moved), to).expect("the check before the split is not milder");
    map.subtrees.get_mut(&moved).unwrap().parent = Some(to);
    // The balancer merges the subtree, if it can.
    let _ = remove_subtree(map, moved, 0);
    Ok(())
}

#[test]
fn r121_a_team_leaves_as_many_subtrees_as_it_takes() {
    let mut map = site();
    let [one, other] = [(); 2].map(|()| add_team(&mut map, SetQuotaRequest::default()));
    let taken = std::iter::from_fn(|| take_in(&mut map, one).ok()).count();
    // 4 of 32 are for administrators, and 3 are in use.
    assert_eq!((taken, take_in(&mut map, one)), (13, Err(Errno::EDQUOT)));
    let existing = add_subtree(&mut map, one).unwrap();
    assert!(take(&mut map, existing).is_err(), "a subtree of a rename is no way around the share");
    take(&mut map, one).unwrap();
    take_in(&mut map, other).unwrap();
}

#[test]
fn r121_a_single_team_leaves_only_the_subtrees_for_administrators() {
    let mut map = site();
    assert_eq!(std::iter::from_fn(|| take_in(&mut map, ROOT_SUBTREE).ok()).count(), 27);
    assert_eq!(take_in(&mut map, ROOT_SUBTREE), Err(Errno::EBUSY));
    let team = add_team(&mut map, SetQuotaRequest::default());
    take(&mut map, team).unwrap();
}

#[test]
fn r121_renames_out_of_a_snapshot_leave_subtrees_for_snapshots() {
    let mut map = site();
    add_team(&mut map, SetQuotaRequest::default());
    let home = take_in(&mut map, ROOT_SUBTREE).unwrap();
    assert_eq!(std::iter::from_fn(|| move_directory(&mut map, home, ROOT_SUBTREE).ok()).count(), 6);
    assert_eq!(move_directory(&mut map, home, ROOT_SUBTREE), Err(Errno::EXDEV));
    // The new parent of a subtree that has to stay would stay too.
    let wrapped = map.check_subtrees_for_rename(MovedDirectory::Plain(ROOT_SUBTREE, &[home]), ROOT_SUBTREE);
    assert_eq!(wrapped.unwrap_err().errno, Errno::EXDEV);
    move_directory(&mut map, ROOT_SUBTREE, home).unwrap();
    take_in(&mut map, ROOT_SUBTREE).unwrap();
}

#[test]
fn r120_a_team_leaves_as_many_snapshots_as_it_takes() {
    let mut map = site();
    let [one, other] = [(); 2].map(|()| add_team(&mut map, SetQuotaRequest::default()));
    let first = take(&mut map, one).unwrap();
    remove(&mut map, first);
    // Clones keep these removed snapshots.
    let snapshots = std::sync::Arc::make_mut(map.snapshots.as_mut().unwrap());
    snapshots.last_number = MAX_SNAPSHOTS as u32 / 2 - 1;
    for number in 2..=snapshots.last_number {
        let copy = Snapshot { number, ..snapshots.by_number[&first].clone() };
        snapshots.by_number.insert(number, copy);
    }
    take(&mut map, one).unwrap();
    assert_eq!(map.check_scheduled_snapshot(one).unwrap_err().errno, Errno::EDQUOT);
    take(&mut map, other).unwrap();
    let raise = SetQuotaRequest { subtree: one.0, snapshots: Some(3000), ..Default::default() };
    step(&mut map, &Command::SetQuota(raise)).unwrap();
    take(&mut map, one).unwrap();
}

#[test]
fn r120_a_snapshot_counts_for_its_quota_until_it_is_forgotten() {
    let mut map = site();
    let team =
        add_team(&mut map, SetQuotaRequest { snapshots: Some(1), snapshot_bytes: Some(10), ..Default::default() });
    let source = take_in(&mut map, team).unwrap();
    remove(&mut map, 1);
    remove_subtree(&mut map, source, 1).unwrap();
    map.lineage.clear();
    assert_eq!(map.snapshot_counts(), [(ROOT_SUBTREE, 1), (team, 1)].into());
    assert!(map.check_scheduled_snapshot(team).unwrap_err().message.contains("--snapshots"));
    change(&mut map, Change::Forget(ForgetSnapshots { numbers: vec![1] })).unwrap();
    take(&mut map, team).unwrap();

    let of = |subtree: SubtreeId| Snapshot { subtree: subtree.0, ..Snapshot::default() };
    let below = &of(add_subtree(&mut map, team).unwrap());
    map.check_snapshot_space(below, |_| 9).unwrap();
    assert!(map.check_snapshot_space(below, |_| 10).unwrap_err().message.contains("--snapshot-bytes"));
    map.check_snapshot_space(&of(ROOT_SUBTREE), |_| 10).unwrap();

    // The team has reached both limits, and stops neither a backup nor a locked schedule.
    step(&mut map, &client(1)).unwrap();
    let hidden = Snapshot { holder: map.sessions.keys().next().unwrap().0, ..of(team) };
    assert!(map.check_snapshot_share(&hidden).is_err());
    let snapshots = std::sync::Arc::make_mut(map.snapshots.as_mut().unwrap());
    snapshots.schedule_states.entry(team).or_default().is_locked = true;
    for wanted in [Snapshot { name: "backup".into(), ..hidden }, Snapshot { expires: 1, ..of(team) }] {
        map.check_snapshot_share(&wanted).and(map.check_snapshot_space(&wanted, |_| 10)).unwrap();
    }
}

#[test]
fn r120_a_reached_quota_allows_a_few_snapshots_of_promotions() {
    let mut map = site();
    let team =
        add_team(&mut map, SetQuotaRequest { snapshots: Some(1), snapshot_bytes: Some(10), ..Default::default() });
    take(&mut map, team).unwrap();
    let named = |name: &str| Snapshot { subtree: team.0, name: name.to_owned(), ..Snapshot::default() };
    let checks = |map: &ClusterMap, name| {
        [map.check_snapshot_share(&named(name)), map.check_snapshot_space(&named(name), |_| 10)].map(|it| it.is_ok())
    };
    let add = |map: &mut ClusterMap, number, name| {
        std::sync::Arc::make_mut(map.snapshots.as_mut().unwrap()).by_number.insert(number, named(name));
    };
    assert_eq!(checks(&map, "before-promotion-1"), [false; 2], "the directory is no target");
    add(&mut map, 2, "mirror-0000000100000002-1");
    assert_eq!(checks(&map, "mirror-0000000100000002-2"), [false; 2]);
    for name in ["promoting-0000000100000002-1", "lock-of-mirror-promotion", "before-promotion-1"] {
        assert_eq!(checks(&map, name), [true; 2], "{name}");
    }
    (3..67).for_each(|number| add(&mut map, number, "lock-of-mirror-promotion"));
    assert_eq!(checks(&map, "before-promotion-1"), [false; 2]);
}

#[test]
fn r120_a_team_without_snapshots_can_make_one_whatever_was_counted_for_it() {
    let mut map = site();
    let limit = SetQuotaRequest { snapshot_bytes: Some(10), ..Default::default() };
    let team = add_team(&mut map, limit);
    let other = add_team(&mut map, limit);
    take(&mut map, other).unwrap();
    let wanted = Snapshot { subtree: team.0, ..Snapshot::default() };
    map.check_snapshot_space(&wanted, |_| 99).unwrap();
    take(&mut map, team).unwrap();
    assert_eq!(map.check_snapshot_space(&wanted, |_| 99).unwrap_err().errno, Errno::EDQUOT);
    remove(&mut map, 2);
    change(&mut map, Change::Forget(ForgetSnapshots { numbers: vec![2] })).unwrap();
    map.check_snapshot_space(&wanted, |_| 99).unwrap();
}

#[test]
fn r109_an_updated_cluster_counts_its_shared_copies() {
    let mut map = ClusterMap { feature_level: 2, ..site() };
    let team = add_team(&mut map, SetQuotaRequest::default());
    change(&mut map, Change::Fence(Default::default())).unwrap();
    let reached = Some(ReachedLimits { bytes: true, is_exceeded: true, ..Default::default() });
    let report = Command::ReportQuota(ReportQuotaRequest { subtree: team.0, epoch: 1, reached });
    step(&mut map, &report).unwrap();
    assert!(!map.subtrees[&team].reached.is_exceeded, "R56: an older mon does not know the flag");
    let before = map.subtrees[&team].counted_since;
    step(&mut map, &Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL })).unwrap();
    assert!(map.subtrees[&team].counted_since > before && map.subtrees[&team].reached.bytes);
    assert_eq!(map.subtrees[&ROOT_SUBTREE].counted_since, Epoch(0));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn r121_whatever_one_team_does_the_others_get_a_subtree(
        steps in prop::collection::vec((any::<bool>(), any::<prop::sample::Index>(), any::<prop::sample::Index>()), 60)
    ) {
        let mut map = site();
        let [one, other] = [(); 2].map(|()| add_team(&mut map, SetQuotaRequest::default()));
        for (is_rename, from, to) in steps {
            let own = Vec::from_iter(map.with_descendants([one]));
            let _ = match is_rename {
                true => move_directory(&mut map, *from.get(&own), *to.get(&own)),
                false => take_in(&mut map, *from.get(&own)).map(drop),
            };
        }
        take_in(&mut map, other).unwrap();
        let third = add_team(&mut map, SetQuotaRequest::default());
        take_in(&mut map, third).unwrap();
    }
}

#[test]
fn clients_recognize_each_error_for_a_lack_of_subtrees() {
    let mut map = site();
    let [one, _] = [(); 2].map(|()| add_team(&mut map, SetQuotaRequest::default()));
    while take_in(&mut map, one).is_ok() {}
    let of_team = map.check_snapshot_root(one, true).unwrap_err();
    assert!(is_lack_of_subtrees(&of_team.message) && !is_full_map(of_team.reason, &of_team.message));

    let of_mons = std::iter::repeat_with(|| add_subtree(&mut map, one)).find_map(Result::err).unwrap();
    assert!(is_lack_of_subtrees(&of_mons.to_string()));
    assert!(is_lack_of_subtrees(&making_room_error(one).message));
    let of_rank = full_map_error(&map);
    assert!(is_full_map(of_rank.reason, &of_rank.message));
    // Older ranks send this text, and older clients search it.
    assert_eq!(of_rank.message, "the cluster has 32 subtrees, as many as it may (max_subtrees): merge some first");
}

#[test]
fn clients_recognize_each_error_for_a_lack_of_snapshots() {
    let mut map = site();
    let [one, other] = [(); 2].map(|()| add_team(&mut map, SetQuotaRequest::default()));
    assert!(is_lack_of_snapshots(&map.quota_error(one, Limit::Snapshots).message));
    assert!(!is_lack_of_snapshots(&map.quota_error(one, Limit::SnapshotBytes).message));

    let number = take(&mut map, one).unwrap();
    let snapshots = std::sync::Arc::make_mut(map.snapshots.as_mut().unwrap());
    let first = snapshots.by_number[&number].clone();
    for number in 1..=MAX_SNAPSHOTS as u32 {
        snapshots.by_number.insert(number, Snapshot { number, ..first.clone() });
    }
    let of_team = map.check_snapshot_share(&first).unwrap_err();
    let of_cluster = map.check_new_snapshot(other, "new").unwrap_err();
    assert!(is_lack_of_snapshots(&of_team.message) && is_lack_of_snapshots(&of_cluster.message));
}

#[test]
fn r179_a_shortage_begins_before_each_limit_and_leaves_a_reserve() {
    // The quota of the team, the snapshots of another team; the snapshots that the team can take after each warning.
    for (quota, foreign, expected) in
        [(16, 0, [8, 4]), (1000, 0, [256, 32]), (0, 0, [256, 32]), (0, 1500, [256, 32]), (4000, 1500, [256, 32])]
    {
        let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..with_ranks(1) };
        let team = add_team(&mut map, SetQuotaRequest { snapshots: Some(quota), ..Default::default() });
        let other = add_team(&mut map, SetQuotaRequest::default());
        let mut last = 0;
        let mut add = |map: &mut ClusterMap, top: SubtreeId| {
            last += 1;
            let snapshot = Snapshot { number: last, subtree: top.0, is_removed: true, ..Snapshot::default() };
            std::sync::Arc::make_mut(map.snapshots.get_or_insert_default()).by_number.insert(last, snapshot);
        };
        (0..foreign).for_each(|_| add(&mut map, other));
        let mut after = [0, 0];
        while map.check_scheduled_snapshot(team).is_ok() {
            if let Some(shortage) = crate::snapshot_shortage(&map, team) {
                after[0] += 1;
                after[1] += usize::from(is_lack_of_snapshots(&shortage.refusal));
            }
            add(&mut map, team);
        }
        assert_eq!(after, expected, "quota {quota}, {foreign} of the other team");
    }
}
