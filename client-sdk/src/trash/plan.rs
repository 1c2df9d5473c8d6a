//! The plan of the core in the cluster: the directories that exist, and the checks before the first change.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_cluster_map::LOW_SPACE_DIVISOR;
use pando_mds_core::restore::{self, DirId};
use pando_proto::mds::Attr;
use pando_proto::{Errno, SubtreeId};
use tokio::time::{Instant, sleep};

use super::content::is_unfinished_copy;
use super::living::LivingInode;
use super::place::{Entry, Place};
use super::preview::{PlannedEntry, RestoreChoice};
use super::restore::{RestoreOptions, Restored};
use super::survey::Survey;
use crate::copy::is_unfinished;
use crate::error::NoneIf;
use crate::{Client, Dir, Error, QuotaUsage, Result};

/// Names that are looked up at the same time.
const PARALLEL_LOOKUPS: usize = 64;
/// The usage may still contain the deletion, so a quota refuses the restore only after this time (R96).
const USAGE_PATIENCE: Duration = Duration::from_secs(4);
const USAGE_PAUSE: Duration = Duration::from_millis(250);
/// The permissions to write and search, as for access(2).
const WRITE_AND_SEARCH: u32 = 3;

/// Returns the error for a deleted entry that the user of a client may not read.
pub(super) fn forbidden(client: &Client, path: &Path) -> Error {
    let uid = crate::internal::uid_of(client);
    refusal(Errno::EACCES, &format!("user {uid} may not read this: ask its owner or root to restore it"), path)
}

/// The entries of one directory that are no directories, each with its new name.
pub(super) struct Files {
    pub source: Place,
    pub list: Vec<(Bytes, Entry)>,
}

/// A directory that a restore creates or fills.
#[derive(Default)]
pub(super) struct Folder {
    /// The number of the folder that contains this one, and the name there. The first folder has neither.
    pub parent: Option<(usize, Bytes)>,
    /// The path that the directory had.
    pub path: PathBuf,
    /// The attributes for a new directory, and the removed one that has its extended attributes.
    pub attr: Attr,
    pub model: Option<Place>,
    removal: Option<Arc<Entry>>,
    may_exist: bool,
    /// The directory that takes the entries, as soon as it exists.
    pub destination: Option<Dir>,
    /// The directory is left out with everything below it, because its name is taken.
    pub is_skipped: bool,
    /// An interrupted restore has created the directory, and has not given it its attributes.
    pub is_unfinished: bool,
    pub files: Vec<Files>,
}

impl Folder {
    async fn new(survey: &Survey<'_>, planned: restore::Folder) -> Result<Self> {
        let restore::Folder { parent, model, attr, removal, may_exist, .. } = planned;
        let mut by_source = BTreeMap::<DirId, Vec<(Bytes, Entry)>>::new();
        for (source, entry) in planned.files {
            by_source.entry(source).or_default().push((entry.key.name.clone(), entry));
        }
        let mut files = Vec::new();
        for (source, list) in by_source {
            files.push(Files { source: survey.place_of(source).await?, list });
        }
        let path = survey.history[model].path.clone();
        let model = if survey.history[model].removal.is_some() { Some(survey.place_of(model).await?) } else { None };
        Ok(Self { parent, path, attr, model, removal, may_exist, files, ..Self::default() })
    }

    /// Returns true if the restore has to create the directory of this folder.
    pub fn is_missing(&self) -> bool {
        self.destination.is_none()
    }

    /// Returns the removal that the restore undoes when it creates the directory.
    pub fn restored_removal(&self) -> Option<&Entry> {
        self.removal.as_deref().filter(|_| self.is_missing())
    }

    /// Returns the entries that are no directories.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.files.iter().flat_map(|files| &files.list).map(|(_, entry)| entry)
    }
}

/// See the [module](self).
pub(super) struct Plan<'a> {
    pub client: &'a Client,
    options: &'a RestoreOptions,
    /// The path that the restore creates or fills.
    pub destination: PathBuf,
    /// The names that stay in the trash.
    pub left_out: Vec<PlannedEntry>,
    /// Each folder comes after the one that contains it.
    pub folders: Vec<Folder>,
    /// The counts of the entries that are left out.
    pub outcome: Restored,
}

pub(super) fn refusal(errno: Errno, text: &str, path: &Path) -> Error {
    Error::with_message(errno, text).at(path.as_os_str().as_bytes())
}

