//! The changes that a full pool takes (I9).

use pando_mds_core::snapshots::{Coverage, NewEntry};
use pando_proto::mds::{Operation, Origin, PurgeRecord, UnshareRequest};

use super::*;
use crate::subtree::tests::rig::*;

/// The answers of [`Space::admit`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Answer {
    Fits,
    Reserve,
    Refused,
}
use Answer::{Fits, Refused, Reserve};

/// Returns a result for each fullness of the pool: not full, full and exhausted.
fn by_fullness<T>(check: impl Fn(Space<'_>) -> T) -> [T; 3] {
    let map = ClusterMap { first_metadata_pgs: 1, ..map() };
    [Fullness::NotFull, Fullness::Full, Fullness::Exhausted].map(|fullness| {
        let full_pgs = FullPgs::default();
        for seconds in [0, 60] {
            full_pgs.note_report(map.pg_of_shard(ShardId(0)), ShardId(0), fullness, Duration::from_secs(seconds));
        }
        check(Space { full_pgs: &full_pgs, map: &map })
    })
}

fn answers(tree: &Tree, work: &Work, change: &Change) -> [Answer; 3] {
    by_fullness(|space| match space.admit(work, change, &tree.namespace) {
        Ok(true) => Reserve,
        Ok(false) => Fits,
        Err(error) => {
            assert_eq!(error.reason, Reason::NoSpace);
            assert_eq!(error != Error::no_space(), stores_version(&change.writes), "{error}");
            Refused
        }
    })
}

fn request(op: Op) -> Work {
    Work::Operation(Operation { op: Some(op) })
}

fn answers_to(tree: &mut Tree, op: Op) -> [Answer; 3] {
    let change = tree.change(op.clone());
    answers(tree, &request(op), &change)
}

fn take_snapshot(tree: &mut Tree) {
    tree.namespace.set_coverage(Coverage {
        stamp: 1,
        newest: 1,
        covers: vec![(OWN.subtree.0, 1)],
        ..Coverage::default()
    });
}

#[test]
fn i9_a_full_pool_takes_deletions_and_those_under_a_snapshot_until_it_is_exhausted() {
    let (mut tree, ..) = Tree::with_files();
    assert_eq!(answers_to(&mut tree, write("new", b"x")), [Fits, Refused, Refused]);
    assert_eq!(answers_to(&mut tree, open_large("plain", 1)), [Fits, Refused, Refused]);
    assert_eq!(answers_to(&mut tree, unlink("plain")), [Fits; 3]);
    take_snapshot(&mut tree);
    assert_eq!(answers_to(&mut tree, unlink("plain")), [Fits, Fits, Refused]);
    assert_eq!(answers_to(&mut tree, open_large("plain", 1)), [Reserve, Reserve, Refused]);
    assert_eq!(answers_to(&mut tree, open_large("new", 1)), [Fits, Refused, Refused]);
}

#[test]
fn i9_a_removal_is_put_off_while_a_burst_of_deletes_may_have_exhausted_the_pool() {
    let (mut tree, ..) = Tree::with_files();
    take_snapshot(&mut tree);
    let map = ClusterMap { first_metadata_pgs: 1, ..map() };
    let full_pgs = FullPgs::default();
    let mut reasons = |fullness, seconds| {
        full_pgs.note_report(map.pg_of_shard(ShardId(0)), ShardId(0), fullness, Duration::from_secs(seconds));
        [unlink("plain"), write("new", b"x")].map(|op| {
            let change = tree.change(op.clone());
            let space = Space { full_pgs: &full_pgs, map: &map };
            space.admit(&request(op), &change, &tree.namespace).err().map(|error| error.reason)
        })
    };
    assert_eq!(reasons(Fullness::Full, 0), [None, Some(Reason::NoSpace)]);
    assert_eq!(reasons(Fullness::Exhausted, 1), [Some(Reason::Unavailable), Some(Reason::NoSpace)]);
    assert_eq!(reasons(Fullness::Exhausted, 16), [Some(Reason::NoSpace); 2]);
}

#[test]
fn i9_root_may_ask_for_the_reserve_but_not_for_a_body() {
    let (mut tree, ..) = Tree::with_files();
    for (data, wanted) in [(&b""[..], [Reserve, Reserve, Refused]), (b"x", [Fits, Refused, Refused])] {
        let Op::WriteFile(mut write) = write("new", data) else { unreachable!() };
        write.caller = Some(pando_proto::mds::Caller { uses_reserve: true, ..Default::default() });
        assert_eq!(answers_to(&mut tree, Op::WriteFile(write)), wanted);
    }
}

#[test]
fn i9_only_some_jobs_may_use_the_reserve() {
    let (mut tree, plain, _) = Tree::with_files();
    let unshare = |discards| request(Op::Unshare(UnshareRequest { discards, ..UnshareRequest::default() }));
    let without_version = tree.change(write("plain", b"x"));
    take_snapshot(&mut tree);
    let with_version = tree.change(write("plain", b"x"));
    let ordinary = [Fits, Refused, Refused];
    let cases = [
        (Work::MoveBody(plain), [Reserve; 3], [Reserve; 3]),
        (Work::RenameRoot, [Reserve; 3], [Reserve; 3]),
        (request(Op::Lock(Default::default())), [Reserve; 3], [Reserve; 3]),
        (Work::SettleWrites(plain), [Reserve; 3], [Reserve, Reserve, Refused]),
        (unshare(true), [Reserve; 3], [Reserve, Reserve, Refused]),
        (request(stat("plain")), ordinary, [Reserve; 3]),
        (unshare(false), ordinary, ordinary),
        (Work::RemoveOrphan(plain), ordinary, ordinary),
    ];
    for (work, without, with) in cases {
        assert_eq!([&without_version, &with_version].map(|it| answers(&tree, &work, it)), [without, with], "{work:?}");
    }
}

#[test]
fn r102_a_truncation_that_may_copy_an_object_needs_space() {
    let (mut tree, plain, _) = Tree::with_files();
    let truncations = [(5, 1), (0, 1), (5, 0)].map(|(from, vintage)| {
        let mut change = tree.change(unlink("plain"));
        let generation = pando_proto::generation::with_vintage(1, vintage);
        change.follow_up.push(FollowUp::Purge(plain, PurgeRecord { from, generation, ..PurgeRecord::default() }));
        change
    });
    let all = |tree: &Tree| truncations.each_ref().map(|change| answers(tree, &request(unlink("plain")), change));
    assert_eq!(all(&tree), [[Fits; 3]; 3]);
    take_snapshot(&mut tree);
    assert_eq!(all(&tree), [[Fits, Refused, Refused], [Fits; 3], [Fits; 3]]);
}

#[test]
fn r106_the_slices_of_a_clone_borrow_a_limited_part_of_the_reserve() {
    let mut change = Tree::new().change(write("new", b"x"));
    let entries = vec![NewEntry { parent: None, inode: Default::default() }];
    let filling = Filling { dir: OWN.root, origin: Origin::default(), entries, ..Filling::default() };
    assert_eq!(by_fullness(|space| space.claim_for_fill(&filling, &change)), [true, true, false]);
    change.writes[0].value = Some(vec![0; 8 << 20].into());
    assert_eq!(by_fullness(|space| space.claim_for_fill(&filling, &change)), [true, false, false]);
}
