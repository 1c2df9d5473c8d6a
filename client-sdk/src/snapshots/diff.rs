//! The differences between two states of a tree, by a walk through both.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_proto::{Errno, Ino, Reason};
use pando_rpc::ParallelWalk;

use crate::{Client, Dir, DirEntry, Error, FileKind, Metadata, ReadDir, ReadDirOptions, Result};

/// Directories that are compared at the same time.
const PARALLEL_DIRS: usize = 16;

/// The way in which a path differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// Only the first tree has the path. A rename is a removal and an addition.
    Removed,
    /// Only the second tree has the path.
    Added,
    /// The content or the attributes differ. The new time of a directory counts only if no entry of it was added, removed
    /// or replaced. A file also differs if a hard link between two paths of both trees was made or broken.
    Changed,
}

/// A path that differs between two trees.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The path from the top of the trees. That of the top itself is `.`.
    pub path: PathBuf,
    /// The way in which it differs.
    pub kind: DifferenceKind,
    /// The kind of the inode.
    pub file_kind: FileKind,
}

/// The directories at one path of the two trees.
struct Pair {
    path: PathBuf,
    dirs: [Option<Dir>; 2],
    /// The attributes of the directories, if both exist.
    attributes: Option<[Metadata; 2]>,
    /// Both are states of one tree, and a file that was opened for writing counts as changed.
    compares_versions: bool,
}

/// A path of both trees whose file has several names in one of them.
struct Link {
    /// The entry for the list, if the path has other partners in the second tree.
    difference: Difference,
    inos: [u64; 2],
}

/// Returns the paths that do not share their inode with the same paths in both trees. Times cannot show that: a clone has
/// separate files with the times of the links.
fn changed_links(links: Vec<Link>) -> impl Iterator<Item = Difference> {
    let keys = |[old, new]: [u64; 2]| [(Some(old), None), (None, Some(new)), (Some(old), Some(new))];
    let mut counts: HashMap<_, usize> = HashMap::new();
    for key in links.iter().flat_map(|link| keys(link.inos)) {
        *counts.entry(key).or_default() += 1;
    }
    let has_other_partners = move |link: &Link| {
        let [before, after, in_both] = keys(link.inos).map(|key| counts[&key]);
        before != in_both || after != in_both
    };
    links.into_iter().filter(has_other_partners).map(|link| link.difference)
}

/// The result for one [`Pair`].
#[derive(Default)]
struct Compared {
    differences: Vec<Difference>,
    below: Vec<Pair>,
    links: Vec<Link>,
    /// An entry was added, removed or replaced, which explains a new time of the directory.
    has_other_entries: bool,
    /// The user may not read all of the directory.
    denied: Option<Error>,
}

fn owners_differ(one: &Metadata, other: &Metadata) -> bool {
    let owners = |found: &Metadata| (found.mode(), found.uid(), found.gid(), found.has_acl());
    owners(one) != owners(other)
}

/// Returns true if two files of one kind differ. Each change of a file sets its ctime, and a clone keeps all times.
fn files_differ(one: &Metadata, other: &Metadata) -> bool {
    let content = |found: &Metadata| (found.len(), found.modified(), found.changed(), found.created());
    owners_differ(one, other) || content(one) != content(other)
}

/// Returns the extended attributes of a directory, with its ACLs.
async fn xattrs_of(dir: &Dir) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut values = BTreeMap::new();
    let names = match dir.client().list_xattr_at(dir.checked(), false).await {
        Err(error) if is_removed(dir, &error) => Vec::new(),
        names => names?,
    };
    for name in names {
        match dir.client().get_xattr_at(dir.checked(), false, &name).await {
            Err(error) if error.errno() == Errno::ENODATA || is_removed(dir, &error) => {}
            value => _ = values.insert(name, value?),
        }
    }
    Ok(values)
}

/// Returns true if an error says that a directory of a living tree was removed during the walk.
fn is_removed(dir: &Dir, error: &Error) -> bool {
    let is_gone = error.errno() == Errno::ENOENT || error.errno() == Errno::ESTALE && error.reason() == Reason::Posix;
    is_gone && !Ino(dir.ino()).is_in_snapshot()
}

