//! Tests of `pando fsck`, with records and objects that are damaged on purpose.

mod doubts;
mod repair;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use pando_client::{Client, OpenOptions};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{FORMAT, Key};
use pando_mds_core::snapshots::IndexedDir;
use pando_osd_client::{ObjectClient, RecordClient};
use pando_proto::Ino;
use pando_proto::ids::DATA_POOL;
use pando_proto::mds::InodeRecord;
use pando_proto::osd::{CommitRequest, ObjectId, Record, TrimKind};
use pando_rpc::{Shutdown, TcpNet};
use pando_test_support::wait::wait_until;
use prost::Message as _;

use crate::cli::{Up, objects, pando, stdout, up_command};

/// Number of rounds of the load before the check begins.
const WARM_UP: u64 = 3;
/// Number of checks of which one has to overlap the load.
const MAX_CHECKS: usize = 200;
/// Size of files whose data are in objects.
const LARGE: usize = 300_000;

/// Creates, links, renames and removes files and directories until `stop`.
async fn load(mons: String, name: &str, stop: &AtomicBool, rounds: &AtomicU64) {
    let client = Client::builder(mons).root_user().connect().await.unwrap();
    let path = |rest: &str| format!("/{name}{rest}");
    client.create_dir(path("")).await.unwrap();
    client.create_dir(path("/other")).await.unwrap();
    while !stop.load(Ordering::Relaxed) {
        client.create_dir(path("/dir")).await.unwrap();
        client.write(path("/dir/small"), vec![1; 100]).await.unwrap();
        client.write(path("/dir/large"), vec![2; LARGE]).await.unwrap();
        client.hard_link(path("/dir/small"), path("/other/link")).await.unwrap();
        client.rename(path("/dir/large"), path("/other/large")).await.unwrap();
        client.rename(path("/dir"), path("/other/dir")).await.unwrap();
        client.remove_file(path("/other/dir/small")).await.unwrap();
        client.remove_dir(path("/other/dir")).await.unwrap();
        client.remove_file(path("/other/link")).await.unwrap();
        client.remove_file(path("/other/large")).await.unwrap();
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    client.close().await.unwrap();
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Gives records of one shard a value, past the ranks.
async fn overwrite(client: &Client, records: &RecordClient, keys: &[Key], value: &[u8]) {
    // The OSD accepts a batch of each subtree in the map. This one does not use the shard itself.
    let map = client.map();
    let (stranger, subtree) = map.subtrees.iter().next_back().unwrap();
    let shard = keys[0].shard();
    records.raise_fence(shard, *stranger, subtree.epoch).await.unwrap();
    let commit = CommitRequest {
        shard: shard.0.into(),
        subtree: stranger.0,
        epoch: subtree.epoch.0,
        batch: 1,
        puts: keys.iter().map(|key| Record { key: key.encode(), value: [&[FORMAT], value].concat().into() }).collect(),
        ..Default::default()
    };
    records.commit(commit).await.unwrap();
}

/// Raises the link count of one file, deletes the object of another one, and writes an object that belongs to no file.
async fn damage(mons: &str) -> [u64; 3] {
    let client = Client::builder(mons).root_user().connect().await.unwrap();
    client.write("/linked", "text").await.unwrap();
    client.write("/large", vec![3; LARGE]).await.unwrap();
    let linked = Ino(client.metadata("/linked").await.unwrap().ino());
    let large = client.metadata("/large").await.unwrap().ino();
    let shutdown = Shutdown::default();
    let map = client.mon().unwrap().watch(client.map(), shutdown.clone());
    let records = RecordClient::new(Arc::new(TcpNet), map.clone(), shutdown.clone());
    let key = Key::Inode(linked);
    let stored = records.get(linked.shard(), vec![key.encode()]).await.unwrap().remove(0).unwrap();
    let mut inode: InodeRecord = decode_record(&stored).unwrap();
    inode.nlink += 1;
    overwrite(&client, &records, &[key], &inode.encode_to_vec()).await;

    // A session numbers its mutations, so this one must not have written objects before.
    let other = Client::builder(mons).root_user().connect().await.unwrap();
    let objects = ObjectClient::new(Arc::new(TcpNet), map, other.id(), shutdown.clone());
    objects.raise_barrier(other.map().epoch);
    let object = |ino| ObjectId { pool: DATA_POOL.0, ino, index: 0, vintage: None };
    let generation = objects.stat(object(large)).await.unwrap().generation;
    objects.trim(object(large), generation, TrimKind::Delete, 0, 0).await.unwrap();
    let nobody = Ino::new(linked.shard(), 1 << 40).unwrap().0;
    objects.write(object(nobody), 1, 0, Bytes::from_static(b"leaked")).await.unwrap();
    shutdown.stop();
    other.close().await.unwrap();
    client.close().await.unwrap();
    [linked.0, large, nobody]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn sparse_files_in_many_shards_are_counted_and_clean() {
    const DIRECTORIES: u64 = 20;
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--engine", "memory"]));
    let check = || objects(&stdout(&pando(&up.mons, &["fsck", "--json"]))).remove(0);
    block_on(async {
        let client = Client::builder(&up.mons).root_user().connect().await.unwrap();
        client.metadata("/").await.unwrap();
        assert_eq!(check()["inodes"], 1);
        for number in 0..DIRECTORIES {
            client.create_dir(format!("/{number}")).await.unwrap();
            let path = format!("/{number}/sparse");
            let file = OpenOptions::new().write(true).create(true).open(&client, path).await.unwrap();
            // After the overwrite, the missing objects are larger than the known holes.
            for _ in 0..2 {
                file.write_at(1 << (30 + number), "data").await.unwrap();
            }
            file.close().await.unwrap();
        }
        client.close().await.unwrap();
    });
    let summary = check();
    assert_eq!((&summary["verdict"], &summary["inodes"]), (&"clean".into(), &(1 + 2 * DIRECTORIES).into()));
    assert_eq!(up.stop(), Some(0));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_working_cluster_is_clean_and_each_damage_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--engine", "memory"]));
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let under_load = std::thread::scope(|scope| {
        for name in ["a", "b"] {
            let (mons, stop, rounds) = (up.mons.clone(), &stop, &rounds);
            scope.spawn(move || block_on(load(mons, name, stop, rounds)));
        }
        wait_until("the load runs", || rounds.load(Ordering::Relaxed) >= WARM_UP);
        // A check of so few files may end before a round of the load does.
        let overlapping = (0..MAX_CHECKS).find_map(|_| {
            let before = rounds.load(Ordering::Relaxed);
            let output = pando(&up.mons, &["fsck", "--json"]);
            (!output.status.success() || rounds.load(Ordering::Relaxed) > before).then_some(output)
        });
        stop.store(true, Ordering::Relaxed);
        overlapping.expect("the load went on during a check")
    });
    let summary = &objects(&stdout(&under_load))[0];
    assert_eq!((&summary["verdict"], &summary["problems"]), (&"clean".into(), &0.into()), "{summary}");

    if !super::split::is_on() {
        stdout(&pando(&up.mons, &["subtree", "split", "/a"]));
    }
    let [linked, large, leaked] = block_on(damage(&up.mons));
    let output = pando(&up.mons, &["fsck", "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let found = objects(&String::from_utf8(output.stdout).unwrap());
    let problems: Vec<_> = found.iter().filter(|line| line["kind"].is_string()).collect();
    let is_found = |kind: &str, ino: u64| problems.iter().any(|line| line["kind"] == kind && line["ino"] == ino);
    // R113: no placement group has lost data, so the deleted object is a hole.
    assert!(is_found("inode", linked) && !is_found("missing-object", large) && is_found("leaked-object", leaked));
    assert_eq!((problems.len(), &found[2]["verdict"]), (2, &"damaged".into()), "{found:?}");
    let text = String::from_utf8(pando(&up.mons, &["fsck", "--repair", "--quick"]).stdout).unwrap();
    assert!(
        text.contains("/linked: ") && text.contains("wrong link count, by +1") && text.contains("2 problems"),
        "{text}"
    );
    assert!(text.contains("plan: /linked: correct the counts") && text.contains("Nothing was changed"), "{text}");

    // The repair runs beside clients.
    stop.store(false, Ordering::Relaxed);
    let repaired = std::thread::scope(|scope| {
        scope.spawn(|| block_on(load(up.mons.clone(), "c", &stop, &rounds)));
        let output = pando(&up.mons, &["fsck", "--repair", "--yes"]);
        stop.store(true, Ordering::Relaxed);
        output
    });
    assert!(stdout(&repaired).ends_with("clean\n"));
    assert_eq!(stdout(&pando(&up.mons, &["cat", &format!("/lost+found/{leaked}")])), "leaked");
    assert_eq!(up.stop(), Some(0));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r102_the_copy_of_an_object_is_damage_only_without_a_version() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--engine", "memory"]));
    block_on(async {
        let client = Client::builder(&up.mons).root_user().connect().await.unwrap();
        client.write("/kept", vec![1; 300_000]).await.unwrap();
        client.create_snapshot("/", "v1").await.unwrap();
        for path in ["/kept", "/leaked"] {
            client.write(path, vec![2; 300_000]).await.unwrap();
        }
        let other = Client::builder(&up.mons).root_user().connect().await.unwrap();
        let shutdown = Shutdown::default();
        let map = other.mon().unwrap().watch(other.map(), shutdown.clone());
        let objects = ObjectClient::new(Arc::new(TcpNet), map, other.id(), shutdown.clone());
        objects.raise_barrier(other.map().epoch);
        let ino = client.metadata("/leaked").await.unwrap().ino();
        let object = ObjectId { pool: DATA_POOL.0, ino, index: 0, vintage: None };
        let generation = pando_proto::generation::with_vintage(objects.stat(object).await.unwrap().generation, 1);
        objects.write(object, generation, 0, Bytes::from_static(b"later")).await.unwrap();
        shutdown.stop();
    });
    let found = objects(&String::from_utf8_lossy(&pando(&up.mons, &["fsck", "--json"]).stdout));
    assert_eq!((&found[0]["kind"], &found[0]["path"]), (&"leaked-object".into(), &"/leaked".into()));
    assert_eq!(found[1]["problems"], 1);
    assert_eq!(up.stop(), Some(0));
}

#[test]
fn r126_damaged_records_of_clones_and_indexes_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--engine", "memory"]));
    for line in
        ["mkdir -p /a/b", "snapshot create /a v1", "snapshot index /a v1", "clone /a/.snapshots/v1 /c", "ls /c", "fsck"]
    {
        stdout(&pando(&up.mons, &Vec::from_iter(line.split(' '))));
    }
    let ino = Ino::new(Ino::ROOT.shard(), 1 << 40).unwrap();
    let indexed = IndexedDir { snapshot: 1, loss_number: 0, dir: ino };
    let keys = [Key::Index(indexed, 0), Key::Index(indexed, 1), Key::Range(ino), Key::Clone(ino), Key::CloneEnd(ino)];
    block_on(async {
        let client = Client::builder(&up.mons).root_user().connect().await.unwrap();
        let shutdown = Shutdown::default();
        let map = client.mon().unwrap().watch(client.map(), shutdown.clone());
        overwrite(&client, &RecordClient::new(Arc::new(TcpNet), map, shutdown.clone()), &keys, &[0xff]).await;
        shutdown.stop();
        client.close().await.unwrap();
    });
    let found = objects(&String::from_utf8(pando(&up.mons, &["fsck", "--quick", "--json"]).stdout).unwrap());
    assert_eq!(found.iter().filter(|line| line["kind"] == "record").count(), keys.len(), "{found:?}");
    assert_eq!(up.stop(), Some(0));
}
