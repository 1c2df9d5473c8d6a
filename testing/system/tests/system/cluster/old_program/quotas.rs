//! Calls for quotas and usage.

use std::ffi::OsString;
use std::path::Path;

use pando_client::{Client, KeptSnapshot, QuotaChange, QuotaUsage, Result, SnapshotUsage, SubtreeId, Usage};
use pando_test_support::wait::wait_until_async;

pub async fn use_quotas(client: &Client) -> Result<()> {
    client.set_quota("/d", QuotaChange::default().bytes(1_000_000u64).files(100u64)).await?;
    client.track_usage("/d", true).await?;
    wait_until_async("the files are counted", async || {
        client
            .usage("/d")
            .await
            .unwrap()
            .is_some_and(|Usage { bytes, files, is_complete, .. }| (bytes, files, is_complete) == (8u64, 2u64, true))
    })
    .await;
    let children: Vec<(OsString, Usage)> = client.usage_of_children("/d").await?;
    assert_eq!(children[0].0, "sub");
    let QuotaUsage { subtree, path, max_bytes, max_files, usage, .. } = client.quotas_of("/d/a").await?.remove(0);
    assert_eq!((path.as_path(), max_bytes, max_files), (Path::new("/d"), Some(1_000_000u64), Some(100u64)));
    assert_eq!((usage.inodes(), usage.directories), (3u64, 2u64));
    assert_eq!(client.path_of_subtree(subtree).await?, path);
    assert_eq!(client.quotas().await?.len(), 1);
    Ok(())
}

pub async fn use_limits(client: &Client) -> Result<()> {
    let split: SubtreeId = client.split_subtree("/e").await?;
    client
        .set_quota("/e", QuotaChange::default().snapshots(9u64).snapshot_bytes(1000u64).unnamed_bytes(2000u64))
        .await?;
    let QuotaUsage { subtree, max_snapshots, max_snapshot_bytes, max_unnamed_bytes, snapshots, usage, .. } =
        client.quotas_of("/e").await?.remove(0);
    assert_eq!([max_snapshots, max_snapshot_bytes, max_unnamed_bytes], [Some(9u64), Some(1000), Some(2000)]);
    assert_eq!((subtree, &snapshots), (split, &client.snapshot_usage("/e").await?));
    let Usage { unnamed_bytes, shared_bytes, unfilled_inodes, .. } = usage;
    let _: [u64; 3] = [unnamed_bytes, shared_bytes, unfilled_inodes];
    let SnapshotUsage { count, held_bytes, kept, .. } = snapshots;
    assert_eq!((count, held_bytes, kept), (0u64, 0u64, Vec::<KeptSnapshot>::new()));
    client.set_quota("/e", QuotaChange::removal()).await?;
    assert_eq!(client.quotas_of("/e").await?, []);
    Ok(())
}
