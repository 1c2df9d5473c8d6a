//! Rights by directory (R74), with the SDK and with a modified client.

use pando_client::{Caller, Errno, OpenOptions, QuotaChange, RestoreOptions, SubtreeId};
use pando_proto::Error;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::put_file_request::Content;
use pando_proto::mds::{self, OpenFlag, Target};
use pando_proto::rights::Right;

use super::modified_client::{ModifiedClient, Tree, at, errno_of};
use super::{LARGE, with_site};

const READ: u32 = OpenFlag::Read as u32;
const WRITE: u32 = OpenFlag::Write as u32;
const CREATE: u32 = OpenFlag::Create as u32;

#[track_caller]
fn errno<T>(outcome: pando_client::Result<T>) -> Errno {
    outcome.map(drop).expect_err("the call is refused").errno()
}

#[tokio::test]
async fn r74_a_user_works_in_its_directories_and_nowhere_else() {
    with_site(async |site| {
        let tree = site.tree().await;
        let before = tree.state().await;
        let ci = site.connect("ci").await.unwrap();
        ci.create_dir_all("/builds").await.unwrap();
        ci.create_dir_all("/builds/a/b").await.unwrap();
        ci.copy("/data/large", "/builds/a/b/large").await.unwrap();
        ci.rename("/builds/a/b", "/builds/b").await.unwrap();
        ci.hard_link("/builds/b/large", "/builds/again").await.unwrap();
        ci.symlink("/data", "/builds/data").await.unwrap();
        assert!(ci.read("/data/link/again").await.unwrap() == LARGE[..]);
        assert_eq!(ci.read("/builds/data/small").await.unwrap(), "/data");
        assert_eq!(errno(ci.read("/data/missing").await), Errno::ENOENT);
        ci.statfs().await.unwrap();

        for (dir, expected) in [("/data", Errno::EROFS), ("/secret", Errno::EACCES), ("/plain", Errno::EACCES)] {
            let (small, new) = (format!("{dir}/small"), format!("{dir}/new"));
            assert_eq!(errno(ci.write(&small, "x").await), expected);
            assert_eq!(errno(OpenOptions::new().write(true).open(&ci, &small).await), expected);
            assert_eq!(errno(ci.rename(&small, "/builds/stolen").await), expected);
            assert_eq!(errno(ci.rename("/builds/b", &new).await), expected);
            assert_eq!(errno(ci.exchange("/builds/small", &small).await), expected);
            assert_eq!(errno(ci.hard_link("/builds/small", &new).await), expected);
            // With the link, the inode would move to `/builds` when its owner removes the first name.
            assert_eq!(errno(ci.hard_link(&small, "/builds/stolen").await), expected);
        }
        let refusal = ci.metadata("/").await.unwrap_err().to_string();
        assert!(refusal.contains("ci has no right outside of /builds, /data"), "{refusal}");
        assert_eq!(tree.state().await, before);
    })
    .await;
}

#[tokio::test]
async fn r74_the_primary_name_decides_about_a_hard_link() {
    with_site(async |site| {
        let tree = site.tree().await;
        tree.admin.hard_link("/secret/small", "/builds/foreign").await.unwrap();
        tree.admin.hard_link("/builds/small", "/secret/own").await.unwrap();
        let ci = site.connect("ci").await.unwrap();
        assert_eq!(errno(ci.read("/builds/foreign").await), Errno::EACCES);
        assert_eq!(errno(ci.read("/secret/own").await), Errno::EACCES);
        ci.remove_file("/builds/foreign").await.unwrap();
        ci.remove_file("/builds/small").await.unwrap();
        assert_eq!(tree.admin.read("/secret/own").await.unwrap(), "/builds");
    })
    .await;
}

