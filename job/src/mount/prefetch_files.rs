//! [`PrefetchFiles`]: the files in which jobs leave what they have read (R161).
//!
//! They lie in a private directory beside their base. Whoever may write there could also replace the base, so a forged
//! file gives nobody more power. A name has hashes of the base and of the command.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::internal::{NoneIf, uid_of};
use pando_client::{Client, DirEntry, Errno, Metadata, OpenOptions, PutOptions, ReadDirOptions, Result};
use pando_job_tree::Prefetched;
use pando_job_tree::prefetch::{HEADER_BYTES, NextFile};
use pando_proto::PREFETCH_PREFIX;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::contents::BaseContents;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The size of one read or write, and the number of those that are under way.
const PIECE_BYTES: u64 = 4 << 20;
const PARALLEL_PIECES: usize = 4;
/// The files that a base keeps, and the age at which a job deletes the file of any base.
const FILES_PER_BASE: usize = 8;
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The entries of a directory that a job looks at.
const MAX_LISTED: usize = 4096;

/// The prefetch files that a job may use.
#[derive(Clone, Debug, Default)]
pub struct PrefetchChoice {
    /// The absolute paths of living directories. The job has started from the first one, and stores its file for that.
    pub bases: Vec<PathBuf>,
    /// The words that tell this kind of job from others.
    pub command: Vec<OsString>,
}

#[derive(Clone)]
pub struct PrefetchFiles {
    client: Client,
    choice: PrefetchChoice,
}

fn base_prefix(base: &Path) -> String {
    format!("{:016x}-", xxh3_64(base.file_name().unwrap_or_default().as_encoded_bytes()))
}

fn modified(entry: &DirEntry) -> SystemTime {
    entry.metadata().map_or(SystemTime::UNIX_EPOCH, Metadata::modified)
}

impl PrefetchFiles {
    pub fn new(client: Client, choice: PrefetchChoice) -> Self {
        Self { client, choice }
    }

    fn directory(&self, base: &Path) -> Option<PathBuf> {
        // The last name may be a symlink from a directory with other rights, so only the cluster knows the parent.
        base.parent().map(|_| base.join(format!("../{PREFETCH_PREFIX}{}", uid_of(&self.client))))
    }

    fn own_name(&self, base: &Path) -> String {
        let words = Vec::from_iter(self.choice.command.iter().map(|word| word.as_encoded_bytes()));
        format!("{}{:016x}", base_prefix(base), xxh3_64(&words.join(&0)))
    }

    /// Returns true if no other user can have written or read an inode.
    fn is_private(&self, found: &Metadata) -> bool {
        let mode = if found.is_dir() { DIRECTORY_MODE } else { FILE_MODE };
        found.uid() == uid_of(&self.client) && found.mode() & 0o777 == mode
    }

