//! Digests of files in objects, full disks, and paths without symlinks (R148). `forest/puts.rs` has the random steps.

use pando_mds_core::Config;
use pando_mds_core::api::{Context, Outcome};
use pando_mds_core::pipeline::frees_space;
use pando_proto::mds::operation::Op;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::*;
use pando_proto::{ClientId, Errno};

use crate::permissions::{chmod, chown, user};
use crate::rig::*;

const DIGEST: Option<Digest> = Some(Digest::new(7, 0));

fn put(path: &str, content: Content) -> Op {
    Op::PutFile(
        PutFileRequest { target: at(path), content: Some(content), digest: DIGEST, ..Default::default() }.into(),
    )
}

/// Returns a rig whose handle 1 has just put the file `f`, which is in objects.
fn after_large_put() -> Rig {
    let mut rig = Rig::new(Config { marks_writers: true, ..config() });
    let ino = rig.open("", 1, W | OpenFlag::Unnamed as u32).attr.unwrap().ino;
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    rig.ok(put("f", Content::Unnamed(ino)));
    rig
}

#[test]
fn r148_a_digest_outlasts_its_own_writer_and_ends_before_another_writes() {
    for is_closed in [false, true] {
        let mut rig = after_large_put();
        if is_closed {
            rig.ok(close(1));
            rig.settle_writes();
        }
        rig.open("f", 2, R);
        assert_eq!([rig.stat("f").digest, rig.stat("f").digest], [DIGEST; 2]);
        rig.open("f", 3, W);
        assert_eq!(rig.stat("f").digest, None);
    }
}

#[test]
fn r148_the_report_of_a_write_ends_a_digest() {
    let mut rig = after_large_put();
    rig.write_at(ClientId(1), 1, 0, &[8]).unwrap();
    assert_eq!(rig.stat("f").digest, None);
}

#[test]
fn r148_a_condition_names_the_kept_tag() {
    for (version, holds) in [(0, false), (1, true), (2, false), (3, false)] {
        let mut rig = Rig::new(config());
        rig.ok(write_file("f", b"bytes"));
        let created = rig.stat("f");
        for mode in [0o600, 0o640] {
            rig.ok(chmod("f", mode));
        }
        let tag = Digest::of_numbers(created.ino, created.version - 1 + version);
        let condition = Some(Condition::tagged(tag).into());
        assert_eq!(
            rig.run(Op::Unlink(UnlinkRequest { target: at("f"), condition, ..Default::default() })).is_ok(),
            holds
        );
    }
}

#[test]
fn r148_a_file_with_a_name_gets_no_digest() {
    let mut rig = after_large_put();
    let again = put("g", Content::Unnamed(rig.stat("f").ino));
    assert_eq!(rig.run_as(ClientId(1), again).unwrap_err().errno, Errno::EINVAL);
}

#[test]
fn r148_a_put_over_a_file_may_not_use_the_reserve_for_deletes() {
    let mut rig = Rig::new(config());
    rig.ok(write_file("f", b"1"));
    let operation = Operation { op: Some(put("f", Content::Data("longer".into()))) };
    let Outcome::Done(done) = rig.ns.apply(&operation, &Context::default()) else { panic!("not decided") };
    assert!(!frees_space(&done.change.unwrap().writes));
}

#[test]
fn r175_a_put_opens_the_file_that_it_replaces_to_no_further_user() {
    for (mode, caller, expected) in [
        (0o6600, user(0, &[]), Ok((7, 8, 0o600))),
        (0o400, user(7, &[]), Ok((7, 8, 0o400))),
        (0o660, user(9, &[8]), Ok((7, 8, 0o660))),
        (0o640, user(9, &[8]), Ok((9, 8, 0o640))),
        (0o664, user(9, &[]), Ok((9, 9, 0o644))),
        (0o604, user(9, &[]), Ok((9, 9, 0o600))),
        (0o660, user(9, &[]), Err(Errno::EACCES)),
    ] {
        let mut rig = Rig::new(config());
        for op in [chmod("", 0o777), write_file("f", b"old"), chown("f", 7, 8), chmod("f", mode)] {
            rig.ok(op);
        }
        let content = Some(Content::Data("new".into()));
        let request = PutFileRequest { caller, target: at("f"), content, mode: 0o666, ..Default::default() };
        let outcome = rig.run_as(ClientId(1), Op::PutFile(request.into())).map_err(|error| error.errno);
        let found = rig.stat("f");
        assert_eq!(outcome.map(|_| (found.uid, found.gid, found.mode)), expected, "{mode:o}");
    }
}