#[tokio::test]
async fn r122_a_snapshot_and_a_clone_show_no_foreign_file_through_a_hard_link() {
    with_site(async |site| {
        let Tree { admin, data, .. } = site.tree().await;
        admin.write("/builds/sub/file", "own").await.unwrap();
        for (existing, name) in [("/secret/small", "foreign"), ("/data/small", "readable"), ("/builds/sub/file", "own")]
        {
            admin.hard_link(existing, format!("/builds/{name}")).await.unwrap();
        }
        let ci = site.connect("ci").await.unwrap();
        let snapshot = ci.create_snapshot("/builds", "s").await.unwrap().path_in("/builds");
        admin.rename("/builds/sub", "/secret/moved").await.unwrap();
        // A clone that keeps its links has copied its entries already.
        let lazily = pando_client::CloneOptions::default().split_links(true);
        ci.clone_tree_with(&snapshot, "/builds/clone", lazily).await.unwrap();
        ci.clone_tree(&snapshot, "/builds/linked").await.unwrap();
        assert_eq!(errno(ci.read("/builds/linked/foreign").await), Errno::ENOENT);
        let unfilled = ci.create_snapshot("/builds", "t").await.unwrap().path_in("/builds").join("clone");
        for dir in [&snapshot, &unfilled] {
            assert_eq!(errno(ci.read(dir.join("foreign")).await), Errno::EACCES);
            assert_eq!(errno(ci.clone_tree(dir.join("foreign"), "/builds/single").await), Errno::EACCES);
        }
        assert_eq!(errno(ci.read("/builds/clone/foreign").await), Errno::ENOENT);
        for dir in [snapshot.as_path(), &unfilled, "/builds/clone".as_ref(), "/builds/linked".as_ref()] {
            assert_eq!(ci.read(dir.join("readable")).await.unwrap(), "/data");
            assert_eq!(ci.read(dir.join("own")).await.unwrap(), "own");
        }
        assert_eq!(admin.read(snapshot.join("foreign")).await.unwrap(), "/secret");
        // A clone keeps what its maker could read, also if that right ends before the first look.
        ci.clone_tree_with(&snapshot, "/builds/later", lazily).await.unwrap();
        site.change_user(&[(data, Right::None)], None).await;
        ci.ended().await;
        assert_eq!(admin.read("/builds/later/readable").await.unwrap(), "/data");
    })
    .await;
}

#[tokio::test]
async fn r97_r99_a_user_sees_its_quota_and_restores_its_files_but_changes_neither() {
    with_site(async |site| {
        let Tree { admin, .. } = site.tree().await;
        let day = Some(std::time::Duration::from_secs(86_400));
        admin.set_trash("/", day).await.unwrap();
        for dir in ["/builds", "/secret"] {
            admin.set_quota(dir, QuotaChange::default().files(100)).await.unwrap();
        }
        admin.hard_link("/secret/large", "/builds/foreign").await.unwrap();
        for path in ["/builds/foreign", "/secret/large", "/builds/large", "/data/small"] {
            admin.remove_file(path).await.unwrap();
        }
        let ci = site.connect("ci").await.unwrap();
        let quotas = ci.quotas().await.unwrap();
        assert_eq!(quotas.iter().map(|quota| quota.path.to_str().unwrap()).collect::<Vec<_>>(), ["/builds"]);
        assert_eq!(errno(ci.set_quota("/builds", QuotaChange::default().files(1000)).await), Errno::EPERM);
        assert_eq!(errno(ci.set_trash("/builds", day).await), Errno::EPERM);
        // The mons refuse a client that skips this check.
        let subtree = quotas[0].subtree.0;
        let request = pando_proto::mon::SetQuotaRequest { subtree, files: Some(1000), ..Default::default() };
        ci.mon().unwrap().admin().set_quota(request).await.unwrap_err();

        let options = RestoreOptions::default();
        assert_eq!(errno(ci.restore("/builds/foreign", &options).await), Errno::EACCES);
        assert_eq!(errno(ci.restore("/secret/large", &options).await), Errno::ENOENT);
        assert_eq!(errno(ci.restore("/data/small", &options).await), Errno::EROFS);
        // R99: a directory brings no deleted files to its new team, also if it is a subtree with its own trash.
        for (name, keep) in [("plain", None), ("with-trash", day)] {
            let [old, new] = ["secret", "builds"].map(|team| format!("/{team}/{name}"));
            admin.create_dir(&old).await.unwrap();
            admin.set_trash(&old, keep).await.unwrap();
            admin.write(format!("{old}/token"), "x").await.unwrap();
            admin.remove_file(format!("{old}/token")).await.unwrap();
            admin.rename(&old, &new).await.unwrap();
            assert_eq!(ci.list_trash(&new, true).await.unwrap(), []);
            assert_eq!(errno(ci.restore(format!("{new}/token"), &options).await), Errno::ENOENT);
            assert_eq!(admin.restore(format!("{new}/token"), &options).await.unwrap().files, 1);
        }
        ci.restore("/builds/large", &options).await.unwrap();
        assert!(ci.read("/builds/large").await.unwrap() == LARGE[..]);
    })
    .await;
}

