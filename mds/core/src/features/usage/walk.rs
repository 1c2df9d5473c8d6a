//! The walk that counts the directories from before the counting began (R96).
//!
//! The walk reads through the cache, page by page, while clients work. A change of a file before the present page of its
//! directory also changes the count so far. So the count is exact at the moment at which the last page is read.
//!
//! A rename may hide a directory from a walk. Its totals stay incomplete then, and the next walk finds it.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::{FileKind, Totals};

use super::step::{Step, unless_missing};
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::store::inode::{Dentry, is_primary};

/// Directories that one slice reads at the same time.
const MAX_DIRECTORIES: usize = 64;
/// Names that one slice reads (R27).
const MAX_NAMES: usize = 768;

/// The progress in one directory.
#[derive(Clone, Debug, Default)]
struct Count {
    /// The last name that was read. Empty before the first page.
    after: Bytes,
    /// The files up to that name.
    own: Totals,
}

/// A depth-first walk.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The directories that are not done. The walk continues with the last ones.
    stack: Vec<Ino>,
    /// The progress in each of them.
    counts: BTreeMap<Ino, Count>,
}

/// The progress that one step makes.
#[derive(Default)]
pub(super) struct Slice {
    /// The last directories of the stack, each with its new count. A directory that is done has none.
    visited: Vec<(Ino, Option<Count>)>,
    /// The directories in them that need a visit.
    found: Vec<Ino>,
    pub has_progress: bool,
    /// A record relies on differences that may not be durable yet.
    pub has_subtracted: bool,
}

impl From<Ino> for Walk {
    fn from(root: Ino) -> Self {
        Self { stack: vec![root], counts: BTreeMap::from([(root, Count::default())]) }
    }
}

impl Walk {
    pub fn len(&self) -> usize {
        self.stack.len()
    }

    /// Notes the change of a file, if the walk has passed its name.
    pub fn add_file(&mut self, dir: Ino, name: &Bytes, difference: Totals) {
        if let Some(count) = self.counts.get_mut(&dir).filter(|count| *name <= count.after) {
            count.own = count.own + difference;
        }
    }

    pub fn continue_after(&mut self, slice: Slice) {
        self.stack.truncate(self.stack.len() - slice.visited.len());
        for (dir, count) in slice.visited.into_iter().rev() {
            self.counts.remove(&dir);
            if let Some(count) = count {
                self.stack.push(dir);
                self.counts.insert(dir, count);
            }
        }
        for dir in slice.found {
            // A renamed directory may be found twice.
            self.counts.entry(dir).or_insert_with(|| {
                self.stack.push(dir);
                Count::default()
            });
        }
    }
}

impl Step<'_> {
    /// Reads the next page of the last directories of the walk.
    pub fn walk(&mut self) -> OpResult<Slice> {
        let walk = &self.view.ns.ledger.walk;
        let next = walk.stack.iter().rev().take(MAX_DIRECTORIES).map(|dir| (*dir, walk.counts[dir].clone()));
        let mut slice = Slice::default();
        let mut names = MAX_NAMES;
        for (dir, count) in next.collect::<Vec<_>>() {
            if names == 0 {
                break;
            }
            let count = match unless_missing(self.visit(dir, &count, &mut names, &mut slice)) {
                // The pool may have the record that the new owner of a locked file has written (R18).
                Err(Interrupt::Wait(_)) | Ok(None) => Some(count),
                Err(error) => return Err(error),
                Ok(Some(count)) => {
                    slice.has_progress = true;
                    count
                }
            };
            slice.visited.push((dir, count));
        }
        Ok(slice)
    }

    /// Reads a page of up to `names` names, and subtracts them. Returns the new count, unless the directory is done.
    fn visit(&mut self, dir: Ino, count: &Count, names: &mut usize, slice: &mut Slice) -> OpResult<Option<Count>> {
        let Some((inode, mut record)) = self.directory(dir)? else { return Ok(None) };
        let limit = usize::try_from(inode.entries).map_or(*names, |entries| (entries + 1).min(*names));
        *names -= limit;
        let page = self.view.stored_page(dir, &inode, &count.after, limit)?;
        let mut own = count.own;
        let mut is_missing = false;
        for (name, dentry) in &page.entries {
            if dentry.kind == FileKind::Directory {
                is_missing |= unless_missing(self.find_child(dir, name, dentry.ino, slice))?.is_none();
            } else if !record.is_counted {
                let file = unless_missing(self.file_totals(dir, name, *dentry))?;
                is_missing |= file.is_none();
                own = own + file.unwrap_or_default();
            }
        }
        if is_missing {
            return Err(Interrupt::Missing);
        }
        if page.end && !record.is_counted {
            // The count has the changes that wait for a step, which will add them again.
            record.own = Some(own - self.view.ns.ledger.unapplied_in(dir));
            record.is_counted = true;
            slice.has_subtracted = true;
        }
        self.store(dir, &inode, &record);
        let after = page.entries.last().map_or(&count.after, |(name, _)| name).clone();
        Ok((!page.end).then_some(Count { after, own }))
    }

    fn find_child(&mut self, dir: Ino, name: &Bytes, child: Ino, slice: &mut Slice) -> OpResult<()> {
        self.open.names.insert((dir, name.clone()));
        if self.view.foreign_root(child).is_none() && self.record(child)?.totals().needs_walk() {
            slice.found.push(child);
        }
        Ok(())
    }

    /// Returns what a file adds under this name.
    fn file_totals(&mut self, dir: Ino, name: &Bytes, dentry: Dentry) -> OpResult<Totals> {
        match self.view.try_inode(dentry.ino)?.filter(|inode| is_primary(inode, dir, name)) {
            Some(inode) => Ok(super::changes::totals_of(&inode)),
            None => {
                // The file may belong to another subtree, whose owner can change it at any time.
                self.view.foreign_inodes.push(dentry.ino);
                Ok(Totals::default())
            }
        }
    }
}
