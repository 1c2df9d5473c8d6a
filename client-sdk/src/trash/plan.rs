//! The plan of a restore: the entries that it brings back, and the checks that come before its first change.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::LOW_SPACE_DIVISOR;
use pando_proto::mds::Attr;
use pando_proto::{Errno, SubtreeId};
use tokio::time::{Instant, sleep};

use super::content::{is_unfinished, is_unfinished_copy};
use super::place::{Entries, Entry, PARALLEL_PLACES, Place, find_removals, names_of, nothing_kept};
use super::restore::{RestoreOptions, Restored};
use crate::{Client, Dir, Error, FsStats, QuotaUsage, Result};

/// Names that are looked up at the same time.
const PARALLEL_LOOKUPS: usize = 64;
/// The usage may still contain the deletion, so a quota refuses the restore only after this time (R96).
const USAGE_PATIENCE: Duration = Duration::from_secs(4);
const USAGE_PAUSE: Duration = Duration::from_millis(250);
/// The permissions to write and search, as for access(2).
const WRITE_AND_SEARCH: u32 = 3;

/// A directory that a restore creates or fills.
pub(super) struct Folder {
    /// The number of the folder that contains this one, and the name there. Only the first folder has neither.
    pub parent: Option<(usize, Bytes)>,
    /// The directory whose entries are restored.
    pub source: Place,
    /// The attributes for a new directory.
    pub attr: Attr,
    /// The directory only leads to the entries, so it may exist.
    pub may_exist: bool,
    /// The directory that takes the entries, as soon as it exists.
    pub destination: Option<Dir>,
    /// The directory is left out with everything below it, because its name is taken.
    pub is_skipped: bool,
    /// An interrupted restore has created the directory, and has not given it its attributes.
    pub is_unfinished: bool,
    /// The entries that are no directories, each with its new name.
    pub files: Vec<(Bytes, Entry)>,
}

impl Folder {
    fn new(parent: Option<(usize, Bytes)>, source: Place, attr: Attr, may_exist: bool) -> Self {
        Self {
            parent,
            source,
            attr,
            may_exist,
            destination: None,
            is_skipped: false,
            is_unfinished: false,
            files: Vec::new(),
        }
    }
}

/// See the [module](self).
pub(super) struct Plan<'a> {
    client: &'a Client,
    options: &'a RestoreOptions,
    /// Entries that were removed before this time stay in the trash.
    start: i64,
    /// Each folder comes after the one that contains it.
    pub folders: Vec<Folder>,
    /// The counts of the entries that are left out.
    pub outcome: Restored,
}

fn refusal(errno: Errno, text: &str, path: &Path) -> Error {
    Error::with_message(errno, text).at(path.as_os_str().as_bytes())
}

fn name_of(name: &OsStr) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

impl<'a> Plan<'a> {
    /// Plans the restore of the last removal of a path, or of the last ones below it if these are later.
    pub async fn make(client: &'a Client, path: &Path, options: &'a RestoreOptions) -> Result<Self> {
        let names = names_of(path)?;
        client.map().trash.ok_or_else(|| nothing_kept(client, path))?;
        let is_chosen = |(_, entry): &(Place, Entry)| options.ino.is_none_or(|ino| ino == entry.key.ino);
        let removal = find_removals(client, &names).await?.into_iter().rfind(is_chosen);
        let living = Place::living(client, &names).await?.filter(|_| options.ino.is_none());
        let mut below = match living.clone() {
            Some(living) => living.walk().await?,
            None => Vec::new(),
        };
        // In a shared directory, a user means only his own files.
        let own_uid = client.caller().map_or(0, |caller| caller.uid);
        let mut of_others = Vec::new();
        for (_, entries) in below.iter_mut().filter(|_| own_uid != 0) {
            let others = entries.list.extract_if(.., |entry| entry.attr.uid != own_uid);
            of_others.extend(others.map(|entry| entry.key.removed_at));
        }
        let last_below = below.iter().flat_map(|(_, entries)| &entries.list).map(|entry| entry.key.removed_at).max();
        let last = last_below.max(removal.as_ref().map(|(_, entry)| entry.key.removed_at));
        let since = i64::try_from(options.since.as_nanos()).unwrap_or(i64::MAX);
        let nothing = || match of_others.is_empty() {
            true => nothing_kept(client, path),
            false => {
                refusal(Errno::ENOENT, "only files of other users were deleted here: restore each by its path", path)
            }
        };
        let start = last.ok_or_else(nothing)?.saturating_sub(since);
        let mut plan = Self { client, options, start, folders: Vec::new(), outcome: Restored::default() };
        match (living.filter(|_| last == last_below), removal) {
            (Some(living), _) => {
                plan.outcome.of_others = of_others.iter().filter(|removed_at| **removed_at >= start).count() as u64;
                plan.add_living_tree(living, below).await?;
            }
            (None, Some((place, entry))) => plan.add_removal(place, entry).await?,
            (None, None) => return Err(nothing_kept(client, path)),
        }
        plan.add_removed_trees().await?;
        plan.check_names().await?;
        plan.check_quotas().await?;
        plan.check_space(path).await?;
        Ok(plan)
    }

