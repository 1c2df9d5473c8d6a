//! Calls for snapshots, clones and rollbacks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use pando_client::{
    Cache, Client, CloneEnd, CloneInfo, CloneLifetime, CloneOptions, Difference, DifferenceKind, DirEntry, Error, File,
    FileKind, KeptSnapshot, Metadata, Promoted, Result, Snapshot, SnapshotCache, SnapshotFile, SnapshotList,
    SnapshotPath, SnapshotSchedule, SnapshotVersion, SnapshotVersions,
};

use super::HOUR;

pub async fn use_snapshots(client: &Client) -> Result<()> {
    let snapshot: Snapshot = client.create_snapshot("/d", "v1").await?;
    let root: PathBuf = snapshot.path_in("/d");
    let Snapshot { name, number, created, expires, is_temporary, held_files, held_bytes, .. } = snapshot;
    let _: (u32, SystemTime, u64, u64) = (number, created, held_files, held_bytes);
    assert_eq!((name, expires, is_temporary), (String::from("v1"), None::<SystemTime>, false));
    assert!(client.create_temporary_snapshot("/d", "short").await?.is_temporary);
    client.remove_snapshot("/d", "short").await?;
    client.write("/d/a", "changed").await?;
    let Difference { path, kind, file_kind, .. } = client.diff(&root, "/d").await?.remove(0);
    assert_eq!((path, kind, file_kind), (PathBuf::from("a"), DifferenceKind::Changed, FileKind::File));
    assert!(DifferenceKind::Removed < DifferenceKind::Added);

    let (found, place): (Metadata, Option<SnapshotPath>) = client.find_with_place(&root).await?;
    let place = place.unwrap();
    assert!(found.is_in_snapshot() && !place.lists_snapshots());
    let (entries, _): (Vec<DirEntry>, bool) = place.read_dir(client, b"").await?;
    assert_eq!(entries.len(), 2);
    let (_, file): (Metadata, SnapshotPath) = place.find(client, b"a").await?.unwrap();
    file.access(client, 4u32).await?;
    assert_eq!(file.metadata(client).await?.len(), 4);
    assert_eq!(file.list_xattr(client).await?, Vec::<Bytes>::new());
    let _: [Result<Bytes>; 2] = [file.get_xattr(client, b"user.a").await, file.read_link(client).await];
    let open: File = file.open(client).await?;
    open.close().await?;

    let _: Metadata = client.clone_tree(&root, "/clone").await?;
    let _: Metadata = client.clone_tree_as_own(&root, "/own").await?;
    client.finish_clone("/clone", || ()).await?;
    assert_eq!(client.read("/clone/a").await?, "text");
    client.schedule_snapshots("/d", Some(SnapshotSchedule::new(HOUR, 2 * HOUR))).await?;
    let SnapshotList { path, snapshots, schedule, .. } = client.snapshots("/d").await?;
    assert_eq!((path, snapshots[0].number), (PathBuf::from("/d"), number));
    assert_eq!(schedule.map(|SnapshotSchedule { every, keep, .. }| (every, keep)), Some((HOUR, 2 * HOUR)));
    assert_eq!(client.all_snapshots().await?.len(), 1);
    client.schedule_snapshots("/d", None).await
}

/// Leaves the snapshot `v1`, and `/e` in its state.
pub async fn use_locks_and_rollbacks(client: &Client) -> Result<()> {
    let root = client.create_snapshot("/e", "v1").await?.path_in("/e");
    client.index_snapshot("/e", "v1").await?;
    client.schedule_snapshots("/e", Some(SnapshotSchedule::new(HOUR, 2 * HOUR))).await?;
    client.lock_schedule("/e").await?;
    client.lock_snapshots("/e", &["v1"]).await?;
    let SnapshotList { snapshots, is_schedule_locked, schedule_failure, .. } = client.snapshots("/e").await?;
    assert_eq!((snapshots[0].is_locked, is_schedule_locked, schedule_failure), (true, true, None::<String>));
    client.unlock_snapshots("/e", &[]).await?;
    client.schedule_snapshots("/e", None).await?;

    client.remove_file("/e/a").await?;
    let (differences, errors): (Vec<Difference>, Vec<Error>) = client.diff_readable(&root, "/e").await?;
    assert_eq!((differences.len(), errors.len()), (1, 0));
    let SnapshotVersions { versions, searched, forbidden, .. } = client.snapshot_versions("/e/a").await?;
    let _: [Vec<PathBuf>; 2] = [searched, forbidden];
    let SnapshotVersion { dir, path, metadata, .. } = versions.into_iter().find(|it| it.snapshot.name == "v1").unwrap();
    assert_eq!((dir, path, metadata.len()), (PathBuf::from("/e"), PathBuf::from("/e/.snapshots/v1/a"), 4));
    let before: Snapshot = client.roll_back("/e", "v1").await?;
    assert!(!client.try_exists(before.path_in("/e").join("a")).await?);
    assert_eq!(client.read("/e/a").await?, "text");
    Ok(())
}

