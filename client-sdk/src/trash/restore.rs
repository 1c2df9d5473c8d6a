//! A restore: it copies the entries of its plan to new inodes (R20).

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_proto::mds::DataHome;
use pando_proto::{Errno, Reason};
use parking_lot::Mutex;
use smart_default::SmartDefault;

use super::content::{self, MAX_CONTENTS, read_contents};
use super::living::LivingInode;
use super::place::{Entry, PARALLEL_PLACES, Place};
use super::plan::{Files, Folder, Plan};
use crate::copy::{Created, Target, create_dir};
use crate::error::NoneIf;
use crate::path::Checked;
use crate::{Client, Condition, Dir, Error, PutOptions, Result};

/// Groups of files that are copied at the same time.
const PARALLEL_GROUPS: usize = 8;

/// The longest pause within one deletion.
pub(super) const DEFAULT_SINCE: Duration = Duration::from_secs(600);

/// Options for [`Client::restore`].
#[derive(Clone, Debug, PartialEq, Eq, SmartDefault)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Entries come back if they were removed at most so long before the last one. The default is ten minutes. Each other
    /// time implies [`of_all_programs`](Self::of_all_programs).
    #[default(DEFAULT_SINCE)]
    pub since: Duration,
    /// All entries of that time come back, also those that were no part of the last deletion.
    pub of_all_programs: bool,
    /// The entries that only may belong to the deletion come back too. One of them may be an old journal, which can damage
    /// its database.
    pub takes_uncertain: bool,
    /// The path that the copy gets instead of the old one. Its directory has to exist. If it ends with `/`, it is the
    /// directory for a file. A file that still has a living name is then copied. Otherwise it gets a further name.
    pub to: Option<PathBuf>,
    /// Names that exist are left as they are, instead of refusing the restore. Directories that exist are filled.
    pub merges: bool,
    /// The inode number of the entry, if the path was removed several times. The default is the last removal.
    pub ino: Option<u64>,
}

/// The result of [`Client::restore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The number of new names that are no directories.
    pub files: u64,
    /// The number of new directories.
    pub directories: u64,
    /// The sum of the sizes of the copied files.
    pub bytes: u64,
    /// The number of entries that were left out because their names exist.
    pub existing: u64,
    /// The number of entries that were left out because they are older than [`RestoreOptions::since`].
    pub older: u64,
    /// The number of entries that were left out because their removals were no part of the deletion.
    pub separate: u64,
    /// The number of files that were left out because a put or a rename had replaced them, at about the time of the deletion.
    pub replaced: u64,
    /// The number of entries that were left out because an earlier deletion may have removed them.
    /// [`plan_restore`](Client::plan_restore) names them.
    pub uncertain: u64,
    /// The number of directories that were left out because a later one with their path has other permissions.
    /// [`plan_restore`](Client::plan_restore) names them.
    pub other_permissions: u64,
    /// The number of entries that were left out because the caller may not read them.
    pub forbidden: u64,
    /// The number of entries directly in living directories that were left out because they belong to other users.
    pub of_others: u64,
    /// The number of copies that the caller could not give to the old user or group.
    pub changed_owners: u64,
    /// Entries of the same deletion may have ended already, by their time or for lack of space.
    pub may_be_incomplete: bool,
}

/// A restore that runs.
struct Restore<'a> {
    client: &'a Client,
    outcome: Mutex<Restored>,
    /// The numbers of the copies of files, by the numbers of their originals.
    copies: Mutex<BTreeMap<u64, u64>>,
    /// The paths of the files with lost parts, by their inode numbers.
    damaged: Mutex<BTreeMap<u64, PathBuf>>,
    on_file: &'a (dyn Fn(u64) + Send + Sync),
}

impl Client {
    /// Brings back a removed file or directory with everything below it, or what was removed below a living directory.
    /// Owners, modes, times, extended attributes, holes and hard links are kept. The entries stay in the trash.
    ///
    /// Names that other programs had removed earlier stay in the trash, unless the options ask for them.
    ///
    /// Nothing is replaced. The call checks names, permissions, quotas and space before its first change.
    ///
    /// Errors: ENOENT if no trash keeps the path, or an entry ends during the call; EEXIST, EACCES, EDQUOT, ENOSPC. After
    /// an error in the middle, a second call with [`merges`](RestoreOptions::merges) brings the rest. EIO after all else is
    /// back, if files have lost parts.
    pub async fn restore(&self, path: impl AsRef<Path>, options: &RestoreOptions) -> Result<Restored> {
        self.restore_with(path, options, |_| {}).await
    }