#[test]
fn r155_a_copy_gives_its_creator_no_further_right() {
    let plain = || CopyAttributes { mode: 0o644, ..Default::default() };
    let with = |name: &'static str| vec![Xattr { name: name.into(), value: "1".into() }];
    let file = || Content::Data("bytes".into());
    let special = |kind: FileKind| Content::Special(SpecialFile { kind: kind.into(), device: 1 });
    for (content, wanted, expected) in [
        (
            file(),
            CopyAttributes { uid: Some(7), gid: Some(8), mode: 0o6400, xattrs: with("user.a"), ..plain() },
            Ok(0o6400),
        ),
        (file(), CopyAttributes { uid: Some(0), ..plain() }, Err(Errno::EPERM)),
        (file(), CopyAttributes { gid: Some(0), ..plain() }, Err(Errno::EPERM)),
        (file(), CopyAttributes { xattrs: with("security.capability"), ..plain() }, Err(Errno::EPERM)),
        (file(), CopyAttributes { xattrs: with("pando.inline_limit"), ..plain() }, Err(Errno::EINVAL)),
        (file(), CopyAttributes { xattrs: [&with("user.a")[..]; 65].concat(), ..plain() }, Err(Errno::EINVAL)),
        (special(FileKind::Fifo), plain(), Ok(0o644)),
        (special(FileKind::BlockDevice), plain(), Err(Errno::EPERM)),
        (special(FileKind::Directory), plain(), Err(Errno::EINVAL)),
    ] {
        let mut rig = Rig::new(config());
        rig.ok(chmod("", 0o777));
        let case = format!("{content:?} {wanted:?}");
        let request = PutFileRequest { caller: user(7, &[8]), target: at("f"), ..Default::default() };
        let op = Op::PutFile(PutFileRequest { content: Some(content), copy: vec![wanted], ..request }.into());
        let outcome = rig.run_as(ClientId(1), op).map_err(|error| error.errno);
        assert_eq!(outcome.map(|_| rig.stat("f").mode), expected, "{case}");
        assert_eq!(rig.list("").len(), usize::from(expected.is_ok()), "{case}");
    }
}

#[test]
fn r155_only_the_owner_names_a_file_as_a_copy() {
    let mut rig = Rig::new(config());
    rig.ok(chmod("", 0o777));
    let ino = rig.open("", 1, W | OpenFlag::Unnamed as u32).attr.unwrap().ino;
    let mut put_as = |uid| {
        let job_identity = Some(JobIdentity { number: 77, ctime: 5 });
        let copy = vec![CopyAttributes { mode: 0o4755, mtime: Some(3), job_identity, ..Default::default() }];
        let content = Some(Content::Unnamed(ino));
        let request = PutFileRequest { caller: user(uid, &[]), target: at("f"), content, copy, ..Default::default() };
        rig.run_as(ClientId(1), Op::PutFile(request.into())).err().map(|error| error.errno)
    };
    assert_eq!([put_as(7), put_as(0)], [Some(Errno::EPERM), None]);
    let found = rig.stat("f");
    assert_eq!((found.mode, found.mtime, found.inherited_ino, found.digest), (0o4755, 3, 77, None));
}

#[test]
fn r148_a_caller_can_refuse_all_symlinks() {
    let mut rig = Rig::new(config());
    for op in [mkdir("d"), write_file("d/f", b"1"), symlink("way", "d"), symlink("d/last", "f")] {
        rig.ok(op);
    }
    let mut read = |path| {
        let caller = Some(Caller { follows_no_symlink: true, ..Default::default() });
        let request = ReadFileRequest { caller, target: at(path), ..Default::default() };
        rig.run_as(ClientId(1), Op::ReadFile(request)).err().map(|error| error.errno)
    };
    assert_eq!(["d/f", "way/f", "d/last"].map(&mut read), [None, Some(Errno::ELOOP), Some(Errno::ELOOP)]);
}

