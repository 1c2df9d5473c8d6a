//! Failures that the protocol rules prevent, with one script for each. The test names begin with the rule.

use std::time::Duration;

use bytes::Bytes;
use pando_client::{Client, Ino, Rank, SubtreeId};
use pando_mds_core::records::Key;
use pando_osd_client::RecordClient;
use pando_proto::Epoch;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::osd::{CommitOutcome, CommitRequest};
use pando_sim::faults::Fault;
use pando_sim::script::{Script, ScriptHost, run_scripts, script};

/// Time that is longer than a lease with its reserves, and than the delivery of delayed messages.
const LONG: Duration = Duration::from_secs(4);
/// Time that is longer than the delivery of a message, with its immediate effects.
pub(crate) const SHORT: Duration = Duration::from_millis(60);
pub(crate) const MONS: [&str; 3] = ["mon-1", "mon-2", "mon-3"];
pub(crate) const OSDS: [&str; 3] = ["osd-1", "osd-2", "osd-3"];

pub(crate) type Scene = Result<(), String>;

pub(crate) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub(crate) fn expect(what: &str, seen: impl AsRef<[u8]>, want: &str) -> Scene {
    match seen.as_ref() == want.as_bytes() {
        true => Ok(()),
        false => Err(format!("{what}: saw {:?}, expected {want:?}", String::from_utf8_lossy(seen.as_ref()))),
    }
}

pub(crate) async fn file(client: &Client, path: &str, data: &str) -> Scene {
    let (dir, _) = path.rsplit_once('/').unwrap_or_default();
    if !dir.is_empty() {
        client.create_dir_all(dir).await.map_err(text)?;
    }
    client.write(path, data).await.map_err(text)
}

pub(crate) async fn holds(what: &str, client: &Client, path: &str, want: &str) -> Scene {
    expect(what, client.read(path).await.map_err(text)?, want)
}

pub(crate) fn owner(client: &Client, subtree: SubtreeId) -> Rank {
    client.map().subtrees.get(&subtree).map_or(Rank(99), |found| found.owner)
}

/// Waits until a file has the expected content, because another script or an unanswered request changes it.
async fn comes_true(client: &Client, path: &str, want: &str) -> Scene {
    for _ in 0..1000 {
        if client.read(path).await.is_ok_and(|data| data == want) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("{path} never came to hold {want:?}"))
}

/// Crashes the owner of a subtree. The next owner has an empty cache.
pub(crate) async fn with_a_cold_cache(cluster: &ScriptHost, client: &Client, subtree: SubtreeId) -> Scene {
    let before = owner(client, subtree);
    cluster.inject(Fault::Crash(format!("mds-{}", before.0))).await;
    cluster.until("somebody else owns it", || owner(client, subtree) != before).await?;
    cluster.inject(Fault::Start(format!("mds-{}", before.0))).await;
    Ok(())
}

pub(crate) fn run(seed: u64, scripts: Vec<Script>) {
    if let Err(error) = run_scripts(seed, scripts) {
        panic!("{error}");
    }
}

/// Exchanges two files. The answer is lost, and the client gets the next one only after `meanwhile`.
fn lost_answer<F>(
    dir: &'static str,
    split_to: Option<u32>,
    from: &'static str,
    meanwhile: impl FnOnce(ScriptHost, Client, Option<SubtreeId>) -> F + Send + 'static,
) -> Vec<Script>
where
    F: Future<Output = Scene> + 'static,
{
    let (x, y) = (format!("{dir}/x"), format!("{dir}/y"));
    let (ax, ay) = (x.clone(), y.clone());
    let actor = script("actor", move |cluster| async move {
        let client = cluster.connect().await?;
        cluster.wait_for_signal("ready").await;
        holds("before", &client, &ax, "x").await?;
        cluster.signal("knows the way");
        cluster.wait_for_signal("cut").await;
        client.exchange(&ax, &ay).await.map_err(text)?;
        cluster.signal("answered");
        Ok(())
    });
    let director = script("director", move |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, &x, "x").await?;
        file(&client, &y, "y").await?;
        let subtree = match split_to {
            Some(rank) => Some(cluster.split_to(&client, dir, rank).await?),
            None => None,
        };
        cluster.signal("ready");
        cluster.wait_for_signal("knows the way").await;
        cluster.inject(Fault::CutOneWay(from.to_owned(), "actor".to_owned())).await;
        cluster.signal("cut");
        comes_true(&client, &x, "y").await?;
        meanwhile(cluster.clone(), client.clone(), subtree).await?;
        cluster.inject(Fault::Heal(from.to_owned(), "actor".to_owned())).await;
        cluster.wait_for_signal("answered").await;
        holds("I4: exchanged once", &client, &x, "y").await?;
        holds("I4: exchanged once", &client, &y, "x").await?;
        cluster.verify(&client).await
    });
    vec![actor, director]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r9_the_new_owner_knows_what_the_old_one_did() {
    let moved = |cluster: ScriptHost, client: Client, subtree: Option<SubtreeId>| async move {
        cluster.move_to(&client, subtree.ok_or("no subtree")?, 2).await
    };
    run(1, lost_answer("/a", Some(1), "mds-1", moved));
}

