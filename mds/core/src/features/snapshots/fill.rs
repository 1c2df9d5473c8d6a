//! The fill of a cloned directory: its entries become inodes, slice by slice (R106).
//!
//! No slice needs a recall. Without an index, no operation uses a directory before its last slice, and no session has a
//! lease on it. With an index, the first slice only takes a range, and the later ones store what readers have seen (R127).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{DerivedRange, InodeRecord, OperationResult, Origin, StatResponse};
use pando_proto::snapshots::number_below;
use pando_proto::{Ino, ShardId};

use super::put_pin;
use crate::Namespace;
use crate::api::{Context, Outcome};
use crate::features::clones::replacement::end_clearing;
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::view::View;
use crate::store::inode::{Inode, is_dir, lasting_ino, unfilled};

/// One slice, as [`SliceRead`](super::SliceRead) has read it.
#[derive(Debug, Default)]
pub struct Filling {
    /// The directory.
    pub dir: Ino,
    /// Its origin before the slice.
    pub origin: Origin,
    /// The new inodes. A directory comes before its entries.
    pub entries: Vec<NewEntry>,
    /// The last name that was read, if the origin has more.
    pub next: Option<Bytes>,
    /// The source of the entries.
    pub kind: FillKind,
}

/// The kinds of slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FillKind {
    /// The entries come from the snapshot, and get new numbers.
    #[default]
    Copied,
    /// The slice has no entries. The directory takes a range for all that its index has.
    Range {
        /// The loss number of the index.
        loss_number: u64,
        /// The size of the range.
        descendants: u64,
        /// The entries of the directory.
        entries: u64,
        /// The directories among them.
        directories: u32,
    },
    /// The entries come from the index, and keep their numbers.
    Derived {
        /// The number of the first entry.
        first: Ino,
    },
    /// The slice has no entries. A replaced directory gets its new origin (R130).
    Cleared,
}

/// An inode of a slice.
#[derive(Debug)]
pub struct NewEntry {
    /// The position of its directory in the slice, unless that is the directory that is filled.
    pub parent: Option<usize>,
    /// The inode, with its name.
    pub inode: InodeRecord,
}

impl Filling {
    /// Returns the count of consecutive inode numbers that the slice takes.
    pub fn new_inos(&self) -> u64 {
        match self.kind {
            FillKind::Copied => self.entries.len() as u64,
            FillKind::Range { descendants, .. } => descendants,
            FillKind::Derived { .. } | FillKind::Cleared => 0,
        }
    }

    /// Adds all entries of the directory at this position, which then needs its origin no more.
    pub(super) fn add_entries(&mut self, parent: usize, entries: Vec<InodeRecord>) {
        let dir = &mut self.entries[parent].inode;
        dir.origin = None;
        dir.entries = entries.len() as u64;
        dir.nlink = 2 + entries.iter().filter(|entry| is_dir(entry)).count() as u32;
        self.entries.extend(entries.into_iter().map(|inode| NewEntry { parent: Some(parent), inode }));
    }
}

impl Namespace {
    /// Returns the origin of a directory in memory that is not filled.
    pub fn origin_of(&self, dir: Ino) -> Option<&Origin> {
        unfilled(self.cache.peek_inode(dir)?)
    }

    /// Returns the shard for the inodes of a slice.
    pub fn shard_of_fill(&self, dir: Ino) -> ShardId {
        self.placement.of_directory(dir, None)
    }

    /// Decides a slice. The result is an empty stat. Repeat the call as for an operation. Unlike an operation, the call
    /// uses up its inode numbers also if its change is dropped.
    pub fn fill(&mut self, filling: &Filling, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let reply = OperationResult { result: Some(Reply::Stat(StatResponse::default())) };
        let step = fill(&mut view, filling).map(|()| reply);
        view.finish_unchecked(step, &Bytes::new())
    }
}