impl<'a> Plan<'a> {
    /// Plans the restore of the last removal of a path, or of the last ones below it if these are later.
    pub async fn make(client: &'a Client, path: &Path, options: &'a RestoreOptions) -> Result<Self> {
        let (survey, planned) = Survey::run(client, path, options).await?;
        let restore::Plan { folders, left_out, of_others, may_be_incomplete } = planned;
        let mut plan = Self {
            client,
            options,
            destination: options.to.as_deref().unwrap_or(path).to_owned(),
            left_out: left_out.into_iter().map(|it| PlannedEntry::of(it.path, &it.entry, it.why)).collect(),
            folders: Vec::new(),
            outcome: Restored { of_others, may_be_incomplete, ..Restored::default() },
        };
        let first = folders[0].model;
        for folder in folders {
            plan.folders.push(Folder::new(&survey, folder).await?);
        }
        if options.to.is_some() {
            plan.lead_elsewhere().await?;
            plan.copy_linked_files().await?;
        } else {
            plan.folders[0].destination = Some(survey.place_of(first).await?.dir);
        }
        plan.check_names().await?;
        plan.check_quotas().await?;
        plan.check_space(path).await?;
        plan.count_choices();
        Ok(plan)
    }

    /// Counts the names that are left out.
    fn count_choices(&mut self) {
        let count = |choice: RestoreChoice| self.left_out.iter().filter(|entry| entry.choice == choice).count() as u64;
        self.outcome.older = count(RestoreChoice::Older);
        self.outcome.separate = count(RestoreChoice::Separate);
        self.outcome.replaced = count(RestoreChoice::Replaced);
        self.outcome.forbidden = count(RestoreChoice::Forbidden);
        self.outcome.existing = count(RestoreChoice::Existing);
        self.outcome.other_permissions = count(RestoreChoice::OtherPermissions);
        self.outcome.may_be_incomplete |= count(RestoreChoice::TooDeep) > 0;
        self.outcome.uncertain = count(RestoreChoice::Uncertain);
    }

    /// Gives the copy the other path. It is the only file of the first folder, or the second folder.
    async fn lead_elsewhere(&mut self) -> Result<()> {
        let file = self.folders[0].entries().next().map(|entry| entry.key.name.clone());
        // As with cp(1), a path that ends with `/` never becomes the name of a file.
        if let Some(name) = file
            && self.destination.as_os_str().as_bytes().ends_with(b"/")
        {
            if !self.client.try_exists(&self.destination).await? {
                let text = "is no directory: create it first, or leave the last `/` out to name the file";
                return Err(refusal(Errno::ENOENT, text, &self.destination));
            }
            self.destination.push(OsStr::from_bytes(&name));
        }
        let (dir, name) = crate::path::check(&self.destination)?.split()?;
        self.folders[0].destination = Some(Dir::find(self.client, &dir, true).await?);
        for (new_name, _) in self.folders[0].files.iter_mut().flat_map(|files| &mut files.list) {
            new_name.clone_from(&name);
        }
        if let Some(copy) = self.folders.get_mut(1) {
            copy.parent = Some((0, name));
        }
        Ok(())
    }

    /// Plans a copy of each file that still has a living name, instead of a link to it.
    async fn copy_linked_files(&mut self) -> Result<()> {
        for (at, folder) in self.folders.iter_mut().enumerate() {
            for Files { source, list } in &mut folder.files {
                let linked: Vec<_> = list.extract_if(.., |(_, entry)| entry.is_linked).collect();
                let reads: Vec<_> =
                    linked.iter().map(|(_, entry)| LivingInode::of(source, entry).readable_attr()).collect();
                let attrs: Vec<_> = stream::iter(reads).buffered(PARALLEL_LOOKUPS).collect().await;
                for ((name, entry), attr) in linked.into_iter().zip(attrs) {
                    let path = source.path_of(&entry.key.name);
                    match attr? {
                        Some(attr) => {
                            list.push((name, Entry { attr, is_linked: false, is_copy_of_living: true, ..entry }))
                        }
                        // The first folder has only the file that the caller has named.
                        None if at == 0 => return Err(forbidden(self.client, &path)),
                        None => self.left_out.push(PlannedEntry::of(path, &entry, RestoreChoice::Forbidden)),
                    }
                }
            }
        }
        Ok(())
    }

    /// Handles a name that exists already. `planned` is the entry that would get it.
    fn note_taken(&mut self, dir: &Dir, name: &[u8], planned: PlannedEntry) -> Result<()> {
        self.left_out.push(planned);
        let text = "exists, and a restore replaces nothing: restore `--to` another path, or `--merge` what is missing";
        let taken = || Error::with_message(Errno::EEXIST, text).at(dir.checked().join(name).original());
        self.options.merges.ok_or_else(taken)
    }