#[test]
fn r9_the_new_owner_knows_what_a_dead_one_did() {
    let died = |cluster: ScriptHost, client: Client, subtree: Option<SubtreeId>| async move {
        with_a_cold_cache(&cluster, &client, subtree.ok_or("no subtree")?).await
    };
    run(2, lost_answer("/a", Some(1), "mds-1", died));
}

#[test]
fn r10_a_retry_after_a_split_does_not_undo_what_was_done_before() {
    let split =
        |cluster: ScriptHost, client: Client, _| async move { cluster.split_to(&client, "/b/d", 1).await.map(|_| ()) };
    run(3, lost_answer("/b/d", None, "mds-0", split));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r10_a_retry_after_a_split_and_a_move_does_not_undo_the_operation() {
    let split = |cluster: ScriptHost, client: Client, _| async move {
        cluster.split_to(&client, "/b/d", 1).await?;
        cluster.move_to(&client, ROOT_SUBTREE, 2).await
    };
    run(4, lost_answer("/b/d", None, "mds-0", split));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r10_a_retry_after_a_merge_is_answered_by_the_parent() {
    let merged = |cluster: ScriptHost, client: Client, subtree: Option<SubtreeId>| async move {
        let child = subtree.ok_or("no subtree")?;
        cluster.move_to(&client, child, owner(&client, ROOT_SUBTREE).0).await?;
        cluster.merge(&client, child).await
    };
    run(5, lost_answer("/c", Some(1), "mds-1", merged));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r2_a_late_batch_of_a_frozen_rank_is_refused_after_its_lease() {
    let actor = script("actor", |cluster| async move {
        let client = cluster.connect().await?;
        cluster.wait_for_signal("held").await;
        // The client gives up, and does not repeat the request.
        match client.with_deadline(Duration::from_secs(1)).write("/z/f", "late").await {
            Err(error) if error.outcome_is_unknown() => {}
            other => return Err(format!("a write that waits for the pool ended: {other:?}")),
        }
        cluster.signal("gave up");
        Ok(())
    });
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/z/f", "first").await?;
        let before = owner(&client, ROOT_SUBTREE);
        let zombie = format!("mds-{}", before.0);
        for osd in OSDS {
            cluster.inject(Fault::Hold(zombie.clone(), osd.to_owned())).await;
        }
        cluster.signal("held");
        // The write arrives at the rank, and its batch is sent.
        tokio::time::sleep(SHORT).await;
        cluster.inject(Fault::Freeze(zombie.clone())).await;
        cluster.until("another rank owns the root", || owner(&client, ROOT_SUBTREE) != before).await?;
        cluster.wait_for_signal("gave up").await;
        // The new owner only reads. So only the fence can stop the late batch, and no newer batch.
        holds("by the new owner", &client, "/z/f", "first").await?;
        for osd in OSDS {
            cluster.inject(Fault::Release(zombie.clone(), osd.to_owned())).await;
        }
        cluster.inject(Fault::Thaw(zombie)).await;
        tokio::time::sleep(LONG).await;
        with_a_cold_cache(&cluster, &client, ROOT_SUBTREE).await?;
        holds("R2: the late batch changed nothing", &client, "/z/f", "first").await?;
        cluster.verify(&client).await
    });
    run(6, vec![actor, director]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r11_late_batches_of_the_parent_change_nothing_after_split_and_move() {
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/p/c/f", "kept").await?;
        let dir = Ino(client.metadata("/p/c").await.map_err(text)?.ino());
        let epoch = client.map().subtrees.get(&ROOT_SUBTREE).map_or(Epoch(0), |root| root.epoch);
        let child = cluster.split_to(&client, "/p/c", 1).await?;
        for later in ["/p/c/g", "/p/c/h"] {
            client.write(later, "more").await.map_err(text)?;
        }
        let mon = client.mon().ok_or("no mon")?;
        let env = cluster.env();
        let records = RecordClient::new(env.net, mon.watch(client.map(), env.shutdown.clone()), env.shutdown.clone());
        let delete = |subtree: SubtreeId, epoch: Epoch, batch| CommitRequest {
            shard: dir.shard().0.into(),
            subtree: subtree.0,
            epoch: epoch.0,
            batch,
            puts: Vec::new(),
            deletes: vec![Key::Dentry(dir, Bytes::from_static(b"f")).encode()],
            map_epoch: 0,
            uses_reserve: false,
        };
        let late = records.commit(delete(ROOT_SUBTREE, epoch, u64::MAX)).await.map_err(text)?;
        if late.outcome() != CommitOutcome::Fenced {
            return Err(format!("R11: a batch of the parent's former epoch was let in: {late:?}"));
        }
        let now = client.map().subtrees.get(&child).map_or(Epoch(0), |child| child.epoch);
        let copy = records.commit(delete(child, now, 1)).await.map_err(text)?;
        if copy.outcome() != CommitOutcome::Done {
            return Err(format!("R2: a copy of an old batch is answered as done: {copy:?}"));
        }
        with_a_cold_cache(&cluster, &client, child).await?;
        env.shutdown.stop();
        holds("R2: and changes nothing", &client, "/p/c/f", "kept").await
    });
    run(7, vec![director]);
}

/// Replaces the symlink /p by another one, in one step.
async fn point(client: &Client, to: &str) -> Scene {
    client.symlink(to, "/q").await.map_err(text)?;
    client.rename("/q", "/p").await.map_err(text)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r10_requests_of_a_replaced_stream_do_not_begin() {
    let actor = script("actor", |cluster| async move {
        let client = cluster.connect().await?;
        cluster.wait_for_signal("ready").await;
        holds("before", &client, "/p/x", "d").await?;
        cluster.signal("knows the way");
        cluster.wait_for_signal("kept").await;
        client.exchange("/p/x", "/p/y").await.map_err(text)?;
        cluster.signal("answered");
        Ok(())
    });
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        for (path, data) in [("/d/x", "d"), ("/d/y", "D"), ("/t/x", "t"), ("/t/y", "T")] {
            file(&client, path, data).await?;
        }
        cluster.split_to(&client, "/t", 1).await?;
        cluster.move_to(&client, ROOT_SUBTREE, 0).await?;
        point(&client, "d").await?;
        cluster.signal("ready");
        cluster.wait_for_signal("knows the way").await;
        cluster.inject(Fault::PauseReadsFrom("mds-0".to_owned(), "actor".to_owned())).await;
        cluster.inject(Fault::Cut("actor".to_owned(), "mds-1".to_owned())).await;
        cluster.signal("kept");
        tokio::time::sleep(SHORT).await;
        // The client repeats the request on its next stream. There it continues in another subtree, although neither an
        // epoch nor a route has changed.
        point(&client, "t").await?;
        cluster.inject(Fault::Reset("actor".to_owned())).await;
        tokio::time::sleep(10 * SHORT).await;
        point(&client, "d").await?;
        cluster.inject(Fault::ResumeReads("mds-0".to_owned())).await;
        tokio::time::sleep(SHORT).await;
        cluster.inject(Fault::Heal("actor".to_owned(), "mds-1".to_owned())).await;
        cluster.wait_for_signal("answered").await;
        holds("it was done where it went on", &client, "/t/x", "T").await?;
        holds("I4: and nowhere else", &client, "/d/x", "d").await?;
        cluster.verify(&client).await
    });
    run(22, vec![actor, director]);
}