/// Lists a directory. One that is missing, or was just removed, has no listing.
async fn list(dir: Option<&Dir>) -> Result<Option<ReadDir>> {
    let Some(dir) = dir else { return Ok(None) };
    match dir.read_dir_with(ReadDirOptions { metadata: true, ..Default::default() }).await {
        Err(error) if is_removed(dir, &error) => Ok(None),
        listing => listing.map(Some),
    }
}

async fn next_of(listing: &mut Option<ReadDir>) -> Result<Option<DirEntry>> {
    let Some(listing) = listing else { return Ok(None) };
    listing.next_entry().await
}

/// Returns true for an error that concerns only one directory: it is closed to the user, or has lost records (R113).
fn is_unreadable(error: &Error) -> bool {
    error.errno() == Errno::EACCES || error.reason() == pando_proto::Reason::Corrupt
}

impl Pair {
    /// Compares the entries of the directories, and then the directories themselves.
    async fn compare(self) -> Result<Compared> {
        let mut found = Compared::default();
        match self.merge_listings(&mut found).await {
            Err(error) if is_unreadable(&error) => found.denied = Some(error),
            outcome => outcome?,
        }
        let differs = match self.directories_differ(found.has_other_entries).await {
            Err(error) if is_unreadable(&error) => {
                found.denied.get_or_insert(error);
                false
            }
            outcome => outcome?,
        };
        if differs {
            let path = if self.path.as_os_str().is_empty() { ".".into() } else { self.path };
            found.differences.push(Difference { path, kind: DifferenceKind::Changed, file_kind: FileKind::Directory });
        }
        Ok(found)
    }

    async fn directories_differ(&self, has_other_entries: bool) -> Result<bool> {
        let (Some([before, after]), [Some(old), Some(new)]) = (&self.attributes, &self.dirs) else { return Ok(false) };
        if owners_differ(before, after) || before.modified() != after.modified() && !has_other_entries {
            return Ok(true);
        }
        // Each change of an extended attribute sets the ctime.
        if (before.changed(), before.created()) == (after.changed(), after.created()) {
            return Ok(false);
        }
        let (before, after) = tokio::try_join!(xattrs_of(old), xattrs_of(new))?;
        Ok(before != after)
    }

    async fn merge_listings(&self, found: &mut Compared) -> Result<()> {
        let mut listings: [_; 2] = tokio::try_join!(list(self.dirs[0].as_ref()), list(self.dirs[1].as_ref()))?.into();
        let mut heads = [next_of(&mut listings[0]).await?, next_of(&mut listings[1]).await?];
        loop {
            let order = match &heads {
                [None, None] => return Ok(()),
                [Some(old), Some(new)] if old.name() == new.name() && old.kind() != new.kind() => Ordering::Less,
                [Some(old), Some(new)] => old.name().cmp(new.name()),
                [Some(_), None] => Ordering::Less,
                [None, Some(_)] => Ordering::Greater,
            };
            let mut entries = [None, None];
            for (side, is_next) in [order.is_le(), order.is_ge()].into_iter().enumerate() {
                if is_next {
                    entries[side] = std::mem::replace(&mut heads[side], next_of(&mut listings[side]).await?);
                }
            }
            self.compare_entries(&entries, found);
        }
    }

