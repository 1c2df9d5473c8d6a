//! The traps of snapshots and clones (R102 to R109).
//!
//! The directory `/s` begins as a subtree on rank 1, and `/out` as one on rank 2.

mod clones;
mod cuts;
mod indexes;
mod links;
mod replacements;
mod routes;
mod sweep;
mod versions;
mod workspaces;

use std::time::Duration;

use pando_client::{CacheOptions, Client, Epoch, Errno, File, OpenOptions, SubtreeId};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{SynchronizeRequest, SynchronizeStep, SynchronizedSubtree};
use pando_sim::faults::Fault;
use pando_sim::mount::Mount;
use pando_sim::script::{ScriptHost, Setup, script};
use tokio::time::sleep;

use crate::scenarios::OSDS;

const OBJECT: u64 = 64 << 10;
/// The size of a file in objects.
const LARGE: usize = 10_000;
const SECOND: Duration = Duration::from_secs(1);
const TOKEN_LIFETIME: Duration = Duration::from_secs(4);
/// The sweep has freed what a removed snapshot has kept after this time.
const SWEEP_TIME: Duration = Duration::from_secs(20);

struct World {
    cluster: ScriptHost,
    c: Client,
    subtree: SubtreeId,
}

/// Runs a test, and verifies the pools. Then removes everything, of which nothing may stay.
fn play(test: impl AsyncFnOnce(&World, &Client) + Send + 'static) {
    let director = script("script", async |cluster| {
        let c = cluster.connect().await?;
        let admin = c.mon().unwrap().admin();
        let lifetime = TOKEN_LIFETIME.as_millis().to_string();
        for (name, value) in [("inline_limit", "4096"), ("object_size", "65536"), ("token_lifetime_millis", &lifetime)]
        {
            admin.set_setting(name, value).await.unwrap();
        }
        tokio::try_join!(c.create_dir("/s"), c.create_dir("/out")).unwrap();
        cluster.move_to(&c, ROOT_SUBTREE, 0).await?;
        let subtree = cluster.split_to(&c, "/s", 1).await?;
        cluster.split_to(&c, "/out", 2).await?;
        let world = World { cluster, c: c.clone(), subtree };
        Box::pin(test(&world, &c)).await;
        world.cluster.verify(&c).await?;
        for list in c.all_snapshots().await.unwrap() {
            for snapshot in list.snapshots {
                c.remove_snapshot(&list.path, &snapshot.name).await.unwrap();
            }
        }
        let mut top = c.read_dir("/").await.unwrap();
        while let Some(entry) = top.next_entry().await.unwrap() {
            c.remove_dir_all(entry.file_name()).await.unwrap();
        }
        world.cluster.until_nothing_is_kept(&c).await?;
        assert_eq!(world.cluster.count_objects(&c), Ok(0));
        Ok(())
    });
    let setup =
        Setup { tick: Duration::from_millis(5), limit: 600 * SECOND, mons: 1, idle_hosts: &["a"], ..Setup::default() };
    setup.run(crate::number("PANDO_SIM_SEED").unwrap_or(38), vec![director]).unwrap();
}

#[track_caller]
fn errno<T>(outcome: pando_client::Result<T>) -> Errno {
    outcome.map(drop).expect_err("the call is refused").errno()
}

fn large(letter: char) -> String {
    letter.to_string().repeat(LARGE)
}

async fn holds(client: &Client, path: &str, expected: impl AsRef<[u8]>) {
    let found = client.read(path).await.unwrap();
    assert!(found == expected.as_ref(), "{path} has {} bytes: {:.40?}", found.len(), String::from_utf8_lossy(&found));
}

async fn open(client: &Client, path: &str) -> File {
    OpenOptions::new().read(true).write(true).create(true).open(client, path).await.unwrap()
}

async fn names(client: &Client, dir: &str) -> Vec<String> {
    let mut listing = client.read_dir(dir).await.unwrap();
    let mut names = Vec::new();
    while let Some(entry) = listing.next_entry().await.unwrap() {
        names.push(entry.file_name().into_string().unwrap());
    }
    names
}

impl World {
    async fn snapshot(&self, name: &str) {
        self.c.create_snapshot("/s", name).await.unwrap();
    }

    async fn mount(&self) -> Mount {
        Mount::start(self.cluster.machine("a"), CacheOptions::default()).await.unwrap()
    }

    /// Injects a fault between a host and all OSDs.
    async fn with_osds(&self, fault: fn(String, String) -> Fault, host: &str) {
        for osd in OSDS {
            self.cluster.inject(fault(host.to_owned(), osd.to_owned())).await;
        }
        sleep(SECOND / 50).await;
    }

    /// Makes a subtree hold its changes, as the coordinator of a cut does that then goes away.
    async fn abandon_a_cut_of(&self, subtree: SubtreeId) {
        let map = self.c.mon().unwrap().get_map(Epoch(0)).await.unwrap();
        let part = SynchronizedSubtree { subtree: subtree.0, epoch: map.subtrees[&subtree].epoch.0, is_inside: true };
        let hold = SynchronizeRequest {
            map_epoch: map.epoch.0,
            step: SynchronizeStep::Hold.into(),
            number: map.last_cut() + 1,
            subtrees: vec![part],
        };
        let channel = pando_rpc::channel(&self.cluster.env().net, map.owner(subtree).unwrap().1).unwrap();
        SubtreeServiceClient::new(channel).synchronize(hold).await.unwrap();
    }

    async fn fail_over(&self) {
        crate::scenarios::with_a_cold_cache(&self.cluster, &self.c, self.subtree).await.unwrap();
    }
}