/// Begins a move that cannot end, and returns its number.
async fn begin_move(cluster: &ScriptHost, client: &Client, subtree: SubtreeId, to: u32) -> Result<u64, String> {
    let from = owner(client, subtree);
    cluster.inject(Fault::Hold(format!("mds-{}", from.0), format!("mds-{to}"))).await;
    let mon = client.mon().ok_or("no mon")?;
    let (_, epoch) = mon.admin().move_subtree(subtree, Rank(to), false).await.map_err(text)?;
    let map = mon.get_map(epoch).await.map_err(text)?;
    let found = map.subtrees.get(&subtree).ok_or("no subtree")?;
    match found.move_id {
        0 => Err(format!("the move has ended already: {found:?}")),
        number => Ok(number),
    }
}

/// Checks that a late `CommitMove` of an earlier move has no effect.
async fn check_late_commit_move(client: &Client, subtree: SubtreeId, from: Rank, epoch: Epoch, number: u64) -> Scene {
    let (mon, before) = (client.mon().ok_or("no mon")?, owner(client, subtree));
    let late = mon.commit_move(subtree, from, epoch, number).await;
    let map = mon.get_map(Epoch(0)).await.map_err(text)?;
    match map.subtrees.get(&subtree).map(|found| (found.owner, found.move_id != 0)) {
        Some((owner, true)) if owner == before => Ok(()),
        found => Err(format!("R12: a late CommitMove {late:?} had an effect: {found:?}, and {before} before")),
    }
}

