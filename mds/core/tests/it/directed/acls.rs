//! ACLs by the rules of acl(5), in the short text form of setfacl(1) (R101).

use bytes::Bytes;
use pando_proto::Errno;
use pando_proto::acl::{Acl, Entry, Tag};
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;

use super::{Shell, chmod, set_xattr, user};
use crate::permissions::{self, by};
use crate::rig::{at, mkdir, symlink, write_file};

pub const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";
const OWNER: u32 = 1;
const GROUP: u32 = 10;

/// Encodes entries such as `u:7:6`, whose permissions are a number.
pub fn acl(text: &str) -> Bytes {
    let entry = |text: &str| {
        let [tag, id, permissions] = text.split(':').collect::<Vec<_>>()[..] else { panic!("{text}") };
        let tag = match (tag, id) {
            ("u", "") => Tag::Owner,
            ("u", _) => Tag::User,
            ("g", "") => Tag::OwningGroup,
            ("g", _) => Tag::Group,
            ("m", _) => Tag::Mask,
            _ => Tag::Other,
        };
        Entry { tag, id: id.parse().unwrap_or(u32::MAX), permissions: permissions.parse().unwrap() }
    };
    Acl(text.split_whitespace().map(entry).collect()).encode()
}

/// Returns a shell with the file `f` and the directory `d` of `OWNER` and `GROUP`.
fn owned(mode: u32) -> Shell {
    let mut shell = Shell::new();
    shell.ok(write_file("f", b""));
    shell.ok(mkdir("d"));
    shell.give("f", OWNER, GROUP, mode);
    shell.give("d", OWNER, GROUP, mode);
    shell
}

/// The real mode, the access ACL and the default ACL.
type Permissions = (u32, Option<Bytes>, Option<Bytes>);

fn permissions_of(shell: &mut Shell, path: &str) -> Permissions {
    let inode = shell.inode(path);
    let value = |name: &str| inode.xattrs.iter().find(|xattr| xattr.name == name).map(|xattr| xattr.value.clone());
    (inode.mode & 0o7777, value(ACCESS), value(DEFAULT))
}

fn expected(mode: u32, access: &str, default: &str) -> Permissions {
    let value = |text: &str| (!text.is_empty()).then(|| acl(text));
    (mode, value(access), value(default))
}

#[test]
fn r101_the_first_matching_class_decides_within_the_mask() {
    // Each row has an ACL, a user with further groups, and all masks of access(2) that succeed.
    let cases: [(&str, u32, &[u32], &[u32]); 16] = [
        ("u::6 u:1:1 g::1 m::1 o::1", OWNER, &[GROUP], &[2, 4, 6]),
        ("u::0 u:2:6 g::1 m::7 o::1", 2, &[GROUP], &[2, 4, 6]),
        ("u::0 u:2:6 g::0 m::5 o::7", 2, &[], &[4]),
        ("u::7 u:2:0 g::7 g:20:7 m::7 o::7", 2, &[GROUP, 20], &[]),
        ("u::0 u:2:4 u:3:2 g::0 m::7 o::0", 3, &[], &[2]),
        ("u::0 u:20:7 g::0 m::7 o::1", 2, &[20], &[1]),
        ("u::0 g::0 g:2:7 m::7 o::1", 3, &[], &[1]),
        ("u::0 g::0 g:2:4 m::7 o::1", 2, &[], &[4]),
        ("u::0 g::6 m::3 o::7", 2, &[GROUP], &[2]),
        ("u::0 g::0 g:20:6 m::5 o::7", 2, &[30, 20], &[4]),
        ("u::0 g::4 g:20:2 m::7 o::0", 2, &[GROUP, 20], &[2, 4]),
        ("u::0 g::0 g:20:1 g:30:6 m::7 o::0", 2, &[20, 30], &[1, 2, 4, 6]),
        ("u::7 g::7 g:20:0 m::7 o::7", 2, &[20], &[]),
        ("u::7 g::0 g:20:7 m::7 o::7", 2, &[GROUP], &[]),
        ("u::0 u:3:0 g::0 m::1 o::6", 2, &[], &[2, 4, 6]),
        // Linux does not look at an ACL whose mask is empty.
        ("u::0 u:2:7 g::7 m::0 o::4", 2, &[], &[4]),
    ];
    let mut shell = owned(0);
    for (text, uid, groups, allowed) in cases {
        shell.ok(set_xattr("f", ACCESS, &acl(text)));
        let access = |mask| Op::Access(AccessRequest { caller: permissions::user(uid, groups), target: at("f"), mask });
        let found = Vec::from_iter((1..8).filter(|mask| shell.run(access(*mask)).is_ok()));
        assert_eq!(found, allowed, "{text} for {uid} in {groups:?}");
    }
}