    /// Begins with the directory of another path, if the options have one. Returns the last name of that path.
    async fn begin_elsewhere(&mut self, source: &Place) -> Result<Option<Bytes>> {
        let Some(to) = &self.options.to else { return Ok(None) };
        let (dir, name) = crate::path::check(to)?.split()?;
        let destination = Some(Dir::find(self.client, &dir, true).await?);
        self.folders.push(Folder { destination, ..Folder::new(None, source.clone(), Attr::default(), true) });
        Ok(Some(name))
    }

    /// Begins with the living directory of a place.
    fn begin_at(&mut self, place: Place) {
        let destination = Some(place.dir.clone());
        self.folders.push(Folder { destination, ..Folder::new(None, place, Attr::default(), true) });
    }

    /// Adds one entry, and the removed directories above it unless it goes elsewhere.
    async fn add_removal(&mut self, place: Place, entry: Entry) -> Result<()> {
        if entry.is_forbidden {
            let text = "you may not read this: ask its owner or root to restore it";
            return Err(refusal(Errno::EACCES, text, &place.path_of(&entry.key.name)));
        }
        if let Some(name) = self.begin_elsewhere(&place).await? {
            self.add_entry(0, name, entry);
            return Ok(());
        }
        let path = place.path.ancestors().nth(place.below.len()).unwrap_or(&place.path).to_owned();
        self.begin_at(Place { dir: place.dir.clone(), below: Vec::new(), path });
        for (at, above) in place.below.iter().enumerate() {
            let source = self.folders[at].source.enter(above);
            self.folders.push(Folder::new(Some((at, above.key.name.clone())), source, above.attr, true));
        }
        self.add_entry(place.below.len(), entry.key.name.clone(), entry);
        Ok(())
    }

    /// Adds the entries of living directories, and the directories that lead to them.
    async fn add_living_tree(&mut self, top: Place, below: Vec<(Place, Entries)>) -> Result<()> {
        match self.begin_elsewhere(&top).await? {
            Some(name) => self.add_living_folder(0, name, top.clone(), false).await?,
            None => self.begin_at(top.clone()),
        }
        let mut numbers = BTreeMap::<PathBuf, usize>::from([(top.path.clone(), self.folders.len() - 1)]);
        for (place, entries) in below {
            let (chosen, _) = self.choose(entries.list);
            if chosen.is_empty() {
                continue;
            }
            let mut at = numbers[&top.path];
            for name in place.path.strip_prefix(&top.path).unwrap_or(Path::new("")) {
                let above = &self.folders[at].source;
                let path = above.path.join(name);
                if !numbers.contains_key(&path) {
                    let source = Place { dir: above.dir.open_dir(name).await?, below: Vec::new(), path: path.clone() };
                    self.add_living_folder(at, name_of(name), source, true).await?;
                    numbers.insert(path.clone(), self.folders.len() - 1);
                }
                at = numbers[&path];
            }
            chosen.into_iter().for_each(|entry| self.add_entry(at, entry.key.name.clone(), entry));
        }
        Ok(())
    }

    async fn add_living_folder(&mut self, parent: usize, name: Bytes, source: Place, may_exist: bool) -> Result<()> {
        let attr = *self.client.stat(source.dir.checked(), false).await?.as_proto();
        self.folders.push(Folder::new(Some((parent, name)), source, attr, may_exist));
        Ok(())
    }