#[test]
fn r12_a_late_copy_of_a_commit_move_changes_nothing() {
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/e/f", "kept").await?;
        let subtree = cluster.split_to(&client, "/e", 1).await?;
        let epoch = client.map().subtrees.get(&subtree).map_or(Epoch(0), |found| found.epoch);
        let mon = client.mon().ok_or("no mon")?;
        // The first move was cancelled, so the epoch is still the same.
        let first = begin_move(&cluster, &client, subtree, 2).await?;
        mon.cancel_move(subtree, first).await.map_err(text)?;
        let second = begin_move(&cluster, &client, subtree, 2).await?;
        check_late_commit_move(&client, subtree, Rank(1), epoch, first).await?;
        cluster.inject(Fault::Release("mds-1".to_owned(), "mds-2".to_owned())).await;
        cluster.move_to(&client, subtree, 2).await?;
        // The second move was done.
        begin_move(&cluster, &client, subtree, 1).await?;
        check_late_commit_move(&client, subtree, Rank(1), epoch, second).await?;
        cluster.inject(Fault::Release("mds-1".to_owned(), "mds-2".to_owned())).await;
        cluster.move_to(&client, subtree, 1).await?;
        holds("R12", &client, "/e/f", "kept").await?;
        cluster.verify(&client).await
    });
    run(23, vec![director]);
}

/// Reads a file through the rank that the client's map names, without contact to the mons. After the signal `new`, the
/// old content must not appear.
async fn never_reads_what_was_before(cluster: ScriptHost, path: &'static str) -> Scene {
    let client = cluster.connect().await?;
    cluster.wait_for_signal("ready").await;
    holds("before", &client, path, "old").await?;
    for mon in MONS {
        cluster.inject(Fault::Cut("actor".to_owned(), mon.to_owned())).await;
    }
    cluster.signal("reads");
    let hasty = client.with_deadline(Duration::from_millis(300));
    let mut after = 0;
    while after < 20 {
        let told = cluster.has_signal("new");
        if let Ok(data) = hasty.read(path).await
            && data == "old"
            && told
        {
            return Err("I5: a former owner still answers".to_owned());
        }
        after += u32::from(told);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.signal("read");
    Ok(())
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r12_a_source_serves_nothing_while_the_outcome_of_its_move_is_unknown() {
    let actor = script("actor", |cluster| never_reads_what_was_before(cluster, "/e/f"));
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/e/f", "old").await?;
        let subtree = cluster.split_to(&client, "/e", 1).await?;
        cluster.signal("ready");
        cluster.wait_for_signal("reads").await;
        let mon = client.mon().ok_or("no mon")?;
        mon.admin().move_subtree(subtree, Rank(2), false).await.map_err(text)?;
        let moving = || client.map().subtrees.get(&subtree).is_some_and(|found| found.move_id != 0);
        cluster.until("the move has begun", || moving() || owner(&client, subtree) == Rank(2)).await?;
        // The source knows of the move by now. Its proposals still arrive, and the answers are lost.
        for mon in MONS {
            cluster.inject(Fault::CutOneWay(mon.to_owned(), "mds-1".to_owned())).await;
        }
        cluster.until("the subtree has its new owner", || owner(&client, subtree) == Rank(2)).await?;
        client.write("/e/f", "new").await.map_err(text)?;
        cluster.signal("new");
        cluster.wait_for_signal("read").await;
        Ok(())
    });
    run(8, vec![actor, director]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r13_a_new_leader_waits_for_the_end_of_leases_that_it_has_not_granted() {
    let actor = script("actor", |cluster| never_reads_what_was_before(cluster, "/f"));
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/f", "old").await?;
        let before = owner(&client, ROOT_SUBTREE);
        let rank = format!("mds-{}", before.0);
        cluster.signal("ready");
        cluster.wait_for_signal("reads").await;
        let status = client.mon().ok_or("no mon")?.admin().status().await.map_err(text)?;
        // The rank cannot renew its lease, and the mon that has granted it is gone.
        for mon in MONS {
            cluster.inject(Fault::Cut(rank.clone(), mon.to_owned())).await;
        }
        cluster.inject(Fault::Crash(format!("mon-{}", status.leader_id))).await;
        cluster.until("another rank owns the root", || owner(&client, ROOT_SUBTREE) != before).await?;
        client.write("/f", "new").await.map_err(text)?;
        cluster.signal("new");
        cluster.wait_for_signal("read").await;
        Ok(())
    });
    run(9, vec![actor, director]);
}