    /// Returns the files in a directory, the newest one first. Fails with EPERM unless the directory is private.
    async fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        if !self.is_private(&self.client.symlink_metadata(dir).await?) {
            return Err(pando_proto::Error::posix(Errno::EPERM).into());
        }
        let listing = self.client.read_dir_with(dir, ReadDirOptions { metadata: true, ..Default::default() }).await?;
        let mut entries: Vec<DirEntry> = listing.take(MAX_LISTED).try_collect().await?;
        entries.retain(|entry| entry.metadata().is_some_and(|found| found.is_file() && self.is_private(found)));
        entries.sort_by_key(|entry| std::cmp::Reverse(modified(entry)));
        Ok(entries)
    }

    /// Returns the file of this command for the nearest base, or else the newest one of another command.
    async fn choose(&self) -> Option<PathBuf> {
        let mut of_other_command = None;
        for base in &self.choice.bases {
            let Some(dir) = self.directory(base) else { continue };
            let entries = self.list(&dir).await.unwrap_or_default();
            let own_name = self.own_name(base);
            if entries.iter().any(|entry| entry.name() == own_name.as_bytes()) {
                return Some(dir.join(own_name));
            }
            let has_chunks = |entry: &&DirEntry| entry.metadata().is_some_and(|it| it.len() > HEADER_BYTES as u64);
            let prefix = base_prefix(base);
            let newest = entries.iter().filter(has_chunks).find(|entry| entry.name().starts_with(prefix.as_bytes()));
            of_other_command = of_other_command.or(newest.map(|entry| dir.join(entry.file_name())));
        }
        of_other_command
    }

    /// Gives the contents of a job the best file, as far as it can be read.
    pub async fn read_into(self, contents: Arc<BaseContents>) {
        if let Some(path) = self.choose().await
            && let Err(error) = self.read(&path, &contents).await
        {
            tracing::debug!(%error, "the job continues without its prefetch file");
        }
        contents.prefetched.lock().end_file();
        contents.arrived.notify_waiters();
    }

    async fn read(&self, path: &Path, contents: &BaseContents) -> Result<()> {
        let first = self.client.read_range(path, 0..PIECE_BYTES).await?;
        // The name may lead to another file than in the listing.
        if !self.is_private(&first.metadata) {
            return Ok(());
        }
        let starts = (PIECE_BYTES..first.metadata.len()).step_by(PIECE_BYTES as usize);
        let read = |start| self.client.read_more(&first.source, start..start + PIECE_BYTES);
        let further = stream::iter(starts).map(read).buffered(PARALLEL_PIECES).map_ok(|part| part.data);
        let mut pieces = std::pin::pin!(stream::iter([Ok(first.data.clone())]).chain(further));
        while let Some(piece) = pieces.try_next().await? {
            let wants_more = contents.prefetched.lock().add_from_file(piece);
            contents.arrived.notify_waiters();
            if !wants_more {
                break;
            }
        }
        Ok(())
    }

    /// Stores the file of this job, and returns its size. A job that may not write there stores none.
    pub async fn store(&self, prefetched: &Mutex<Prefetched>, may_replace: bool) -> u64 {
        let Some(next) = prefetched.lock().next_file() else { return 0 };
        let Some(base) = self.choice.bases.first() else { return 0 };
        let Some(dir) = self.directory(base) else { return 0 };
        let storing = async {
            let has_place = self.make_place(&dir, base, may_replace).await?;
            if has_place { self.write(&dir, &self.own_name(base), prefetched, next).await } else { Ok(0) }
        };
        storing.await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the job stores no prefetch file");
            0
        })
    }

    /// Removes the older half of the files beside the base, whichever base they are for. Returns their number.
    pub async fn remove_older_half(&self) -> usize {
        let Some(dir) = self.choice.bases.first().and_then(|base| self.directory(base)) else { return 0 };
        let entries = self.list(&dir).await.unwrap_or_default();
        let older = stream::iter(&entries[entries.len() / 2..]);
        let removals = older.map(|entry| self.client.remove_file(dir.join(entry.file_name())));
        let outcomes: Vec<Result<()>> = removals.buffer_unordered(PARALLEL_PIECES).collect().await;
        outcomes.into_iter().flatten().count()
    }

    /// Creates the directory, and removes old files there. Returns false if the file of this command has to stay.
    async fn make_place(&self, dir: &Path, base: &Path, may_replace: bool) -> Result<bool> {
        self.client.create_dir_with_mode(dir, DIRECTORY_MODE).await.none_if(&[Errno::EEXIST])?;
        let own_name = self.own_name(base);
        let prefix = base_prefix(base);
        let mut kept = 1;
        let entries = self.list(dir).await?;
        if !entries.iter().any(|entry| entry.name() == own_name.as_bytes()) {
            // R175: the new file would inherit the permissions of one that is not private.
            let _ = self.client.remove_file(dir.join(&own_name)).await;
        }
        for entry in entries {
            if entry.name() == own_name.as_bytes() {
                if !may_replace {
                    return Ok(false);
                }
                continue;
            }
            let is_of_base = entry.name().starts_with(prefix.as_bytes());
            kept += usize::from(is_of_base);
            if is_of_base && kept > FILES_PER_BASE || modified(&entry).elapsed().is_ok_and(|age| age > MAX_AGE) {
                // Another job may be quicker.
                let _ = self.client.remove_file(dir.join(entry.file_name())).await;
            }
        }
        Ok(true)
    }

    /// Writes a file that gets its name when it is complete.
    async fn write(&self, dir: &Path, name: &str, prefetched: &Mutex<Prefetched>, mut next: NextFile) -> Result<u64> {
        let size = next.size;
        let mut options = OpenOptions::new();
        options.read(true).write(true).unnamed(true).mode(FILE_MODE).size_hint(size);
        let file = options.open(&self.client, dir).await?;
        let pieces = std::iter::from_fn(|| prefetched.lock().next_piece(&mut next, PIECE_BYTES as usize));
        let writes = pieces.zip((0..).step_by(PIECE_BYTES as usize)).map(|(piece, at)| file.write_bytes_at(at, piece));
        stream::iter(writes).buffer_unordered(PARALLEL_PIECES).try_collect::<()>().await?;
        self.client.finish_put(dir.join(name), &file, &PutOptions::default()).await?;
        file.close().await.map(|()| size)
    }
}