pub async fn use_clones(client: &Client) -> Result<()> {
    let present: Snapshot = client.present_snapshot("/e").await?;
    let options = CloneOptions::default().as_own(false).indexed(true).lifetime(Some(CloneLifetime::For(HOUR)));
    let _: Metadata = client.clone_tree_with(present.path_in("/e"), "/work", options).await?;
    let clones: Vec<CloneInfo> = client.clones("/").await?;
    let CloneInfo { source, created, creator, uid, end, .. } =
        clones.into_iter().find(|clone| clone.path == Path::new("/work")).unwrap();
    assert!(source.is_some_and(|source: PathBuf| source.starts_with("/e")));
    assert_eq!((creator, uid), (None::<String>, 0u32));
    assert!(matches!(end, CloneEnd::At(time) if time > created));
    let end = client.set_clone_lifetime("/work", Some(CloneLifetime::AfterSession(HOUR))).await?;
    assert!(matches!(end, CloneEnd::AfterSession { session, delay } if (session, delay) == (client.id().0, HOUR)));
    assert!(matches!(client.release_clone("/work", HOUR).await?, CloneEnd::At(_)));
    assert_eq!(client.set_clone_lifetime("/work", None).await?, CloneEnd::Never);
    assert_eq!(client.own_bytes("/work").await?, 0u64);
    assert_eq!(client.finish_clone_and_count("/work", || ()).await?, 2u64, "the directory and its file");

    let since: Snapshot = client.snapshot_for_promotion("/e").await?;
    client.clone_tree(since.path_in("/e"), "/job").await?;
    client.write("/job/a", "promoted").await?;
    let () = client.promote("/job", "/e", &since).await?;
    assert_eq!(client.read("/e/a").await?, "promoted");
    Ok(())
}

#[expect(dead_code, reason = "the tests of mounts run these calls")]
async fn use_snapshot_cache(client: &Client, cache: &Cache, dir: &SnapshotPath) -> Result<()> {
    let snapshots: Arc<SnapshotCache> = SnapshotCache::new(cache);
    let () = snapshots.enable(1u64);
    let _: (bool, u64) = (snapshots.is_enabled(), snapshots.bytes());
    let _: [Option<(Metadata, SnapshotPath)>; 2] =
        [snapshots.find(client, dir, b"a").await?, snapshots.find_cached(client, dir, b"a")];
    let _: (Metadata, Option<Metadata>) =
        (snapshots.metadata(client, dir).await?, snapshots.cached_metadata(client, dir));
    let _: [(Vec<DirEntry>, bool); 2] =
        [snapshots.read_dir(client, dir, b"").await?, dir.read_dir_with_metadata(client, b"").await?];
    let file: SnapshotFile = snapshots.open(client, dir).await?;
    let _: (&File, &Client, u64, Bytes) =
        (file.uncached(), file.client(), file.size(), file.read_at(0u64, 1usize).await?);
    let () = snapshots.disable();
    let _: (Metadata, Option<Snapshot>) = (dir.parent(client).await?, dir.snapshot(client).await?);
    let _: [Option<SnapshotPath>; 2] =
        [client.find_in_snapshots(1u64, Some(dir)).await?, dir.find_by_lasting_number(client, 1u64).await?];
    Ok(())
}

#[expect(dead_code, reason = "other tests run these calls")]
fn use_kept_snapshot(kept: KeptSnapshot) {
    let KeptSnapshot { number, created, held_bytes, clone_count, clones, is_needed, .. } = kept;
    let _: (u32, SystemTime, [u64; 2], Vec<PathBuf>, bool) =
        (number, created, [held_bytes, clone_count], clones, is_needed);
}

#[expect(dead_code, reason = "the tests of jobs run this call")]
async fn use_promotion_report(client: &Client, since: &Snapshot) -> Result<u64> {
    let Promoted { split_links, .. } = client.promote_with_report("/job", "/e", since).await?;
    Ok(split_links)
}
