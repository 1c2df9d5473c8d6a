//! The deletion of versions and of their contents.

use pando_proto::generation::with_vintage;
use pando_proto::mds::{DentryRecord, NameVersionRecord, PinRecord, SavedInodeRecord};

use super::*;
use crate::store::pipeline::redo::decode_record;

const FILE: Ino = Ino(20);

fn with_snapshot_5() -> ClusterMap {
    let mut map = cluster();
    add_snapshot(&mut map, 5, LEFT);
    map
}

#[test]
fn r108_a_version_stays_while_a_snapshot_reads_it_or_while_it_is_newer_than_the_map() {
    for (stamp, last, tops, stays) in [
        (4, 5, vec![LEFT], true),
        (4, 5, vec![], true),
        (4, 5, vec![RIGHT], false),
        (5, 9, vec![LEFT], false),
        (3, 4, vec![LEFT], false),
        (9, 10, vec![RIGHT], true),
    ] {
        let mut rig = Rig::default();
        let of_inode = version(inline_file(0), stamp, &tops);
        let name = Key::NameVersion(FILE, "name".into(), last);
        let dentry = Some(DentryRecord { stamp, ..DentryRecord::default() });
        rig.put(&name, &NameVersionRecord { dentry, readers: of_inode.readers.clone() });
        rig.put(&until(20, last), &of_inode);
        rig.records.insert(until(21, 1).encode(), Bytes::from_static(b"\xff"));
        rig.pass(&with_snapshot_5());
        assert_eq!([rig.has(&name), rig.has(&until(20, last))], [stays; 2], "{stamp} {last} {tops:?}");
        assert!(rig.has(&until(21, 1)), "an unreadable record stays for fsck");
    }
}

#[test]
fn r103_objects_are_thinned_to_the_read_vintages_before_the_record_goes() {
    let living = large_file(100, with_vintage(6, 4));
    let saved = SavedInodeRecord { inode: Some(living.clone()), ..SavedInodeRecord::default() };
    for (present, generation, has_ended) in [
        (Some((Key::Inode(FILE), encode(&living))), with_vintage(6, 4), false),
        (Some((Key::SavedInode(FILE), encode(&saved))), with_vintage(6, 4), false),
        (None, with_vintage(9, 3), true),
    ] {
        let mut rig = Rig::default();
        rig.records.extend(present.map(|(key, value)| (key.encode(), value)));
        rig.put(&until(20, 2), &version(Inode { spill_generation: 7, ..large_file(150, with_vintage(2, 1)) }, 0, &[]));
        rig.put(&until(20, 5), &version(large_file(401, with_vintage(3, 2)), 2, &[]));
        let shared = Inode { origin: with_origin(5, 99).origin, ..large_file(100, with_vintage(3, 3)) };
        rig.put(&until(20, 10), &version(shared, 5, &[]));
        rig.pass(&with_snapshot_5());
        let request = ThinRequest { read_vintages: vec![2], generation, has_ended, ..ThinRequest::default() };
        let thinning = Thinning { ino: FILE, pool: 2, object_count: 5, request };
        assert_eq!(rig.steps, [Step::Thin(vec![thinning]), deleting(SHARD, &[until(20, 2)])]);
    }
}

#[test]
fn r108_a_body_goes_before_its_last_version_unless_another_state_has_it() {
    let with_body = |body_vintage, shard: ShardId| Inode { body_vintage, body_shard: shard.0.into(), ..inline_file(5) };
    let leftover = Key::Version(FILE, VersionKind::Leftover(1));
    let mut rig = Rig::default();
    rig.put(&Key::Inode(FILE), &with_body(1, SHARD));
    rig.put(&until(20, 1), &version(with_body(1, SHARD), 0, &[]));
    rig.put(&until(20, 2), &version(with_body(2, SHARD), 1, &[]));
    rig.put(&until(20, 3), &version(with_body(3, OTHER_SHARD), 2, &[]));
    rig.put(&until(20, 5), &version(with_body(2, SHARD), 3, &[]));
    rig.put(&leftover, &version(with_body(4, SHARD), 0, &[]));
    rig.pass(&with_snapshot_5());
    let moved = deleting(OTHER_SHARD, &[Key::body_with_vintage(OTHER_SHARD, FILE, 3)]);
    let here = [until(20, 1), until(20, 2), until(20, 3), leftover, Key::body_with_vintage(SHARD, FILE, 4)];
    assert_eq!(rig.steps, [moved, deleting(SHARD, &here)]);
}

#[test]
fn r109_a_lent_content_outlasts_its_loan_its_borrowers_and_their_tokens() {
    let lent = Key::Version(FILE, VersionKind::Lent(1));
    let unused_at = |rig: &Rig| decode_record::<VersionRecord>(&rig.records[&lent.encode()]).unwrap().unused_at;
    let mut map = cluster();
    let mut rig = Rig::default();
    rig.put(&lent, &VersionRecord { lent_at: 50, ..version(large_file(100, with_vintage(1, 1)), 0, &[]) });
    expire_tokens_below(&mut map, 50);
    rig.pass(&map);
    rig.pass(&map);
    assert_eq!(unused_at(&rig), 0, "the loan can still be borrowed");

    expire_tokens_below(&mut map, 51);
    rig.put(&pin(0, 30, 1), &PinRecord {});
    rig.put(&Key::Inode(Ino(30)), &with_origin(0, 77));
    rig.put(&until(30, 10), &version(with_origin(0, FILE.0), 9, &[]));
    rig.pass(&map);
    assert_eq!(unused_at(&rig), 0, "an earlier state of a borrower shares the content");

    rig.records.remove(&until(30, 10).encode());
    for failing in [sweeping(Key::versions()), Stage::Settle, sweeping(Key::pins())] {
        rig.pass_without(&map, |stage| *stage == failing).unwrap_err();
        assert_eq!(unused_at(&rig), 0, "{failing:?}");
    }
    rig.pass(&map);
    map.epoch = Epoch(200);
    expire_tokens_below(&mut map, 103);
    rig.pass(&map);
    assert_eq!(unused_at(&rig), 103);

    expire_tokens_below(&mut map, 104);
    rig.pass(&map);
    assert!(matches!(&rig.steps[..], [Step::Thin(_), last] if *last == deleting(SHARD, &[lent])));
    rig.pass(&map);
    assert!(!rig.stages.contains(&Stage::Settle));
}
