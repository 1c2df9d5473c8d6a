//! The differences between two states of a tree, by a walk through both. Between two snapshots of one directory, the
//! walk enters only the places that the rank has named (R145).

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_mds_core::snapshots::{Changes, Scope};
use pando_proto::snapshots::top_of;
use pando_proto::{Errno, Ino, PORTABLE_INLINE_LIMIT_XATTR, Reason, mds};
use pando_rpc::ParallelWalk;

use crate::copy::Settings;
use crate::internal::{Node, have_same_bytes};
use crate::path::{self, Checked, by_ino};
use crate::{Client, Dir, DirEntry, Error, FileKind, Metadata, ReadDir, ReadDirOptions, Result};

/// Directories that are compared at the same time.
const PARALLEL_DIRS: usize = 16;
/// The bytes of one read, if contents have to be compared.
const PIECE_BYTES: u64 = 1 << 20;

/// The differences, and an error for each directory that could not be read.
type Outcome = (Vec<Difference>, Vec<Error>);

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
struct Pair<'a> {
    path: PathBuf,
    dirs: [Option<Node>; 2],
    /// The attributes of the directories, if both exist.
    attributes: Option<[Metadata; 2]>,
    changes: &'a Changes,
    /// The entries that may differ.
    scope: &'a Scope,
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
struct Compared<'a> {
    differences: Vec<Difference>,
    below: Vec<Pair<'a>>,
    links: Vec<Link>,
    /// An entry was added, removed or replaced, which explains a new time of the directory.
    has_other_entries: bool,
    /// A file with several names has come or gone with its directory. The rank has not named its other names.
    has_moved_link: bool,
    /// The user may not read all of the directory.
    denied: Option<Error>,
}

fn owners_differ(one: &Metadata, other: &Metadata) -> bool {
    let owners = |found: &Metadata| (Settings::of(found.as_proto()), found.has_acl());
    owners(one) != owners(other)
}

/// Returns true if two files of one kind differ. Each change of a file sets its ctime, and a clone keeps all times.
fn files_differ(one: &Metadata, other: &Metadata) -> bool {
    let content = |found: &Metadata| (found.len(), found.modified(), found.changed(), found.created());
    owners_differ(one, other) || content(one) != content(other)
}

/// Returns the extended attributes of a directory, with its ACLs and its inline limit.
async fn xattrs_of(dir: &Node) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut values = BTreeMap::new();
    let names = match dir.client().list_xattr_at(dir.checked(), false).await {
        Err(error) if is_removed(dir, &error) => Vec::new(),
        names => names?,
    };
    // Only a snapshot lists the inline limit.
    for name in names.into_iter().chain([PORTABLE_INLINE_LIMIT_XATTR.into()]) {
        match dir.client().get_xattr_at(dir.checked(), false, &name).await {
            Err(error) if error.errno() == Errno::ENODATA || is_removed(dir, &error) => {}
            value => _ = values.insert(name, value?),
        }
    }
    Ok(values)
}

/// Returns true if an error says that a directory of a living tree was removed during the walk.
fn is_removed(dir: &Node, error: &Error) -> bool {
    let is_gone = error.errno() == Errno::ENOENT || error.errno() == Errno::ESTALE && error.reason() == Reason::Posix;
    is_gone && !Ino(dir.ino()).is_in_snapshot()
}

/// Lists a directory. One that is missing, or was just removed, has no listing.
async fn list(dir: Option<&Node>, scope: &Scope) -> Result<Option<ReadDir>> {
    let Some(dir) = dir else { return Ok(None) };
    if !scope.is_whole {
        let names = Vec::from_iter(scope.names.iter().cloned());
        return dir.client().list_chosen(dir.checked(), &names).await.map(Some);
    }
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

/// Returns true if the attributes are those of one inode in two snapshots.
fn is_one_inode([before, after]: [&Metadata; 2]) -> bool {
    before.is_in_snapshot() && after.is_in_snapshot() && before.as_proto().lasting_ino == after.as_proto().lasting_ino
}

impl<'a> Pair<'a> {
    /// Compares the entries of the directories, and then the directories themselves.
    async fn compare(self) -> Result<Compared<'a>> {
        let mut found = Compared::default();
        for name in self.scope.passages.keys() {
            found.below.push(Self {
                path: self.path.join(OsStr::from_bytes(name)),
                dirs: self.dirs.each_ref().map(|dir| dir.as_ref().map(|dir| dir.below(name))),
                attributes: None,
                changes: self.changes,
                scope: self.changes.scope_below(self.scope, name),
            });
        }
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

    async fn merge_listings(&self, found: &mut Compared<'a>) -> Result<()> {
        let [old, new] = &self.dirs;
        let mut listings: [_; 2] =
            tokio::try_join!(list(old.as_ref(), self.scope), list(new.as_ref(), self.scope))?.into();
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
            let has_other_bytes = self.has_unreported_write(&entries).await?;
            self.compare_entries(&entries, has_other_bytes, found);
        }
    }

    /// Returns true if a file has equal attributes in two snapshots, but other bytes. A writer changes the objects first,
    /// and may die before its report. The file then has another vintage (R102).
    async fn has_unreported_write(&self, entries: &[Option<DirEntry>; 2]) -> Result<bool> {
        let ([Some(old), Some(new)], [Some(old_dir), Some(new_dir)]) = (entries, &self.dirs) else { return Ok(false) };
        let Some((before, after)) = old.metadata().zip(new.metadata()) else { return Ok(false) };
        if old.shared == new.shared || files_differ(before, after) || !is_one_inode([before, after]) {
            return Ok(false);
        }
        let entry = mds::DirEntry { name: new.name_bytes().clone(), ..mds::DirEntry::default() };
        let comparing = async {
            let (old, new) = tokio::try_join!(old_dir.open_listed(entry.clone()), new_dir.open_listed(entry.clone()))?;
            have_same_bytes(&old, &new, PIECE_BYTES, std::future::ready).await
        };
        match Box::pin(comparing).await {
            // R115: a repair has marked the file.
            Err(error) if error.errno() == Errno::EIO && !error.is_retryable() => Ok(true),
            is_same => Ok(!is_same?),
        }
    }

    fn compare_entries(&self, entries: &[Option<DirEntry>; 2], has_other_bytes: bool, found: &mut Compared<'a>) {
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
                let differs = !after.is_dir() && (has_other_bytes || files_differ(before, after));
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
            let is_other_dir = self.attributes.as_ref().is_some_and(|dirs| !is_one_inode(dirs.each_ref()));
            found.has_moved_link |= is_other_dir && !is_one_inode(files.each_ref());
            found.links.push(Link { difference, inos: files.each_ref().map(Metadata::ino) });
        }
        if entry.kind() == FileKind::Directory {
            let child = |side: usize| {
                entries[side].as_ref().zip(self.dirs[side].as_ref()).map(|(it, dir)| dir.child(it.name(), it.ino()))
            };
            found.below.push(Self::new(path, [child(0), child(1)], attributes, self.changes));
        }
    }

    fn new(path: PathBuf, dirs: [Option<Node>; 2], attributes: Option<[Metadata; 2]>, changes: &'a Changes) -> Self {
        let scope = attributes.as_ref().map(|[before, after]| changes.scope(before.as_proto(), after.as_proto()));
        Self { path, dirs, attributes, changes, scope: scope.unwrap_or(Scope::whole()) }
    }
}

