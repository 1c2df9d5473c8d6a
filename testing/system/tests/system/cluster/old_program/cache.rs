//! Calls of `Cache`, as a file server makes them.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use pando_client::{
    AttributeChanges, Cache, CacheContents, CacheOptions, CachedFile, Caller, Client, ClientBuilder, Covered, Errno,
    FileKind, FileLock, Inode, Loan, LockKind, Metadata, OuterCache, QuotaUsage, ReconnectingCache, RenameMode, Result,
    SnapshotPath, XattrMode,
};

/// Outer cache that keeps nothing.
struct NoOuterCache;

impl OuterCache for NoOuterCache {
    fn invalidate(self: Arc<Self>, _dirs: Vec<u64>, _inodes: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }
}

pub async fn use_cache(client: Client) -> Result<()> {
    let root = client.metadata("/").await?.ino();
    let options = CacheOptions { bytes: 16 << 20, writes_back: true };
    let cache = Cache::start(client, options, Some(Arc::new(NoOuterCache))).await?;
    let caller = || Caller { uid: 0, gid: 0, ..Caller::default() };
    let dir = cache.inode(root, caller());
    let Covered { value: made, coverage: _ } = dir.create_node(b"node", FileKind::Directory, 0o755, 0).await?;
    assert_eq!(dir.find(b"node").await?.value.map(|found| found.ino()), Some(made.ino()));
    dir.remove_dir(b"node").await?;
    let link = dir.create_symlink(b"soft", b"target").await?.value.ino();
    assert_eq!(cache.inode(link, caller()).read_link().await?, "target");

    let (file, created) = dir.create(b"cached", 0o644).await?;
    file.write(Some(0), Bytes::from("ab")).await?;
    file.write(None, Bytes::from("c")).await?;
    file.sync().await?;
    file.check_losses()?;
    assert!(!file.has_lost_locks());
    let inode = file.inode();
    inode.set_attributes(AttributeChanges { size: Some(2), ..AttributeChanges::default() }, true).await?;
    assert_eq!(inode.metadata().await?.value.len(), 2);
    assert_eq!(inode.open(false, 4).await?.read_at(0, 10).await?, "ab");
    assert_eq!(file.uncached().await?.ino(), created.value.ino());
    assert_eq!(file.reopen(file.cache()).await?.read_at(1, 10).await?, "b");
    inode.set_xattr(b"user.a", b"1", XattrMode::Set).await?;
    assert_eq!((inode.get_xattr(b"user.a").await?, inode.list_xattr().await?), ("1".into(), vec!["user.a".into()]));
    inode.remove_xattr(b"user.a").await?;
    let lock = FileLock { owner: 1, kind: LockKind::Write.into(), start: 0, end: 9, ..FileLock::default() };
    assert_eq!(inode.lock(lock, true).await?, None);

    dir.create_link(b"hard", created.value.ino()).await?;
    dir.rename(b"hard", root, b"moved", RenameMode::NoReplace).await?;
    dir.remove_file(b"cached").await?;
    let (entries, _is_last): (_, bool) = dir.read_dir(b"").await?;
    assert!(entries.iter().any(|entry| entry.name() == b"moved"));
    assert!(!cache.still_covers(None));
    cache.sync().await?;
    assert_eq!(cache.client().read("/moved").await?, "ab");
    drop(file);
    cache.close().await
}

#[expect(dead_code, reason = "the call needs a session that has ended")]
async fn use_ended_cache(new: &Cache, ended: &Cache) {
    new.inherit_losses(ended).await;
}

pub async fn use_cached_answers(client: Client) -> Result<()> {
    let root = client.metadata("/").await?.ino();
    let cache = Cache::start(client, CacheOptions::default(), None).await?;
    let dir = cache.inode(root, Caller::default());
    let (file, created) = dir.create(b"file", 0o600).await?;
    let ino = created.value.ino();
    file.write(Some(0), Bytes::from("text")).await?;
    let () = file.order_later_changes();
    let () = cache.flush().await;

    // These two calls answer only under a lease, which can end at any time on a busy machine.
    let content: Option<Bytes> = file.cached_content();
    assert!(content.is_none_or(|content| content == "text"));
    let listed: Option<Covered<Metadata>> = dir.find_listed(b"file", ino);
    assert!(listed.is_none_or(|listed| listed.value.len() == 4));
    assert!(dir.find_listed(b"other", ino).is_none());
    let CacheContents { inode_bytes, name_bytes, body_bytes, dirty_bytes, leases, .. } = cache.contents();
    let _: [u64; 4] = [inode_bytes, name_bytes, body_bytes, leases];
    assert_eq!(dirty_bytes, 0u64);

    let metadata: Metadata = file.uncached().await?.metadata().await?;
    assert_eq!(file.last_uncached_metadata().map(|last| last.ino()), Some(metadata.ino()));
    file.inode().access(4u32).await?;
    let stranger = Caller { uid: 7, gid: 7, ..Caller::default() };
    assert_eq!(cache.inode(ino, stranger).access(4).await.unwrap_err().errno(), Errno::EACCES);
    let lock = FileLock { owner: 1, kind: LockKind::Write.into(), start: 0, end: 9, ..FileLock::default() };
    file.inode().announce_close(lock).await?;
    drop(file);
    cache.close().await
}

#[expect(dead_code, reason = "the tests of mounts run these calls")]
async fn use_reconnecting_cache(
    client: Client,
    builder: ClientBuilder,
    outer: Option<Arc<dyn OuterCache>>,
) -> Result<()> {
    let builder = builder.mounted_path("/d").cache_dir("cache", Some(1u64 << 30));
    let reconnecting = ReconnectingCache::start(client, builder, CacheOptions::default(), outer).await?;
    let _: Cache = reconnecting.last_cache();
    let cache: Cache = reconnecting.cache().await;
    let dir: Inode<'_> = cache.inode(1u64, Default::default()).with_umask(0o22u32);
    let _: Vec<QuotaUsage> = dir.quotas().await?;
    let _: Option<(Metadata, SnapshotPath)> = dir.snapshots().await?;
    let (mut file, _): (CachedFile, Metadata) = dir.create_unnamed(0o600u32, true).await?;
    let () = file.mark_running().await;
    let _: (bool, Option<u64>) = (file.has_lost_content(), file.exclusive_len());
    let _: Option<FileLock> = file.lock(FileLock::default(), true).await?;
    let loan: Loan = file.inode().lend().await?;
    file.inode().borrow(&loan, 0..loan.size()).await?;
    reconnecting.close().await
}
