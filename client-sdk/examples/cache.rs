//! Write-back through a `Cache`, and a file lock between two sessions. `docs/sdk.md` explains the steps.
//!
//! Usage: `cache [MONS]`. Without the argument, `$PANDO_MONS` names the mons.

use std::error::Error;

use bytes::Bytes;
use pando_client::{Cache, CacheOptions, Caller, Client, FileLock, LockKind};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mons = std::env::args().nth(1).or(std::env::var("PANDO_MONS").ok()).ok_or("name the mons")?;
    let client = Client::connect(&mons).await?;
    let dir = format!("/example-{}", client.id());
    client.create_dir(&dir).await?;

    let dir_ino = client.metadata(&dir).await?.ino();
    let cache = Cache::start(Client::connect(&mons).await?, CacheOptions::default(), None).await?;
    // The default caller is root.
    let (file, created) = cache.inode(dir_ino, Caller::default()).create(b"counter", 0o644).await?;
    file.write(Some(0), Bytes::from("1")).await?;
    // Another session sees the write at once, but only `sync` promises that it is durable.
    assert_eq!(client.read(format!("{dir}/counter")).await?, "1");
    file.sync().await?;
    drop(file);

    let other_cache = Cache::start(Client::connect(&mons).await?, CacheOptions::default(), None).await?;
    pass_a_lock(&cache, &other_cache, created.value.ino()).await?;

    cache.close().await?;
    other_cache.close().await?;
    client.remove_dir_all(&dir).await?;
    client.close().await?;
    Ok(())
}

async fn pass_a_lock(cache: &Cache, other_cache: &Cache, ino: u64) -> Result<(), Box<dyn Error>> {
    let mine = cache.inode(ino, Caller::default());
    let theirs = other_cache.inode(ino, Caller::default());
    let lock = FileLock { owner: 1, kind: LockKind::Write.into(), start: 0, end: u64::MAX, ..FileLock::default() };
    let unlock = FileLock { kind: LockKind::Unspecified.into(), ..lock };

    assert_eq!(mine.lock(lock, false).await?, None);
    let conflict = theirs.lock(lock, false).await?.ok_or("both sessions have the lock")?;
    assert_eq!(conflict.client_id, cache.client().id().0);

    mine.lock(unlock, false).await?;
    assert_eq!(theirs.lock(lock, false).await?, None);
    Ok(())
}
