//! Reclaims and request numbers (R9, R19).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{KeepAlive, ReclaimRequest, ReclaimResponse, operation::Op, server_frame};
use pando_proto::{Errno, Reason};

use super::fake::{self, Act, Fake, Seen};
use super::{correct, error, op};
use crate::OpenOptions;

fn reclaim(seen: &Seen) -> Option<&ReclaimRequest> {
    match op(seen) {
        Op::Reclaim(reclaim) => Some(reclaim),
        _ => None,
    }
}

#[tokio::test]
async fn r19_each_reclaim_ends_with_an_empty_request() {
    let fake = Fake::start(|seen| match (seen.stream, op(seen)) {
        (1, Op::Stat(_)) => vec![Act::Break],
        _ => vec![Act::Answer(correct(seen))],
    })
    .await;
    fake.script_last_reclaim();
    let (client, _map) = fake.client();
    let file = client.open("/x").await.unwrap();
    fake.set_incarnation(2);
    client.metadata("/y").await.unwrap();
    let reclaims = |seen: &[Seen]| -> Vec<_> {
        let told = seen.iter().filter_map(|seen| Some((seen.stream, reclaim(seen)?.handles.len())));
        told.collect()
    };
    let seen = fake.wait_seen(|seen| reclaims(seen).len() >= 2).await;
    assert_eq!(reclaims(&seen), [(2, 1), (2, 0)], "all handles, then that there are no more");
    file.close().await.unwrap();
}

/// Opens and reads a file. A new owner deletes the inode of the first open before its answer arrives.
async fn open_across_takeover(options: &mut OpenOptions, creates: bool) -> Result<(), Errno> {
    let mut has_reclaimed = false;
    let fake = Fake::start(move |seen| {
        has_reclaimed |= reclaim(seen).is_some() && seen.request.subtree_epoch == 2;
        vec![Act::Answer(match (op(seen), correct(seen)) {
            (Op::Open(_), _) if !has_reclaimed => error(Reason::Unavailable),
            (_, Answer::Open(mut answer)) => {
                answer.created = creates;
                Answer::Open(answer)
            }
            (Op::Reclaim(request), _) if request.handles.iter().any(|it| it.handle == 1) => {
                Answer::Reclaim(ReclaimResponse { lost: vec![1], ..Default::default() })
            }
            (_, answer) => answer,
        })]
    })
    .await;
    fake.script_last_reclaim();
    let map_of = |epoch| pando_cluster_map::ClusterMap { feature_level: 2, ..fake.map(epoch) };
    let (client, map) = fake::client(map_of(1));
    let taking_over = async {
        fake.wait_seen(|seen| seen.iter().any(|seen| matches!(op(seen), Op::Open(_)))).await;
        map.send_replace(Arc::new(map_of(2)));
        fake.ask(1, 2);
    };
    let (file, ()) = tokio::join!(options.read(true).write(true).open(&client, "/x"), taking_over);
    assert_eq!(file.map_err(|error| error.errno())?.read_at(0, 4).await.unwrap(), "data");
    Ok(())
}

#[tokio::test]
async fn r19_an_open_that_loses_its_inode_begins_again_if_no_path_has_changed() {
    assert_eq!(open_across_takeover(OpenOptions::new().unnamed(true), true).await, Ok(()));
    assert_eq!(open_across_takeover(OpenOptions::new().create(true), false).await, Ok(()));
    assert_eq!(open_across_takeover(OpenOptions::new().create(true), true).await, Err(Errno::ESTALE));
    assert_eq!(open_across_takeover(OpenOptions::new().truncate(true), false).await, Err(Errno::ESTALE));
}

#[tokio::test]
async fn an_idle_client_keeps_a_stream_open() {
    let fake = Fake::start(|seen| vec![Act::Answer(correct(seen))]).await;
    fake.script_last_reclaim();
    let mut unowned = fake.map(2);
    unowned.subtrees.clear();
    let (_client, map) = fake::client(unowned);

    map.send_replace(Arc::new(fake.map(3)));
    fake.ask(1, 3);
    let seen = fake.wait_seen(|seen| !seen.is_empty()).await;
    assert_eq!(reclaim(&seen[0]).map(|reclaim| reclaim.handles.len()), Some(0));
}

