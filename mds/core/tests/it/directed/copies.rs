//! The inode that a clone gets, for each kind of user and of source (R75, R106).

use pando_mds_core::snapshots::{copy_for, harms_of, sharing};
use pando_proto::Ino;
use pando_proto::generation::with_vintage;
use pando_proto::mds::FileKind::{BlockDevice, CharDevice, Directory, Fifo, File, Symlink};
use pando_proto::mds::*;

use super::CAPABILITY;
use super::acls::{ACCESS, acl};
use crate::permissions::user;

/// The user 1, who is in the groups 1 and 10.
fn member() -> Taker {
    Taker { caller: user(1, &[10]), ..Taker::default() }
}

fn inode(kind: FileKind, (uid, gid, mode): (u32, u32, u32)) -> InodeRecord {
    InodeRecord { kind: kind.into(), uid, gid, mode, device: 0x103, ..InodeRecord::default() }
}

#[test]
fn r106_a_copy_has_the_owner_and_the_privileges_that_its_taker_may_give() {
    let root = Taker { caller: user(0, &[]), ..Taker::default() };
    let owning_root = Taker { takes_ownership: true, ..root.clone() };
    let plain = member();
    let owning = Taker { takes_ownership: true, ..member() };
    let no_root = Taker { squashes_root: true, ..member() };
    let only_self = Taker { squashes_all: true, ..member() };
    let only_root = Taker { squashes_all: true, ..root.clone() };
    for (taker, kind, source, copy) in [
        (&root, File, (2, 2, 0o6750), Some((2, 2, 0o6750))),
        (&root, BlockDevice, (2, 2, 0o600), Some((2, 2, 0o600))),
        (&owning_root, File, (2, 2, 0o6750), Some((0, 0, 0o750))),
        (&only_root, File, (2, 2, 0o6750), Some((0, 0, 0o750))),
        (&plain, File, (1, 10, 0o6750), Some((1, 10, 0o6750))),
        (&plain, File, (1, 2, 0o4750), Some((1, 2, 0o4750))),
        (&plain, File, (1, 2, 0o2750), Some((1, 2, 0o750))),
        (&plain, File, (2, 10, 0o6750), Some((2, 10, 0o750))),
        (&plain, File, (2, 2, 0o2640), Some((2, 2, 0o2640))),
        (&plain, File, (0, 0, 0o600), Some((0, 0, 0o600))),
        (&plain, Directory, (2, 2, 0o3770), Some((2, 2, 0o3770))),
        (&plain, BlockDevice, (1, 1, 0o666), None),
        (&plain, CharDevice, (1, 1, 0o666), None),
        (&owning, File, (2, 10, 0o6750), Some((1, 1, 0o750))),
        (&owning, File, (1, 10, 0o6750), Some((1, 1, 0o750))),
        (&owning, File, (2, 2, 0o773), None),
        (&owning, Directory, (2, 10, 0o750), Some((1, 1, 0o750))),
        (&owning, Directory, (2, 2, 0o776), None),
        (&owning, Directory, (2, 2, 0o773), None),
        (&owning, Fifo, (2, 2, 0o600), Some((1, 1, 0o600))),
        (&owning, Symlink, (2, 2, 0o777), Some((1, 1, 0o777))),
        (&no_root, File, (0, 2, 0o4755), Some((1, 1, 0o755))),
        (&no_root, File, (0, 0, 0o600), None),
        (&no_root, File, (2, 2, 0o660), Some((2, 2, 0o660))),
        (&no_root, File, (2, 0, 0o675), Some((2, 1, 0o655))),
        (&no_root, File, (1, 0, 0o2717), Some((1, 1, 0o717))),
        (&only_self, File, (2, 10, 0o640), Some((1, 1, 0o640))),
        (&only_self, File, (1, 10, 0o660), Some((1, 10, 0o660))),
        (&only_self, File, (1, 2, 0o664), Some((1, 1, 0o644))),
    ] {
        let found = copy_for(std::slice::from_ref(taker), inode(kind, source));
        assert_eq!(found, copy.map(|copy| inode(kind, copy)), "{taker:?} {kind:?} {source:?}");
    }
}

#[test]
fn r106_a_taker_gets_its_own_entries_and_gives_its_group_nothing() {
    let taker = Taker { takes_ownership: true, gets_own_entries: true, narrows_modes: true, ..member() };
    for (kind, source, mode) in [
        (Directory, (1, 1, 0), 0),
        (File, (1, 1, 0o260), 0o260),
        (File, (2, 10, 0o660), 0o600),
        (Directory, (2, 10, 0o775), 0o755),
        (File, (2, 2, 0o604), 0o600),
        (File, (1, 1, 0o6755), 0o6755),
        (File, (1, 10, 0o4755), 0o4755),
        (File, (1, 10, 0o2755), 0o755),
        (File, (2, 1, 0o4755), 0o755),
    ] {
        assert_eq!(copy_for(std::slice::from_ref(&taker), inode(kind, source)), Some(inode(kind, (1, 1, mode))));
    }
}

#[test]
fn r106_the_users_of_an_acl_keep_their_permissions_under_a_new_group() {
    let with_acl = |owner, text| InodeRecord {
        xattrs: vec![Xattr { name: ACCESS.into(), value: acl(text) }],
        ..inode(Directory, owner)
    };
    let taker = Taker { takes_ownership: true, narrows_modes: true, ..member() };
    let copy = copy_for(&[taker], with_acl((1, 0, 0o750), "u::7 u:77:5 g::5 m::5 o::0"));
    assert_eq!(copy, Some(with_acl((1, 1, 0o750), "u::7 u:77:5 g::0 m::5 o::0")));
}

