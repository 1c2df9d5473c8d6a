//! Small files on several small disks (R82, R83).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use futures_util::future::join_all;
use pando_client::Client;
use pando_proto::Errno;
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::{DEADLINE, wait_until, within};
use tokio::runtime::Runtime;

use crate::cli::mount::{Mounted, can_mount};
use crate::cli::site::{Site, noise};

const FILE_BYTES: usize = 50_000;
/// Files that fill a single disk of 96 MiB. The engine needs the other half of so small a disk.
const FILES_PER_DISK: usize = 750;
/// Files that are written or read at once.
const ROUND: usize = 16;

struct Disks {
    site: Site,
    disks: Vec<SmallDisk>,
    runtime: Runtime,
}

impl Disks {
    /// Starts a cluster with one copy, and with an OSD for each of the first `started` disks.
    fn start(sizes_mib: &[u64], started: usize) -> Option<Self> {
        let disks = sizes_mib.iter().map(|mib| SmallDisk::mount(*mib)).collect::<Option<Vec<_>>>()?;
        let site = Site::start(&format!("--replicas 1 --expected-osds {started} --metadata-pgs 4 --data-pgs 4"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut cluster = Self { site, disks, runtime };
        (0..started).for_each(|number| cluster.start_osd(number));
        cluster.site.settle();
        Some(cluster)
    }

    fn start_osd(&mut self, number: usize) {
        let name = format!("osd-{number}");
        self.site.run(&name, &self.site.osd(&name, &self.disks[number].path().join("osd")));
    }

    fn with_client<T>(&self, work: impl AsyncFnOnce(&Client) -> T) -> T {
        self.runtime.block_on(async {
            let client = Client::builder(self.site.mons.clone()).deadline(DEADLINE).connect().await.unwrap();
            let result = work(&client).await;
            client.close().await.unwrap();
            result
        })
    }

    /// Writes files into the root, from number `first` on until ENOSPC. Returns the number up to which all exist.
    fn fill(&self, first: usize) -> usize {
        self.with_client(async |client| {
            let mut count = first;
            loop {
                let write = |number| async move { client.write(format!("/{number}"), noise(number, FILE_BYTES)).await };
                let outcomes = within(join_all((count..count + ROUND).map(write))).await;
                if let Some(error) = outcomes.into_iter().find_map(Result::err) {
                    assert_eq!(error.errno(), Errno::ENOSPC, "{error}");
                    return count;
                }
                count += ROUND;
            }
        })
    }

    /// Reads all files through a new rank, and checks the records.
    fn check(&mut self, count: usize, path: impl Fn(usize) -> String) {
        self.site.start_rank();
        self.with_client(async |client| {
            for first in (0..count).step_by(ROUND) {
                let read =
                    async |number| assert!(client.read(path(number)).await.unwrap() == noise(number, FILE_BYTES));
                within(join_all((first..count.min(first + ROUND)).map(read))).await;
            }
        });
        self.site.text("fsck");
    }

    /// Returns the bytes that each OSD takes until it is full.
    fn writable_bytes(&self) -> Vec<u64> {
        self.site.list("osd ls").iter().map(|osd| osd["writable_bytes"].as_u64().unwrap()).collect()
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r82_one_flat_directory_fills_unequal_disks() {
    let Some(mut cluster) = Disks::start(&[96, 96, 192], 3) else { return };
    let count = cluster.fill(0);
    assert!(count >= 4 * FILES_PER_DISK * 85 / 100, "{count} files, with {:?} bytes left", cluster.writable_bytes());
    cluster.check(count, |number| format!("/{number}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r82_a_mount_fills_all_disks_with_one_deep_tree() {
    let Some(mut cluster) = can_mount().then(|| Disks::start(&[96, 96, 96], 3)).flatten() else { return };
    let promised = 3 * FILES_PER_DISK * 85 / 100;
    let path = |number: usize| format!("/a/b/c/{}/{number}", number / 100);
    let mount = Mounted::at(&cluster.site.mons, "rw");
    let write = |file: &Path, number| -> io::Result<()> {
        fs::create_dir_all(file.parent().unwrap())?;
        File::create(file)?.write_all(&noise(number, FILE_BYTES))
    };
    for number in 0..promised {
        let written = write(&mount.dir.join(&path(number)[1..]), number);
        written.unwrap_or_else(|error| panic!("file {number} of {promised}: {error}"));
    }
    File::open(&mount.dir).unwrap().sync_all().unwrap();
    drop(mount);
    cluster.check(promised, path);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r83_a_full_disk_gives_its_small_files_to_new_disks() {
    let Some(mut cluster) = Disks::start(&[96, 96, 96], 1) else { return };
    let count = cluster.fill(0);
    (1..3).for_each(|number| cluster.start_osd(number));
    wait_until("the disks are about equally full", || {
        let writable = cluster.writable_bytes();
        writable.iter().min().unwrap() * 2 > *writable.iter().max().unwrap()
    });
    let all = cluster.fill(count);
    assert!(all >= count * 5 / 2, "one disk took {count} files, and three take {all}");
    cluster.check(all, |number| format!("/{number}"));
}
