//! The search for directories that a gateway has left empty, because it or its rank died during a call (R149).

use std::time::Duration;

use bytes::Bytes;
use pando_client::Condition;
use pando_proto::mds::{Attr, DirEntry, FileKind, ReaddirRequest, ReaddirResponse};
use tokio::time::{Instant, sleep};

use super::{Bucket, IMPLICIT, Key, moment_before};
use crate::error::{Code, Result};

const PAGE_ENTRIES: u32 = if cfg!(test) { 2 } else { 256 };
/// The pause after a page is so many times as long as its work.
const PAUSE_FACTOR: u32 = if cfg!(test) { 0 } else { 9 };
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The names of a directory that follow `after`. `dir` is empty, or ends with a slash.
#[derive(Default)]
struct Rest {
    dir: String,
    after: Bytes,
    /// So many directories, from this one up, had no recent change when the walk came to them.
    idle_levels: usize,
}

/// Returns true for a parent that has never got its key, or whose last key a gateway has removed. A directory that a
/// mount has emptied or changed has unequal times.
fn is_left_over(dir: &Attr) -> bool {
    dir.digest == Some(IMPLICIT) && dir.entries == 0 && dir.atime == dir.mtime && dir.ctime == dir.mtime
}

/// Returns false for a directory without child directories, and for a part of a clone that nothing has changed (R127).
fn may_hold_leftovers(dir: &Attr) -> bool {
    dir.nlink > 2 && !dir.is_unfilled
}

/// One search through a bucket.
struct Walk<'a> {
    bucket: &'a Bucket,
    /// Directories that have changed since this time stay.
    before: i64,
    waiting: Vec<Rest>,
    has_all_rights: bool,
}

impl Walk<'_> {
    /// Skips a directory after an error. Fails if the bucket itself does not answer any more.
    async fn skip_if_failed(&mut self, dir: &str, outcome: Result<()>) -> Result<()> {
        let Err(error) = outcome else { return Ok(()) };
        tracing::debug!(path = ?self.bucket.path(dir), "the search for leftovers skips a directory: {error}");
        self.has_all_rights &= error.code != Code::AccessDenied;
        self.bucket.head().await.map(drop)
    }

    async fn visit_page(&mut self, rest: &Rest) -> Result<()> {
        let (children, next) = self.bucket.child_directories(&rest.dir, rest.after.clone()).await?;
        self.waiting.extend(next.map(|after| Rest { dir: rest.dir.clone(), after, ..*rest }));
        for entry in children {
            let Ok(dir) = str::from_utf8(&entry.name).map(|name| format!("{}{name}/", rest.dir)) else { continue };
            let Ok(key) = Key::to_write(&dir) else { continue };
            let outcome = self.visit(key, entry.attr, rest.idle_levels).await;
            self.skip_if_failed(&dir, outcome).await?;
        }
        Ok(())
    }

    /// Removes a directory that is left over, with the idle parents that become empty. Others wait for their turn.
    async fn visit(&mut self, key: Key<'_>, mut attr: Option<Attr>, idle_parents: usize) -> Result<()> {
        let bucket = self.bucket;
        // The root of a subtree is listed without its attributes (R15). Those of a page are too old for a removal.
        if attr.as_ref().is_none_or(is_left_over) {
            attr = bucket.stat(key.0).await?;
        }
        let Some(attr) = attr else { return Ok(()) };
        let is_idle = attr.ctime < self.before;
        if may_hold_leftovers(&attr) {
            let idle_levels = if is_idle { idle_parents + 1 } else { 0 };
            self.waiting.push(Rest { dir: key.0.to_owned(), after: Bytes::new(), idle_levels });
        } else if is_idle && is_left_over(&attr) {
            bucket.client.remove_dir_if(bucket.path(key.0), Condition::tagged(IMPLICIT)).await?;
            tracing::warn!(path = ?bucket.path(key.0), "removed an empty directory that a broken call had left");
            bucket.prune_each(&key.parents()[..idle_parents]).await;
        }
        Ok(())
    }
}

impl Bucket {
    /// Removes the leftovers of some age. Returns false if this user has lacked the right to some directory.
    ///
    /// Errors: the cluster does not answer, or the bucket is gone.
    pub async fn remove_leftovers(&self, age: Duration) -> Result<bool> {
        self.remove_leftovers_before(moment_before(age)).await
    }

    pub(super) async fn remove_leftovers_before(&self, before: i64) -> Result<bool> {
        let waiting = Vec::from_iter(may_hold_leftovers(&self.head().await?).then(Rest::default));
        let mut walk = Walk { bucket: self, before, waiting, has_all_rights: true };
        while let Some(rest) = walk.waiting.pop() {
            let began = Instant::now();
            let outcome = walk.visit_page(&rest).await;
            walk.skip_if_failed(&rest.dir, outcome).await?;
            sleep(MAX_PAUSE.min(began.elapsed() * PAUSE_FACTOR)).await;
        }
        Ok(walk.has_all_rights)
    }

    /// Returns the directories in one page, and the name after which the next page begins.
    async fn child_directories(&self, dir: &str, after: Bytes) -> Result<(Vec<DirEntry>, Option<Bytes>)> {
        let next_of = |page: &ReaddirResponse| page.entries.last().filter(|_| !page.end).map(|last| last.name.clone());
        // Without attributes, the rank loads no inodes of files.
        let names = self.send_readdir(dir, ReaddirRequest { after, limit: PAGE_ENTRIES, ..Default::default() }).await?;
        let children = names.entries.iter().filter(|entry| entry.kind() == FileKind::Directory);
        let only_names = Vec::from_iter(children.map(|entry| entry.name.clone()));
        if only_names.is_empty() {
            return Ok((Vec::new(), next_of(&names)));
        }
        let children = self.read_page(dir, ReaddirRequest { only_names, ..Default::default() }).await?;
        let next = next_of(&children).or_else(|| next_of(&names));
        Ok((children.entries, next))
    }
}