#[tokio::test]
async fn r117_r118_a_user_keeps_to_locks_and_its_schedule_rests_without_its_right() {
    with_site(async |site| {
        let Tree { admin, .. } = site.tree().await;
        let second = std::time::Duration::from_secs(1);
        for dir in ["/", "/builds", "/secret"] {
            admin.set_trash(dir, Some(second)).await.unwrap();
        }
        let ci = site.connect("ci").await.unwrap();
        let trashes = ci.own_trashes().await.unwrap();
        assert_eq!(trashes.iter().map(|trash| trash.path.to_str().unwrap()).collect::<Vec<_>>(), ["/", "/builds"]);

        let schedule = pando_client::SnapshotSchedule::new(second, 60 * second);
        ci.create_snapshot("/builds", "v1").await.unwrap();
        ci.schedule_snapshots("/builds", Some(schedule)).await.unwrap();
        admin.lock_snapshots("/builds", &[]).await.unwrap();
        assert_eq!(errno(ci.remove_snapshot("/builds", "v1").await), Errno::EPERM);
        assert_eq!(errno(ci.schedule_snapshots("/builds", None).await), Errno::EPERM);
        ci.unlock_snapshots("/builds", &[]).await.unwrap_err();
        // The mons refuse a client that skips the checks of the library.
        let subtree = trashes[1].subtree;
        let request = pando_proto::mon::LockSnapshotsRequest {
            subtree: subtree.0,
            includes_schedule: true,
            ..Default::default()
        };
        ci.mon().unwrap().admin().lock_snapshots(request).await.unwrap_err();
        assert!(ci.snapshots("/builds").await.unwrap().is_schedule_locked);

        admin.unlock_snapshots("/builds", &[]).await.unwrap();
        let mons = admin.mon().unwrap().admin();
        let rights = vec![pando_proto::rights::Right::None.to(subtree)];
        mons.add_user(pando_proto::mon::User { rights, ..pando_proto::mon::User::client("ci") }).await.unwrap();
        let has_failed = async || admin.snapshots("/builds").await.unwrap().schedule_failure.is_some();
        pando_test_support::wait::wait_until_async("the schedule rests", has_failed).await;
        let is_reported = async || mons.status().await.unwrap().health.unwrap().verdict.contains("ci has set it");
        pando_test_support::wait::wait_until_async("the verdict names the schedule", is_reported).await;
    })
    .await;
}

