//! A clone gives its maker nothing that the maker could not create or read otherwise (R75, R106).

use pando_mds_core::snapshots::copy_for;
use pando_proto::mds::{Caller, FileKind, InodeRecord, Taker};
use pando_proto::rights::Squash;
use proptest::prelude::*;

const KINDS: [FileKind; 5] =
    [FileKind::File, FileKind::Directory, FileKind::Symlink, FileKind::Fifo, FileKind::CharDevice];

/// Returns the permissions of a user who is in one group.
fn permissions(inode: &InodeRecord, uid: u32, gid: u32) -> u32 {
    let shift = if uid == inode.uid {
        6
    } else if gid == inode.gid {
        3
    } else {
        0
    };
    inode.mode >> shift & 7
}

#[test]
fn r106_the_clone_of_a_user_keeps_the_whiteouts_of_an_overlay() {
    let taker = Taker { caller: Some(Caller { uid: 1, gid: 1, ..Caller::default() }), ..Taker::default() };
    let whiteout = InodeRecord { kind: FileKind::CharDevice.into(), uid: 1, gid: 1, ..InodeRecord::default() };
    assert_eq!(copy_for(&[taker], whiteout.clone()), Some(whiteout));
}

proptest! {
    #[test]
    fn r75_the_clone_of_a_squashed_user_has_no_device_and_no_forbidden_owner(
        kind in 0..KINDS.len(), mode in 0..0o10000u32, uid in 0..3u32, gid in 0..3u32, squashes_all in any::<bool>()
    ) {
        let caller = Caller { uid: 1, gid: 1, ..Caller::default() };
        let squash = if squashes_all { Squash::All(caller.clone().into()) } else { Squash::Root };
        let taker = Taker { caller: Some(caller), squashes_root: !squashes_all, squashes_all, ..Taker::default() };
        let source = InodeRecord { kind: KINDS[kind].into(), mode, uid, gid, device: 0x103, ..InodeRecord::default() };
        let may_read = permissions(&source, 1, 1) & 4 != 0;
        let Some(copy) = copy_for(&[taker], source.clone()) else {
            prop_assert!(KINDS[kind] == FileKind::CharDevice || !squash.allows_uid(uid));
            prop_assert!(KINDS[kind] != FileKind::File || !may_read);
            return Ok(());
        };
        prop_assert!(copy.kind() != FileKind::CharDevice && squash.allows_uid(copy.uid) && squash.allows_gid(copy.gid));
        if copy.kind() == FileKind::File {
            prop_assert!(copy.uid == uid || may_read && copy.mode & 0o4000 == 0);
            prop_assert!(copy.gid == gid || copy.mode & 0o2010 != 0o2010);
            // Another member of the maker's group gains nothing, unless the maker has become the owner.
            prop_assert!(copy.uid != uid || permissions(&copy, 9, 1) & !permissions(&source, 9, 1) == 0);
        }
    }
}