fn with_parents(op: Op, parents: u32) -> Op {
    match op {
        Op::PutFile(request) => Op::PutFile(PutFileRequest { parents, ..*request }.into()),
        Op::Unlink(request) => Op::Unlink(UnlinkRequest { parents, ..request }),
        Op::Rmdir(request) => Op::Rmdir(RmdirRequest { parents, ..request }),
        other => other,
    }
}

#[test]
fn r149_the_parents_of_the_deepest_key_come_and_go_in_one_change() {
    for (content, remove) in [(Content::Data("x".into()), unlink as fn(&str) -> Op), (Content::Directory(true), rmdir)]
    {
        let mut rig = Rig::new(config());
        rig.ok(mkdir("bucket"));
        rig.flush();
        let records = rig.store.len();
        let path = &format!("bucket/{}f", "d/".repeat(511));
        let too_few = with_parents(put(path, content.clone()), 510);
        assert_eq!(rig.run_as(ClientId(1), too_few).unwrap_err().errno, Errno::ENOENT);
        rig.ok(with_parents(put(path, content), 511));
        assert_eq!((rig.stat(path).digest, rig.stat("bucket/d/d").digest), (DIGEST, Some(Digest::IMPLICIT)));
        rig.flush();
        rig.ok(with_parents(remove(path), 512));
        rig.flush();
        assert_eq!((rig.stat("bucket").entries, rig.store.len()), (0, records));
    }
}

#[test]
fn r149_a_put_makes_no_parent_with_a_special_name_or_behind_a_symlink() {
    let mut rig = Rig::new(config());
    rig.ok(symlink("dangling", "nowhere"));
    for path in ["new/../f", "new/./f", "new/.snapshots/f", "dangling/new/f", &format!("new/{}", "n".repeat(256))] {
        assert!(rig.run_as(ClientId(1), with_parents(put(path, Content::Data("x".into())), 9)).is_err(), "{path}");
    }
    assert_eq!(rig.stat("").entries, 1);
}

#[test]
fn r150_a_put_moves_no_file_whose_writer_may_still_write() {
    let mut rig = Rig::new(Config { marks_writers: true, ..config() });
    rig.ok(mkdir("upload"));
    rig.open("upload/data", 1, W | C);
    rig.write_at(ClientId(1), 1, 0, &[7; 200]).unwrap();
    let moved = |rig: &mut Rig| {
        let source =
            MovedFile { dir: rig.stat("upload").ino, name: "data".into(), tag: Some(rig.stat("upload/data").tag()) };
        rig.run_as(ClientId(1), put("f", Content::Moved(source))).err().map(|error| error.errno)
    };
    assert_eq!(moved(&mut rig), Some(Errno::EBUSY));
    rig.ok(close(1));
    rig.settle_writes();
    assert_eq!(moved(&mut rig), None);
    assert_eq!((rig.stat("f").size, rig.stat("f").digest, rig.stat("upload").entries), (200, DIGEST, 0));
}

#[test]
fn r149_a_directory_with_settings_of_its_own_is_not_implicit() {
    let set_xattr = |name: &'static str, value: &'static str| {
        Op::SetXattr(SetXattrRequest { target: at("d"), name: name.into(), value: value.into(), ..Default::default() })
    };
    let touch = Op::SetAttr(SetAttrRequest { target: at("d"), mtime_now: true, ..Default::default() });
    for (op, is_setting) in [
        (chmod("d", 0o700), true),
        (chown("d", 7, 7), true),
        (set_xattr("user.a", "b"), true),
        (set_xattr("pando.inline_limit", "0"), true),
        (touch, false),
        (write_file("d/f", b""), false),
    ] {
        for digest in [Some(Digest::IMPLICIT), DIGEST] {
            let mut rig = Rig::new(config());
            let content = Some(Content::Directory(true));
            rig.ok(Op::PutFile(PutFileRequest { target: at("d"), content, digest, ..Default::default() }.into()));
            rig.ok(op.clone());
            let is_ended = is_setting && digest != DIGEST;
            assert_eq!(rig.stat("d").digest, if is_ended { None } else { digest }, "{op:?}");
        }
    }
}