#[tokio::test]
async fn r106_a_user_clones_only_snapshots_to_which_it_has_a_right() {
    with_site(async |site| {
        let tree = site.tree().await;
        let secret = tree.admin.create_snapshot("/secret", "v1").await.unwrap().number;
        let all = tree.admin.create_snapshot("/", "v1").await.unwrap().number;
        tree.admin.create_snapshot("/data", "v1").await.unwrap();
        let ci = site.connect("ci").await.unwrap();
        let own = ci.create_snapshot("/builds", "v1").await.unwrap().number;
        assert_eq!(errno(ci.create_snapshot("/data", "v2").await), Errno::EROFS);
        assert_eq!(errno(ci.remove_snapshot("/data", "v1").await), Errno::EROFS);
        for path in ["/secret/.snapshots/v1/small", "/.snapshots/v1/builds/small"] {
            assert_eq!(errno(ci.read(path).await), Errno::EACCES);
        }
        assert_eq!(errno(ci.clone_tree("/builds/.snapshots/v1", "/data/clone").await), Errno::EROFS);
        ci.clone_tree("/data/.snapshots/v1", "/builds/clone").await.unwrap();
        assert!(ci.read("/builds/clone/large").await.unwrap() == LARGE[..]);

        let [builds, foreign] = [tree.ino("/builds").await, tree.ino("/secret").await];
        let mut client = ModifiedClient::connect(site).await;
        let sources = [
            (foreign, secret, ""),
            (foreign, own, ""),
            (builds, secret, ""),
            (1, all, "/secret"),
            (builds, own, "/../secret"),
        ];
        for (base, number, path) in sources {
            let source = Some(at(base, &format!(".snapshots/@{number}{path}")));
            let request = mds::CloneTreeRequest { target: Some(at(builds, "stolen")), source, ..Default::default() };
            assert!(errno_of(&client.run(tree.builds, Op::CloneTree(request)).await).is_some(), "{base} {number}");
        }
        let objects = Some(mds::SharedObjects { ino: tree.ino("/secret/large").await, vintage: 0 });
        ci.write("/builds/empty", "").await.unwrap();
        let request = mds::BorrowRequest { target: Some(at(builds, "empty")), objects, size: 1, ..Default::default() };
        assert_eq!(errno_of(&client.run(tree.builds, Op::Borrow(request)).await), Some(Errno::EOPNOTSUPP));
    })
    .await;
}

/// Returns an operation of each kind with a target, and whether it is a change. `own` is a file in `/builds`.
fn operations(target: &Target, own: &Target, builds: u64) -> Vec<(Op, bool)> {
    macro_rules! op {
        ($kind:ident, $request:ident $(, $field:ident: $value:expr)*) => {
            Op::$kind(mds::$request { target: Some(target.clone()), $($field: $value,)* ..Default::default() })
        };
    }
    let rename = |from: &Target, to: &Target| {
        let (from, to) = (Some(from.clone()), Some(to.clone()));
        Op::Rename(mds::RenameRequest { from, to, mode: mds::RenameMode::Replace.into(), caller: None })
    };
    let link = |existing: &Target, link: &Target| {
        Op::Link(mds::LinkRequest { existing: Some(existing.clone()), link: Some(link.clone()), ..Default::default() })
    };
    let put = |content| {
        Op::PutFile(Box::new(mds::PutFileRequest {
            target: Some(target.clone()),
            content: Some(content),
            ..Default::default()
        }))
    };
    let lock = mds::FileLock { kind: mds::LockKind::Write.into(), ..Default::default() };
    let reads = [
        op!(Stat, StatRequest),
        op!(Access, AccessRequest),
        op!(ReadFile, ReadFileRequest),
        op!(Readlink, ReadlinkRequest),
        op!(Readdir, ReaddirRequest, want_bodies: true),
        op!(GetXattr, GetXattrRequest, name: "user.a".into()),
        op!(ListXattr, ListXattrRequest),
        op!(GetInlineLimit, GetInlineLimitRequest),
        op!(ListSnapshots, ListSnapshotsRequest),
        op!(ReadTrash, ReadTrashRequest),
        op!(GetUsage, GetUsageRequest),
        op!(GetExpiry, GetExpiryRequest),
    ];
    let changes = [
        op!(Open, OpenRequest, handle: 1, flags: WRITE | CREATE, is_open: true),
        op!(SetAttr, SetAttrRequest, size: Some(1 << 20), is_open: true),
        op!(SetAttr, SetAttrRequest, mode: Some(0)),
        op!(WriteFile, WriteFileRequest, flags: CREATE, data: "x".into()),
        op!(Mkdir, MkdirRequest),
        put(Content::Data("x".into())),
        put(Content::Directory(true)),
        op!(Unlink, UnlinkRequest),
        op!(Rmdir, RmdirRequest),
        op!(Symlink, SymlinkRequest, link_target: "x".into()),
        op!(Mknod, MknodRequest, kind: mds::FileKind::Fifo.into()),
        op!(SetXattr, SetXattrRequest, name: "user.a".into(), mode: mds::XattrMode::Set.into()),
        op!(RemoveXattr, RemoveXattrRequest, name: "user.a".into()),
        op!(Lock, LockRequest, lock: Some(lock)),
        op!(ChangeSnapshot, ChangeSnapshotRequest, change: Some(mds::change_snapshot_request::Change::Remove("v1".into()))),
        Op::SetExpiry(
            mds::SetExpiryRequest { target: Some(target.clone()), max_bytes: Some(0), ..Default::default() }.into(),
        ),
        op!(Lend, LendRequest),
        op!(Unshare, UnshareRequest),
        rename(target, &at(builds, "stolen")),
        rename(own, target),
        link(target, &at(builds, "stolen")),
        link(own, target),
    ];
    reads.map(|op| (op, false)).into_iter().chain(changes.map(|op| (op, true))).collect()
}