/// Returns the state that would change if a daemon was marked as down.
fn lives(client: &Client) -> Vec<(Rank, bool, u64, Vec<Epoch>)> {
    let map = client.map();
    let epochs =
        |rank: Rank| map.subtrees.values().filter(|found| found.owner == rank).map(|found| found.epoch).collect();
    map.ranks.iter().map(|(rank, info)| (*rank, info.up, info.incarnation, epochs(*rank))).collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r13_mons_that_were_frozen_do_not_mark_daemons_as_down() {
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/u/f", "before").await?;
        cluster.split_to(&client, "/u", 2).await?;
        let before = lives(&client);
        for mon in MONS {
            cluster.inject(Fault::Freeze(mon.to_owned())).await;
        }
        // All leases end during this time.
        tokio::time::sleep(LONG).await;
        // Heartbeats are still delayed when the mons check the leases again.
        let daemons = OSDS.iter().chain(&["mds-0", "mds-1", "mds-2"]);
        let links: Vec<_> = daemons.flat_map(|daemon| MONS.map(|mon| (daemon.to_string(), mon.to_owned()))).collect();
        for (daemon, mon) in links.clone() {
            cluster.inject(Fault::Hold(daemon, mon)).await;
        }
        for mon in MONS {
            cluster.inject(Fault::Thaw(mon.to_owned())).await;
        }
        tokio::time::sleep(5 * SHORT).await;
        for (daemon, mon) in links {
            cluster.inject(Fault::Release(daemon, mon)).await;
        }
        client.write("/u/f", "after").await.map_err(text)?;
        tokio::time::sleep(LONG).await;
        match lives(&client) {
            after if after == before => Ok(()),
            after => Err(format!("R13: {after:?}, and {before:?} before")),
        }
    });
    run(20, vec![director]);
}

#[test]
fn r16_no_client_uses_an_old_route_after_a_rename_above() {
    let actor = script("actor", |cluster| async move {
        let client = cluster.connect().await?;
        cluster.wait_for_signal("ready").await;
        holds("by the first way", &client, "/g/h/s/f", "moved").await?;
        for mon in MONS {
            cluster.inject(Fault::Cut("actor".to_owned(), mon.to_owned())).await;
        }
        cluster.signal("knows the way");
        cluster.wait_for_signal("renamed").await;
        holds("R16: by the new one", &client, "/g/h/s/f", "fresh").await?;
        holds("R16: and by the other", &client, "/g/k/s/f", "moved").await?;
        cluster.signal("read");
        Ok(())
    });
    let director = script("director", |cluster| async move {
        let client = cluster.connect().await?;
        file(&client, "/g/h/s/f", "moved").await?;
        cluster.split_to(&client, "/g/h/s", 1).await?;
        cluster.signal("ready");
        cluster.wait_for_signal("knows the way").await;
        client.rename("/g/h", "/g/k").await.map_err(text)?;
        file(&client, "/g/h/s/f", "fresh").await?;
        cluster.signal("renamed");
        cluster.wait_for_signal("read").await;
        Ok(())
    });
    run(10, vec![actor, director]);
}

#[test]
fn the_writes_of_a_stream_go_on_while_its_program_pauses() {
    use tokio::io::AsyncWriteExt as _;
    let writer = script("writer", |cluster| async move {
        let client = cluster.connect().await?;
        let mut file =
            pando_client::OpenOptions::new().write(true).create(true).open(&client, "/dump").await.map_err(text)?;
        file.write_all(&vec![7; (4 << 20) + 1]).await.map_err(text)?;
        tokio::time::sleep(LONG).await;
        expect("the full buffer", client.metadata("/dump").await.map_err(text)?.len().to_string(), "4194304")?;
        file.close().await.map_err(text)
    });
    run(10, vec![writer]);
}
