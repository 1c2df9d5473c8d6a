//! Mounts of a cluster in this process, used through system calls.

mod appends;
mod coherence;
mod files;
mod histories;
mod leases;
mod listings;
mod locks;
mod outages;
mod pages;
mod walks;

use std::path::{Path, PathBuf};

use futures_util::future::LocalBoxFuture;
use pando_fuse::{Mount, MountError, MountOptions};
use pando_local_cluster::{LocalCluster, Options};
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::DEADLINE;
use rustix::mount::{UnmountFlags, unmount};
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// A cluster with mounts. The cluster is in memory.
struct World {
    cluster: LocalCluster,
    mounts: Vec<(Mount, TempDir)>,
    /// The directory of the disk cache that all mounts share if `PANDO_TEST_DISK_CACHE` is 1.
    _cache: TempDir,
}

impl World {
    /// Starts a cluster with this number of ranks, and mounts it several times. Returns `None` if this machine has no
    /// FUSE, and prints a message that the test runner shows.
    async fn start(ranks: u32, mounts: usize) -> Option<Self> {
        Self::mount(LocalCluster::start(cluster_options(ranks)).await.expect("a cluster"), mounts).await
    }

    async fn mount(cluster: LocalCluster, mounts: usize) -> Option<Self> {
        let cache = tempfile::tempdir().unwrap();
        let cache_dir =
            std::env::var("PANDO_TEST_DISK_CACHE").is_ok_and(|it| it == "1").then(|| cache.path().join("cache"));
        let helper = Some(crate::pando_program().into());
        let options = MountOptions { credential: cluster.credential(), cache_dir, helper, ..MountOptions::default() };
        let mut world = Self { cluster, mounts: Vec::new(), _cache: cache };
        for _ in 0..mounts {
            let dir = tempfile::tempdir().unwrap();
            let mons = world.cluster.mon_addresses().join(",");
            match Mount::start(&mons, Path::new("/"), dir.path(), &options).await {
                Ok(mount) => world.mounts.push((mount, dir)),
                Err(error @ (MountError::NoFuse | MountError::NotPermitted(_))) => {
                    pando_test_support::skip(format_args!("FUSE ({error})"));
                    world.end().await;
                    return None;
                }
                Err(error) => panic!("{error}"),
            }
        }
        Some(world)
    }

    /// Runs code that uses the mounts through system calls. These block, so they have threads of their own.
    async fn run<T: Send + 'static>(&self, code: impl FnOnce(Vec<PathBuf>) -> T + Send + 'static) -> T {
        let dirs = self.mounts.iter().map(|(_, dir)| dir.path().to_owned()).collect();
        self.wait(tokio::task::spawn_blocking(move || code(dirs))).await
    }

    /// Waits for code that uses the mounts. If the code fails or takes too long, the mounts are aborted before the test
    /// fails. A process cannot end while one of its threads waits for a mount that the same process serves.
    async fn wait<T>(&self, running: JoinHandle<T>) -> T {
        let outcome = tokio::time::timeout(DEADLINE, running).await;
        if !matches!(outcome, Ok(Ok(_))) {
            for (_, dir) in &self.mounts {
                unmount(dir.path(), UnmountFlags::FORCE | UnmountFlags::DETACH).unwrap();
            }
        }
        outcome.unwrap_or_else(|_| panic!("the test takes longer than {DEADLINE:?}")).expect("the test passes")
    }

    async fn end(self) {
        for (mount, dir) in self.mounts {
            mount.unmount().await.unwrap();
            assert!(std::fs::read_dir(dir.path()).unwrap().next().is_none(), "the mount point is empty again");
        }
        self.cluster.shutdown().await;
    }
}

fn cluster_options(ranks: u32) -> Options {
    Options { osds: 1, replicas: 1, mds: ranks, mon_port: reserve_port(), ..Options::default() }.memory()
}

/// Runs code that uses two mounts of one secured cluster.
fn with_two_mounts(code: impl FnOnce(PathBuf, PathBuf) + Send + 'static) {
    run_on_two_mounts(Box::new(code));
}

/// The part of [`with_two_mounts`] that is compiled only once.
fn run_on_two_mounts(code: Box<dyn FnOnce(PathBuf, PathBuf) + Send>) {
    run(async {
        let cluster = LocalCluster::start_secured(cluster_options(1)).await.expect("a cluster");
        let Some(world) = World::mount(cluster, 2).await else { return };
        world.run(|dirs| code(dirs[0].clone(), dirs[1].clone())).await;
        world.end().await;
    });
}

/// Runs a test on a runtime of two threads: the mounts of a test must be served while other tasks wait.
fn run(test: impl Future<Output = ()>) {
    run_boxed(Box::pin(test));
}

/// The part of [`run`] that is compiled only once.
fn run_boxed(test: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(test);
}