#[test]
fn r153_a_copy_harms_what_it_drops_or_takes_from_others() {
    use CloneHarm::{Dropped, Taken, Unremovable};
    let only_self = Taker { squashes_all: true, ..member() };
    let no_root = Taker { squashes_root: true, ..member() };
    for (taker, kind, source, harms) in [
        (&member(), File, (2, 2, 0o600), &[][..]),
        (&member(), CharDevice, (1, 1, 0o666), &[Dropped]),
        (&no_root, File, (0, 0, 0o600), &[Dropped]),
        (&no_root, File, (0, 0, 0o644), &[]),
        (&no_root, Directory, (0, 0, 0o755), &[Unremovable]),
        (&only_self, File, (2, 10, 0o600), &[Dropped]),
        (&only_self, File, (2, 10, 0o664), &[Taken]),
        (&only_self, File, (1, 2, 0o640), &[Taken]),
        (&only_self, File, (1, 2, 0o644), &[]),
        (&only_self, File, (1, 10, 0o640), &[]),
    ] {
        assert_eq!(harms_of(taker, &inode(kind, source)), harms, "{taker:?} {kind:?} {source:?}");
    }
}

#[test]
fn r106_only_the_exact_copy_of_root_keeps_capabilities() {
    let xattr = |name: &'static str| Xattr { name: name.into(), value: "value".into() };
    let source = InodeRecord { xattrs: vec![xattr("user.note"), xattr(CAPABILITY)], ..inode(File, (1, 1, 0o755)) };
    let root = Taker::default();
    for (taker, kept) in [(root.clone(), 2), (Taker { takes_ownership: true, ..root }, 1), (member(), 1)] {
        assert_eq!(copy_for(&[taker], source.clone()).unwrap().xattrs, source.xattrs[..kept]);
    }
}

#[test]
fn r75_the_mask_of_an_acl_shrinks_with_the_mode_of_a_replaced_group() {
    let with_acl = |owner, text| InodeRecord {
        xattrs: vec![Xattr { name: ACCESS.into(), value: acl(text) }],
        ..inode(File, owner)
    };
    let copy = copy_for(&[Taker { squashes_root: true, ..member() }], with_acl((1, 0, 0o664), "u::6 g::6 m::6 o::4"));
    assert_eq!(copy, Some(with_acl((1, 1, 0o644), "u::6 g::6 m::4 o::4")));
}

#[test]
fn r106_the_limits_of_all_takers_apply_in_their_order() {
    let [first, second] = [1, 2].map(|uid| Taker { caller: user(uid, &[]), takes_ownership: true, ..Taker::default() });
    let takers = [first.clone(), second.clone()];
    assert_eq!(copy_for(&takers, inode(File, (2, 2, 0o600))), None);
    assert_eq!(copy_for(&takers, inode(File, (1, 2, 0o640))), None);
    assert_eq!(copy_for(&takers, inode(File, (3, 3, 0o644))), Some(inode(File, (2, 2, 0o644))));
    let dir = sharing(1, Ino(5), InodeRecord { entries: 1, ..inode(Directory, (3, 3, 0o755)) });
    let copy = copy_for(&[first.clone(), first.clone(), second.clone(), first.clone()], dir).unwrap();
    assert_eq!(copy.origin.unwrap().takers, [first.clone(), second, first]);
}

#[test]
fn r106_a_copy_has_the_attributes_of_its_source_and_none_of_its_state() {
    let shown = InodeRecord {
        size: 900,
        hole_bytes: 30,
        atime: 1,
        mtime: 2,
        ctime: 3,
        birth_time: 4,
        inline_limit_plus_one: 5,
        xattrs: vec![Xattr { name: "user.note".into(), value: "text".into() }],
        link_target: "target".into(),
        lost_parts: Some(Default::default()),
        object_history: Some(Default::default()),
        ..inode(File, (7, 8, 0o640))
    };
    let in_objects = InodeRecord { home: DataHome::Objects.into(), pool: 2, object_size: 64, ..shown.clone() };
    let inline = InodeRecord { home: DataHome::Inline.into(), ..shown };
    let origin = Origin { snapshot: 9, ino: 5, ..Origin::default() };
    for (snapshot, visible, origin) in [
        (9, in_objects.clone(), Some(Origin { vintage: 3, ..origin.clone() })),
        (0, in_objects, Some(Origin { snapshot: 0, vintage: 3, lent_bytes: 900, ..origin.clone() })),
        (9, inline.clone(), Some(Origin { vintage: 2, body_shard: 6, ..origin })),
        (9, InodeRecord { size: 0, ..inline }, None),
    ] {
        let source = InodeRecord {
            nlink: 3,
            version: 40,
            max_size: 1000,
            generation: with_vintage(1, 3),
            body_vintage: 2,
            body_shard: 6,
            stamp: 8,
            parent: 4,
            name: "name".into(),
            retention: Some(Default::default()),
            is_being_written: true,
            ..visible.clone()
        };
        let copy = InodeRecord {
            tag_ino: pando_proto::random::mix(5) ^ u64::from(snapshot),
            tag_version: 40,
            nlink: 1,
            version: 1,
            origin: origin.map(Box::new),
            inherited_ino: 5,
            was_linked: true,
            ..visible
        };
        assert_eq!(sharing(snapshot, Ino(5), source), copy);
        assert_eq!(sharing(12, Ino(6), copy.clone()), copy, "origins form no chains");
    }
}
