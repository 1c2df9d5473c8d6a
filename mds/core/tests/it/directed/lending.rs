//! The conditions under which a file lends or borrows a content (R109).

use pando_mds_core::records::Key;
use pando_mds_core::snapshots::encode_record;
use pando_mds_core::{Namespace, counted_size};
use pando_proto::generation::{MAX_VINTAGE, vintage_of, with_vintage};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::{ClientId, Errno};

use super::{CAPABILITY, Shell, set_xattr, user};
use crate::rig::{R, W, at, close, mkdir, open, resize, stored_key, unlink, write_file};

const SIZE: u64 = 1 << 20;

fn lend(uid: u32, path: &str) -> Op {
    Op::Lend(LendRequest { caller: user(uid), target: at(path) })
}

fn borrow(uid: u32, path: &str, objects: Option<SharedObjects>, offset: u64, size: u64) -> Op {
    Op::Borrow(BorrowRequest { caller: user(uid), target: at(path), objects, offset, size })
}

/// Returns a shell with the files `source`, which is in objects, and `copy`, which is empty.
fn two_files() -> Shell {
    let mut shell = Shell::new();
    shell.ok(write_file("source", b"text"));
    shell.ok(resize("source", SIZE));
    shell.ok(write_file("copy", b""));
    shell
}

fn lent(shell: &mut Shell) -> Option<SharedObjects> {
    let Reply::Lend(reply) = shell.ok(lend(0, "source")) else { panic!("wrong reply") };
    assert_eq!(reply.size, SIZE);
    reply.objects
}

#[test]
fn r109_only_a_readable_file_with_own_objects_and_no_writer_is_lent() {
    let mut shell = two_files();
    let before = shell.inode("source");
    let objects = lent(&mut shell);
    let after = shell.inode("source");
    assert_eq!((vintage_of(after.generation), after.version), (objects.unwrap().vintage + 1, before.version));
    shell.ok(write_file("small", b"text"));
    shell.ok(write_file("empty", b""));
    shell.ok(borrow(0, "copy", objects, 0, SIZE));
    for path in ["small", "empty", "copy", ""] {
        assert_eq!(shell.refusal(lend(0, path)), Some(Errno::EOPNOTSUPP), "{path}");
    }
    shell.give("source", 1, 1, 0o463);
    assert_eq!([1, 2].map(|uid| shell.refusal(lend(uid, "source"))), [None, Some(Errno::EACCES)]);
    for (flags, refusal) in [(R, None), (W, Some(Errno::EOPNOTSUPP))] {
        shell.ok(open("source", 1, flags));
        assert_eq!(shell.refusal(lend(0, "source")), refusal);
        shell.ok(close(1));
    }
    shell.context.client = ClientId(0);
    assert_eq!(shell.refusal(lend(0, "source")), Some(Errno::EOPNOTSUPP), "nobody could borrow without a session");
    shell.context.client = ClientId(1);
    shell.ok(open("source", 2, R));
    let by_number = Some(Target { base: shell.stat("source").ino, ..Target::default() });
    shell.ok(unlink("source"));
    assert_eq!(shell.refusal(Op::Lend(LendRequest { caller: None, target: by_number })), Some(Errno::EOPNOTSUPP));
}

#[test]
fn r109_nothing_is_shared_while_handles_may_still_be_reclaimed() {
    let mut shell = two_files();
    let objects = lent(&mut shell);
    shell.ns.begin_grace();
    let refusals = [lend(0, "source"), borrow(0, "copy", objects, 0, SIZE)].map(|op| shell.refusal(op));
    assert_eq!(refusals, [Some(Errno::EOPNOTSUPP); 2]);
}