/// Follows redirects as a client does. Returns the last answer, and the number of requests.
async fn follow(client: &mut ModifiedClient<'_>, mut subtree: SubtreeId, op: Op) -> (Answer, usize) {
    let mut operation = mds::Operation { op: Some(op) };
    for requests in 1..20 {
        let answer = client.run(subtree, operation.op.clone().unwrap()).await;
        let Answer::Redirect(redirect) = answer else { return (answer, requests) };
        for crossing in &redirect.crossings {
            let target = operation.targets_mut().into_iter().nth(crossing.target as usize).flatten().unwrap();
            *target = Target { base: crossing.base, path: crossing.path.clone() };
        }
        subtree = SubtreeId(redirect.crossings[0].subtree);
    }
    panic!("{operation:?} has no end");
}

/// Returns the ways to name what is in a directory: by path, from the directory, and by inode number.
async fn targets_in(tree: &Tree, dir: &str) -> Vec<Target> {
    let ino = tree.ino(&format!("/{dir}")).await;
    let mut targets = vec![at(ino, "")];
    for name in ["small", "large", "link", "sub", "missing"] {
        targets.extend([at(0, &format!("{dir}/{name}")), at(ino, name)]);
        if name != "missing" {
            targets.push(at(tree.ino(&format!("/{dir}/{name}")).await, ""));
        }
    }
    targets
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r74_no_operation_of_a_modified_client_shows_or_changes_a_foreign_file() {
    with_site(async |site| {
        let tree = site.tree().await;
        let before = tree.state().await;
        let builds = tree.ino("/builds").await;
        let own = at(builds, "small");
        let mut client = ModifiedClient::connect(site).await;
        let mut unary = NamespaceServiceClient::new(site.channel("ci", "pando.mds.v1"));
        for dir in ["secret", "plain", "data"] {
            for target in targets_in(&tree, dir).await {
                for (op, is_change) in operations(&target, &own, builds) {
                    let operations = vec![mds::Operation { op: Some(op.clone()) }];
                    let mut batch = unary.batch(mds::BatchRequest { operations }).await.unwrap().into_inner();
                    let mut answers = vec![batch.results.remove(0).result.unwrap()];
                    for subtree in [ROOT_SUBTREE, tree.builds, tree.data, tree.secret] {
                        answers.push(follow(&mut client, subtree, op.clone()).await.0);
                    }
                    for answer in answers {
                        let is_right = match errno_of(&answer) {
                            // The link leads to the user's own directory.
                            None if matches!(&answer, Answer::SetExpiry(set) if set.ino == builds) => dir == "data",
                            None => dir == "data" && !is_change,
                            // A request that is wrong in itself shows nothing.
                            Some(errno) => dir == "data" || [Errno::EACCES, Errno::EINVAL].contains(&errno),
                        };
                        assert!(is_right, "{op:?} gives {answer:?}");
                    }
                }
            }
        }
        assert_eq!(tree.state().await, before);
    })
    .await;
}

#[tokio::test]
async fn r74_paths_through_foreign_directories_do_not_show_what_exists() {
    with_site(async |site| {
        let tree = site.tree().await;
        let builds = tree.ino("/builds").await;
        let mut client = ModifiedClient::connect(site).await;
        for (existing, missing) in [
            ("plain/../builds/small", "missing/../builds/small"),
            ("plain/link/small", "plain/missing/small"),
            ("secret/x", "missing/x"),
            ("plain/sub/x", "plain/missing/x"),
        ] {
            let own = at(0, "builds/small");
            let pairs =
                operations(&at(0, existing), &own, builds).into_iter().zip(operations(&at(0, missing), &own, builds));
            for ((one, _), (other, _)) in pairs {
                let (answer, requests) = follow(&mut client, ROOT_SUBTREE, one.clone()).await;
                let (other_answer, other_requests) = follow(&mut client, ROOT_SUBTREE, other).await;
                assert_eq!(errno_of(&answer), Some(Errno::EACCES), "{one:?}");
                assert_eq!((errno_of(&answer), requests), (errno_of(&other_answer), other_requests), "{one:?}");
            }
        }
        // The error for an unused inode number would show that the first path exists.
        let (existing, link) = (Some(at(0, "plain/small")), Some(at(4242, "x")));
        let link = Op::Link(mds::LinkRequest { existing, link, ..Default::default() });
        assert_eq!(errno_of(&client.run(ROOT_SUBTREE, link).await), Some(Errno::EACCES));
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r74_leases_claims_and_logs_stay_within_the_rights() {
    with_site(async |site| {
        let tree = site.tree().await;
        let before = tree.state().await;
        let mut client = ModifiedClient::connect(site).await;
        for (dir, subtree) in [("/secret", tree.secret), ("/plain", ROOT_SUBTREE), ("/data", tree.data)] {
            let [ino, small, large] =
                [tree.ino(dir).await, tree.ino(&format!("{dir}/small")).await, tree.ino(&format!("{dir}/large")).await];
            let mut stream = client.attach(subtree, &[]).await;
            assert_eq!(stream.acquire(small, true).await, mds::Grant::default());
            assert_eq!(stream.acquire(large, false).await != mds::Grant::default(), dir == "/data");
            let placement = stream.log(Action::GetPlacement(large)).await;
            assert_eq!(matches!(placement, Event::Durable(ack) if ack.placement.is_some()), dir == "/data");
            assert!(matches!(client.attach(subtree, &[ino]).await.next().await, Event::Revoked(_)));

            let unlink =
                Op::Unlink(mds::UnlinkRequest { caller: None, target: Some(at(ino, "small")), ..Default::default() });
            for action in [
                Action::StoreBody(mds::StoreBody { ino: small, data: "x".into() }),
                Action::ReserveObjects(mds::ReserveObjects { ino: large, size: 1 << 30, continues: true }),
                Action::Operation(mds::Operation { op: Some(unlink) }),
                Action::TakeInos(pando_proto::Ino(ino).shard().0.into()),
            ] {
                assert!(matches!(client.attach(subtree, &[]).await.log(action.clone()).await, Event::Revoked(_)));
                // An open log in the own subtree lets the client claim any directory there.
                let builds = tree.ino("/builds").await;
                assert!(client.attach(tree.builds, &[]).await.acquire(builds, true).await.opens_log);
                let mut stream = client.attach(tree.builds, &[builds, ino]).await;
                if !matches!(action, Action::TakeInos(_)) {
                    assert!(matches!(stream.log(action).await, Event::Revoked(_)));
                }
                client.attach(tree.builds, &[]).await.acquire(builds, false).await;
            }
        }
        assert_eq!(tree.state().await, before);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r74_a_directory_that_is_renamed_away_takes_leases_and_handles_with_it() {
    with_site(async |site| {
        let tree = site.tree().await;
        tree.admin.write("/builds/sub/file", "before").await.unwrap();
        // The first rename makes the directory a subtree, which keeps its epoch in the second one.
        tree.admin.rename("/builds/sub", "/data/moved").await.unwrap();
        let file = tree.ino("/data/moved/file").await;
        let subtree = tree.admin.locate("/data/moved").await.unwrap().subtree;
        let mut client = ModifiedClient::connect(site).await;
        let open = mds::OpenRequest { target: Some(at(file, "")), handle: 1, flags: READ, ..Default::default() };
        assert!(matches!(client.run(subtree, Op::Open(open)).await, Answer::Open(_)));
        let mut stream = client.attach(subtree, &[]).await;
        assert!(stream.acquire(file, false).await.lease.is_some());

        tree.admin.rename("/data/moved", "/secret/moved").await.unwrap();
        assert!(matches!(stream.next().await, Event::Revoked(_)));
        let read = Op::Read(mds::ReadRequest { handle: 1, length: 9, ino: file, offset: 0 });
        assert_eq!(errno_of(&client.run(subtree, read).await), Some(Errno::EACCES));
        let close = Op::Close(mds::CloseRequest { handle: 1, ..Default::default() });
        assert!(matches!(client.run(subtree, close).await, Answer::Close(_)));
    })
    .await;
}

#[tokio::test]
async fn r74_a_reclaim_without_the_right_loses_its_handles() {
    with_site(async |site| {
        let tree = site.tree().await;
        let mut client = ModifiedClient::connect(site).await;
        let (secret, data) = (tree.ino("/secret/small").await, tree.ino("/data/small").await);
        for (subtree, ino, lost) in [(tree.secret, secret, vec![1, 2]), (tree.data, data, vec![2])] {
            let handles = [(1, READ), (2, WRITE)].map(|(handle, flags)| mds::ReclaimedHandle { handle, ino, flags });
            let answer = client.run(subtree, Op::Reclaim(mds::ReclaimRequest { handles: handles.into() })).await;
            assert_eq!(answer, Answer::Reclaim(mds::ReclaimResponse { lost, elsewhere: Vec::new() }));
        }
    })
    .await;
}

#[tokio::test]
async fn r74_a_right_keeps_its_directory_and_its_loss_ends_the_sessions() {
    with_site(async |site| {
        let tree = site.tree().await;
        let cache = site.cache().await;
        let data = cache.inode(tree.ino("/data").await, Caller::default());
        assert_eq!(errno(data.create(b"new", 0o644).await), Errno::EROFS);
        let small = cache.inode(tree.ino("/data/small").await, Caller::default());
        small.open(false, 0).await.unwrap();
        assert_eq!(errno(small.open(true, 0).await), Errno::EROFS, "also under a lease");
        let lock = |kind: mds::LockKind| small.lock(mds::FileLock { kind: kind.into(), ..Default::default() }, false);
        assert_eq!(lock(mds::LockKind::Read).await.unwrap(), None);
        assert_eq!(errno(lock(mds::LockKind::Write).await), Errno::EROFS);
        let raised = site.change_user(&[(tree.data, Right::Write)], None).await;
        while data.create(b"new", 0o644).await.is_err() {}
        cache.sync().await.unwrap();
        assert!(site.cluster.admin().get_map(raised).await.unwrap().session_is_live(cache.client().id()));

        tree.admin.rename("/data", "/plain/renamed").await.unwrap();
        assert_eq!(cache.client().read("/plain/renamed/small").await.unwrap(), "/data");
        let error = tree.admin.remove_dir_all("/plain/renamed").await.unwrap_err();
        assert!(error.errno() == Errno::EBUSY && error.to_string().contains("pando user withdraw ci"), "{error}");
        let mut subtrees =
            mds::subtree_service_client::SubtreeServiceClient::new(site.channel("admin.root", "pando.mds.v1"));
        let merge = subtrees.merge(mds::MergeRequest { subtree: tree.builds.0 }).await;
        assert_eq!(Error::from(merge.unwrap_err()).errno, Errno::EBUSY);

        site.change_user(&[(tree.data, Right::None)], None).await;
        cache.client().ended().await;
        assert_eq!(tree.admin.read("/plain/renamed/small").await.unwrap(), "/data", "the refused removal took nothing");
        tree.admin.remove_dir_all("/plain/renamed").await.unwrap();
    })
    .await;
}