    fn add_entry(&mut self, folder: usize, name: Bytes, entry: Entry) {
        if entry.is_dir() {
            let source = self.folders[folder].source.enter(&entry);
            self.folders.push(Folder::new(Some((folder, name)), source, entry.attr, false));
        } else {
            self.folders[folder].files.push((name, entry));
        }
    }

    /// Chooses the last removal of each name, if it is late enough. Returns also the time of modification that the
    /// directory had before the first of these.
    fn choose(&mut self, entries: Vec<Entry>) -> (Vec<Entry>, Option<i64>) {
        let last_of_names = entries.chunk_by(|one, other| one.key.name == other.key.name).filter_map(<[Entry]>::last);
        let (recent, older): (Vec<_>, Vec<_>) = last_of_names.partition(|entry| entry.key.removed_at >= self.start);
        let first = recent.iter().min_by_key(|entry| (entry.key.removed_at, entry.dir_mtime));
        let mtime = first.map(|entry| entry.dir_mtime);
        let (forbidden, chosen): (Vec<_>, Vec<_>) = recent.into_iter().cloned().partition(|entry| entry.is_forbidden);
        self.outcome.older += older.len() as u64;
        self.outcome.forbidden += forbidden.len() as u64;
        (chosen, mtime)
    }

    /// Adds the contents of the removed directories, level by level.
    async fn add_removed_trees(&mut self) -> Result<()> {
        let mut next = 0;
        while next < self.folders.len() {
            let is_removed = |at: &usize| !self.folders[*at].may_exist && !self.folders[*at].source.below.is_empty();
            let level: Vec<usize> = (next..self.folders.len()).filter(is_removed).collect();
            next = self.folders.len();
            let reads: Vec<_> = level.iter().map(|at| self.folders[*at].source.entries(None)).collect();
            let found: Vec<Entries> = stream::iter(reads).buffered(PARALLEL_PLACES).try_collect().await?;
            for (at, Entries { list, complete_since }) in level.into_iter().zip(found) {
                let (chosen, mtime) = self.choose(list);
                let attr = &mut self.folders[at].attr;
                attr.mtime = mtime.unwrap_or(attr.mtime);
                // The change before the first entry that is left may have been a removal whose entry has ended.
                self.outcome.may_be_incomplete |= (self.start..=complete_since).contains(&attr.mtime);
                chosen.into_iter().for_each(|entry| self.add_entry(at, entry.key.name.clone(), entry));
            }
        }
        Ok(())
    }

    /// Handles a name that exists already.
    fn note_taken(&mut self, dir: &Dir, name: &[u8]) -> Result<()> {
        self.outcome.existing += 1;
        let text = "exists, and a restore replaces nothing: restore `--to` another path, or `--merge` what is missing";
        let taken = || Error::with_message(Errno::EEXIST, text).at(dir.checked().join(name).original());
        self.options.merges.then_some(()).ok_or_else(taken)
    }