    fn compare_entries(&self, entries: &[Option<DirEntry>; 2], found: &mut Compared) {
        let mut attributes = None;
        let (entry, kind) = match entries {
            [None, None] => return,
            [Some(old), None] => (old, Some(DifferenceKind::Removed)),
            [None, Some(new)] => (new, Some(DifferenceKind::Added)),
            [Some(old), Some(new)] => {
                // The user may list the directory, but not search it.
                let Some((before, after)) = old.metadata().zip(new.metadata()) else {
                    let dir = self.dirs[1].as_ref().map_or(&[][..], |dir| &dir.checked().original()[..]);
                    let lost = Error::with_message(Errno::EIO, "has an entry whose inode is lost: run `pando fsck`");
                    let error = if old.is_lost() || new.is_lost() { lost } else { Error::posix(Errno::EACCES) };
                    found.denied = Some(error.at(dir));
                    return;
                };
                attributes = Some([before.clone(), after.clone()]);
                let has_writer = self.compares_versions && before.version() != after.version();
                let differs = !after.is_dir() && (has_writer || files_differ(before, after));
                (new, differs.then_some(DifferenceKind::Changed))
            }
        };
        let is_same_inode = attributes.as_ref().is_some_and(|[before, after]| before.created() == after.created());
        found.has_other_entries |= !is_same_inode;
        let path = self.path.join(entry.file_name());
        if let Some(kind) = kind {
            found.differences.push(Difference { path: path.clone(), kind, file_kind: entry.kind() });
        }
        if let Some(files) = &attributes
            && files.iter().any(|file| !file.is_dir() && file.nlink() > 1)
        {
            let difference = Difference { path: path.clone(), kind: DifferenceKind::Changed, file_kind: entry.kind() };
            found.links.push(Link { difference, inos: files.each_ref().map(Metadata::ino) });
        }
        if entry.kind() == FileKind::Directory {
            let child = |side: usize| {
                entries[side].as_ref().zip(self.dirs[side].as_ref()).map(|(it, dir)| dir.child(it.name(), it.ino()))
            };
            found.below.push(Self { path, dirs: [child(0), child(1)], attributes, ..*self });
        }
    }
}

impl Client {
    /// Returns the differences between two states of a tree, sorted by path: snapshots, the living tree, or a clone.
    /// The call lists both trees, and compares attributes. It reads no contents.
    ///
    /// Errors: ENOENT, ENOTDIR, EACCES; ESTALE if a snapshot ends meanwhile.
    pub async fn diff(&self, old: impl AsRef<Path>, new: impl AsRef<Path>) -> Result<Vec<Difference>> {
        let (differences, denied) = self.diff_readable(old, new).await?;
        denied.into_iter().next().map_or(Ok(differences), Err)
    }

    /// Compares like [`diff`](Self::diff), but goes on after a directory that is damaged, or that the user may not read. Also returns an error
    /// for each such directory.
    ///
    /// Errors: as [`diff`](Self::diff).
    pub async fn diff_readable(
        &self,
        old: impl AsRef<Path>,
        new: impl AsRef<Path>,
    ) -> Result<(Vec<Difference>, Vec<Error>)> {
        self.compare_trees([old.as_ref(), new.as_ref()], false).await
    }

    /// Returns the first difference between two snapshots of one tree. A writer may have changed bytes, but no time yet.
    pub(super) async fn first_change(&self, old: &Path, new: &Path) -> Result<Option<Difference>> {
        let (differences, denied) = self.compare_trees([old, new], true).await?;
        denied.into_iter().next().map_or(Ok(differences.into_iter().next()), Err)
    }

    async fn compare_trees(
        &self,
        [old, new]: [&Path; 2],
        compares_versions: bool,
    ) -> Result<(Vec<Difference>, Vec<Error>)> {
        let old = self.open_dir(old).await?;
        let new = self.open_dir(new).await?;
        let attributes = Some([self.stat(old.checked(), false).await?, self.stat(new.checked(), false).await?]);
        let top = Pair { path: PathBuf::new(), dirs: [Some(old), Some(new)], attributes, compares_versions };
        let mut walk = ParallelWalk::new(PARALLEL_DIRS, vec![top], Pair::compare);
        let mut differences = Vec::new();
        let mut denied = Vec::new();
        let mut links = Vec::new();
        while let Some(compared) = walk.next().await {
            let compared = compared?;
            differences.extend(compared.differences);
            denied.extend(compared.denied);
            links.extend(compared.links);
            walk.add(compared.below);
        }
        differences.extend(changed_links(links));
        differences.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
        differences.dedup();
        denied.sort_by(|one: &Error, other| one.path().cmp(&other.path()));
        Ok((differences, denied))
    }
}
