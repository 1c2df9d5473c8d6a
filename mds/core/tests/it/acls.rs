//! ACLs beside the sessions of releases that do not know them (R101).

use pando_mds_core::api::Context;
use pando_mds_core::leases::Offer;
use pando_proto::acl::{ACCESS_XATTR, Acl, DEFAULT_XATTR, Entry, Tag};
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Acquire, Grant, SetXattrRequest, WantedRecords};

use crate::rig::*;

/// Lets the owner and the user 7 do everything, and nobody else.
fn admit_one_user(rig: &mut Rig, path: &str, name: &'static [u8]) {
    let entries = [(Tag::Owner, 7), (Tag::User, 7), (Tag::OwningGroup, 0), (Tag::Mask, 7), (Tag::Other, 0)];
    let value = Acl(entries.map(|(tag, permissions)| Entry { tag, permissions, id: 7 }).into()).encode();
    rig.ok(Op::SetXattr(SetXattrRequest { target: at(path), name: name.into(), value, ..Default::default() }));
}

fn grant(rig: &mut Rig, path: &str, wanted: WantedRecords, is_old_client: bool) -> Grant {
    let request = Acquire { ino: rig.stat(path).ino, wanted: wanted.into(), ..Acquire::default() };
    match rig.ns.offer(&request, &Context { is_old_client, ..Context::default() }) {
        Offer::Ready(grant, _) => grant,
        Offer::Missing(fetches) => panic!("{fetches:?}"),
    }
}

#[test]
fn r101_the_mode_for_old_clients_does_not_show_the_mask() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("dir"));
    admit_one_user(&mut rig, "dir", ACCESS_XATTR);
    let attr = rig.stat("dir");
    assert_eq!((attr.mode & 0o777, attr.mode_with_acl.map(|mode| mode & 0o777)), (0o700, Some(0o770)));
}

#[test]
fn r101_an_old_session_gets_no_lease_below_a_default_acl() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("dir"));
    assert!(grant(&mut rig, "dir", WantedRecords::Names, true).lease.is_some());
    admit_one_user(&mut rig, "dir", DEFAULT_XATTR);
    assert!(grant(&mut rig, "dir", WantedRecords::Names, true).lease.is_none());
    assert!(grant(&mut rig, "dir", WantedRecords::Names, false).lease.is_some());
}

#[test]
fn r101_an_old_session_gets_no_inode_with_an_acl() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("dir"));
    let inos = ["dir/plain", "dir/special"].map(|path| rig.write(path, b"content").ino);
    admit_one_user(&mut rig, "dir/special", ACCESS_XATTR);
    for (is_old_client, expected) in [(false, [true, true]), (true, [true, false])] {
        let listing = grant(&mut rig, "dir", WantedRecords::Names, is_old_client);
        assert_eq!(inos.map(|ino| listing.inodes.iter().any(|inode| inode.ino == ino)), expected);
    }
    assert!(grant(&mut rig, "dir/special", WantedRecords::Body, true).lease.is_none());
}