    /// Finds the directories that exist, and checks that the other names are free and may be created.
    async fn check_names(&mut self) -> Result<()> {
        let client = self.client;
        for at in 0..self.folders.len() {
            if let Some((parent, name)) = self.folders[at].parent.clone() {
                self.folders[at].is_skipped = self.folders[parent].is_skipped;
                let Some(dir) = self.folders[parent].destination.clone() else { continue };
                match dir.open_dir(OsStr::from_bytes(&name)).await {
                    Ok(found) if self.folders[at].may_exist || self.options.merges => {
                        self.folders[at].is_unfinished = is_unfinished(&client.stat(found.checked(), false).await?);
                        self.folders[at].destination = Some(found);
                    }
                    Err(error) if error.errno() == Errno::ENOENT => {
                        client.access_at(dir.checked(), WRITE_AND_SEARCH).await?
                    }
                    Err(error) if error.errno() != Errno::ENOTDIR => return Err(error),
                    _ => {
                        self.note_taken(&dir, &name)?;
                        self.folders[at].is_skipped = true;
                    }
                }
            }
            let Some(dir) = self.folders[at].destination.clone().filter(|_| !self.folders[at].files.is_empty()) else {
                continue;
            };
            client.access_at(dir.checked(), WRITE_AND_SEARCH).await?;
            let files = std::mem::take(&mut self.folders[at].files);
            let lookups: Vec<_> = files.iter().map(|(name, _)| dir.metadata(OsStr::from_bytes(name))).collect();
            let found: Vec<_> = stream::iter(lookups).buffered(PARALLEL_LOOKUPS).collect().await;
            for (file, found) in files.into_iter().zip(found) {
                match found {
                    Ok(found) if self.options.merges && is_unfinished_copy(&found, &file.1) => {
                        self.folders[at].files.push(file)
                    }
                    Ok(_) => self.note_taken(&dir, &file.0)?,
                    Err(error) if error.errno() == Errno::ENOENT => self.folders[at].files.push(file),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Returns the bytes and the inodes that the restore adds to each subtree.
    fn growth(&self) -> BTreeMap<SubtreeId, [u64; 2]> {
        let mut subtrees: Vec<Option<SubtreeId>> = Vec::new();
        let mut growth = BTreeMap::<SubtreeId, [u64; 2]>::new();
        let mut seen = std::collections::BTreeSet::new();
        for folder in &self.folders {
            let of_parent = folder.parent.as_ref().and_then(|(parent, _)| subtrees[*parent]);
            let subtree = folder.destination.as_ref().map(|dir| dir.checked().start()).or(of_parent);
            subtrees.push(subtree);
            let Some(subtree) = subtree.filter(|_| !folder.is_skipped) else { continue };
            let [bytes, inodes] = growth.entry(subtree).or_default();
            *inodes += u64::from(folder.destination.is_none());
            for (_, entry) in folder.files.iter().filter(|(_, entry)| !entry.is_linked && seen.insert(entry.key.ino)) {
                *bytes = bytes.saturating_add(entry.attr.size);
                *inodes += 1;
            }
        }
        growth
    }

    /// Refuses a restore that would make space low, because the trash would then drop the rest of its entries (R100).
    async fn check_space(&self, path: &Path) -> Result<()> {
        let files = self.folders.iter().filter(|folder| !folder.is_skipped).flat_map(|folder| &folder.files);
        let sizes: BTreeMap<u64, u64> = (files.map(|(_, entry)| entry).filter(|entry| !entry.is_linked))
            .map(|entry| (entry.key.ino, entry.attr.size.saturating_sub(entry.attr.hole_bytes)))
            .collect();
        let bytes = sizes.into_values().fold(0, u64::saturating_add);
        let FsStats { used_bytes, free_bytes, .. } = self.client.statfs().await?;
        // A small part may come back in any case.
        let room = free_bytes.saturating_sub(used_bytes.saturating_add(bytes) / LOW_SPACE_DIVISOR).max(free_bytes / 2);
        let text =
            format!("the copy needs {bytes} bytes, and the cluster has room for {room}: add OSDs, or restore a part");
        (bytes <= room).then_some(()).ok_or_else(|| refusal(Errno::ENOSPC, &text, path))
    }

    /// Refuses a restore for which a quota has no room (R97).
    async fn check_quotas(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            let mut added = BTreeMap::<SubtreeId, (QuotaUsage, [u64; 2])>::new();
            for (subtree, growth) in self.growth() {
                for quota in self.client.quotas_in(subtree).await? {
                    let (_, sum) = added.entry(quota.subtree).or_insert((quota, [0; 2]));
                    *sum = [sum[0].saturating_add(growth[0]), sum[1] + growth[1]];
                }
            }
            let exceeds = |limit: Option<u64>, used: u64, more: u64| {
                more > 0 && limit.is_some_and(|limit| used.saturating_add(more) > limit)
            };
            let exceeded = added.into_values().find(|(quota, [bytes, inodes])| {
                exceeds(quota.max_bytes, quota.usage.bytes, *bytes)
                    || exceeds(quota.max_files, quota.usage.inodes(), *inodes)
            });
            let Some((quota, [bytes, inodes])) = exceeded else { return Ok(()) };
            if began.elapsed() >= USAGE_PATIENCE {
                let text = format!(
                    "the quota has no room for {bytes} bytes in {inodes} files and directories: delete something, restore a \
                     part, or ask an administrator for `pando quota set`"
                );
                return Err(refusal(Errno::EDQUOT, &text, &quota.path));
            }
            sleep(USAGE_PAUSE).await;
        }
    }
}
