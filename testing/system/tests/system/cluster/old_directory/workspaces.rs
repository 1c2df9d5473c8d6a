//! Locks, clones, a rollback and a promoted base in the data directory of commit 40230585, as its `make.sh` left them.

use std::time::{Duration, UNIX_EPOCH};

use pando_client::{Client, CloneEnd, CloneLifetime, Errno};
use pando_test_support::wait::wait_until_async;

use super::protection::without;
use super::tree::describe_tree;

const BASE: &str = "/tree/project/base";
const PROMOTED: &str = "/ci/base";
const ROLLED_BACK: &str = "/rolled-back";
/// The start of the year 2100, since 1970.
const FAR_FUTURE: Duration = Duration::from_secs(4_102_444_800);

/// Compares the snapshots, the clones, and the trees after a rollback and after promotions with their manifest. An entry
/// of a clone gets its number at the first look.
pub async fn check_shared_files(client: &Client) {
    let mut roots = Vec::new();
    for dir in [BASE, ROLLED_BACK, PROMOTED] {
        for snapshot in client.snapshots(dir).await.unwrap().snapshots {
            roots.push(format!("{dir}/.snapshots/{}", snapshot.name));
        }
    }
    roots.extend(["/clones", ROLLED_BACK, PROMOTED].map(str::to_owned));
    let mut found = String::new();
    for root in roots {
        found += &describe_tree(client, &root).await.unwrap();
    }
    assert_eq!(without(&["ino="], &found), without(&["ino="], include_str!("../../../data/40230585/shared.txt")));
}

/// Checks that the locks and the limits for snapshots hold.
pub async fn check_locks_and_limits(client: &Client) {
    assert_eq!(client.remove_snapshot(BASE, "v1").await.unwrap_err().errno(), Errno::EPERM);
    client.remove_snapshot(BASE, "v2").await.unwrap();
    assert_eq!(client.schedule_snapshots("/tree/team", None).await.unwrap_err().errno(), Errno::EPERM);
    let quota = client.quotas_of("/tree/team").await.unwrap().remove(0);
    let limits = [quota.max_snapshots, quota.max_snapshot_bytes, quota.max_unnamed_bytes];
    assert_eq!(limits, [Some(20), Some(50 << 20), Some(10 << 20)]);
}

/// Checks the sources, the ends and the own bytes of the clones. Then lets one of them expire.
pub async fn check_clones(client: &Client) {
    let mut clones = client.clones("/clones").await.unwrap();
    clones.sort_by(|one, other| one.path.cmp(&other.path));
    let [untouched, with_end, written] = &clones[..] else { panic!("{clones:?}") };
    for clone in &clones {
        assert_eq!(clone.source, Some(format!("{BASE}/.snapshots/v1").into()));
    }
    assert_eq!([untouched.end, written.end], [CloneEnd::Never; 2]);
    assert!(matches!(with_end.end, CloneEnd::At(time) if time > UNIX_EPOCH + FAR_FUTURE), "{with_end:?}");
    assert_eq!(client.own_bytes(&untouched.path).await.unwrap(), 0);
    assert_eq!(client.own_bytes(&written.path).await.unwrap(), 300_009);

    client.set_clone_lifetime(&with_end.path, Some(CloneLifetime::For(Duration::from_secs(1)))).await.unwrap();
    wait_until_async("the clone is removed", async || !client.try_exists(&with_end.path).await.unwrap()).await;
}

/// Promotes a fourth generation, which keeps the files of the first three, and undoes the rollback.
pub async fn promote_and_roll_back(client: &Client) {
    let first = client.read(format!("{PROMOTED}/sub/large-1")).await.unwrap();
    let since = client.snapshot_for_promotion(PROMOTED).await.unwrap();
    client.clone_tree(since.path_in(PROMOTED), "/ci/job").await.unwrap();
    client.append("/ci/job/log", "4\n").await.unwrap();
    client.promote("/ci/job", PROMOTED, &since).await.unwrap();
    assert_eq!(client.read(format!("{PROMOTED}/log")).await.unwrap(), "1\n2\n3\n4\n");
    assert!(client.read(format!("{PROMOTED}/sub/large-1")).await.unwrap() == first);

    let before = client.snapshots(ROLLED_BACK).await.unwrap().snapshots.pop().unwrap();
    assert!(before.name.starts_with("before-rollback-"), "{before:?}");
    client.roll_back(ROLLED_BACK, &before.name).await.unwrap();
    assert_eq!(client.read(format!("{ROLLED_BACK}/mistake")).await.unwrap().len(), 100);
    assert!(!client.try_exists(format!("{ROLLED_BACK}/sub")).await.unwrap());
}