#[test]
fn r101_the_mode_for_old_clients_has_what_all_users_of_a_class_may_do() {
    let mut shell = owned(0);
    for (text, narrowed, real) in [
        ("u::7 g::5 m::7 o::7", 0o757, 0o777),
        ("u::7 u:2:5 g::7 m::7 o::7", 0o755, 0o777),
        ("u::7 u:2:7 g::7 m::6 o::7", 0o766, 0o767),
        ("u::7 g::7 g:20:4 m::7 o::7", 0o774, 0o777),
        ("u::7 g::7 g:20:7 m::3 o::7", 0o733, 0o737),
        ("u::4 u:2:6 u:3:3 g::7 m::7 o::7", 0o422, 0o477),
        ("u::7 u:2:0 g::7 m::0 o::5", 0o705, 0o705),
    ] {
        shell.ok(set_xattr("f", ACCESS, &acl(text)));
        let attr = shell.stat("f");
        assert_eq!(
            [attr.mode, attr.mode_with_acl.unwrap_or(attr.mode)].map(|it| it & 0o777),
            [narrowed, real],
            "{text}"
        );
    }
}

#[test]
fn r101_the_mode_and_the_access_acl_follow_each_other() {
    let mut shell = owned(0o5000);
    let default = "u::7 u:3:7 g::7 m::7 o::7";
    let set = |name, text| set_xattr("d", name, &acl(text));
    let remove = |name: &'static str| {
        Op::RemoveXattr(RemoveXattrRequest { target: at("d"), name: name.into(), ..Default::default() })
    };
    for (op, after) in [
        (set(DEFAULT, default), expected(0o5000, "", default)),
        (set(ACCESS, "u::6 u:2:7 g::1 m::5 o::4"), expected(0o5654, "u::6 u:2:7 g::1 m::5 o::4", default)),
        (chmod("d", 0o1723), expected(0o1723, "u::7 u:2:7 g::1 m::2 o::3", default)),
        (remove(ACCESS), expected(0o1723, "", default)),
        (set(ACCESS, "u::6 g::4 m::6 o::0"), expected(0o1660, "u::6 g::4 m::6 o::0", default)),
        (set(DEFAULT, "u::7 g::5 o::0"), expected(0o1660, "u::6 g::4 m::6 o::0", "u::7 g::5 o::0")),
        (set(DEFAULT, ""), expected(0o1660, "u::6 g::4 m::6 o::0", "")),
        (set(ACCESS, "u::7 g::5 o::1"), expected(0o1751, "", "")),
        (remove(DEFAULT), expected(0o1751, "", "")),
    ] {
        shell.ok(by(user(OWNER), op.clone()));
        assert_eq!(permissions_of(&mut shell, "d"), after, "{op:?}");
    }
}

#[test]
fn r101_an_access_acl_from_outside_the_group_clears_the_setgid_bit() {
    let text = "u::7 u:2:7 g::5 m::7 o::0";
    for (caller, name, text, mode) in [
        (user(OWNER), ACCESS, text, 0o4770),
        (user(OWNER), ACCESS, "u::7 g::5 o::0", 0o4750),
        (permissions::user(OWNER, &[GROUP]), ACCESS, text, 0o6770),
        (user(0), ACCESS, text, 0o6770),
        (Some(Caller { uid: 2, gid: 2, is_privileged: true, ..Caller::default() }), ACCESS, text, 0o6770),
        (user(OWNER), ACCESS, "", 0o6755),
        (user(OWNER), DEFAULT, text, 0o6755),
    ] {
        let mut shell = owned(0o6755);
        shell.ok(by(caller.clone(), set_xattr("d", name, &acl(text))));
        assert_eq!(permissions_of(&mut shell, "d").0, mode, "{caller:?} {name} {text}");
    }
}

