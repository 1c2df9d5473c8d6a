//! The checks of outcomes against the quotas in the map (R97, R98, R106).
//!
//! The namespace is that of `OWN`. Its parent is `TEAM`, below the root. `OTHER` lies beside `TEAM`.

use pando_cluster_map::{ClusterMap, Feature, Subtree};
use pando_mds_core::Config;
use pando_mds_core::api::{Context, Fetch, Fetched, Outcome, Reads};
use pando_mds_core::cross_subtree::{CheckStage, CrossSubtreeOp, InsertMode, Refusal, RemoteName};
use pando_mds_core::records::{FORMAT, Key};
use pando_mds_core::snapshots::sharing;
use pando_mds_core::usage::{StepOutcome, file_of_refused_report};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::usage::Limit;
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, SubtreeId};
use prost::Message as _;

use crate::rig::*;

const TEAM: SubtreeId = SubtreeId(2);
const OWN: SubtreeId = SubtreeId(3);
const OTHER: SubtreeId = SubtreeId(4);
const CLIENT: ClientId = ClientId(1);

fn bytes_reached() -> ReachedLimits {
    ReachedLimits { bytes: true, ..ReachedLimits::default() }
}

fn bytes(bytes: u64) -> Quota {
    Quota { bytes, ..Quota::default() }
}

fn files(files: u64) -> Quota {
    Quota { files, ..Quota::default() }
}

/// Returns a map in which one subtree has a quota.
fn map_with(id: SubtreeId, quota: Quota, reached: ReachedLimits) -> ClusterMap {
    let mut map = ClusterMap { feature_level: Feature::TeamLimits.level(), ..ClusterMap::default() };
    let root = Some(ROOT_SUBTREE);
    for (id, parent) in [(ROOT_SUBTREE, None), (TEAM, root), (OWN, Some(TEAM)), (OTHER, root)] {
        let name = id.0.to_string().into_bytes();
        map.subtrees.insert(id, Subtree { parent, path_hint: name.clone(), name, ..Subtree::default() });
    }
    map.subtrees.entry(id).and_modify(|subtree| (subtree.quota, subtree.reached) = (quota, reached));
    map
}

fn own_quota(quota: Quota) -> ClusterMap {
    map_with(OWN, quota, ReachedLimits::default())
}

/// Returns a counted namespace with the file `f`, which has 200 bytes in objects, and is open as handle 1.
fn counted() -> (Rig, Ino) {
    let mut rig = Rig::new(Config { subtree: OWN, ..config() });
    rig.ns.ledger_mut().set_since(Epoch(1));
    rig.ns.ledger_mut().begin_walk(Ino::ROOT);
    while rig.ns.ledger().has_work() || rig.ns.ledger().is_walking() {
        if let StepOutcome::Missing(fetches) = rig.ns.count_usage(true, |_, _| pando_mds_core::api::BatchId(0)) {
            for fetch in fetches {
                let token = rig.ns.begin_fetch(&fetch);
                rig.ns.install(token, read_store(&rig.store, rig.page, &fetch)).unwrap();
            }
        }
    }
    rig.open("f", 1, R | W | C);
    rig.write_at(CLIENT, 1, 0, &[7; 200]).unwrap();
    let ino = Ino(rig.stat("f").ino);
    assert_eq!(rig.ns.counted_usage().map(|it| (it.bytes, it.inodes(), it.is_complete)), Some((200, 1, true)));
    (rig, ino)
}

fn decide(rig: &mut Rig, op: &Op) -> Outcome {
    rig.ns.apply(&Operation { op: Some(op.clone()) }, &Context { client: CLIENT, ..Context::default() })
}

fn check(rig: &mut Rig, map: &ClusterMap, op: Op) -> Result<(), Error> {
    let outcome = decide(rig, &op);
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    rig.ns.check_quotas(map, CLIENT, &op, &outcome, std::iter::empty())
}

#[test]
fn r97_the_own_quota_refuses_the_first_byte_and_file_beyond_it() {
    let (mut rig, _) = counted();
    let map = own_quota(bytes(204));
    assert_eq!(check(&mut rig, &map, write_file("g", b"four")), Ok(()));
    assert_eq!(check(&mut rig, &map, write_file("g", b"five!")), Err(map.quota_error(OWN, Limit::Bytes)));
    assert_eq!(check(&mut rig, &own_quota(files(2)), write_file("g", b"")), Ok(()));
    let map = own_quota(files(1));
    assert_eq!(check(&mut rig, &map, write_file("g", b"")), Err(map.quota_error(OWN, Limit::Files)));
    for op in [stat("f"), stat("missing"), unlink("f"), resize("f", 100)] {
        assert_eq!(check(&mut rig, &own_quota(Quota { files: 1, ..bytes(1) }), op), Ok(()));
    }
    assert_eq!([200, 201].map(|limit| rig.ns.is_over_quota(&own_quota(bytes(limit)))), [true, false]);
}

#[test]
fn r97_a_quota_above_refuses_only_by_its_report_and_one_beside_never() {
    let (mut rig, _) = counted();
    let reached = map_with(TEAM, bytes(1000), bytes_reached());
    let maps = [
        (reached.clone(), Err(reached.quota_error(TEAM, Limit::Bytes))),
        (map_with(TEAM, bytes(100), ReachedLimits::default()), Ok(())),
        (map_with(OTHER, bytes(1), bytes_reached()), Ok(())),
    ];
    for (map, expected) in maps {
        assert_eq!(rig.ns.is_over_quota(&map), expected.is_err());
        assert_eq!(check(&mut rig, &map, write_file("g", b"x")), expected);
        assert_eq!(rig.ns.unreported_limits(&map), None);
    }
    let mut both = reached.clone();
    both.subtrees.entry(OWN).and_modify(|own| own.quota = bytes(1000));
    assert!(rig.ns.is_over_quota(&both), "the nearest quota has room");
    assert_eq!(check(&mut rig, &both, write_file("g", b"x")), Err(both.quota_error(TEAM, Limit::Bytes)));

    rig.ns.ledger_mut().set_since(Epoch(0));
    assert_eq!(check(&mut rig, &reached, write_file("g", b"x")), Ok(()), "nothing is counted");
}