#[test]
fn r109_a_borrow_continues_the_same_content_at_the_end_of_the_file() {
    let mut shell = two_files();
    let [first, second] = [(); 2].map(|()| lent(&mut shell));
    let unknown = second.map(|objects| SharedObjects { vintage: objects.vintage + 1, ..objects });
    shell.ok(write_file("small", b"text"));
    shell.ok(mkdir("dir"));
    for (path, objects, offset, size, fits) in [
        ("dir", first, 0, SIZE, false),
        ("small", first, 0, SIZE, false),
        ("small", first, 4, SIZE, false),
        ("copy", None, 0, SIZE, false),
        ("copy", unknown, 0, SIZE, false),
        ("copy", first, 0, 0, false),
        ("copy", first, 1, SIZE, false),
        ("copy", first, 0, SIZE + 1, false),
        ("copy", first, 0, 1, true),
        ("copy", first, 0, SIZE, false),
        ("copy", first, 1, 1, false),
        ("copy", second, 1, SIZE, false),
        ("copy", first, 1, SIZE, true),
    ] {
        let refusal = shell.refusal(borrow(0, path, objects, offset, size));
        assert_eq!(refusal, (!fits).then_some(Errno::EOPNOTSUPP), "{path} {objects:?} {offset} {size}");
        if fits {
            let now = shell.context.now;
            let copy = shell.inode(path);
            assert_eq!((copy.size, counted_size(&copy), copy.mtime, copy.ctime), (size, SIZE, now, now));
        }
    }
    let content = |it: InodeRecord| (it.home, it.pool, it.object_size, it.hole_bytes, it.object_history);
    assert_eq!(content(shell.inode("copy")), content(shell.inode("source")));
    assert_eq!(shell.keys(b'k').len(), 2, "each part has a pin");
}

#[test]
fn r109_only_the_session_of_the_lend_borrows_and_not_for_a_file_of_others() {
    let mut shell = two_files();
    let op = borrow(0, "copy", lent(&mut shell), 0, SIZE);
    shell.ok(open("copy", 1, W));
    shell.context.client = ClientId(2);
    shell.ok(open("copy", 1, R));
    shell.context.client = ClientId(1);
    assert_eq!(shell.refusal(op.clone()), Some(Errno::EOPNOTSUPP));
    shell.context.client = ClientId(2);
    shell.ok(close(1));
    shell.ok(write_file("other", b""));
    let Op::Borrow(request) = op.clone() else { unreachable!() };
    assert_eq!(shell.refusal(Op::Borrow(BorrowRequest { target: at("other"), ..request })), Some(Errno::EOPNOTSUPP));
    shell.context.client = ClientId(1);
    assert_eq!(shell.refusal(op), None);
}

#[test]
fn r109_a_borrow_needs_the_rights_of_a_write_and_clears_privileges() {
    for (uid, mode, expected) in [
        (0, 0o6555, Ok(0o6555)),
        (1, 0o6555, Ok(0o555)),
        (2, 0o6557, Ok(0o557)),
        (1, 0o2644, Ok(0o2644)),
        (2, 0o6775, Err(Errno::EACCES)),
    ] {
        let mut shell = two_files();
        let objects = lent(&mut shell);
        shell.give("copy", 1, 1, mode);
        shell.ok(set_xattr("copy", CAPABILITY, b"value"));
        let result = shell.run(borrow(uid, "copy", objects, 0, SIZE));
        let copy = shell.inode("copy");
        assert_eq!(result.map(|_| copy.mode & 0o7777), expected, "{uid} {mode:o}");
        assert_eq!(copy.xattrs.is_empty(), expected.is_ok());
    }
}

#[test]
fn r109_half_of_the_vintages_are_left_for_snapshots() {
    let mut shell = two_files();
    let key = stored_key(&Key::Inode(shell.ino("source")));
    let source = InodeRecord { generation: with_vintage(9, MAX_VINTAGE / 2 - 1), ..shell.inode("source") };
    shell.store.insert(key, encode_record(&source));
    shell.ns = Namespace::new(shell.ns.config().clone());
    assert_eq!([(); 2].map(|()| shell.refusal(lend(0, "source"))), [None, Some(Errno::EOPNOTSUPP)]);
}
