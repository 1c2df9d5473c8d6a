//! The changes of usage that a batch makes (R96).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::{ChangedName, DirectoryChange, FileKind, Totals, UsageChangesRecord};

use super::Ledger;
use crate::api::BatchId;
use crate::cache::Cache;
use crate::cache::delta::CacheDelta;
use crate::cache::names::State;
use crate::store::inode::{Dentry, Inode, counted_size, has_counted_origin, is_dir, shared_size, unfilled};

/// The change of one directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Difference {
    /// The change of the files whose primary name is in the directory.
    pub own: Totals,
    /// The directory was created, so it has no files but those in differences.
    pub is_new: bool,
    /// The part of `own` that the totals have already, in the origin of the directory (R133). No record stores it.
    pub from_origin: Totals,
}

/// Changes that can be applied in any order. Each difference has to be applied exactly once.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    pub dirs: BTreeMap<Ino, Difference>,
    /// Names that have begun or ceased to lead to a directory, or whose directory has other totals.
    pub names: BTreeSet<(Ino, Bytes)>,
}

impl Changes {
    pub fn len(&self) -> usize {
        self.dirs.len() + self.names.len()
    }

    /// Returns the amount by which the changes will raise the totals.
    pub fn sum(&self) -> Totals {
        self.dirs.values().fold(Totals::default(), |sum, difference| sum + difference.own - difference.from_origin)
    }

    fn add(&mut self, dir: Ino, difference: Difference) {
        let known = self.dirs.entry(dir).or_default();
        *known = Difference {
            own: known.own + difference.own,
            is_new: known.is_new || difference.is_new,
            from_origin: known.from_origin + difference.from_origin,
        };
    }

    pub fn extend(&mut self, other: &Self) {
        for (dir, difference) in &other.dirs {
            self.add(*dir, *difference);
        }
        self.names.extend(other.names.iter().cloned());
    }

    pub fn to_record(&self, since: u64) -> UsageChangesRecord {
        let directory = |(dir, Difference { own, is_new, .. }): (&Ino, &Difference)| DirectoryChange {
            dir: dir.0,
            bytes: own.bytes,
            files: own.files,
            shared_bytes: own.shared_bytes,
            is_new: *is_new,
        };
        let names = self.names.iter().map(|(dir, name)| ChangedName { dir: dir.0, name: name.clone() });
        UsageChangesRecord { since, directories: self.dirs.iter().map(directory).collect(), names: names.collect() }
    }
}

impl From<UsageChangesRecord> for Changes {
    fn from(record: UsageChangesRecord) -> Self {
        let difference = |DirectoryChange { dir, bytes, files, is_new, shared_bytes }| {
            let own = Totals { bytes, files, shared_bytes, ..Totals::default() };
            (Ino(dir), Difference { own, is_new, ..Difference::default() })
        };
        Self {
            dirs: record.directories.into_iter().map(difference).collect(),
            names: record.names.into_iter().map(|changed| (Ino(changed.dir), changed.name)).collect(),
        }
    }
}

/// Returns the place of a file that counts: the directory and the primary name.
fn place_of(inode: &Inode) -> Option<(Ino, &Bytes)> {
    (!is_dir(inode) && !inode.dead).then_some((Ino(inode.parent), &inode.name))
}

/// Returns what a file adds to its directory.
pub(super) fn totals_of(file: &Inode) -> Totals {
    Totals::of_file(counted_size(file), shared_size(file))
}

/// Returns true if a name may have led to a directory before a change.
fn may_have_been_directory(cache: &Cache, dir: Ino, name: &Bytes) -> bool {
    let Some(names) = cache.peek(dir).and_then(|node| node.names.as_ref()) else { return true };
    match names.state_of(name) {
        Some(State::Present(dentry)) => dentry.kind == FileKind::Directory,
        Some(_) => false,
        None => !names.is_complete(),
    }
}

impl Ledger {
    /// Notes a change before `cache` gets it. The cache has each inode of this subtree that the change replaces.
    pub(crate) fn record(&mut self, change: &CacheDelta, cache: &Cache, batch: BatchId) {
        if !self.is_counting() {
            return;
        }
        self.operations += u64::from(!change.inodes.is_empty());
        let none = Totals::default();
        // Only a fill adds names to a directory that has an origin. It may take whole directories below along.
        let is_counted_fill =
            change.names.iter().any(|(dir, ..)| cache.peek_inode(*dir).is_some_and(has_counted_origin));
        for removal in &change.departed {
            let difference = none - Totals::of_file(removal.size, removal.shared_size);
            self.add_file(batch, (Ino(removal.dir), &removal.name), difference);
        }
        for staged in change.inodes.iter().filter(|staged| change.departed.iter().all(|it| it.ino != staged.ino.0)) {
            let before = cache.peek_stored(staged.ino).filter(|_| !change.arrived.contains(&staged.ino));
            let after = staged.inode.as_deref();
            // The step sets the totals of an origin whenever it stores the record of the directory.
            let changes_origin = before.and_then(unfilled).or(after.and_then(unfilled)).is_some() && before.is_some();
            if staged.is_new_dir || changes_origin || before.is_some_and(is_dir) && after.is_none_or(|inode| inode.dead)
            {
                self.note(batch, |changes| {
                    changes.add(staged.ino, Difference { is_new: staged.is_new_dir, ..Difference::default() })
                });
            }
            let [before, after] =
                [before, after].map(|inode| inode.and_then(|it| Some((place_of(it)?, totals_of(it)))));
            if before == after {
                continue;
            }
            if let Some((place, totals)) = before {
                self.add_file(batch, place, none - totals);
            }
            if let Some((place, totals)) = after {
                self.add_file(batch, place, totals);
                if is_counted_fill {
                    self.unapplied = self.unapplied - totals;
                    let difference = Difference { from_origin: totals, ..Difference::default() };
                    self.note(batch, |changes| changes.add(place.0, difference));
                }
            }
        }
        for (dir, name, dentry) in &change.names {
            let is_directory = matches!(dentry, Some(Dentry { kind: FileKind::Directory, .. }));
            let is_created = |dentry: Dentry| {
                cache.peek_inode(dentry.ino).is_none()
                    && !change.arrived.contains(&dentry.ino)
                    && change.inodes.iter().any(|staged| staged.ino == dentry.ino)
            };
            // A new inode always gets a free name.
            if is_directory || !dentry.is_some_and(is_created) && may_have_been_directory(cache, *dir, name) {
                self.note(batch, |changes| {
                    changes.names.insert((*dir, name.clone()));
                });
            }
        }
    }

    fn add_file(&mut self, batch: BatchId, (dir, name): (Ino, &Bytes), own: Totals) {
        self.walk.add_file(dir, name, own);
        self.unapplied = self.unapplied + own;
        self.note(batch, |changes| changes.add(dir, Difference { own, ..Difference::default() }));
    }

    /// Changes the changes of a batch that was not sent yet.
    pub(super) fn note(&mut self, batch: BatchId, change: impl FnOnce(&mut Changes)) {
        let (_, changes) = self.unsettled.entry(batch).or_default();
        let before = changes.len();
        change(changes);
        self.change_count += changes.len() - before;
    }

    /// Returns the sum of the differences of a directory that no step has applied.
    pub(super) fn unapplied_in(&self, dir: Ino) -> Totals {
        let all = self.unsettled.values().map(|(_, changes)| changes).chain(self.ready.iter().map(|(_, it)| it));
        all.filter_map(|changes| changes.dirs.get(&dir)).fold(Totals::default(), |sum, difference| sum + difference.own)
    }
}
