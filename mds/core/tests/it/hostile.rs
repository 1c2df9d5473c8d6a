//! Invalid input. The namespace must answer it without a panic.

use bytes::Bytes;
use pando_mds_core::Namespace;
use pando_mds_core::api::{Context, Done, Fetch, Fetched, Outcome};
use pando_mds_core::records::Key;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::{ClientId, Errno, Ino, Reason};
use proptest::prelude::*;
use prost::Message as _;

use crate::rig::*;

/// Creates one operation of each kind. Does not compile if a kind of `Op` is missing.
macro_rules! each_operation {
    ($($kind:ident: $request:expr),+ $(,)?) => {{
        let _ = |op: &Op| match op {
            $(Op::$kind(_) => {}),+
        };
        vec![$(Op::$kind($request)),+]
    }};
}

fn extreme() -> impl Strategy<Value = u64> {
    prop_oneof![0u64..4, 0u64..1 << 20, u64::MAX - 2.., Just(1 << 63), any::<u64>()]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Runs operations with random fields.
    #[test]
    fn random_operations_are_answered(
        kind in any::<prop::sample::Index>(),
        base in prop_oneof![Just(0u64), Just(1), Just(2), any::<u64>()],
        path in prop::collection::vec(prop_oneof![Just(b'/'), Just(b'.'), Just(b'f'), Just(0u8), any::<u8>()], 0..12),
        a in prop_oneof![0u64..4, any::<u64>()],
        b in any::<u64>(),
        data in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let mut rig = Rig::new(config());
        rig.write("f", b"x");
        rig.ok(mkdir("d"));
        // A random path may name `d` and remove it, but is too short for this name.
        rig.ok(mkdir("out-of-reach-of-paths"));
        rig.open("f", 1, R | W);
        let target = Some(Target { base, path: path.into() });
        let (flags, data) = (a as u32, Bytes::from(data));
        let report = Some(SizeReport { size: a, truncate_seq: b, mtime: b as i64, written: a, is_one_range: b % 2 == 0 });
        let mut operations = each_operation![
            Stat: StatRequest { target: target.clone(), ..Default::default() },
            SetAttr: SetAttrRequest {
                target: target.clone(), size: Some(b), mode: Some(flags), uid: Some(flags), handle: a,
                ..Default::default()
            },
            ListSnapshots: pando_proto::mds::ListSnapshotsRequest { target: target.clone(), ..Default::default() },
            ChangeSnapshot: pando_proto::mds::ChangeSnapshotRequest { target: target.clone(), ..Default::default() },
            CloneTree: pando_proto::mds::CloneTreeRequest { target: target.clone(), ..Default::default() },
            ChangeClone: pando_proto::mds::ChangeCloneRequest { target: target.clone(), ..Default::default() },
            ListClones: pando_proto::mds::ListClonesRequest { target: target.clone(), after: a, ..Default::default() },
            SummarizeTree: pando_proto::mds::SummarizeTreeRequest { target: target.clone(), ..Default::default() },
            ListTree: pando_proto::mds::ListTreeRequest { target: target.clone(), ..Default::default() },
            ListChanges: pando_proto::mds::ListChangesRequest { target: target.clone(), since: flags, ..Default::default() },
            PutFile: Box::new(pando_proto::mds::PutFileRequest {
                target: target.clone(), content: Some(pando_proto::mds::put_file_request::Content::Unnamed(a)),
                parents: flags,
                ..Default::default()
            }),
            GetExpiry: pando_proto::mds::GetExpiryRequest { target: target.clone(), ..Default::default() },
            SetExpiry: Box::new(pando_proto::mds::SetExpiryRequest { target: target.clone(), ..Default::default() }),
            Lend: pando_proto::mds::LendRequest { target: target.clone(), ..Default::default() },
            Borrow: pando_proto::mds::BorrowRequest { target: target.clone(), offset: a, size: b, ..Default::default() },
            Unshare: pando_proto::mds::UnshareRequest { target: target.clone(), ..Default::default() },
            Access: AccessRequest { target: target.clone(), mask: flags, ..Default::default() },
            Open: OpenRequest {
                target: target.clone(), handle: b, flags, mode: flags, size_hint: b,
                ..Default::default()
            },
            Close: CloseRequest { handle: a, report, ..Default::default() },
            ReadFile: ReadFileRequest { target: target.clone(), ..Default::default() },
            WriteFile: WriteFileRequest {
                target: target.clone(), flags, data: data.clone(), mode: flags,
                ..Default::default()
            },
            Read: ReadRequest { handle: a, offset: b, length: b, ..Default::default() },
            Write: WriteRequest { handle: a, offset: b, data: data.clone(), append: false, ..Default::default() },
            GrantSize: GrantSizeRequest { handle: a, size: b, ..Default::default() },
            ReportSize: ReportSizeRequest { handle: a, report, ..Default::default() },
            Mkdir: MkdirRequest { target: target.clone(), mode: flags, ..Default::default() },
            Unlink: UnlinkRequest { target: target.clone(), ..Default::default() },
            Rmdir: RmdirRequest { target: target.clone(), ..Default::default() },
            Rename: RenameRequest { from: at("f"), to: target.clone(), mode: flags as i32, ..Default::default() },
            Link: LinkRequest { existing: at("f"), link: target.clone(), ..Default::default() },
            Symlink: SymlinkRequest { target: target.clone(), link_target: data.clone(), ..Default::default() },
            Mknod: MknodRequest { target: target.clone(), kind: flags as i32, mode: flags, device: flags, ..Default::default() },
            Readlink: ReadlinkRequest { target: target.clone(), ..Default::default() },
            Readdir: ReaddirRequest {
                target: target.clone(), handle: a, after: data.clone(), limit: flags,
                ..Default::default()
            },
            GetXattr: GetXattrRequest { target: target.clone(), name: data.clone(), ..Default::default() },
            ListXattr: ListXattrRequest { target: target.clone(), ..Default::default() },
            SetXattr: SetXattrRequest {
                target: target.clone(), name: data.clone(), value: data.clone(), mode: flags as i32,
                ..Default::default()
            },
            RemoveXattr: RemoveXattrRequest { target: target.clone(), name: data.clone(), ..Default::default() },
            GetUsage: GetUsageRequest { target: target.clone(), only_quotas: a % 2 == 0, ..Default::default() },
            ReadTrash: ReadTrashRequest { target: target.clone(), name: data.clone(), ..Default::default() },
            GetInlineLimit: GetInlineLimitRequest { target: target.clone(), ..Default::default() },
            Statfs: StatfsRequest {},
            Reclaim: ReclaimRequest { handles: vec![ReclaimedHandle { handle: a, ino: b, flags }] },
            Lock: pando_proto::mds::LockRequest {
                target: target.clone(), is_test: a % 4 == 0, announces_close: a % 7 == 0,
                lock: Some(pando_proto::mds::FileLock { kind: (a % 5) as i32, start: a, end: b, ..Default::default() }),
            },
        ];
        operations.extend([
            Op::SetXattr(SetXattrRequest::default()),
            Op::SetXattr(SetXattrRequest {
                target: at("d"), name: "pando.inline_limit".into(), value: data.clone(), ..Default::default()
            }),
            Op::Rename(RenameRequest::default()),
            Op::Symlink(SymlinkRequest::default()),
        ]);
        let op = operations.swap_remove(kind.index(operations.len()));
        let _ = rig.run(op);
        rig.flush();
        rig.stat("out-of-reach-of-paths");
    }

    /// Runs entries of a log with random fields, on files of each kind.
    #[test]
    fn random_log_entries_are_answered(
        entries in prop::collection::vec((0..7u8, 0..6usize, extreme(), extreme(), extreme()), 1..8),
    ) {
        let mut rig = Rig::new(config());
        let inos = [rig.write("inline", b"x").ino, rig.write("empty", b"").ino, rig.write("other", b"").ino, 1, 0, u64::MAX];
        rig.flush();
        for (kind, ino, a, b, now) in entries {
            let ino = inos[ino];
            let action = match kind {
                0 => Some(Action::StoreBody(StoreBody { ino, data: vec![7; a as usize % 300_000].into() })),
                1 => Some(Action::ReserveObjects(ReserveObjects { ino, size: a, continues: b % 2 == 0 })),
                2 => Some(Action::ObjectsWritten(ObjectsWritten { ino, size: a, written: b, ranges: vec![a, b, b], raises_version: a < b })),
                3 => Some(Action::GetPlacement(ino)),
                4 => Some(Action::TakeInos(a as u32)),
                5 => Some(Action::Operation(Operation { op: Some(write_file(&format!("{a}"), &b"x"[..b as usize % 2])) })),
                _ => None,
            };
            let target = Some(Target { base: ino, ..Target::default() });
            let request = SetAttrRequest { target, mode: Some(a as u32), size: (a % 5 == 1).then_some(b), ..Default::default() };
            let body = vec![7; b as usize % 300_000].into();
            let later_changes = vec![LaterChange { now: b as i64, request: (a % 3 > 0).then_some(request), body }; (now % 4).pow(2) as usize];
            let entry = LogEntry { now: now as i64, new_ino: b, inline_limit: a, action, later_changes, keeps_parent_times: a % 2 == 0 };
            let outcome = rig.ns.apply_entry(&entry, &Context::of_entry(ClientId(1), &entry));
            // The rank refuses new inode numbers that it has not given to the log (R36).
            if let (Outcome::Done(Done { change: Some(change), .. }), 0..=2) = (outcome, kind) {
                rig.commit(change);
            }
        }
        rig.flush();
        rig.ns = Namespace::new(config());
        for name in ["inline", "empty", "other"] {
            rig.stat(name);
        }
    }

    /// Installs random records, and runs operations on them.
    #[test]
    fn random_records_are_refused_or_read(record in prop::collection::vec(any::<u8>(), 0..60), good in any::<bool>()) {
        let mut record = record;
        if good {
            record.insert(0, 1);
        }
        let record = Bytes::from(record);
        let mut ns = Namespace::new(config());
        let dir = Ino::ROOT;
        for fetched in [
            Fetched::Record(Key::Inode(dir), Some(record.clone())),
            Fetched::Record(Key::Dentry(dir, "f".into()), Some(record.clone())),
            Fetched::Record(Key::Body(dir), Some(record.clone())),
            Fetched::Dentries { dir, after: record.clone(), entries: vec![(record.clone(), record.clone())], end: true },
            Fetched::BackLinks { ino: dir, after: record.clone(), links: vec![record.clone()], end: false },
        ] {
            let token = ns.begin_fetch(&Fetch::Record(Key::Inode(dir)));
            let _ = ns.install(token, fetched);
        }
        let context = Context { now: 1, client: ClientId(1), ..Context::default() };
        for op in [stat("f/x"), mkdir("f"), write_file("f", b"x"), resize("f", 9), readdir("", "", 0), unlink("f"), mv("f", "g")] {
            let _ = ns.apply(&Operation { op: Some(op) }, &context);
        }
    }
}