#[tokio::test]
async fn r19_a_rank_that_still_waits_gets_another_reclaim() {
    let mut told = false;
    let fake = Fake::start(move |seen| {
        let mut acts = vec![Act::Answer(correct(seen))];
        if matches!(op(seen), Op::Stat(_)) && !std::mem::replace(&mut told, true) {
            let awaiting = KeepAlive { awaiting: vec![99, 1], ..KeepAlive::default() };
            acts.insert(0, Act::Frame(server_frame::Frame::KeepAlive(awaiting)));
        }
        acts
    })
    .await;
    fake.script_last_reclaim();
    let (client, _map) = fake.client();
    let reclaims = |seen: &[Seen]| seen.iter().filter(|seen| reclaim(seen).is_some()).count();
    fake.ask(1, 1);
    fake.wait_seen(|seen| reclaims(seen) == 1).await;
    // The answer to the reclaim arrives before this one.
    client.read("/x").await.unwrap();
    client.metadata("/x").await.unwrap();
    fake.wait_seen(|seen| reclaims(seen) == 2).await;
}

#[tokio::test]
async fn r9_an_interrupted_reclaim_frees_its_request_number() {
    let mut not_ready = 2;
    let fake = Fake::start(move |seen| match seen.stream {
        1 | 2 => vec![Act::Break],
        _ if reclaim(seen).is_some() && not_ready > 0 => {
            not_ready -= 1;
            vec![Act::Answer(error(Reason::Unavailable))]
        }
        _ => vec![Act::Answer(correct(seen))],
    })
    .await;
    fake.script_last_reclaim();
    fake.ask(1, 1);
    let (client, _map) = fake.client();

    fake.wait_seen(|seen| seen.iter().any(|seen| seen.stream == 2)).await;
    client.read("/x").await.unwrap();
    // The answer to the third attempt arrives before that to the next read.
    fake.wait_seen(|seen| seen.iter().filter(|seen| seen.stream > 2 && reclaim(seen).is_some()).count() >= 3).await;
    client.read("/x").await.unwrap();
    client.read("/y").await.unwrap();
    let last = fake.seen().pop().unwrap();
    assert!(last.request.id > 3);
    assert_eq!(last.lowest, last.request.id);
}

#[tokio::test]
async fn r9_an_interrupted_echo_frees_its_request_number() {
    let fake = Fake::start(|seen| vec![Act::Answer(correct(seen))]).await;
    let (client, map) = fake.client();
    let mut lost = fake.map(2);
    lost.ranks.clear();
    map.send_replace(Arc::new(lost));
    let hurried = client.with_deadline(Duration::from_millis(100));
    hurried.echo(Bytes::from_static(b"x")).await.unwrap_err();
    map.send_replace(Arc::new(fake.map(3)));
    client.read("/x").await.unwrap();
    let seen = fake.seen();
    assert_eq!((seen[0].request.id, seen[0].lowest), (2, 2));
}

#[tokio::test]
async fn a_reclaim_does_not_wait_for_the_requests_that_wait_for_it() {
    // The window has two numbers.
    let fake = Fake::start_rank(0, 6, |seen| match (seen.stream, op(seen)) {
        (1, Op::Stat(_)) => vec![Act::Break],
        _ => vec![Act::Answer(correct(seen))],
    })
    .await;
    let (client, _map) = fake.client();
    let file = client.open("/x").await.unwrap();
    fake.set_incarnation(2);
    let stats = (0..9).map(|number| {
        let client = client.clone();
        tokio::spawn(async move { client.metadata(format!("/{number}")).await })
    });
    for stat in stats.collect::<Vec<_>>() {
        stat.await.unwrap().unwrap();
    }
    assert!(fake.seen().iter().any(|seen| seen.stream == 2 && reclaim(seen).is_some()));
    file.close().await.unwrap();
}

#[tokio::test]
async fn a_call_goes_to_the_new_owner_while_the_old_rank_is_down() {
    let old = Fake::start(|seen| vec![Act::Answer(correct(seen))]).await;
    let new = Fake::start_rank(1, 64, |seen| vec![Act::Answer(correct(seen))]).await;
    let (client, map) = old.client();
    let mut gone = old.map(2);
    gone.ranks.clear();
    map.send_replace(Arc::new(gone));
    let read = tokio::spawn(async move { client.read("/x").await });
    tokio::task::yield_now().await;
    map.send_replace(Arc::new(new.map(3)));
    assert_eq!(read.await.unwrap().unwrap(), "x");
}
