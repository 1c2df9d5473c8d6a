//! The fills without an actor: each test sends events, and compares the effects.

use pando_proto::Errno;
use pando_proto::mds::{FileKind, InodeRecord};

use super::FillEffect::{Commit, ResumeJobs};
use super::FillEvent::{Awaited, Ended, Read};
use super::*;
use crate::subtree::tests::rig::*;

const DIR: Ino = Ino(500);

fn origin() -> Box<Origin> {
    Box::new(Origin { snapshot: 4, ino: 9, ..Origin::default() })
}

fn slice() -> Box<Filling> {
    Box::new(Filling { dir: DIR, origin: *origin(), next: Some("last".into()), ..Filling::default() })
}

#[test]
fn r106_each_directory_has_one_slice_under_way_until_that_ends_or_fails() {
    let read = || Some(FillEffect::Read(origin()));
    let failure = || Error::no_space();
    let steps = [
        (DIR, Awaited(origin()), read()),
        (DIR, Awaited(origin()), None),
        (Ino(501), Awaited(origin()), read()),
        (DIR, Read(Ok(slice())), Some(Commit(slice()))),
        (DIR, Awaited(origin()), None),
        (DIR, Ended(Ok(())), Some(ResumeJobs(Ok(())))),
        (Ino(501), Awaited(origin()), None),
        (DIR, Awaited(origin()), read()),
        (DIR, Read(Err(failure())), Some(ResumeJobs(Err(failure())))),
        (DIR, Awaited(origin()), read()),
        (DIR, Ended(Err(failure())), Some(ResumeJobs(Err(failure())))),
        (DIR, Awaited(origin()), read()),
    ];
    let mut fills = Fills::default();
    for (dir, event, expected) in steps {
        assert_eq!(format!("{:?}", fills.handle(dir, event)), format!("{expected:?}"));
    }
}

#[test]
fn r106_a_fill_needs_an_origin_a_running_subtree_and_room_for_files() {
    let (mut tree, ..) = Tree::with_files();
    tree.count_all();
    let kind = FileKind::Directory as i32;
    tree.add_inode(DIR, &InodeRecord { kind, nlink: 2, origin: Some(origin()), ..InodeRecord::default() });
    let mut map = map();
    let admit = |dir, is_running| Fills::admit(dir, &tree.namespace, is_running);
    assert_eq!(admit(DIR, true), Ok(origin()));
    for (dir, is_running) in [(DIR, false), (OWN.root, true)] {
        assert_eq!(admit(dir, is_running).unwrap_err().reason, Reason::Unavailable);
    }
    own_in(&mut map).quota.files = 1;
    assert_eq!(tree.namespace.check_quotas_for_fill(&map, DIR).unwrap_err().errno, Errno::EDQUOT);
}
