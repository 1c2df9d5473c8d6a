//! The inodes and names that a clone derives from an index, and has not stored (R127).
//!
//! The cache holds them as clean records with [`DERIVED_STAMP`]. Nothing has to find and remove them when a part of the
//! clone is dropped, because each read checks the directories above. A change first fills these directories, from the top
//! down. A fill stores the same records under the same numbers, so leases stay valid.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::{DerivedRange, RangeRecord};
use smallvec::SmallVec;

use super::{MAX_DEPTH, View};
use crate::Namespace;
use crate::api::Fetch;
use crate::cache::delta::CacheDelta;
use crate::operation::interrupt::OpResult;
use crate::store::inode::{Inode, encode, is_derived, lasting_ino, range_of, unfilled};
use crate::store::records::Key;
use crate::subtree::cross_subtree::types::CrossSubtreeOp;

/// Encodes an inode as a lease brings it. To its holder, a directory with a range looks filled, and its entries stored.
pub(crate) fn leased_record(inode: &Inode) -> Bytes {
    let mut leased = Cow::Borrowed(inode);
    if inode.clone_state.is_some() || inode.replaced.is_some() {
        leased.to_mut().clone_state = None;
        leased.to_mut().replaced = None;
    }
    if range_of(inode).is_some() {
        leased.to_mut().origin = None;
    }
    if is_derived(inode) {
        leased.to_mut().stamp = 0;
    }
    encode(&*leased)
}

/// Returns true for an entry of a clone that nothing has changed. Only the directory of such an inode can be unfilled.
fn is_untouched(inode: &Inode) -> bool {
    inode.unfilled_ino != 0 && inode.version == 1 && !inode.dead
}

impl Namespace {
    /// Returns the range of a directory, unless a loss has voided it.
    pub(crate) fn valid_range(&self, dir: &Inode) -> Option<DerivedRange> {
        range_of(dir).filter(|range| range.loss_number == self.config.last_loss)
    }

    /// Returns true if the names of a directory come from an index. That lasts until the end of its fill, because no name
    /// changes before.
    pub(crate) fn derives_names(&self, dir: &Inode) -> bool {
        self.valid_range(dir).is_some()
    }

    /// Returns true if a directory has not stored this entry yet.
    fn derives_entry(&self, dir: &Inode, ino: Ino, entry: &Inode) -> bool {
        self.valid_range(dir).is_some_and(|range| range.contains(ino))
            && unfilled(dir).is_some_and(|origin| origin.after < entry.name)
    }

    /// Returns true if a session may have a file open that a directory derives.
    pub(crate) fn may_have_open_below(&self, dir: &Inode) -> bool {
        self.valid_range(dir)
            .is_some_and(|range| self.may_lack_handles() || self.handles.is_any_open(|ino| range.contains(ino)))
    }
}

