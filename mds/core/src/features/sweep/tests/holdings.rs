//! The space that snapshots hold, and its description.

use pando_proto::mds::{HoldingsRecord, PinRecord};

use super::*;

fn stores(rig: &Rig) -> bool {
    rig.stages.iter().any(|stage| matches!(stage, Stage::StoreHoldings(_)))
}

#[test]
fn r120_a_version_counts_for_each_reader_and_once_for_each_subtree_above() {
    let mut map = cluster();
    for (number, subtree) in [(1, LEFT), (2, LEFT), (3, RIGHT)] {
        add_snapshot(&mut map, number, subtree);
    }
    let mut rig = Rig::default();
    rig.put(&until(20, 3), &version(Inode { hole_bytes: 200, ..large_file(1200, 1) }, 0, &[LEFT]));
    rig.put(&until(21, 3), &version(Inode { kind: FileKind::Directory.into(), ..inline_file(7) }, 0, &[LEFT]));
    // These files have names in several subtrees.
    rig.put(&until(22, 3), &VersionRecord { subtree: RIGHT.0, ..version(inline_file(30), 1, &[]) });
    rig.put(&until(23, 1), &VersionRecord { subtree: RIGHT.0, ..version(inline_file(4), 0, &[]) });
    rig.pass(&map);
    let record = rig.progress.holdings().unwrap();
    let by_snapshot = [1, 2, 3].map(|number| (record.by_snapshot[&number].files, record.by_snapshot[&number].bytes));
    assert_eq!(by_snapshot, [(2, 1004), (2, 1030), (1, 30)]);
    assert_eq!([ROOT_SUBTREE, LEFT, RIGHT].map(|subtree| record.by_subtree[&subtree.0]), [1034, 1000, 30]);
    assert_eq!(rig.records[&Key::Holdings.encode()], encode(record));
}

#[test]
fn r120_holdings_are_stored_when_a_whole_pass_has_found_others() {
    let mut map = cluster();
    add_snapshot(&mut map, 1, LEFT);
    let mut rig = Rig::default();
    rig.put(&until(20, 1), &version(inline_file(5), 0, &[LEFT]));
    for failing in [sweeping(Key::pins()), sweeping(Key::versions()), Stage::NameKeepers(Vec::new())] {
        rig.pass_without(&map, |stage| *stage == failing).unwrap_err();
        assert!(!stores(&rig), "{failing:?}");
    }
    rig.pass_without(&map, |stage| matches!(stage, Stage::StoreHoldings(_))).unwrap_err();
    rig.pass(&map);
    assert!(rig.has(&Key::Holdings));
    rig.pass(&map);
    assert!(!stores(&rig));
    rig.pass(&cluster());
    assert_eq!((rig.records.len(), rig.progress.holdings()), (0, Some(&HoldingsRecord::default())));
}

#[test]
fn r120_a_reader_sees_the_largest_closed_snapshots_with_the_clones_that_it_may_know() {
    let mut map = cluster();
    add_snapshot(&mut map, 1, LEFT);
    for (number, subtree) in [(2, LEFT), (3, LEFT), (4, RIGHT)] {
        add_snapshot(&mut map, number, subtree).is_removed = true;
    }
    let mut rig = Rig::default();
    rig.put(&until(20, 3), &version(inline_file(5), 2, &[LEFT]));
    let named = |parent: u64, name: String, inode| Inode { parent, name: name.into(), ..inode };
    rig.put(&Key::Inode(Ino(RIGHT.0)), &named(Ino::ROOT.0, "r".into(), Inode::default()));
    rig.put(&Key::Inode(Ino(27)), &named(RIGHT.0, "27".into(), Inode::default()));
    // Two inodes are in the clone 27, one has left the clone 28, and each further one is a clone of its own.
    for (ino, parent, clone) in [(30_u64, 27, 27), (31, 27, 27), (32, 11, 28), (33, 11, 0), (34, 11, 0), (35, 11, 0)] {
        let mut inode = named(parent, ino.to_string(), with_origin(3, 20));
        inode.origin.as_mut().unwrap().clone = clone;
        rig.put(&Key::Inode(Ino(ino)), &inode);
        rig.put(&pin(3, ino, 1), &PinRecord {});
    }
    rig.pass(&map);
    let record = rig.progress.holdings().unwrap();
    let all = Holdings { map: &map, record, is_visible: &|_| true };
    let usage = all.below(LEFT, 9);
    assert_eq!((usage.count, usage.held_bytes), (3, 5));
    let kept = Vec::from_iter(usage.kept.iter().map(|it| (it.number, it.held_bytes, it.clone_count, it.is_needed)));
    assert_eq!(kept, [(3, 5, 5, true), (2, 0, 0, false)]);
    assert_eq!(usage.kept[0].clones, ["/r/27", "/r/32", "/r/33", "/r/34"]);
    assert_eq!(all.below(LEFT, 1).kept, usage.kept[..1]);

    let seen = Holdings { is_visible: &|subtree| subtree == LEFT, ..all }.below(ROOT_SUBTREE, 9);
    assert_eq!(Vec::from_iter(seen.kept.iter().map(|it| (it.number, it.clones.len()))), [(3, 0), (2, 0)]);

    let mut counted = map.clone();
    counted.subtrees.get_mut(&LEFT).unwrap().is_tracked = true;
    assert_eq!(Holdings { map: &counted, ..all }.of_counted_directories(), [(LEFT.0, usage)].into());
}

#[test]
fn r120_a_long_path_of_a_clone_keeps_its_end() {
    let path = |length| super::super::holdings::keeper(&[vec![b'a'; length], vec![b'z'; 256]].concat(), LEFT).path;
    assert_eq!((path(0), path(1)), ("z".repeat(256).into(), format!("...{}", "z".repeat(256)).into()));
}