#[test]
fn r106_the_copy_of_a_shared_content_needs_room_beside_the_running_copies() {
    let (mut rig, own) = counted();
    let source = rig.ns.cached_inode(own).unwrap().clone();
    let [first, second] = [Ino(own.0 + 500), Ino(own.0 + 501)];
    for ino in [first, second] {
        let token = rig.ns.begin_fetch(&Fetch::Record(Key::Inode(ino)));
        let clone = [&[FORMAT], &sharing(7, own, source.clone()).encode_to_vec()[..]].concat();
        rig.ns.install(token, Fetched::Record(Key::Inode(ino), Some(clone.into()))).unwrap();
    }
    let fits = |limit, ino, spilling: &[Ino]| {
        let outcome = Outcome::NeedSpill(ino);
        rig.ns.check_quotas(&own_quota(bytes(limit)), CLIENT, &stat("f"), &outcome, spilling.iter().copied()).is_ok()
    };
    assert_eq!([399, 400].map(|limit| fits(limit, first, &[])), [false, true]);
    assert_eq!([599, 600].map(|limit| fits(limit, first, &[first, second])), [false, true]);
    assert!(fits(1, own, &[first]), "the file counts already");
}

#[test]
fn r97_a_transaction_is_refused_by_the_reached_quotas_that_it_enters() {
    use InsertMode::{Adopt, Exchange, Link, NoReplace, Replace};
    let (rig, _) = counted();
    let is_refused = |full, to, mode, inode: &'static [u8], refusal| {
        let insertion = NameInsertion { inode: inode.into(), ..NameInsertion::default() };
        let name = RemoteName { subtree: to, mode, slash: false, insertion, links: Default::default() };
        let op = CrossSubtreeOp { remote_name: Some(name), refusal, ..CrossSubtreeOp::default() };
        let outcome = Outcome::CrossSubtree(Box::new(op), Reads::new());
        let map = map_with(full, bytes(1), bytes_reached());
        let checked = rig.ns.check_quotas(&map, CLIENT, &stat("f"), &outcome, std::iter::empty());
        checked.inspect_err(|error| assert_eq!(*error, map.quota_error(full, Limit::Bytes))).is_err()
    };
    let refused = |full, to| [Replace, NoReplace, Link, Exchange, Adopt].map(|it| is_refused(full, to, it, b"", None));
    assert_eq!(refused(OTHER, OTHER), [true, true, true, true, false]);
    assert_eq!(refused(OWN, OTHER), [false, false, false, true, false]);
    assert_eq!(refused(TEAM, TEAM), [false; 5], "the file stays under the quota");
    assert!(is_refused(TEAM, TEAM, Link, b"inode", None), "R98: a file without a name has not counted");
    let denied = Refusal { errno: Errno::EACCES, after: CheckStage::Slash };
    assert!(!is_refused(OTHER, OTHER, Replace, b"", Some(denied)), "the other error comes first");
}

#[test]
fn r106_fills_go_on_until_the_files_are_twice_their_limit() {
    let (mut rig, _) = counted();
    let map = own_quota(files(1));
    assert_eq!(rig.ns.check_quotas_for_fill(&map, Ino::ROOT), Ok(()));
    rig.write("g", b"");
    let above = map_with(TEAM, files(9), ReachedLimits { files_doubled: true, ..ReachedLimits::default() });
    for (map, id) in [(map, OWN), (above, TEAM)] {
        let error = rig.ns.check_quotas_for_fill(&map, Ino::ROOT).unwrap_err();
        assert_eq!(error.errno, Errno::EDQUOT);
        assert!(error.message.starts_with(&map.quota_error(id, Limit::Files).message), "{error}");
    }
}

#[test]
fn r97_limits_are_reported_when_the_map_says_something_else() {
    let (mut rig, _) = counted();
    let report = |rig: &Rig, quota, reported| rig.ns.unreported_limits(&map_with(OWN, quota, reported));
    assert_eq!(report(&rig, bytes(201), ReachedLimits::default()), None);
    assert_eq!(report(&rig, bytes(200), ReachedLimits::default()), Some(bytes_reached()));
    assert_eq!(report(&rig, bytes(200), bytes_reached()), None);
    assert_eq!(report(&rig, bytes(201), bytes_reached()), Some(ReachedLimits::default()));

    rig.write("g", b"");
    let map = own_quota(Quota { files: 1, ..bytes(199) });
    let both = ReachedLimits { files: true, ..bytes_reached() };
    assert_eq!(rig.ns.unreported_limits(&map), Some(ReachedLimits { is_exceeded: true, files_doubled: true, ..both }));
}

#[test]
fn r97_only_a_refused_report_or_close_leaves_data_behind() {
    let (mut rig, ino) = counted();
    let change = decide(&mut rig, &resize("f", 300));
    let files = [Op::ReportSize(Default::default()), close(1), resize("f", 300)];
    assert_eq!(files.map(|op| file_of_refused_report(&op, &change)), [Some(ino), Some(ino), None]);
    assert_eq!(file_of_refused_report(&close(1), &Outcome::NeedSpill(ino)), None);
}