impl View<'_> {
    /// Returns true if a derived inode exists: the nearest stored directory above it still has it in its range.
    pub(super) fn is_still_derived(&mut self, ino: Ino, inode: &Arc<Inode>) -> OpResult<bool> {
        let mut passed: SmallVec<Ino, 8> = SmallVec::from([ino]);
        let mut at = ino;
        let mut entry = Arc::clone(inode);
        loop {
            let dir = Ino(entry.parent);
            if self.foreign_root(dir).is_some() {
                self.foreign_inodes.push(dir);
            }
            match self.unchecked_inode(dir)?.filter(|parent| self.ns.derives_entry(parent, at, &entry)) {
                // The ranges grow on the way up, so it has no cycle.
                Some(parent) if is_derived(&parent) && dir != self.checked_parent => entry = parent,
                Some(_) => {
                    self.checked_parent = Ino(inode.parent);
                    return Ok(true);
                }
                None if self.is_only_subtree() || self.ns.cache.peek(dir).is_some_and(|node| node.is_own) => {
                    return Ok(false);
                }
                // Another subtree may have filled the directory after the inode was derived. The pool knows.
                None => {
                    passed.iter().for_each(|derived| self.ns.cache.remove_inode(*derived));
                    self.ns.cache.forget_foreign(dir);
                    return Err(self.need(Fetch::Record(Key::Inode(ino))));
                }
            }
            passed.push(dir);
            at = dir;
        }
    }

    /// Checks that the names of a directory can be read: they are stored, or come from an index.
    pub fn check_readable(&mut self, dir: Ino, inode: &Inode) -> OpResult<()> {
        if self.ns.derives_names(inode) { Ok(()) } else { self.check_filled(dir, inode) }
    }

    /// Returns the fetch that brings names of a directory.
    pub(super) fn fetch_of_names(&self, dir: &Inode, wanted: Fetch) -> Fetch {
        if self.ns.derives_names(dir) { Fetch::Derived(Box::new(wanted)) } else { wanted }
    }

    /// Checks that a directory has stored all its entries (R106).
    pub fn check_filled(&mut self, dir: Ino, inode: &Inode) -> OpResult<()> {
        if unfilled(inode).is_none() {
            return Ok(());
        }
        self.check_stored(dir, inode)?;
        Err(self.need(Fetch::Fill(dir)))
    }

    /// Checks that all directories above an inode of this subtree are filled. Snapshots would miss a change otherwise,
    /// because they read an unfilled directory from its origin.
    pub fn check_stored(&mut self, ino: Ino, inode: &Inode) -> OpResult<()> {
        // An exclusive lease covers only a filled directory.
        if !is_untouched(inode) || self.ctx.choices.is_some() {
            return Ok(());
        }
        let mut highest_unfilled = None;
        let mut at = ino;
        let mut dir = Ino(inode.parent);
        for _ in 0..MAX_DEPTH {
            if at == self.root() {
                break;
            }
            let Some(above) = self.unchecked_inode(dir)?.filter(|above| unfilled(above).is_some()) else { break };
            highest_unfilled = Some(dir);
            if !is_untouched(&above) {
                break;
            }
            at = dir;
            dir = Ino(above.parent);
        }
        highest_unfilled.map_or(Ok(()), |dir| Err(self.need(Fetch::Fill(dir))))
    }

    /// Checks that an inode which the operation has read may change. A new inode may.
    pub fn check_changeable(&mut self, ino: Ino) -> OpResult<()> {
        let Some(inode) = self.ns.cache.peek_shared(ino).filter(|inode| is_untouched(inode)).cloned() else {
            return Ok(());
        };
        self.check_stored(ino, &inode)
    }

    /// Checks that names may change in a directory which the operation has read.
    pub fn check_names_changeable(&mut self, dir: Ino) -> OpResult<()> {
        let Some(inode) = self.ns.cache.peek_shared(dir).filter(|inode| unfilled(inode).is_some()).cloned() else {
            return Ok(());
        };
        self.check_filled(dir, &inode)
    }

    /// Checks that all staged inodes and names may change.
    pub fn check_staged(&mut self) -> OpResult<()> {
        for at in 0..self.delta.inodes.len() {
            self.check_changeable(self.delta.inodes[at].ino)?;
        }
        (0..self.delta.names.len()).try_for_each(|at| self.check_names_changeable(self.delta.names[at].0))
    }

    /// Checks that a transaction may change its inodes and names in this subtree.
    pub fn check_transaction(&mut self, op: &CrossSubtreeOp) -> OpResult<()> {
        if op.refusal.is_some() {
            return Ok(());
        }
        let mut dirs = op.removals.iter().map(|it| it.dir).chain(op.insertions.iter().map(|it| it.dir));
        dirs.try_for_each(|dir| self.check_names_changeable(Ino(dir)))?;
        op.links.iter().try_for_each(|link| self.check_changeable(Ino(link.ino)))
    }

    /// Stages the records that lead from numbers to the stored directories with ranges. Such a record is in the shard of its
    /// range, so it ends at the moment at which the entries of the last slice begin.
    pub(super) fn keep_range_records(&mut self, memory: &CacheDelta) {
        for staged in &memory.inodes {
            let before = self.ns.cache.peek_stored(staged.ino).and_then(range_of);
            let after = staged.inode.as_deref().and_then(range_of);
            if before == after {
                continue;
            }
            if let Some(range) = before {
                self.records.push((Key::Range(range.last()), None));
            }
            if let Some((range, inode)) = after.zip(staged.inode.as_deref()) {
                let lasting_ino = lasting_ino(staged.ino, inode).0;
                let record = RangeRecord { dir: staged.ino.0, lasting_ino, origin: inode.origin.as_deref().cloned() };
                self.records.push((Key::Range(range.last()), Some(encode(&record))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::mds::FileKind;

    use super::*;
    use crate::store::inode::DERIVED_STAMP;
    use crate::store::inode::decode_inode;

    #[test]
    fn r127_a_lease_shows_a_derived_file_without_its_stamp() {
        let stored = Inode { kind: FileKind::File.into(), size: 3, unfilled_ino: 9, ..Inode::default() };
        let derived = Inode { stamp: DERIVED_STAMP, ..stored.clone() };
        assert_eq!(decode_inode(Ino(7), &leased_record(&derived)).unwrap(), stored);
    }
}
