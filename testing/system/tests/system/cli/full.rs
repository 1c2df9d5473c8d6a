//! A cluster whose disk is filled by programs that keep trying after ENOSPC (I9, R7).

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use pando_client::Client;
use pando_proto::Errno;
use pando_proto::ids::ROOT_SUBTREE;
use pando_test_support::disk::SmallDisk;
use pando_test_support::noise;
use pando_test_support::wait::{DEADLINE, wait_until};
use tokio::runtime::Runtime;

use crate::cli::mount::Mounted;
use crate::cli::mount_scripts::run_script;
use crate::cli::{Up, up_command};

/// The disk counts as full when writes have failed, and have added less than so many bytes, for so long.
const FULL_BYTES: u64 = 1 << 20;
const FULL_TIME: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Times that the rank may open the subtree again while the disk fills. Each burst of writes may cause that once.
const MAX_REOPENINGS: u64 = 8;
/// Empty, inline and with objects.
const MIXED_SIZES: &[usize] = &[0, 30_000, 500, 30_000, 300_000];
const INLINE_SIZES: &[usize] = &[30_000];

/// The way of a writer into the file system.
#[derive(Clone)]
enum Access {
    Sdk(Arc<Runtime>, Client),
    Mount(PathBuf),
}

impl Access {
    /// Writes a file. Returns false after ENOSPC.
    fn write(&self, path: &str, content: &[u8]) -> bool {
        match self {
            Self::Sdk(runtime, client) => match runtime.block_on(client.write(path, content)) {
                Err(error) if error.errno() == Errno::ENOSPC => false,
                outcome => outcome.map(|()| true).unwrap_or_else(|error| panic!("{path}: {error}")),
            },
            Self::Mount(dir) => match fs::write(dir.join(&path[1..]), content) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => false,
                outcome => outcome.map(|()| true).unwrap_or_else(|error| panic!("{path}: {error}")),
            },
        }
    }
}

/// Returns the content of a file, which cannot be compressed.
fn content(writer: usize, number: usize, sizes: &[usize]) -> Vec<u8> {
    noise(writer << 32 | number, sizes[number % sizes.len()])
}

fn path(writer: usize, number: usize) -> String {
    format!("/{writer}/{number}")
}

/// Results of all writers.
#[derive(Default)]
struct Progress {
    /// Writer and number of each file that was written.
    files: Mutex<BTreeSet<(usize, usize)>>,
    written_bytes: AtomicU64,
    refusals: AtomicU64,
    is_stopping: AtomicBool,
}

/// Threads that write new files, and overwrite one file, until they are stopped.
struct Writers {
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts one writer for each access. Their files have numbers from `first` on.
    fn start(accesses: &[Access], sizes: &'static [usize], first: usize) -> Self {
        let progress = Arc::<Progress>::default();
        let spawn = |(writer, access): (usize, &Access)| {
            let access = access.clone();
            let progress = Arc::clone(&progress);
            std::thread::spawn(move || write_files(&access, writer, first, sizes, &progress))
        };
        let threads = accesses.iter().enumerate().map(spawn).collect();
        Self { progress, threads }
    }

    fn written_bytes(&self) -> u64 {
        assert!(!self.threads.iter().any(JoinHandle::is_finished), "a writer has failed");
        self.progress.written_bytes.load(Ordering::Relaxed)
    }

    fn wait_until_full(&self) {
        wait_until("the disk is full", || {
            let bytes_before = self.written_bytes();
            let refusals_before = self.progress.refusals.load(Ordering::Relaxed);
            std::thread::sleep(FULL_TIME);
            self.written_bytes() < bytes_before + FULL_BYTES
                && self.progress.refusals.load(Ordering::Relaxed) > refusals_before
        });
    }

    /// Ends the writers, and returns their files.
    fn stop(self) -> BTreeSet<(usize, usize)> {
        self.progress.is_stopping.store(true, Ordering::Relaxed);
        wait_until("the writers have ended", || self.threads.iter().all(JoinHandle::is_finished));
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        std::mem::take(&mut self.progress.files.lock().unwrap())
    }
}

