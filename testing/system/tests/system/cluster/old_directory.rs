//! Start of today's cluster on a data directory of an earlier version.

mod protection;
#[expect(dead_code, reason = "the old version called the functions that write the tree")]
mod tree;
mod users;
mod workspaces;

use pando_client::{Client, Rank};
use pando_cluster_map::{FEATURE_LEVEL, OLDEST_LEVEL};
use pando_local_cluster::{LocalCluster, Options};
use pando_test_support::ports::reserve_ports;
use pando_test_support::wait::{DEADLINE, wait_until_async, within};
use tempfile::TempDir;

/// Content that is too large for an inode.
static LARGE: [u8; 300_000] = [7; 300_000];

/// The data directory that a release has left, with the numbers of its daemons.
struct Fixture {
    archive: &'static [u8],
    manifest: &'static str,
    mons: u16,
    osds: u32,
    ranks: u32,
}

macro_rules! fixture {
    ($commit:literal, mons: $mons:literal, osds: $osds:literal, ranks: $ranks:literal) => {
        Fixture {
            archive: include_bytes!(concat!("../../data/", $commit, "/data.tar.zst")),
            manifest: include_str!(concat!("../../data/", $commit, "/manifest.txt")),
            mons: $mons,
            osds: $osds,
            ranks: $ranks,
        }
    };
}

static RELEASE_0_1: Fixture = fixture!("847f3f8", mons: 3, osds: 2, ranks: 1);
static RELEASE_0_2: Fixture = fixture!("2d855d9", mons: 3, osds: 2, ranks: 2);
static RELEASE_0_3: Fixture = fixture!("ffe3315", mons: 3, osds: 2, ranks: 2);
static RELEASE_0_4: Fixture = fixture!("5e152c7b", mons: 3, osds: 2, ranks: 2);
static RELEASE_0_5: Fixture = fixture!("40230585", mons: 1, osds: 3, ranks: 2);
static RELEASE_0_6: Fixture = fixture!("7d2f19a1", mons: 1, osds: 3, ranks: 2);

impl Fixture {
    /// Unpacks the directory. Its mon ports may be in use here, so the mons get others, as a user would do it.
    fn unpack(&self) -> (TempDir, Options) {
        let dir = tempfile::tempdir().unwrap();
        tar::Archive::new(ruzstd::decoding::StreamingDecoder::new(self.archive).unwrap()).unpack(dir.path()).unwrap();
        let options = Options {
            data: Some(dir.path().join("data")),
            mons: self.mons.into(),
            osds: self.osds,
            mds: self.ranks,
            replicas: 2,
            mon_port: reserve_ports(self.mons),
            ..Options::default()
        };
        (dir, options)
    }
}

/// Starts a cluster, runs `body` with a client of the administrator, and stops the cluster.
async fn with_administrator(options: Options, body: impl AsyncFnOnce(&LocalCluster, &Client)) {
    pando_rpc::log_to_stderr("error");
    let test = async {
        let cluster = LocalCluster::start(options).await.expect("the cluster starts");
        let mut builder = Client::builder(cluster.mon_addresses()).root_user().deadline(DEADLINE);
        if let Some(credential) = cluster.credential() {
            builder = builder.credential(credential);
        }
        let client = builder.connect().await.expect("a client connects");
        body(&cluster, &client).await;
        client.close().await.unwrap();
        cluster.shutdown().await;
    };
    within(test).await;
}

/// Starts a cluster on a directory, compares its files with the manifest, and runs `check`. Changes have to survive a
/// restart.
async fn open_and_change(fixture: &Fixture, check: impl AsyncFnOnce(&LocalCluster, &Client)) {
    let (_dir, options) = fixture.unpack();
    let change = async |cluster: &LocalCluster, client: &Client| {
        assert_eq!(tree::describe(client).await.unwrap(), fixture.manifest);
        assert_eq!(
            cluster.admin().admin().status().await.unwrap().voting_mons,
            Vec::from_iter(1..=fixture.mons.into())
        );
        wait_until_async("the feature level has risen", async || client.map().feature_level == FEATURE_LEVEL).await;
        check(cluster, client).await;
        client.write("/tree/project/new", b"new").await.unwrap();
        client.write("/tree/new-in-objects", &LARGE[..]).await.unwrap();
        client.remove_file("/tree/in-objects").await.unwrap();
    };
    with_administrator(options.clone(), change).await;
    let find_changes = async |_: &LocalCluster, client: &Client| {
        assert_eq!(client.read("/tree/project/new").await.unwrap(), &b"new"[..]);
        assert!(client.read("/tree/new-in-objects").await.unwrap() == LARGE[..]);
        assert!(!client.try_exists("/tree/in-objects").await.unwrap());
    };
    with_administrator(options, find_changes).await;
}

/// The mons of that version have no Raft ids, and the OSDs no record of their synced commits (R45, R46). The cluster was
/// killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_directory_of_847f3f8_opens_with_all_files() {
    let check = async |_: &LocalCluster, client: &Client| {
        assert_eq!(client.map().inline_limit(), 4096, "only new clusters begin with a larger limit");
    };
    open_and_change(&RELEASE_0_1, check).await;
}

