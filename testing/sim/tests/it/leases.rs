//! Scenarios of docs/internals/testing.md. The test names begin with the number of the scenario, or with the rule.
//!
//! One script makes the calls of the mounts A and B, and of the plain client C. The subtree `/s` begins on rank 1, and
//! has the directories D (`/s/d`, with the file `x`) and T (`/s/t`).
//!
//! `cargo test --workspace --test sim leases:: -- --include-ignored` also runs the slow scenarios.

mod appends;
mod data;
mod disk;
mod exclusive;
mod far;
mod fence;
mod files;
mod hostile;
mod kept;
mod locks;
mod mappings;
mod shared;
mod succession;
mod travel;
mod turns;
mod unsynced;

use std::time::Duration;

use futures_util::FutureExt as _;
use pando_client::{CacheOptions, Client, Errno, SubtreeId};
use pando_proto::ids::ROOT_SUBTREE;
use pando_sim::faults::Fault;
use pando_sim::mount::Syscall::{self, *};
use pando_sim::mount::{Mount, PlainClient};
use pando_sim::script::{ScriptHost, Setup, script};
use tokio::time::{Instant, sleep};

use crate::scenarios::{MONS, OSDS, file, owner};

const D: &str = "/s/d";
const X: &str = "/s/d/x";
const T: &str = "/s/t";
/// The first owner of the subtree.
const RANK: &str = "mds-1";
const INLINE_BYTES: usize = 4096;
/// More entries than one page of a listing has.
const MANY: usize = 600;
const TICK: Duration = Duration::from_millis(5);
const SECOND: Duration = Duration::from_secs(1);
/// Time for a call that waits for some messages and commits, but for no timeout.
const CALL_TIME: Duration = Duration::from_millis(500);
/// Time for a change that waits for a silent reader (R31).
const SILENT_READER_TIME: Duration = Duration::from_millis(2400);

struct World {
    cluster: ScriptHost,
    subtree: SubtreeId,
    a: Mount,
    b: Mount,
    c: Client,
}

/// Runs a scenario, ends A and B, and verifies the pools.
fn scenario(run: impl AsyncFnOnce(&World) + Send + 'static) {
    scenario_with(TICK, run);
}

fn scenario_with(tick: Duration, run: impl AsyncFnOnce(&World) + Send + 'static) {
    pando_rpc::log_to_stderr("off");
    let director = script("script", async |cluster| {
        let c = cluster.connect().await?;
        set(&c, "inline_limit", INLINE_BYTES).await;
        file(&c, X, "old").await?;
        c.create_dir(T).await.unwrap();
        cluster.move_to(&c, ROOT_SUBTREE, 0).await?;
        let subtree = cluster.split_to(&c, "/s", 1).await?;
        let (a, b) = tokio::join!(mount(&cluster, "a"), mount(&cluster, "b"));
        let world = World { cluster, subtree, a, b, c };
        Box::pin(run(&world)).await;
        tokio::try_join!(world.a.unmount(), world.b.unmount()).unwrap();
        world.cluster.verify(&world.c).await
    });
    let setup = Setup { tick, limit: tick * 40_000, idle_hosts: &["a", "b", "others"], ..Setup::default() };
    setup.run(crate::number("PANDO_SIM_SEED").unwrap_or(1), vec![director]).unwrap();
}

async fn set(client: &Client, setting: &str, value: usize) {
    client.mon().unwrap().admin().set_setting(setting, &value.to_string()).await.unwrap();
}

async fn mount(cluster: &ScriptHost, host: &str) -> Mount {
    Mount::start(cluster.machine(host), CacheOptions::default()).await.unwrap()
}

/// Returns content that is too large for an inode.
fn large(pattern: &str) -> String {
    pattern.repeat(2 * INLINE_BYTES)
}

async fn ok(mount: &Mount, call: Syscall<'_>) -> String {
    mount.call(call).await.unwrap_or_else(|error| panic!("{:.60}: {error}", format!("{call:?}")))
}

async fn fails(mount: &Mount, call: Syscall<'_>, errno: Errno) {
    assert_eq!(mount.call(call).await.map_err(|error| error.errno()), Err(errno), "{call:?}");
}

/// Runs a call that must not wait. A change stays unsent until the script waits.
#[track_caller]
fn local(mount: &Mount, call: Syscall<'_>) -> String {
    ok(mount, call).now_or_never().expect("the call needs the cluster")
}

/// Waits for work that must take a time in this range.
#[track_caller]
fn takes<R>(
    time: impl std::ops::RangeBounds<Duration> + std::fmt::Debug,
    work: impl Future<Output = R>,
) -> impl Future<Output = R> {
    let place = std::panic::Location::caller();
    async move {
        let began = Instant::now();
        let result = work.await;
        assert!(time.contains(&began.elapsed()), "{place}: the work took {:?} instead of {time:?}", began.elapsed());
        result
    }
}

/// Looks a path up until leases cover the answer, so that the kernel keeps it.
async fn cache_path(mount: &Mount, path: &str) {
    while !mount.is_in_kernel(path) {
        let _ = mount.call(Stat(path)).await;
        sleep(TICK).await;
    }
}

/// Changes a directory until the mount does that without the cluster.
async fn lease_exclusively(mount: &Mount, dir: &str) {
    let (probe, mut is_local) = (format!("{dir}/probe"), false);
    while !is_local {
        ok(mount, List(dir)).await;
        let began = Instant::now();
        ok(mount, Put(&probe, "")).await;
        ok(mount, Unlink(&probe)).await;
        is_local = began.elapsed().is_zero();
        ok(mount, Sync).await;
    }
}

/// Returns the path of a numbered file, which is also its content.
fn numbered(dir: &str, number: usize) -> String {
    format!("{dir}/{number:05}")
}

/// Writes numbered files without the cluster.
fn write_unsent(mount: &Mount, dir: &str, numbers: std::ops::Range<usize>) {
    numbers.map(|number| numbered(dir, number)).for_each(|path| drop(local(mount, Put(&path, &path))));
}

impl World {
    async fn inject(&self, fault: fn(String) -> Fault, host: &str) {
        self.cluster.inject(fault(host.to_owned())).await;
        sleep(TICK).await;
    }

    async fn inject_between(&self, fault: fn(String, String) -> Fault, one: &str, other: &str) {
        self.cluster.inject(fault(one.to_owned(), other.to_owned())).await;
        sleep(TICK).await;
    }

    /// Crashes the owner of the subtree, and waits for the next owner.
    async fn fail_over(&self) {
        crate::scenarios::with_a_cold_cache(&self.cluster, &self.c, self.subtree).await.unwrap();
    }

    async fn move_to(&self, rank: u32) {
        self.cluster.move_to(&self.c, self.subtree, rank).await.unwrap();
    }

    fn epoch(&self) -> u64 {
        self.c.map().subtrees[&self.subtree].epoch.0
    }

    /// Checks that a directory has the first numbered files, and returns the number of complete ones. Only the last file
    /// may lack its content.
    async fn count_numbered(&self, dir: &str) -> usize {
        let count = self.c.metadata(dir).await.unwrap().entries() as usize;
        let contents = self.c.read_many((0..count).map(|number| numbered(dir, number))).await;
        for (number, content) in contents.into_iter().map(Result::unwrap).enumerate() {
            if content.is_empty() && number + 1 == count {
                return number;
            }
            assert_eq!(content, numbered(dir, number));
        }
        count
    }
}