    /// Restores like [`restore`](Self::restore), and calls `on_file` with the size of each file that is back.
    ///
    /// Errors: as [`restore`](Self::restore).
    pub async fn restore_with(
        &self,
        path: impl AsRef<Path>,
        options: &RestoreOptions,
        on_file: impl Fn(u64) + Send + Sync,
    ) -> Result<Restored> {
        self.plan_restore(path, options).await?.run(on_file).await
    }
}

/// Carries a plan out.
pub(super) async fn run(plan: Plan<'_>, on_file: &(dyn Fn(u64) + Send + Sync)) -> Result<Restored> {
    let Plan { client, mut folders, outcome, .. } = plan;
    let restore =
        Restore { client, outcome: outcome.into(), copies: Mutex::default(), damaged: Mutex::default(), on_file };
    let mut created = (0..folders.len()).filter(|at| folders[*at].is_unfinished).map(|at| vec![at]).collect();
    let filled = match restore.create_directories(&mut folders, &mut created).await {
        Ok(()) => restore.copy_files(&folders).await,
        failed => failed,
    };
    // A directory gets its mode and times last, also after an error. The mode may forbid the way to those below.
    for level in created.iter().rev() {
        let finishes: Vec<_> = level.iter().map(|at| restore.finish_directory(&folders, *at)).collect();
        let finished = stream::iter(finishes).buffer_unordered(PARALLEL_PLACES).try_collect::<()>().await;
        finished.or_else(|error| filled.clone().and(Err(error)))?;
    }
    filled?;
    let damaged = restore.damaged.into_inner();
    let Some(path) = damaged.values().next() else { return Ok(restore.outcome.into_inner()) };
    let text = format!(
        "parts of this file are lost. All is restored except {} damaged files: `pando fsck` lists them, and only a backup has them",
        damaged.len()
    );
    Err(Error::with_message(Errno::EIO, &text).at(path.as_os_str().as_bytes()))
}

