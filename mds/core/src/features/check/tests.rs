//! Tests of the check with a small tree.

use pando_proto::ShardId;
use prost::Message;

use pando_proto::mds::DataHome;

use super::*;
use crate::store::records::FORMAT;

fn ino(shard: u16, number: u64) -> Ino {
    Ino::new(ShardId(shard), number).unwrap()
}

fn value(record: &impl Message) -> Bytes {
    [&[FORMAT][..], &record.encode_to_vec()].concat().into()
}

/// The root contains a directory in another shard, which contains a file of 2 objects.
fn tree() -> Vec<(Key, InodeRecord)> {
    let (dir, file) = (ino(1, 7), ino(1, 8));
    let directory = InodeRecord { kind: FileKind::Directory as i32, entries: 1, nlink: 2, ..Default::default() };
    let named = |inode: InodeRecord, parent: Ino, name: &'static [u8]| InodeRecord {
        parent: parent.0,
        name: Bytes::from_static(name),
        ..inode
    };
    let data = InodeRecord {
        kind: FileKind::File as i32,
        nlink: 1,
        home: DataHome::Objects as i32,
        size: 15,
        max_size: 20,
        object_size: 10,
        ..Default::default()
    };
    vec![
        (Key::Inode(Ino::ROOT), InodeRecord { nlink: 3, ..directory.clone() }),
        (Key::Inode(dir), named(directory, Ino::ROOT, b"dir")),
        (Key::Inode(file), named(data, dir, b"file")),
    ]
}

/// Checks the tree with the dentries that belong to it.
fn findings(tree: &[(Key, InodeRecord)]) -> (TreeCheck, Vec<Finding>) {
    let mut check = TreeCheck::default();
    let (dir, file) = (ino(1, 7), ino(1, 8));
    let dentry = |ino: Ino, kind: FileKind| value(&DentryRecord { ino: ino.0, kind: kind as i32, stamp: 0 });
    check.add(&Key::Dentry(Ino::ROOT, Bytes::from_static(b"dir")), &dentry(dir, FileKind::Directory)).unwrap();
    check.add(&Key::Dentry(dir, Bytes::from_static(b"file")), &dentry(file, FileKind::File)).unwrap();
    for (key, inode) in tree {
        check.add(key, &value(inode)).unwrap();
    }
    let findings = check.end_records();
    (check, findings)
}

#[test]
fn a_tree_without_damage_has_no_findings() {
    let (mut check, found) = findings(&tree());
    assert_eq!(found, []);
    assert!(check.add_object(ino(1, 8), 0) && check.add_object(ino(1, 8), 1));
    assert!(!check.add_object(ino(1, 8), 2) && !check.add_object(ino(1, 9), 0));
}

#[test]
fn wrong_counts_and_lost_records_are_found() {
    let mut wrong = tree();
    wrong[2].1.nlink = 2;
    assert_eq!(findings(&wrong).1, [Finding::Inode(ino(1, 8), InodeProblem::Links(1))]);
    let mut wrong = tree();
    wrong[1].1.entries = 0;
    assert_eq!(findings(&wrong).1, [Finding::Inode(ino(1, 7), InodeProblem::Entries(-1))]);
    let name = Name::new(ino(1, 7), &Bytes::from_static(b"file"), ino(1, 8));
    assert_eq!(findings(&tree()[..2]).1, [Finding::Name(name, true)]);
}

#[test]
fn r102_a_version_owns_its_body_and_the_copies_of_its_objects() {
    let removed = ino(1, 9);
    let copy = Ino(removed.0 | pando_proto::generation::COPY_BIT);
    let inode =
        InodeRecord { kind: FileKind::File as i32, size: 3, max_size: 3, object_size: 10, ..Default::default() };
    let version = value(&VersionRecord { inode: Some(InodeRecord { body_vintage: 1, ..inode }), ..Default::default() });
    let body = Key::body_with_vintage(removed.shard(), removed, 1);
    let cases = [
        (true, true, None),
        (true, false, Some(Finding::LostContent(removed))),
        (false, true, Some(Finding::LeakedBody(body.clone()))),
    ];
    for (has_version, has_body, expected) in cases {
        let mut check = TreeCheck::default();
        if has_body {
            check.add_body(body.clone(), 3);
        }
        if has_version {
            check.add(&Key::Version(removed, crate::store::records::VersionKind::Until(1)), &version).unwrap();
        }
        assert_eq!(check.end_records(), Vec::from_iter(expected));
        assert_eq!(check.add_object(copy, 2), has_version);
    }
}

#[test]
fn directories_that_contain_each_other_are_found() {
    let mut check = TreeCheck::default();
    check.parents.extend([(Ino(5), Ino(6)), (Ino(6), Ino(5)), (Ino(7), Ino(5)), (Ino(8), Ino::ROOT)]);
    check.parents.insert(Ino::ROOT, Ino(0));
    let found = check.end_records();
    assert!(matches!(found[..], [Finding::Loop(Ino(5 | 6))]), "{found:?}");
}

#[test]
fn the_head_of_a_body_has_its_length() {
    for (inline_version, bytes) in [(0, 0), (0, 1), (7, 0), (7, 3901), (u64::MAX, 8 << 20)] {
        let whole = value(&pando_proto::mds::BodyRecord { inline_version, data: vec![0x12; bytes].into() });
        assert_eq!(body_length_in_head(&whole.slice(..whole.len().min(28))).unwrap(), bytes as u64);
    }
    assert!(body_length_in_head(&Bytes::from_static(b"\x02\x12\x01a")).is_err(), "a newer format");
}
