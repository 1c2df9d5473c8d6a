//! Splits of a directory (R11).

use std::cell::Cell;
use std::rc::Rc;

use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{self, SplitRequest};
use pando_proto::{Epoch, Error, Ino, Reason, SubtreeId};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::harness::*;
use crate::merges::{CHILD, call_child, split};

const CACHE: u64 = 64 << 20;

async fn request_split(channel: Channel) -> Result<u64, Error> {
    let mut service = SubtreeServiceClient::new(channel);
    let prepare_requests = service.split(SplitRequest { target: at("dir") }).await;
    prepare_requests.map(|split| split.into_inner().subtree).map_err(|status| Error::from_tonic(&status))
}

fn error(reason: Reason) -> Error {
    Error::new(reason, "as the test says")
}

/// Creates `dir` with the file `in`.
async fn make_dir(client: &mut Client) -> Ino {
    client.call(mkdir("dir")).await.unwrap();
    client.call(write_file("dir/in", b"inside")).await.unwrap();
    let Reply::Stat(found) = client.call(stat("dir")).await.unwrap() else { panic!("no attributes") };
    Ino(found.attr.unwrap().ino)
}

/// The first attempt has no answer, and the map refuses the second one for the moment. `last` gives all later answers.
fn answer_splits(world: &World, last: impl Fn() -> Result<(SubtreeId, Epoch), Error> + 'static) -> Rc<Cell<u32>> {
    let tries = Rc::new(Cell::new(0));
    let count = Rc::clone(&tries);
    let on_split = move |request: pando_proto::mon::SplitSubtreeRequest| {
        assert_eq!((request.parent, request.parent_epoch), (ROOT_SUBTREE.0, 1));
        count.set(count.get() + 1);
        match count.get() {
            1 => Err(error(Reason::Unavailable)),
            2 => Err(error(Reason::InUse)),
            _ => last(),
        }
    };
    *world.mons.on_split.borrow_mut() = Some(Box::new(on_split));
    tries
}

#[test]
fn r11_after_an_unanswered_attempt_a_refusal_first_ends_the_epoch() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        make_dir(&mut client).await;
        let tries = answer_splits(&world, || Err(error(Reason::StaleEpoch)));
        let (map, may) = (rank.map.clone(), Rc::new(Cell::new(false)));
        let (prepare_requests, mut renewals) = watch::channel(0);
        let allowed = Rc::clone(&may);
        let on_renew = move |subtree: SubtreeId, epoch: Epoch| {
            assert_eq!((subtree, epoch), (ROOT_SUBTREE, Epoch(1)));
            prepare_requests.send_modify(|count| *count += 1);
            if !allowed.get() {
                return Err(error(Reason::Unavailable));
            }
            change(&map, |map| map.subtrees.get_mut(&ROOT_SUBTREE).unwrap().epoch.0 += 1);
            Ok(map.borrow().epoch)
        };
        *world.mons.on_renew.borrow_mut() = Some(Box::new(on_renew));
        let on_split = tokio::task::spawn_local(request_split(rank.channel().await));
        renewals.wait_for(|count| *count >= 2).await.unwrap();
        let id = client.send(vec![stat("dir")]).await[0];
        for _ in 0..20 {
            assert!(client.is_unanswered(id).await, "I3: the first try may still take effect");
        }
        may.set(true);
        assert_eq!(on_split.await.unwrap().unwrap_err().reason, Reason::InUse, "why it was refused");
        assert_eq!(tries.get(), 3, "the last word is of a time when no copy counts");
        client.reply(id).await;
        client.call(write_file("dir/in", b"changed")).await.unwrap();
        assert_eq!(body_of(client.call(read_file("dir/in")).await.unwrap()).unwrap(), "changed");
        assert_eq!(world.records.fence(Ino::ROOT.shard(), ROOT_SUBTREE), 2, "it is served under its next epoch");
        rank.stop().await;
    });
}

#[test]
fn r11_an_attempt_that_arrives_before_the_epoch_ends_splits() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        let dir = make_dir(&mut client).await;
        let map = rank.map.clone();
        let epoch = rank.map.clone();
        answer_splits(&world, move || Ok((CHILD, epoch.borrow().epoch)));
        let on_renew = move |_, _| {
            // The late copy arrives. The epoch that it names has ended already.
            change(&map, |map| split(map, dir));
            Ok(map.borrow().epoch)
        };
        *world.mons.on_renew.borrow_mut() = Some(Box::new(on_renew));
        assert_eq!(request_split(rank.channel().await).await.unwrap(), CHILD.0);
        let read = |target| {
            mds::operation::Op::ReadFile(mds::ReadFileRequest {
                caller: root(),
                target: Some(target),
                no_follow: false,
                ..Default::default()
            })
        };
        call_child(&rank, &mut client, dir, read).await;
        client.call(write_file("out", b"outside")).await.unwrap();
        let fences = [CHILD, ROOT_SUBTREE].map(|subtree| world.records.fence(dir.shard(), subtree));
        assert_eq!(fences, [1, 2]);
        rank.stop().await;
    });
}

#[test]
fn r11_a_refused_split_changes_nothing() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        make_dir(&mut client).await;
        *world.mons.on_split.borrow_mut() = Some(Box::new(|_| Err(error(Reason::InUse))));
        *world.mons.on_renew.borrow_mut() = Some(Box::new(|_, _| panic!("nothing is on its way")));
        assert_eq!(request_split(rank.channel().await).await.unwrap_err().reason, Reason::InUse);
        let gets = world.records.gets();
        assert_eq!(body_of(client.call(read_file("dir/in")).await.unwrap()).unwrap(), "inside");
        assert_eq!(world.records.gets(), gets, "it goes on as it was");
        assert_eq!(world.records.fence(Ino::ROOT.shard(), ROOT_SUBTREE), 1);
        rank.stop().await;
    });
}

#[test]
fn i8_a_subtree_does_not_keep_the_map_in_which_it_was_opened() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, CACHE).await;
        let mut client = rank.connect(1).await;
        rank.change_map(|map| map.subtrees.get_mut(&ROOT_SUBTREE).unwrap().epoch.0 += 1);
        let opened_in = std::sync::Arc::downgrade(&rank.map.borrow());
        client.learn(&rank);
        client.call(mkdir("first")).await.unwrap();
        rank.change_map(|_| {});
        client.learn(&rank);
        client.call(mkdir("second")).await.unwrap();
        assert_eq!(opened_in.strong_count(), 0, "4,096 subtrees would keep as many maps");
    });
}
