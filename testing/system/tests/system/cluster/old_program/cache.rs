//! Calls of `Cache` at commit 2d855d9, as a file server makes them.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use pando_client::{
    AttributeChanges, Cache, CacheOptions, Caller, Client, Covered, FileKind, FileLock, LockKind, OuterCache,
    RenameMode, Result, XattrMode,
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