#[test]
fn r101_a_default_acl_replaces_the_umask() {
    let extended = "u::7 u:2:7 g::5 m::7 o::1";
    let minimal = "u::5 g::7 o::4";
    for (default, dir, fifo) in [
        ("", expected(0o1700, "", ""), expected(0o600, "", "")),
        (minimal, expected(0o1574, "", minimal), expected(0o444, "", "")),
        (extended, expected(0o1771, extended, extended), expected(0o640, "u::6 u:2:7 g::5 m::4 o::0", "")),
    ] {
        let mut shell = owned(0o777);
        shell.ok(set_xattr("d", ACCESS, &acl("u::7 u:9:7 g::7 m::7 o::7")));
        shell.ok(set_xattr("d", DEFAULT, &acl(default)));
        shell.ok(Op::Mkdir(MkdirRequest { caller: None, target: at("d/dir"), mode: 0o1777, umask: 0o7077 }));
        let kind = FileKind::Fifo.into();
        shell.ok(Op::Mknod(MknodRequest {
            target: at("d/fifo"),
            kind,
            mode: 0o646,
            umask: 0o77,
            ..Default::default()
        }));
        shell.ok(symlink("d/link", "fifo"));
        let found = ["d/dir", "d/fifo", "d/link"].map(|path| permissions_of(&mut shell, path));
        assert_eq!(found, [dir, fifo, expected(0o777, "", "")], "{default}");
    }
}

#[test]
fn r101_only_the_owner_sets_an_acl_and_only_where_it_has_a_meaning() {
    let mut shell = owned(0o777);
    shell.ok(symlink("link", "f"));
    let valid = acl("u::7 u:2:7 g::7 m::7 o::7");
    let with_users = |count| {
        let users = String::from_iter((0..count).map(|id| format!("u:{id}:7 ")));
        acl(&format!("u::7 {users} g::7 m::7 o::7"))
    };
    for (uid, path, name, value, refusal) in [
        (2, "f", ACCESS, valid.clone(), Some(Errno::EPERM)),
        (2, "d", DEFAULT, valid.clone(), Some(Errno::EPERM)),
        (2, "d", ACCESS, Bytes::new(), Some(Errno::EPERM)),
        (OWNER, "f", DEFAULT, valid.clone(), Some(Errno::EACCES)),
        (OWNER, "f", DEFAULT, Bytes::new(), None),
        (0, "link", ACCESS, valid.clone(), Some(Errno::EOPNOTSUPP)),
        (OWNER, "f", ACCESS, acl("u::7"), Some(Errno::EINVAL)),
        (OWNER, "f", ACCESS, with_users(508), Some(Errno::EINVAL)),
        (OWNER, "f", ACCESS, with_users(507), None),
    ] {
        assert_eq!(shell.refusal(by(user(uid), set_xattr(path, name, &value))), refusal, "{uid} {path} {name}");
    }
    shell.context.refuses_acls = true;
    assert_eq!(shell.refusal(set_xattr("d", ACCESS, &valid)), Some(Errno::EOPNOTSUPP));
    assert_eq!(permissions_of(&mut shell, "d"), expected(0o777, "", ""));
}

#[test]
fn r101_a_value_has_the_format_of_linux_and_the_entries_of_a_valid_acl() {
    let linux = b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x07\0\x02\x01\0\0\x04\0\x04\0\xff\xff\xff\xff\
        \x08\0\x05\0\x09\0\0\0\x10\0\x03\0\xff\xff\xff\xff\x20\0\x01\0\xff\xff\xff\xff";
    assert_eq!(acl("u::6 u:258:7 g::4 g:9:5 m::3 o::1"), linux[..]);
    assert_eq!(Acl::parse(linux).unwrap().encode(), linux[..]);
    let changed = |at: usize, byte| [&linux[..at], &[byte], &linux[at + 1..]].concat();
    assert_eq!(Acl::parse(&changed(8, 0)), Acl::parse(linux), "the entry of the owner has no id");
    for value in [changed(0, 1), changed(12, 3), linux[..3].to_vec(), [&linux[..], &[0]].concat()] {
        assert!(Acl::parse(&value).is_err(), "{value:?}");
    }
    for text in [
        "g::7 o::7",
        "u::7 o::7",
        "u::7 g::7",
        "u::7 u::7 g::7 o::7",
        "u::7 g::7 g::7 o::7",
        "u::7 g::7 o::7 o::7",
        "u::8 g::7 o::7",
        "g::7 u::7 o::7",
        "u::7 u:2:7 g::7 o::7",
        "u::7 g::7 g:2:7 o::7",
        "u::7 g::7 m::7 m::7 o::7",
        "u::7 u:4294967295:7 g::7 m::7 o::7",
    ] {
        assert!(Acl::parse(&acl(text)).is_err(), "{text}");
    }
}
