//! Snapshots, clones, quotas, the trash and ACLs in the data directory of commit 5e152c7b, as its `make.sh` left them.

use pando_client::{Client, Errno, RestoreOptions};
use pando_local_cluster::LocalCluster;
use pando_test_support::wait::{DEADLINE, wait_until_async};

use super::tree::describe_tree;

const BASE: &str = "/tree/project/base";

/// Returns the lines of a manifest without some of their fields.
pub fn without(fields: &[&str], manifest: &str) -> Vec<String> {
    let is_kept = |word: &&str| !fields.iter().any(|field| word.starts_with(field));
    manifest.lines().map(|line| Vec::from_iter(line.split(' ').filter(is_kept)).join(" ")).collect()
}

/// Compares the snapshots and the clones with their manifest. An entry of a clone gets its number at the first look.
pub async fn check_shared_files(client: &Client) {
    let mut found = String::new();
    for root in [format!("{BASE}/.snapshots/v1"), format!("{BASE}/.snapshots/v2"), "/clones".to_owned()] {
        found += &describe_tree(client, &root).await.unwrap();
    }
    assert_eq!(without(&["ino="], &found), without(&["ino="], include_str!("../../../data/5e152c7b/shared.txt")));
    let names = client.snapshots(BASE).await.unwrap().snapshots.into_iter().map(|snapshot| snapshot.name);
    assert_eq!(Vec::from_iter(names), ["v1", "v2"]);
    let schedule = client.snapshots("/tree/team").await.unwrap().schedule.unwrap();
    assert_eq!(schedule.every.as_secs(), 30 * 24 * 3600);
}

/// Checks that the quotas hold, and that the totals are those of the files.
pub async fn check_quotas(client: &Client) {
    let limits = client.quotas_of("/tree/team/scratch").await.unwrap();
    let limits = Vec::from_iter(limits.iter().map(|quota| (quota.max_bytes, quota.max_files)));
    assert_eq!(limits, [(None, Some(3)), (Some(100 << 20), Some(1000))]);
    assert_eq!(client.write("/tree/team/scratch/d", "").await.unwrap_err().errno(), Errno::EDQUOT);
    wait_until_async("the totals are those of the files", async || {
        let usage = client.usage("/tree/team").await.unwrap().unwrap();
        (usage.bytes, usage.files, usage.is_complete) == (920_408, 9, true)
    })
    .await;
}

/// Restores the deleted tree. The copy has other inode numbers, and other times of its last change and its birth.
pub async fn check_trash(client: &Client) {
    // These entries name no process.
    let mut options = RestoreOptions::default();
    options.takes_uncertain = true;
    client.restore("/tree/team/deleted", &options).await.unwrap();
    let found = describe_tree(client, "/tree/team/deleted").await.unwrap();
    let fields = ["ino=", "times="];
    assert_eq!(without(&fields, &found), without(&fields, include_str!("../../../data/5e152c7b/deleted.txt")));
}

/// Checks that the ACL lets one user in, and that new files inherit the default ACL.
pub async fn check_acls(cluster: &LocalCluster, client: &Client) {
    let builder = Client::builder(cluster.mon_addresses())
        .root_user()
        .credential(cluster.credential().unwrap())
        .deadline(DEADLINE);
    let as_user = async |uid| builder.clone().user(uid, uid, []).connect().await.unwrap();
    as_user(1000).await.write("/tree/with-acl/new", "text").await.unwrap();
    assert!(client.metadata("/tree/with-acl/new").await.unwrap().has_acl());
    assert_eq!(as_user(1002).await.read("/tree/with-acl/file").await.unwrap_err().errno(), Errno::EACCES);
}
