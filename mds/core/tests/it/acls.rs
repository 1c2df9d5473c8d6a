//! ACLs beside the sessions of releases that do not know them (R101).

use pando_proto::acl::{ACCESS_XATTR, Acl, Entry, Tag};
use pando_proto::mds::SetXattrRequest;
use pando_proto::mds::operation::Op;

use crate::rig::*;

/// Lets the owner and the user 7 do everything, and nobody else.
fn admit_one_user(rig: &mut Rig, path: &str, name: &'static [u8]) {
    let entries = [(Tag::Owner, 7), (Tag::User, 7), (Tag::OwningGroup, 0), (Tag::Mask, 7), (Tag::Other, 0)];
    let value = Acl(entries.map(|(tag, permissions)| Entry { tag, permissions, id: 7 }).into()).encode();
    rig.ok(Op::SetXattr(SetXattrRequest { target: at(path), name: name.into(), value, ..Default::default() }));
}

#[test]
fn r101_the_mode_for_old_clients_does_not_show_the_mask() {
    let mut rig = Rig::new(config());
    rig.ok(mkdir("dir"));
    admit_one_user(&mut rig, "dir", ACCESS_XATTR);
    let attr = rig.stat("dir");
    assert_eq!((attr.mode & 0o777, attr.mode_with_acl.map(|mode| mode & 0o777)), (0o700, Some(0o770)));
}
