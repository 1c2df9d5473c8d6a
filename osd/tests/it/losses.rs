//! Disks that lost acknowledged commits, and a restart of the whole cluster, after which no OSD has a log in memory
//! (I1, R26).

use std::fs;
use std::sync::Arc;

use pando_osd::engine::fjall::Tree;
use pando_osd::engine::{Engine, EngineKind, EngineOptions};
use pando_osd::{Config, Storage};
use pando_proto::{Reason, ShardId};
use pando_rpc::Env;
use pando_test_support::snapshot::copy;
use pando_test_support::wait::{wait_until_async, within};
use tempfile::TempDir;

use crate::cluster::{Cluster, batch, bytes};

const OSDS: usize = 3;
const BATCHES: u64 = 60;

fn open(dir: &TempDir) -> Arc<dyn Engine> {
    Arc::new(Tree::open(dir.path(), &EngineOptions::default()).unwrap())
}

/// The leases are long enough to restart all OSDs. Else the mon would remove one member after the other, and the last
/// one would count.
async fn cluster() -> (Cluster, Vec<TempDir>) {
    let dirs: Vec<_> = (0..OSDS).map(|_| tempfile::tempdir().unwrap()).collect();
    let cluster = Cluster::with_lease(dirs.iter().map(open).collect(), OSDS as u32, 60_000).await;
    (cluster, dirs)
}

async fn write(cluster: &Cluster, numbers: std::ops::Range<u64>) {
    let records = cluster.records();
    for number in numbers {
        for shard in 0..2 {
            records.commit(batch(shard, 1, number, &[(&format!("k{number}"), &format!("v{number}"))])).await.unwrap();
        }
    }
}

async fn assert_all_there(cluster: &Cluster, last: u64) {
    let records = cluster.records();
    for shard in 0..2 {
        let keys = (1..=last).map(|number| bytes(&format!("k{number}"))).collect();
        let found = within(records.get(ShardId(shard), keys)).await.unwrap();
        let expected: Vec<_> = (1..=last).map(|number| Some(bytes(&format!("v{number}")))).collect();
        assert_eq!(found, expected, "I1");
    }
}

/// Kills all OSDs, and closes their databases.
async fn kill_all(cluster: &mut Cluster) {
    (0..OSDS).for_each(|number| cluster.kill(number));
    for engine in std::mem::take(&mut cluster.engines) {
        // Threads of the killed OSD may still use the database.
        wait_until_async("the database is closed", async || Arc::strong_count(&engine) == 1).await;
    }
}

/// After the restart, a disk has an earlier state, as if it had confirmed commits that it did not keep. This happens to
/// each OSD in turn, so also to the primary of each PG.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn i1_a_copy_that_lost_its_last_writes_overwrites_no_other_after_a_restart() {
    let (mut cluster, dirs) = cluster().await;
    let mut last = 0;
    for victim in 0..OSDS {
        write(&cluster, last + 1..last + 11).await;
        let earlier = tempfile::tempdir().unwrap();
        copy(dirs[victim].path(), earlier.path());
        write(&cluster, last + 11..last + BATCHES + 1).await;
        last += BATCHES;
        kill_all(&mut cluster).await;
        fs::remove_dir_all(dirs[victim].path()).unwrap();
        copy(earlier.path(), dirs[victim].path());
        cluster.engines = dirs.iter().map(open).collect();
        for number in 0..OSDS {
            cluster.start(number).await;
        }
        assert_all_there(&cluster, last).await;
        let map = cluster.placed(OSDS).await;
        assert_all_there(&cluster, last).await;
        write(&cluster, last + 1..last + 2).await;
        last += 1;
        cluster.assert_members_equal(&map);
    }
}

/// Bytes in the middle of a journal are damaged while all OSDs are down.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn i1_an_osd_with_a_damaged_journal_does_not_start_and_no_data_is_lost() {
    let (mut cluster, dirs) = cluster().await;
    write(&cluster, 1..BATCHES + 1).await;
    kill_all(&mut cluster).await;
    let map = cluster.map.current();
    let pg = map.pg_of_shard(ShardId(0));
    let victim = map.osds[&map.pgs[&pg].members[0]].uuid[0] as usize - 1;
    let journals = fs::read_dir(dirs[victim].path()).unwrap().map(|entry| entry.unwrap().path());
    for journal in journals.filter(|path| path.extension().is_some_and(|extension| extension == "jnl")) {
        let mut content = fs::read(&journal).unwrap();
        let middle = content.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        content[middle..middle + 200].fill(0xee);
        fs::write(&journal, content).unwrap();
    }
    let home = tempfile::tempdir().unwrap();
    drop(pando_osd::engine::open(EngineKind::Fjall, home.path(), &EngineOptions::default()).unwrap());
    fs::remove_dir_all(home.path().join("fjall")).unwrap();
    copy(dirs[victim].path(), &home.path().join("fjall"));
    let storage = Storage::Directory {
        path: home.path().to_owned(),
        engine: EngineKind::Fjall,
        options: EngineOptions::default(),
    };
    let config = Config::new(cluster.mons.clone(), std::net::SocketAddr::from(([127, 0, 0, 1], 0)), storage);
    let Err(error) = pando_osd::start(config, Env::system()).await else { panic!("it came back") };
    assert_eq!(error.reason, Reason::Corrupt);
    assert!(error.message.contains("damaged at byte") && error.message.contains("joins as a new one"), "{error:?}");
    cluster.engines = (0..OSDS).map(|number| if number == victim { memory() } else { open(&dirs[number]) }).collect();
    for number in (0..OSDS).filter(|number| *number != victim) {
        cluster.start(number).await;
    }
    cluster.end_lease(victim).await;
    assert_all_there(&cluster, BATCHES).await;
}

fn memory() -> Arc<dyn Engine> {
    Arc::new(pando_osd::engine::memory::MemoryEngine::new(1 << 20))
}
