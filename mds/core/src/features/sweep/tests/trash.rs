//! The pass over the trashes, its pace, and the shortage of space.

use pando_cluster_map::{Osd, Pg};
use pando_proto::generation::with_vintage;
use pando_proto::mds::{RemovedNameRecord, Retention, Retentions, SavedInodeRecord};
use pando_proto::mon::{self, DropTrashRequest, TrashHistory, TrashUsage};
use pando_proto::{OsdId, PgId, PoolId};

use super::*;

const FILE: Ino = Ino(20);

fn retention(removed_at: i64, expires: i64) -> Retention {
    Retention { removed_at: removed_at * SECOND, expires: expires * SECOND, trash: LEFT.0, map_epoch: 50 }
}

fn saved(inode: Inode, retention: Retention, is_doomed: bool) -> (Bytes, Bytes) {
    let inode = Some(Inode { retention: Some(retention.into()), ..inode });
    (Key::SavedInode(FILE).encode(), encode(&SavedInodeRecord { inode, is_doomed, subtree: 1 }))
}

fn name(retention: Retention) -> (Bytes, Bytes) {
    let record = RemovedNameRecord { retention: Some(retention), ..RemovedNameRecord::default() };
    (Key::removed_name(Ino::ROOT, "name".into(), retention.removed_at, FILE).encode(), encode(&record))
}

fn steps_at(second: i64, record: (Bytes, Bytes)) -> Vec<Step> {
    TrashPass::default().sweep_page(&cluster(), second * SECOND, SHARD, vec![record])
}

#[test]
fn r100_an_inode_is_doomed_before_its_content_goes_and_its_record_goes_last() {
    let ended = retention(1, 10);
    let last = deleting(SHARD, &[Key::SavedInode(FILE)]);
    let purge = PurgeRecord { pool: 2, object_size: 100, max_size: 250, generation: 5, ..PurgeRecord::default() };
    let moved = Inode { body_shard: OTHER_SHARD.0.into(), ..inline_file(5) };
    for (inode, content) in [
        (large_file(250, 4), Step::Purge(vec![(FILE, purge)])),
        (moved, deleting(OTHER_SHARD, &[Key::MovedBody(OTHER_SHARD, FILE)])),
    ] {
        let (key, value) = saved(inode.clone(), ended, true);
        let doom = Step::Commit(Batch { puts: vec![Record { key, value }], ..Batch::new(SHARD) });
        assert_eq!(steps_at(9, saved(inode.clone(), ended, false)), []);
        assert_eq!(steps_at(10, saved(inode.clone(), ended, false)), [doom, content.clone(), last.clone()]);
        assert_eq!(steps_at(9, saved(inode, ended, true)), [content, last.clone()], "the next owner's clock is slower");
    }
}

#[test]
fn r100_an_inode_without_a_content_elsewhere_ends_in_one_batch() {
    let steps = |inode| steps_at(10, saved(inode, retention(1, 10), false));
    assert_eq!(steps(inline_file(5)), [deleting(SHARD, &[Key::SavedInode(FILE), Key::Body(FILE)])]);
    for inode in [inline_file(0), large_file(0, 1), Inode { origin: with_origin(3, 30).origin, ..large_file(250, 1) }] {
        assert_eq!(steps(inode), [deleting(SHARD, &[Key::SavedInode(FILE)])]);
    }
}

#[test]
fn r108_the_trash_leaves_a_content_with_a_vintage_to_the_sweep_of_the_versions() {
    let steps =
        steps_at(10, saved(Inode { version: 7, ..large_file(250, with_vintage(4, 1)) }, retention(1, 10), false));
    let [Step::Commit(Batch { puts, deletes, .. })] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!(deletes, &[Key::SavedInode(FILE).encode()]);
    assert_eq!(
        Vec::from_iter(puts.iter().map(|put| &put.key)),
        [&Key::Version(FILE, VersionKind::Leftover(7)).encode()]
    );
}

#[test]
fn r100_entries_stay_and_count_until_their_last_retention_ends() {
    let later = Retention { trash: RIGHT.0, ..retention(2, 30) };
    let other_retentions = Some(Retentions { list: vec![later] }.into());
    let file = Inode { hole_bytes: 50, other_retentions, ..large_file(250, 1) };
    let unreadable = (Key::SavedInode(Ino(21)).encode(), Bytes::from_static(b"\xff"));
    let page = vec![
        saved(file, retention(1, 10), false),
        unreadable,
        name(retention(1, 10)),
        name(later),
        name(retention(3, 20)),
    ];
    let mut pass = TrashPass::default();
    let steps = pass.sweep_page(&cluster(), 10 * SECOND, SHARD, page);
    assert_eq!(steps, [deleting(SHARD, &[Key::removed_name(Ino::ROOT, "name".into(), SECOND, FILE)])]);
    let usage = |subtree: SubtreeId, bytes, entries| TrashUsage { subtree: subtree.0, bytes, entries };
    assert_eq!(pass.usage(), [usage(LEFT, 0, 1), usage(RIGHT, 200, 1)]);
    assert_eq!(pass.first_expiry, Some(20 * SECOND));
}

/// Returns the pace after a pass from second 0 on, which has left names that were removed in the seconds 1 to `names`.
fn expiring_early() -> ClusterMap {
    let mut map = cluster();
    for subtree in map.subtrees.values_mut() {
        subtree.trash_seconds = 60;
        subtree.trash_expires_early = true;
    }
    map
}