fn write_files(access: &Access, writer: usize, mut number: usize, sizes: &[usize], progress: &Progress) {
    while !progress.is_stopping.load(Ordering::Relaxed) {
        let content = content(writer, number, sizes);
        if number.is_multiple_of(7) {
            access.write(&format!("/{writer}/overwritten"), &content);
        }
        if access.write(&path(writer, number), &content) {
            progress.files.lock().unwrap().insert((writer, number));
            progress.written_bytes.fetch_add(content.len() as u64, Ordering::Relaxed);
            number += 1;
        } else {
            progress.refusals.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

/// `pando up` with its clients.
struct Cluster {
    // The mounts end before the cluster.
    mounts: Vec<Mounted>,
    up: Up,
    client: Client,
    accesses: Vec<Access>,
}

/// A cluster and its writers.
struct Setup {
    disk_mib: u64,
    flags: &'static [&'static str],
    sizes: &'static [usize],
    mounts: usize,
    sdk_writers: usize,
}

impl Setup {
    fn start(&self, data: &Path, runtime: &Arc<Runtime>) -> Cluster {
        // The tests count the epochs of the root subtree, which splits would raise.
        let mut command = up_command(data, &[self.flags, &["--mds", "1"]].concat());
        command.env("RUST_LOG", "error");
        let up = Up::run(command);
        let client = runtime.block_on(Client::builder(up.mons.clone()).deadline(DEADLINE).connect()).unwrap();
        let mounts: Vec<_> = (0..self.mounts).map(|_| Mounted::at(&up.mons, "rw")).collect();
        let mut accesses = vec![Access::Sdk(Arc::clone(runtime), client.clone()); self.sdk_writers];
        accesses.extend(mounts.iter().map(|mount| Access::Mount(mount.dir.clone())));
        Cluster { mounts, up, client, accesses }
    }

    /// Fills the disk, and kills the cluster. Then half of the files are deleted while the writers keep trying.
    fn fill_restart_and_delete(&self) {
        let Some(disk) = SmallDisk::mount(self.disk_mib) else { return };
        let runtime = Arc::new(Runtime::new().unwrap());
        let data = disk.path().join("data");
        let cluster = self.start(&data, &runtime);
        for writer in 0..cluster.accesses.len() {
            runtime.block_on(cluster.client.create_dir(format!("/{writer}"))).unwrap();
        }
        let epoch = || cluster.client.map().subtrees[&ROOT_SUBTREE].epoch.0;
        let first_epoch = epoch();
        let writers = Writers::start(&cluster.accesses, self.sizes, 0);
        writers.wait_until_full();
        let filled_bytes = writers.written_bytes();
        assert!(filled_bytes > (self.disk_mib << 20) / 16, "only {filled_bytes} bytes fit");
        let reopenings = epoch() - first_epoch;
        assert!(reopenings <= MAX_REOPENINGS, "R7: the subtree was opened {reopenings} times");
        let mut files = writers.stop();
        for mount in &cluster.mounts {
            let synced = fs::File::open(&mount.dir).unwrap().sync_all().map_err(|error| error.kind());
            assert!(matches!(synced, Ok(()) | Err(io::ErrorKind::StorageFull)), "R42: changes were lost: {synced:?}");
        }
        // A mount may lose what its program has not synced.
        files.retain(|(writer, _)| *writer < self.sdk_writers);

        let Cluster { mounts, mut up, .. } = cluster;
        up.process.kill();
        drop(mounts);
        let cluster = self.start(&data, &runtime);
        let writers = Writers::start(&cluster.accesses, self.sizes, 1 << 20);
        writers.wait_until_full();
        let refilled_bytes = writers.written_bytes();
        let deleted_bytes = runtime.block_on(self.delete_half(&cluster, &mut files));
        assert!(deleted_bytes > filled_bytes / 4, "{deleted_bytes} of {filled_bytes} bytes were deleted");
        wait_until("the space is free again", || writers.written_bytes() > refilled_bytes + deleted_bytes / 4);
        writers.stop();
        for (writer, number) in files {
            let found = runtime.block_on(cluster.client.read(path(writer, number))).unwrap();
            assert!(found == content(writer, number, self.sizes), "I1: {}", path(writer, number));
        }
    }

    /// Lists each directory, and deletes each second file of the first round. Returns the deleted bytes.
    async fn delete_half(&self, cluster: &Cluster, files: &mut BTreeSet<(usize, usize)>) -> u64 {
        let mut deleted_bytes = 0;
        for (writer, access) in cluster.accesses.iter().enumerate() {
            let mut listing = cluster.client.read_dir(format!("/{writer}")).await.unwrap();
            let mut numbers: Vec<usize> = Vec::new();
            while let Some(entry) = listing.next_entry().await.unwrap() {
                numbers.extend(entry.file_name().to_str().and_then(|name| name.parse::<usize>().ok()));
            }
            for number in numbers.into_iter().filter(|number| number.is_multiple_of(2) && *number < 1 << 20) {
                let path = path(writer, number);
                deleted_bytes += cluster.client.metadata(&path).await.unwrap().len();
                match access {
                    Access::Sdk(..) => cluster.client.remove_file(&path).await.unwrap(),
                    Access::Mount(dir) => fs::remove_file(dir.join(&path[1..])).unwrap(),
                }
                files.remove(&(writer, number));
            }
        }
        deleted_bytes
    }
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_a_disk_that_mounts_fill_with_small_files_recovers() {
    if crate::cli::mount::can_mount() {
        let flags = &["--osds", "1"];
        Setup { disk_mib: 100, flags, sizes: INLINE_SIZES, mounts: 4, sdk_writers: 2 }.fill_restart_and_delete();
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_three_replicas_on_one_full_disk_recover() {
    let flags = &["--osds", "3", "--replicas", "3"];
    Setup { disk_mib: 200, flags, sizes: MIXED_SIZES, mounts: 0, sdk_writers: 16 }.fill_restart_and_delete();
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_a_full_disk_of_the_file_engine_recovers() {
    let flags = &["--osds", "1", "--engine", "file"];
    Setup { disk_mib: 64, flags, sizes: MIXED_SIZES, mounts: 0, sdk_writers: 16 }.fill_restart_and_delete();
}

#[test]
fn a_file_system_without_a_size_is_refused_at_the_start() {
    run_script(
        "mkdir ram; mount -t ramfs none ram; says 'reports no size' timeout 20 pando up --data ram/data --mon-port $port",
    );
}