    /// Finds the directories that exist, and checks that the other names are free and may be created.
    async fn check_names(&mut self) -> Result<()> {
        for at in 0..self.folders.len() {
            if let Some((parent, name)) = self.folders[at].parent.clone() {
                self.folders[at].is_skipped = self.folders[parent].is_skipped;
                let Some(dir) = self.folders[parent].destination.clone() else { continue };
                self.check_directory(at, &dir, &name).await?;
            }
            let Some(dir) = self.folders[at].destination.clone() else { continue };
            let mut all = std::mem::take(&mut self.folders[at].files);
            for files in &mut all {
                self.check_files(&dir, files).await?;
            }
            self.folders[at].files = all;
        }
        Ok(())
    }

    /// Looks up the name of a folder in a directory that exists.
    async fn check_directory(&mut self, at: usize, dir: &Dir, name: &[u8]) -> Result<()> {
        let folder = &mut self.folders[at];
        match dir.open_dir(OsStr::from_bytes(name)).await {
            Ok(found) if folder.may_exist || self.options.merges => {
                // The plan has no attributes for a living directory in its old place.
                let has_attributes = folder.model.is_some() || self.options.to.is_some();
                folder.is_unfinished =
                    has_attributes && is_unfinished(self.client.stat(found.checked(), false).await?.as_proto());
                folder.destination = Some(found);
                Ok(())
            }
            Err(error) if error.errno() == Errno::ENOENT && folder.attr.ino == 0 => Err(error),
            Err(error) if error.errno() == Errno::ENOENT => {
                self.client.access_at(dir.checked(), WRITE_AND_SEARCH).await
            }
            Err(error) if error.errno() != Errno::ENOTDIR => Err(error),
            _ => {
                folder.is_skipped = true;
                let living = Entry { attr: folder.attr, ..Entry::default() };
                let entry = folder.removal.as_deref().unwrap_or(&living);
                let planned = PlannedEntry::of(folder.path.clone(), entry, RestoreChoice::Existing);
                self.note_taken(dir, name, planned)
            }
        }
    }

    /// Leaves out the files whose names exist in a directory.
    async fn check_files(&mut self, dir: &Dir, Files { source, list }: &mut Files) -> Result<()> {
        if list.is_empty() {
            return Ok(());
        }
        self.client.access_at(dir.checked(), WRITE_AND_SEARCH).await?;
        let lookups: Vec<_> = list.iter().map(|(name, _)| dir.metadata(OsStr::from_bytes(name))).collect();
        let found: Vec<_> = stream::iter(lookups).buffered(PARALLEL_LOOKUPS).collect().await;
        for ((name, entry), found) in std::mem::take(list).into_iter().zip(found) {
            if found.none_if(&[Errno::ENOENT])?.is_none_or(|it| self.options.merges && is_unfinished_copy(&it, &entry))
            {
                list.push((name, entry));
            } else {
                let planned = PlannedEntry::of(source.path_of(&entry.key.name), &entry, RestoreChoice::Existing);
                self.note_taken(dir, &name, planned)?;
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
            *inodes += u64::from(folder.is_missing());
            for entry in folder.entries().filter(|entry| !entry.is_linked && seen.insert(entry.key.ino)) {
                *bytes = bytes.saturating_add(entry.attr.size);
                *inodes += 1;
            }
        }
        growth
    }

    /// Refuses a restore that would make space low, because the trash would then drop the rest of its entries (R100).
    async fn check_space(&self, path: &Path) -> Result<()> {
        let files = self.folders.iter().filter(|folder| !folder.is_skipped).flat_map(Folder::entries);
        let sizes =
            files.filter(|it| !it.is_linked).map(|it| (it.key.ino, it.attr.size.saturating_sub(it.attr.hole_bytes)));
        let sizes: BTreeMap<u64, u64> = sizes.collect();
        let space = self.client.space().await?;
        let check = |subject: &str, largest_file: u64, used_bytes: u64, free_bytes: u64| {
            let bytes = sizes.values().copied().filter(|size| *size <= largest_file).fold(0, u64::saturating_add);
            // A small part may come back in any case.
            let room =
                free_bytes.saturating_sub(used_bytes.saturating_add(bytes) / LOW_SPACE_DIVISOR).max(free_bytes / 2);
            let text =
                format!("the copy needs {bytes} bytes, and {subject} has room for {room}: add OSDs, or restore a part");
            (bytes <= room).ok_or_else(|| refusal(Errno::ENOSPC, &text, path))
        };
        // R143: each directory may have its own inline limit, so all files count that could be inline.
        if let Some(free_bytes) = space.metadata_free_bytes {
            check("the metadata pool", pando_proto::MAX_INLINE_BYTES, space.metadata_used_bytes(), free_bytes)?;
        }
        check("the cluster", u64::MAX, space.used_bytes, space.free_bytes)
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
