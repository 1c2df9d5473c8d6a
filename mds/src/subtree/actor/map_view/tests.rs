//! The answers that follow from the actor's map.

use std::time::Duration;

use pando_mds_core::snapshots::Coverage;
use pando_proto::ShardId;
use pando_proto::mon::TokenKey;
use pando_proto::osd::Fullness;
use pando_proto::rights::Right;

use super::*;
use crate::subtree::tests::rig::*;

#[test]
fn r99_deletions_are_kept_unless_the_pool_is_full_and_the_trash_expires_early() {
    let mut view = view(map());
    let full_pgs = FullPgs::default();
    assert!(view.keeping(5, &full_pgs).is_none());
    let mut map = ClusterMap { trash: Some(Default::default()), first_metadata_pgs: 1, ..map() };
    own_in(&mut map).trash_seconds = 1;
    view.replace_map(Arc::new(map.clone()));
    assert_eq!(view.keeping(5, &full_pgs).and_then(|it| it.retention).map(|it| it.expires), Some(1_000_000_005));
    full_pgs.note_report(view.map.pg_of_shard(ShardId(0)), ShardId(0), Fullness::Full, Duration::ZERO);
    assert!(view.keeping(5, &full_pgs).unwrap().retention.is_some());
    own_in(&mut map).trash_expires_early = true;
    view.replace_map(Arc::new(map));
    assert!(view.keeping(5, &full_pgs).unwrap().retention.is_none());
}

#[test]
fn r54_a_map_with_another_owner_gives_the_oldest_token() {
    let mut moved = ClusterMap { epoch: Epoch(11), ..map() };
    own_in(&mut moved).epoch = Epoch(4);
    let (maps, newest) = MapWatch::fixed(Arc::new(map()));
    let mut view = MapView::new(OWN, RANK, 0, maps.current(), maps);
    assert_eq!((view.token(), view.is_still_ours()), (Epoch(10), true));
    newest.send_replace(Arc::new(moved));
    assert_eq!((view.token(), view.is_still_ours()), (Epoch(10), false));
    view.replace_map(newest.borrow().clone());
    assert_eq!(view.token(), Epoch(0));
}

#[test]
fn r16_only_another_version_of_the_own_route_is_stale() {
    let mut map = map();
    own_in(&mut map).route = 2;
    let view = view(map);
    assert_eq!([0, 1, 2, 3].map(|version| view.is_route_stale(version, OWN.subtree)), [false, true, false, true]);
    assert!(!view.is_route_stale(1, SubtreeId(9)));
}

#[test]
fn r105_no_token_writes_the_objects_that_a_snapshot_reads() {
    let (mut tree, plain, _) = Tree::with_files();
    tree.run(open_large("plain", 1));
    let view = view(ClusterMap { token_key: Some(TokenKey::default()), ..map() });
    let mut user = User::without_rights(pando_proto::access::Role::Client);
    user.rights.insert(OWN.subtree, Right::Write);
    let permit = Permit::new("user", CLIENT, user.into(), Arc::clone(&view.map), OWN.subtree);
    let writes = |tree: &Tree, change: Option<&Change>, may_write| {
        view.signed_token(&tree.namespace, &permit, plain, change, may_write).unwrap().writes.is_some()
    };
    assert_eq!([true, false].map(|may_write| writes(&tree, None, may_write)), [true, false]);
    tree.namespace.set_coverage(Coverage {
        stamp: 1,
        newest: 1,
        covers: vec![(OWN.subtree.0, 1)],
        ..Coverage::default()
    });
    let next_vintage = tree.change(open_large("plain", 2));
    assert_eq!([None, Some(&next_vintage)].map(|change| writes(&tree, change, true)), [false, true]);
}