#[test]
fn an_empty_operation_is_refused() {
    let mut ns = Namespace::new(config());
    let Outcome::Done(done) =
        ns.apply(&Operation { op: None }, &Context { now: 1, client: ClientId(1), ..Context::default() })
    else {
        panic!()
    };
    assert_eq!(done.result.unwrap_err().reason, Reason::InvalidRequest);
}

#[test]
fn a_record_of_a_newer_format_names_itself() {
    let mut ns = Namespace::new(config());
    let token = ns.begin_fetch(&Fetch::Record(Key::Inode(Ino::ROOT)));
    let fetched = Fetched::Record(Key::Inode(Ino::ROOT), Some(Bytes::from_static(b"\x02abc")));
    assert_eq!(ns.install(token, fetched).unwrap_err().reason, Reason::NewerFormat);
    let token = ns.begin_fetch(&Fetch::Record(Key::Inode(Ino::ROOT)));
    let fetched = Fetched::Record(Key::Inode(Ino::ROOT), Some(Bytes::from_static(b"\x01\xff\xff")));
    assert_eq!(ns.install(token, fetched).unwrap_err().reason, Reason::Corrupt);
}

/// I10: records that contradict each other cause an error.
#[test]
fn contradicting_records_are_errors() {
    let mut rig = Rig::new(config());
    let ino = Ino(rig.write("f", b"body").ino);
    let gone = Ino(rig.write("gone", b"").ino);
    rig.flush();
    rig.store.remove(&Key::Inode(gone).encode());
    let mut short = vec![1];
    BodyRecord { inline_version: 0, data: Bytes::from_static(b"bo") }.encode(&mut short).unwrap();
    rig.store.insert(Key::Body(ino).encode(), short.into());
    rig.ns = Namespace::new(config());
    let error = rig.run(read_file("f")).unwrap_err();
    assert_eq!((error.reason, error.errno), (Reason::Corrupt, Errno::EIO));
    rig.store.remove(&Key::Body(ino).encode());
    rig.ns = Namespace::new(config());
    assert_eq!(rig.run(read_file("f")).unwrap_err().reason, Reason::Corrupt);
    assert_eq!(rig.run(stat("gone")).unwrap_err().reason, Reason::Corrupt);
}

/// Directories that are parents of each other end the walk upwards. No rename creates them.
#[test]
fn a_cycle_on_disk_does_not_hang() {
    let mut rig = Rig::new(config());
    for dir in ["a", "b", "a/x", "b/y"] {
        rig.ok(mkdir(dir));
    }
    let (a, b) = (Ino(rig.stat("a").ino), Ino(rig.stat("b").ino));
    rig.flush();
    for (ino, parent) in [(a, b), (b, a)] {
        let record = InodeRecord { parent: parent.0, ..rig.inode(ino).unwrap() };
        let mut value = vec![1];
        record.encode(&mut value).unwrap();
        rig.store.insert(Key::Inode(ino).encode(), value.into());
    }
    rig.ns = Namespace::new(config());
    assert_eq!(rig.run(mv("a/x", "b/x")).unwrap_err().reason, Reason::Corrupt);
}