#[test]
fn r100_an_ordinary_trash_loses_nothing_in_a_full_cluster() {
    let map = cluster();
    let mut pass = TrashPass::default();
    pass.sweep_page(&map, 0, SHARD, vec![name(retention(1, 9000))]);
    let mut pace = TrashPace::default();
    pace.end_pass(&map, pass, true, seconds(0), seconds(50));
    let actions = [51, 170].map(|second| pace.next_action(&map, &map, Some(Space::Full), at(second)));
    assert_eq!((actions, pace.is_urgent()), ([TrashAction::Rest, TrashAction::Pass], true));
}

fn pace_after(pass_seconds: u64, is_whole: bool, names: i64, expires: i64) -> TrashPace {
    let mut pass = TrashPass::default();
    pass.sweep_page(&expiring_early(), 0, SHARD, (1..=names).map(|second| name(retention(second, expires))).collect());
    let mut pace = TrashPace::default();
    pace.end_pass(&cluster(), pass, is_whole, seconds(0), seconds(pass_seconds));
    pace
}

/// Returns the first second in which the rest is over.
fn due_second(pace: &mut TrashPace) -> u64 {
    let map = cluster();
    (0..).find(|second| pace.next_action(&map, &map, Some(Space::Enough), at(*second)) == TrashAction::Pass).unwrap()
}

#[test]
fn r100_the_rest_follows_the_time_of_the_pass_unless_an_entry_has_expired() {
    assert_eq!(due_second(&mut pace_after(0, true, 1, 9000)), 10);
    assert_eq!(due_second(&mut pace_after(50, true, 1, 9000)), 1050);
    assert_eq!(due_second(&mut pace_after(50, true, 1, 60)), 170);
    assert_eq!(due_second(&mut pace_after(50, true, 1, 400)), 400);
    assert_eq!(due_second(&mut pace_after(50, false, 1, 9000)), 60);
}

#[test]
fn r100_the_rests_grow_while_no_trash_is_in_use() {
    let mut pace = pace_after(0, true, 0, 0);
    for (now, due) in [(100, 200), (9000, 12_600)] {
        pace.end_pass(&cluster(), TrashPass::default(), true, seconds(now), seconds(now));
        assert_eq!((pace.watches_space(), due_second(&mut pace)), (false, due));
    }
    let mut with_trash = cluster();
    with_trash.subtrees.get_mut(&LEFT).unwrap().trash_seconds = 60;
    for (map, is_whole) in [(with_trash, true), (cluster(), false)] {
        pace.end_pass(&map, TrashPass::default(), is_whole, seconds(9000), seconds(9000));
        assert_eq!((pace.watches_space(), due_second(&mut pace)), (true, 9010));
    }
}

#[test]
fn r100_a_changed_trash_or_a_shortage_ends_the_rest() {
    let map = expiring_early();
    let emptied = ClusterMap { trash: Some(TrashHistory::default()), ..cluster() };
    assert_eq!(pace_after(50, true, 1, 9000).next_action(&map, &emptied, None, at(51)), TrashAction::Pass);
    assert_eq!(pace_after(50, true, 0, 9000).next_action(&map, &map, Some(Space::Low(9)), at(51)), TrashAction::Pass);

    let dropping = |until, now| {
        TrashAction::DropOldest(DropTrashRequest { until: until * SECOND, now: now * SECOND, spares_others: true })
    };
    let mut pace = pace_after(50, true, 64, 9000);
    assert_eq!((pace.next_action(&map, &map, None, at(99)), pace.is_urgent()), (TrashAction::Rest, false));
    for (second, action) in [(100, dropping(4, 100)), (159, TrashAction::Rest), (160, dropping(8, 160))] {
        assert_eq!((pace.next_action(&map, &map, Some(Space::Low(9)), at(second)), pace.is_urgent()), (action, true));
    }
    assert_eq!(
        (pace.next_action(&map, &map, Some(Space::Enough), at(161)), pace.is_urgent()),
        (TrashAction::Rest, false)
    );
    // Entries from a faster clock must not end those that come after the request.
    assert_eq!(pace_after(0, true, 64, 9000).next_action(&map, &map, Some(Space::Full), at(2)), dropping(2, 2));
}

#[test]
fn r100_space_is_low_only_on_a_disk_that_keeps_data() {
    let space = |osd: Osd, pg: Pg, writable: [u64; 2]| {
        let mut map = cluster();
        map.osds.extend([(OsdId(0), osd.clone()), (OsdId(1), osd)]);
        map.pgs.insert(PgId { pool: PoolId(2), index: 0 }, pg);
        let report =
            |id: u32| mon::Osd { id, held_bytes: 1000, writable_bytes: writable[id as usize], ..Default::default() };
        Space::of(&map, &[report(0), report(1)])
    };
    let osd = Osd { up: true, ..Osd::default() };
    let pg = Pg { members: vec![OsdId(0), OsdId(1)], ..Pg::default() };
    assert_eq!(space(osd.clone(), pg.clone(), [100, 500]), Space::Enough);
    assert_eq!(space(osd.clone(), pg.clone(), [99, 40]), Space::Low(40));
    assert_eq!(space(osd.clone(), Pg { members: vec![OsdId(0)], ..pg.clone() }, [99, 40]), Space::Low(99));
    assert_eq!(space(osd.clone(), Pg { is_shared: true, ..pg.clone() }, [0, 0]), Space::Enough);
    assert_eq!(space(Osd { draining: true, ..osd }, pg.clone(), [0, 0]), Space::Enough);
    assert_eq!(space(Osd::default(), pg, [0, 0]), Space::Enough);
}
