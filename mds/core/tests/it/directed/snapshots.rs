//! Snapshots of large directories and of files with many names, and the way into `.snapshots` (R104, R105, R107).

use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_proto::Errno;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;

use super::{Shell, chmod, numbered, user};
use crate::permissions::by;
use crate::rig::{at, link, mkdir, stat, stored_key, unlink, write_file};

#[test]
fn r104_a_listing_has_all_names_wherever_a_page_of_versions_ends() {
    // Each name gets three versions, so a page of 1024 ends between those of one name.
    let names = numbered(520);
    let mut shell = Shell::new();
    shell.ok(mkdir("dir"));
    for _ in 0..3 {
        for name in &names {
            shell.ok(write_file(&format!("dir/{name}"), b""));
        }
        shell.take_snapshot();
        for name in &names {
            shell.ok(unlink(&format!("dir/{name}")));
        }
    }
    for number in 1..=3 {
        assert_eq!(shell.list(&format!(".snapshots/s{number}/dir")), names, "{number}");
    }
}

#[test]
fn r107_a_page_with_bodies_has_about_a_mebibyte_and_skips_no_name() {
    let names = numbered(25);
    let mut shell = Shell::new();
    for name in &names {
        shell.ok(write_file(name, &name.repeat(25_000).into_bytes()));
    }
    shell.take_snapshot();
    let mut request = ReaddirRequest { target: at(".snapshots/s1"), want_bodies: true, ..Default::default() };
    let mut found = Vec::new();
    loop {
        let Reply::Readdir(page) = shell.ok(Op::Readdir(request.clone())) else { panic!("wrong reply") };
        assert!(page.entries.iter().filter(|entry| entry.body.is_some()).count() <= 11);
        for entry in page.entries {
            assert!(entry.body.is_none_or(|body| body == entry.name.repeat(25_000)));
            found.push(entry.name.clone());
            request.after = entry.name;
        }
        if page.end {
            break;
        }
    }
    assert_eq!(found, names);
}

#[test]
fn r104_the_names_of_a_file_limit_its_readers_unless_they_are_too_many() {
    // An empty list means all snapshots. A page of back links has 64.
    let own = vec![ROOT_SUBTREE.0];
    for (names, tops) in [(2, own.clone()), (65, own.clone()), (66, own.clone()), (256, own), (257, Vec::new())] {
        let mut shell = Shell::new();
        shell.ok(write_file("f", b"text"));
        for name in numbered(names - 1) {
            shell.ok(link("f", &name));
        }
        shell.take_snapshot();
        shell.ok(chmod("f", 0o600));
        let key = Key::Version(shell.ino("f"), VersionKind::Until(1));
        let version: VersionRecord = decode_record(&shell.store[&stored_key(&key)]).unwrap();
        assert_eq!(version.readers, Some(Readers { tops }), "{names}");
    }
}

#[test]
fn r107_a_real_entry_hides_the_names_of_snapshots_but_not_their_numbers() {
    let mut shell = Shell::new();
    shell.ok(mkdir(".snapshots"));
    shell.ok(mkdir("dir"));
    shell.take_snapshot();
    let paths = [".snapshots/s1", ".snapshots/@1", ".snapshots/@2", "dir/.snapshots/@1", "dir/.snapshots/@2"];
    let refusals = paths.map(|path| shell.refusal(stat(path)));
    assert_eq!(refusals, [Some(Errno::ENOENT), None, Some(Errno::ENOENT), Some(Errno::ESTALE), Some(Errno::ENOENT)]);
}

#[test]
fn r107_a_user_outside_the_directory_reaches_no_snapshot() {
    let mut shell = Shell::new();
    shell.take_snapshot();
    assert_eq!([".snapshots/s1", ".snapshots/@1"].map(|path| shell.refusal(stat(path))), [None; 2]);
    shell.ok(chmod("", 0o776));
    assert_eq!(shell.refusal(by(user(1), stat(".snapshots/s1"))), Some(Errno::EACCES));
}

#[test]
fn r105_each_request_about_a_directory_needs_its_own_permission() {
    let mut shell = Shell::new();
    shell.ok(mkdir("dir"));
    shell.ok(write_file("file", b""));
    let denied = Some(Errno::EACCES);
    let not_owner = Some(Errno::EPERM);
    let no_dir = Some(Errno::ENOTDIR);
    for (path, uid, mode, expected) in [
        ("dir", 1, 0o077, [None, denied, denied, None, denied, denied]),
        ("dir", 2, 0o775, [not_owner, None, None, None, None, None]),
        ("dir", 2, 0o776, [not_owner, None, denied, None, denied, denied]),
        ("dir", 2, 0o773, [not_owner, denied, denied, None, denied, None]),
        ("file", 1, 0o777, [no_dir, no_dir, no_dir, None, no_dir, no_dir]),
    ] {
        shell.give(path, 1, 1, mode);
        let usage = GetUsageRequest { caller: user(uid), target: at(path), ..Default::default() };
        let trash = ReadTrashRequest { caller: user(uid), target: at(path), ..Default::default() };
        let change = Some(pando_proto::mds::change_snapshot_request::Change::Remove("s".into()));
        let ops = [
            Op::ChangeSnapshot(ChangeSnapshotRequest { caller: user(uid), target: at(path), change, is_forced: false }),
            Op::ListSnapshots(ListSnapshotsRequest { caller: user(uid), target: at(path) }),
            Op::GetUsage(usage.clone()),
            Op::GetUsage(GetUsageRequest { only_quotas: true, ..usage }),
            Op::ReadTrash(trash.clone()),
            Op::ReadTrash(ReadTrashRequest { name: "name".into(), ..trash }),
        ];
        assert_eq!(ops.map(|op| shell.begin(op).err()), expected, "{path} {uid} {mode:o}");
    }
}