/// The cluster was killed while its last changes were only in the write-ahead logs of the OSDs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_directory_of_2d855d9_opens_with_all_files_and_settings() {
    let check = async |_: &LocalCluster, client: &Client| {
        assert_eq!(client.inline_limit("/tree/project/src").await.unwrap().bytes, 128 << 10);
        let subtree = client.locate("/tree/project/src").await.unwrap().subtree;
        assert_eq!(client.map().subtrees[&subtree].pin, Some(Rank(1)));
        assert_eq!(client.mon().unwrap().admin().get_setting("down_out_millis").await.unwrap(), "300000");
    };
    open_and_change(&RELEASE_0_2, check).await;
}

/// The cluster is secured, and its objects are in segment files. It was killed while a record and some overwritten pages
/// were only in the write-ahead logs of the OSDs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_directory_of_ffe3315_opens_with_all_files_users_and_rights() {
    let check = async |cluster: &LocalCluster, client: &Client| {
        assert_eq!(client.inline_limit("/tree/project/src").await.unwrap().bytes, 128 << 10);
        let subtree = client.locate("/tree/project/src").await.unwrap().subtree;
        assert_eq!(client.map().subtrees[&subtree].pin, Some(Rank(1)));
        assert_eq!(client.map().subtrees.len(), 4);
        assert_eq!(cluster.admin().admin().get_setting("down_out_millis").await.unwrap(), "300000");
        let sparse = client.open("/tree/sparse").await.unwrap();
        assert_eq!(sparse.seek_data(4 << 20).await.unwrap(), 8 << 20);
        sparse.close().await.unwrap();
        users::check_rights(cluster).await;
        users::check_refusals(cluster).await;
    };
    open_and_change(&RELEASE_0_3, check).await;
}

/// The cluster is secured, and has snapshots, clones, shared copies, a trash, quotas and ACLs. It was killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_directory_of_5e152c7b_opens_with_snapshots_clones_and_trash() {
    let check = async |cluster: &LocalCluster, client: &Client| {
        protection::check_shared_files(client).await;
        protection::check_quotas(client).await;
        protection::check_trash(client).await;
        protection::check_acls(cluster, client).await;
    };
    open_and_change(&RELEASE_0_4, check).await;
}

/// The cluster is secured and compresses, and has an OSD of each kind. It has indexes, locks, a rollback and
/// promotions. It was killed. `cli/old_services.rs` checks its disks, mirrors, buckets and disk cache.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_directory_of_40230585_opens_with_indexes_locks_and_promotions() {
    let check = async |cluster: &LocalCluster, client: &Client| {
        assert_eq!(cluster.admin().admin().get_setting("compression").await.unwrap(), "on");
        workspaces::check_shared_files(client).await;
        workspaces::check_locks_and_limits(client).await;
        workspaces::check_clones(client).await;
        workspaces::promote_and_roll_back(client).await;
    };
    open_and_change(&RELEASE_0_5, check).await;
}

/// The cluster is secured, and has small files in shared pages, clones, and bases of local jobs. It was killed.
/// `cli/old_services/release_0_6.rs` checks its expiry rules, uploads and jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn the_directory_of_7d2f19a1_opens_with_shared_pages_clones_and_bases() {
    let check = async |_: &LocalCluster, client: &Client| {
        let mut found = String::new();
        for root in ["/tree/project/base/.snapshots/v1", "/clones", "/cache", "/ci/main", "/ci/branch"] {
            found += &tree::describe_tree(client, root).await.unwrap();
        }
        // An entry of a clone gets its number at the first look.
        let expected = include_str!("../../data/7d2f19a1/shared.txt");
        assert_eq!(protection::without(&["ino="], &found), protection::without(&["ino="], expected));
    };
    open_and_change(&RELEASE_0_6, check).await;
}

/// The OSD in the directory `lost` stays in the map and never reports its version. Each pool has two copies and needs both
/// for a write, so an OSD with an empty directory takes its place.
///
/// It is the OSD with the lowest id, which leaves its groups first if all leases end together. A group whose last member is
/// lost would wait for `pando osd lost` (R26).
async fn open_without_an_osd(fixture: &Fixture, lost: u32) {
    let (dir, options) = fixture.unpack();
    std::fs::remove_dir_all(dir.path().join(format!("data/osd.{lost}"))).unwrap();
    let check = async |cluster: &LocalCluster, client: &Client| {
        let admin = cluster.admin().admin();
        admin.set_setting("down_out_millis", "1000").await.unwrap();
        assert_eq!(tree::describe(client).await.unwrap(), fixture.manifest);
        client.write("/tree/new-in-objects", &LARGE[..]).await.unwrap();
        let status = admin.status().await.unwrap();
        assert_eq!((status.osds_up, status.osds_total), (fixture.osds, fixture.osds + 1));
        assert_eq!(status.feature_level, OLDEST_LEVEL, "only later levels wait for the OSD");
    };
    with_administrator(options, check).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn r56_the_directory_of_each_release_opens_if_an_osd_never_returns() {
    open_without_an_osd(&RELEASE_0_1, 1).await;
    for fixture in [&RELEASE_0_2, &RELEASE_0_3, &RELEASE_0_4, &RELEASE_0_5, &RELEASE_0_6] {
        open_without_an_osd(fixture, 0).await;
    }
}