impl Restore<'_> {
    /// Creates the missing directories level by level, and adds their numbers to `created`.
    async fn create_directories(&self, folders: &mut [Folder], created: &mut Vec<Vec<usize>>) -> Result<()> {
        let mut missing: Vec<usize> = (0..folders.len()).filter(|at| folders[*at].is_missing()).collect();
        missing.retain(|at| !folders[*at].is_skipped);
        loop {
            let place_of = |at: &usize| {
                let (parent, name) = folders[*at].parent.clone()?;
                Some((*at, folders[parent].destination.clone()?, name))
            };
            let level: Vec<_> = missing.iter().filter_map(place_of).collect();
            if level.is_empty() {
                return Ok(());
            }
            let creations =
                level.into_iter().map(async |(at, dir, name)| (at, self.create_directory(&dir, &name).await));
            let results: Vec<_> = stream::iter(creations.collect::<Vec<_>>()).buffered(PARALLEL_PLACES).collect().await;
            let mut outcome = Ok(());
            let mut new = Vec::new();
            for (at, result) in results {
                match result {
                    Ok((dir, is_new)) => {
                        folders[at].destination = Some(dir);
                        new.extend(is_new.then_some(at));
                    }
                    Err(error) => outcome = Err(error),
                }
            }
            created.push(new);
            outcome?;
            missing.retain(|at| folders[*at].destination.is_none());
        }
    }

    /// Returns a directory, and whether it is new. A living directory and a removed one may have the same name.
    async fn create_directory(&self, dir: &Dir, name: &Bytes) -> Result<(Dir, bool)> {
        let created = create_dir(&Target::new(self.client, &dir.checked().join(name)), None, None).await;
        let Some(ino) = created.none_if(&[Errno::EEXIST])? else {
            return Ok((dir.open_dir(OsStr::from_bytes(name)).await?, false));
        };
        self.outcome.lock().directories += 1;
        Ok((dir.child(name, ino), true))
    }

    async fn finish_directory(&self, folders: &[Folder], at: usize) -> Result<()> {
        let Folder { model, attr, destination: Some(dir), .. } = &folders[at] else { return Ok(()) };
        let mut xattrs = Vec::new();
        if let Some(model) = model {
            xattrs = content::read_dir_xattrs(model).await?;
        }
        let has_owner = Target::of(dir).set_allowed(&content::attributes_of(attr, xattrs)).await?;
        self.outcome.lock().changed_owners += u64::from(!has_owner);
        // The digest makes a directory an S3 key, or lets it go with its last key. The attributes would end it (R149).
        let Some(digest) = attr.digest else { return Ok(()) };
        let options = PutOptions::default().digest(digest).condition(Condition::PRESENT);
        // The restored mode may forbid the change.
        self.client.put_dir_at(dir.checked(), &options).await.none_if(&[Errno::EACCES, Errno::EPERM]).map(drop)
    }

    /// Copies each inode once, and then adds the further names.
    async fn copy_files(&self, folders: &[Folder]) -> Result<()> {
        let mut seen = std::collections::BTreeSet::new();
        let mut groups = Vec::new();
        let mut living = Vec::new();
        let mut links = Vec::new();
        let all = folders.iter().flat_map(|folder| folder.files.iter().map(|files| (&folder.destination, files)));
        for (destination, Files { source, list }) in all {
            let Some(dir) = destination else { continue };
            let files = list.iter().map(|(name, entry)| (dir.checked().join(name), entry));
            let (firsts, others): (Vec<_>, Vec<_>) =
                files.partition(|(_, entry)| !entry.is_linked && seen.insert(entry.key.ino));
            let (of_living, firsts): (Vec<_>, Vec<_>) =
                firsts.into_iter().partition(|(_, entry)| entry.is_copy_of_living);
            living.extend(of_living.into_iter().map(|(path, entry)| self.copy_living(source, path, entry)));
            groups.extend(firsts.chunks(MAX_CONTENTS).map(|group| self.copy_group(source, group.to_vec())));
            links.extend(others.into_iter().map(|(path, entry)| self.link(source, path, entry)));
        }
        stream::iter(groups).buffer_unordered(PARALLEL_GROUPS).try_collect::<()>().await?;
        stream::iter(living).buffer_unordered(PARALLEL_GROUPS).try_collect::<()>().await?;
        stream::iter(links).buffer_unordered(PARALLEL_PLACES).try_collect().await
    }

    async fn copy_group(&self, source: &Place, group: Vec<(Checked, &Entry)>) -> Result<()> {
        let entries: Vec<&Entry> = group.iter().map(|(_, entry)| *entry).collect();
        let contents = read_contents(source, &entries).await?;
        // Each large file has its own buffers, so these are copied one after the other.
        let width = if contents.iter().any(|content| content.placement.is_some()) { 1 } else { MAX_CONTENTS };
        let copies = group.iter().zip(contents).map(async |((path, entry), content)| {
            if content.placement.is_some_and(|placement| placement.home() == DataHome::Lost) {
                self.damaged.lock().insert(entry.key.ino, source.path_of(&entry.key.name));
                return Ok(());
            }
            self.note_copy(entry, content::copy(source, entry, content, path).await)
        });
        stream::iter(copies.collect::<Vec<_>>()).buffer_unordered(width).try_collect().await
    }

    /// Copies a file that still has a living name.
    async fn copy_living(&self, source: &Place, path: Checked, entry: &Entry) -> Result<()> {
        // The futures of all files exist at once, so each one has to be small until it runs.
        let copying = Box::pin(async {
            let content = LivingInode::of(source, entry).read_content().await?;
            content::copy(source, entry, content, &path).await
        });
        match copying.await {
            Err(error) if error.reason() == Reason::Corrupt => {
                self.damaged.lock().insert(entry.key.ino, source.path_of(&entry.key.name));
                Ok(())
            }
            copied => self.note_copy(entry, copied),
        }
    }

    /// Takes the result of [`content::copy`].
    fn note_copy(&self, entry: &Entry, copied: Result<Created>) -> Result<()> {
        if let Some(Created { ino, has_owner }) = self.unless_taken(copied)? {
            self.copies.lock().insert(entry.key.ino, ino);
            self.count_file(entry.attr.size, has_owner);
        }
        Ok(())
    }

    async fn link(&self, source: &Place, path: Checked, entry: &Entry) -> Result<()> {
        if self.damaged.lock().contains_key(&entry.key.ino) {
            return Ok(());
        }
        let copy = self.copies.lock().get(&entry.key.ino).copied();
        // Somebody has taken the first name since the plan was made.
        if copy.is_none() && entry.is_copy_of_living {
            return self.copy_living(source, path, entry).await;
        }
        if self.unless_taken(self.client.link_by_ino(copy.unwrap_or(entry.key.ino), &path).await)?.is_some() {
            self.count_file(0, true);
        }
        Ok(())
    }

    /// Counts a name that somebody has taken since the plan was made.
    fn unless_taken<T>(&self, result: Result<T>) -> Result<Option<T>> {
        result.none_if(&[Errno::EEXIST]).inspect(|made| self.outcome.lock().existing += u64::from(made.is_none()))
    }

    fn count_file(&self, bytes: u64, has_owner: bool) {
        let mut outcome = self.outcome.lock();
        outcome.files += 1;
        outcome.bytes = outcome.bytes.saturating_add(bytes);
        outcome.changed_owners += u64::from(!has_owner);
        drop(outcome);
        (self.on_file)(bytes);
    }
}