fn fill(view: &mut View<'_>, filling: &Filling) -> OpResult<()> {
    if filling.kind == FillKind::Cleared {
        return end_clearing(view, filling.dir);
    }
    // The directory may have been discarded meanwhile.
    let Some(dir) = view.try_inode(filling.dir)?.filter(|dir| unfilled(dir) == Some(&filling.origin)) else {
        return Ok(());
    };
    view.check_stored(filling.dir, &dir)?;
    let shard = view.ns.shard_of_fill(filling.dir);
    let count = filling.entries.len() as u64;
    let mut origin = filling.origin.clone();
    let inos = match (filling.kind, view.ns.valid_range(&dir)) {
        (FillKind::Range { loss_number, descendants, entries, directories }, None)
            if loss_number == view.ns.config.last_loss =>
        {
            let first = take_inos(view, shard, descendants)?.start;
            origin.range = Some(DerivedRange { first, count: descendants, loss_number });
            let origin = Some(Box::new(origin));
            let dir = Inode { origin, entries, nlink: 2 + directories, version: dir.version + 1, ..(*dir).clone() };
            view.put_inode(filling.dir, Arc::new(dir));
            return Ok(());
        }
        (FillKind::Copied, None) => {
            origin.range = None;
            take_inos(view, shard, count)?
        }
        (FillKind::Derived { first }, Some(_)) => first.0..first.0 + count,
        // The reader and the subtree had maps from before and after a loss. The waiting jobs ask again.
        _ => return Ok(()),
    };
    // The sweep reads the range of each pin. After many promotions, each file may have its origin in another snapshot.
    let mut pinned = BTreeMap::<u32, Range<u64>>::new();
    let mut unfilled_inos = Vec::with_capacity(filling.entries.len());
    for (NewEntry { parent, inode }, ino) in filling.entries.iter().zip(inos.clone()) {
        if parent.is_none() {
            origin.entries += 1;
            origin.directories += u32::from(is_dir(inode));
        }
        if let Some(shared) = &inode.origin {
            pinned.entry(shared.snapshot).or_insert(ino..ino).end = ino + 1;
        }
        let above = parent.map_or_else(|| lasting_ino(filling.dir, &dir), |at| unfilled_inos[at]);
        let parent = parent.map_or(filling.dir, |at| Ino(inos.start + at as u64));
        let entry = entry_in(parent, above, &origin, inode.clone());
        unfilled_inos.push(Ino(entry.unfilled_ino));
        view.put_new_entry(Ino(ino), entry);
    }
    for (snapshot, inos) in pinned {
        put_pin(view, snapshot, Ino(inos.start), inos.end - inos.start, 1);
    }
    let mut dir = (*dir).clone();
    match &filling.next {
        Some(after) => dir.origin = Some(Box::new(Origin { after: after.clone(), ..origin })),
        None => dir = without_origin(dir, &origin),
    }
    // The copies under leases keep the version that they have got.
    if filling.kind == FillKind::Copied {
        dir.version += 1;
    }
    view.put_inode(filling.dir, Arc::new(dir));
    Ok(())
}

/// Makes an inode an entry of a directory in the clone that has this origin.
pub(super) fn entry_in(dir: Ino, lasting_ino_of_dir: Ino, origin: &Origin, mut inode: Inode) -> Inode {
    inode.parent = dir.0;
    inode.unfilled_ino = number_below(lasting_ino_of_dir, &inode.name).0;
    if let Some(shared) = &mut inode.origin {
        shared.clone = origin.clone;
        shared.is_counted = origin.is_counted;
    }
    inode
}

/// Returns a directory with only the entries that it has got from its origin.
pub(crate) fn without_origin(dir: Inode, origin: &Origin) -> Inode {
    Inode { origin: None, entries: origin.entries, nlink: 2 + origin.directories, ..dir }
}

/// Takes consecutive numbers, so that one pin covers them. Shorter ranges are abandoned.
fn take_inos(view: &mut View<'_>, shard: ShardId, count: u64) -> OpResult<Range<u64>> {
    loop {
        match view.ns.take_inos(shard, count) {
            range if range.end - range.start == count => return Ok(range),
            range if range.is_empty() => return Err(Interrupt::NeedInos(shard)),
            _ => {}
        }
    }
}