impl Client {
    /// Returns the differences between two states of a tree, sorted by path: snapshots, the living tree, or a clone.
    /// The call compares attributes. It reads a content only if a writer may have changed it without them.
    ///
    /// Between two snapshots of one directory, the cost follows the changes. So does that between a snapshot and its
    /// living directory, if the user may make a temporary snapshot. Otherwise the call lists both trees.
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
        Tree::find(self, &path::check(old.as_ref())?, true).await?.diff(new.as_ref()).await
    }
}

/// One of the two states: its top directory, and the attributes of that.
#[derive(Clone)]
struct Tree {
    top: Node,
    attributes: Metadata,
}

impl Tree {
    async fn find(client: &Client, path: &Checked, follow: bool) -> Result<Self> {
        let (top, attributes) = Dir::find_with_metadata(client, path, follow).await?;
        Ok(Self { top: top.into(), attributes })
    }

    async fn diff(self, new: &Path) -> Result<Outcome> {
        let new = Self::find(self.top.client(), &path::check(new)?, true).await?;
        match self.compare_with_present(&new.top).await {
            Some(outcome) => Ok(outcome),
            None => compare_trees(self, new).await,
        }
    }

    /// Compares with a temporary snapshot instead of the living directory `new`. Returns `None` if that is not possible.
    async fn compare_with_present(&self, new: &Node) -> Option<Outcome> {
        let client = self.top.client();
        let place = self.top.checked().target();
        let (_, path) = place.in_snapshot()?;
        let subtree = self.top.checked().start();
        let root = new.checked().replaced_by(by_ino(place.base), subtree);
        if Ino(new.ino()).is_in_snapshot() {
            return None;
        }
        if client.stat(&root.join(path), false).await.ok()?.ino() != new.ino() {
            return None;
        }
        let compare = |number| async move {
            let present = new.checked().replaced_by(top_of(Ino(place.base), number).join(path), subtree);
            compare_trees(self.clone(), Self::find(client, &present, false).await?).await
        };
        client.with_hidden_snapshot(&root, compare).await.ok()
    }
}

async fn compare_trees(old: Tree, new: Tree) -> Result<Outcome> {
    let changes = new.top.changes_against(&old.top, Vec::new()).await?;
    let attributes = [old.attributes, new.attributes];
    let dirs = [Some(old.top), Some(new.top)];
    let (outcome, has_moved_link) =
        walk(Pair::new(PathBuf::new(), dirs.clone(), Some(attributes.clone()), &changes)).await?;
    if has_moved_link && changes.are_known() {
        return Ok(walk(Pair::new(PathBuf::new(), dirs, Some(attributes), &Changes::default())).await?.0);
    }
    Ok(outcome)
}

/// Compares two trees. Also returns true if any directory [has a moved link](Compared::has_moved_link).
async fn walk(top: Pair<'_>) -> Result<(Outcome, bool)> {
    let mut walk = ParallelWalk::new(PARALLEL_DIRS, vec![top], Pair::compare);
    let mut differences = Vec::new();
    let mut denied = Vec::new();
    let mut links = Vec::new();
    let mut has_moved_link = false;
    while let Some(compared) = walk.next().await {
        let compared = compared?;
        differences.extend(compared.differences);
        denied.extend(compared.denied);
        links.extend(compared.links);
        has_moved_link |= compared.has_moved_link;
        walk.add(compared.below);
    }
    differences.extend(changed_links(links));
    differences.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
    differences.dedup();
    denied.sort_by(|one: &Error, other| one.path().cmp(&other.path()));
    Ok(((differences, denied), has_moved_link))
}

#[cfg(test)]
#[allow(dead_code, reason = "the compiler checks that programs can spawn the call")]
fn diff_is_send(client: &Client) -> impl Send {
    client.diff("/old", "/new")
}
