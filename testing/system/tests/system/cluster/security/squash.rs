//! Root squash, and users that act as one POSIX user (R75).

use pando_client::{Caller, Errno, OpenOptions};
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{self, OpenFlag};
use pando_proto::rights::{NOBODY, Squash};

use super::modified_client::{ModifiedClient, at, errno_of};
use super::{LARGE, with_site};

fn user(uid: u32, gid: u32, groups: &[u32]) -> Caller {
    Caller { uid, gid, groups: groups.to_vec(), ..Caller::default() }
}

#[tokio::test]
async fn r75_root_creates_files_as_the_user_of_the_squash() {
    with_site(async |site| {
        let tree = site.tree().await;
        for (squash, owner) in [(Squash::Root, NOBODY), (Squash::All(user(7, 7, &[8]).into()), 7)] {
            site.change_user(&[], Some(squash)).await;
            let cache = site.cache().await;
            let root = Caller { is_privileged: true, ..user(0, 0, &[0]) };
            let builds = cache.inode(tree.ino("/builds").await, root);
            // The entries of the log have the mapped caller, so the rank accepts them.
            let (file, _) = builds.create(format!("{owner}").as_bytes(), 0o4755).await.unwrap();
            file.write(None, LARGE[..].into()).await.unwrap();
            file.sync().await.unwrap();
            let found = tree.admin.metadata(format!("/builds/{owner}")).await.unwrap();
            assert_eq!((found.uid(), found.gid(), found.len()), (owner, owner, LARGE.len() as u64));
            assert_eq!(file.inode().metadata().await.unwrap().value.uid(), owner);
            assert_eq!(cache.client().write("/builds/small", "x").await.unwrap_err().errno(), Errno::EACCES);
            let chown = cache.client().chown(format!("/builds/{owner}"), Some(0), None).await;
            assert_eq!(chown.unwrap_err().errno(), Errno::EPERM);
            drop(file);
            cache.close().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn r75_a_rank_refuses_each_form_of_root_in_requests_and_logs() {
    with_site(async |site| {
        let tree = site.tree().await;
        site.change_user(&[], Some(Squash::Root)).await;
        let mut client = ModifiedClient::connect(site).await;
        let builds = tree.ino("/builds").await;
        let privileged = Caller { is_privileged: true, ..user(7, 7, &[]) };
        for caller in
            [user(0, 7, &[]), user(7, 0, &[]), user(7, 7, &[0]), privileged].map(Some).into_iter().chain([None])
        {
            let op = Op::Unlink(mds::UnlinkRequest { caller, target: Some(at(builds, "small")), ..Default::default() });
            assert_eq!(errno_of(&client.run(tree.builds, op.clone()).await), Some(Errno::EPERM));
            let mut stream = client.attach(tree.builds, &[]).await;
            assert!(stream.acquire(builds, true).await.lease.is_some());
            let outcome = stream.log(Action::Operation(mds::Operation { op: Some(op) })).await;
            assert!(matches!(outcome, Event::Revoked(_)), "{outcome:?}");
            client.attach(tree.builds, &[]).await.acquire(0, false).await;
        }
        assert_eq!(tree.admin.read("/builds/small").await.unwrap(), "/builds");
    })
    .await;
}

#[tokio::test]
async fn r75_a_setuid_program_of_root_gets_no_new_content() {
    with_site(async |site| {
        let tree = site.tree().await;
        site.change_user(&[], Some(Squash::Root)).await;
        let [builds, small, large] =
            [tree.ino("/builds").await, tree.ino("/builds/small").await, tree.ino("/builds/large").await];
        for path in ["/builds/small", "/builds/large"] {
            tree.admin.set_permissions(path, 0o4777).await.unwrap();
        }
        let mut client = ModifiedClient::connect(site).await;
        for action in [
            Action::StoreBody(mds::StoreBody { ino: small, data: "x".into() }),
            Action::ReserveObjects(mds::ReserveObjects { ino: large, size: 1, continues: true }),
            Action::ObjectsWritten(mds::ObjectsWritten { ino: large, size: 1, ..Default::default() }),
        ] {
            let mut stream = client.attach(tree.builds, &[]).await;
            assert!(stream.acquire(builds, true).await.lease.is_some());
            let Event::Durable(ack) = stream.log(Action::GetPlacement(large)).await else { panic!("no answer") };
            assert!(ack.token.unwrap().writes.is_none());
            assert!(matches!(stream.log(action).await, Event::Revoked(_)));
            client.attach(tree.builds, &[]).await.acquire(0, false).await;
        }
        let (caller, target) = (Some(user(7, 7, &[])), Some(at(large, "")));
        let open = mds::OpenRequest { caller, target, handle: 1, flags: OpenFlag::Write as u32, ..Default::default() };
        let Answer::Open(opened) = client.run(tree.builds, Op::Open(open)).await else { panic!("not open") };
        assert!(opened.placement.unwrap().is_read_only());

        // The SDK can write such a file, which loses the bit before.
        let file =
            OpenOptions::new().write(true).open(&site.connect("ci").await.unwrap(), "/builds/large").await.unwrap();
        for zeroes in [false, true] {
            tree.admin.set_permissions("/builds/large", 0o4777).await.unwrap();
            file.metadata().await.unwrap();
            if zeroes { file.zero_range(1, 1).await } else { file.write_at(0, "x").await }.unwrap();
            assert_eq!(tree.admin.metadata("/builds/large").await.unwrap().mode(), 0o777);
        }
        assert_eq!(tree.admin.read("/builds/large").await.unwrap()[..3], *b"x\0\x07");
    })
    .await;
}
