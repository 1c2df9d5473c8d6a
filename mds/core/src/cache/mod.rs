//! Cache of inodes with their names, and of inline bodies. [`records`] keeps each kind in two LRU lists, and
//! [`balance`] divides the memory between them.
//!
//! All bytes are counted where they change (I8). A record that a batch changed carries the number of that batch until
//! the batch is durable, and is not evicted before (R8).

mod balance;
pub(crate) mod change_log;
mod copy;
pub(crate) mod delta;
mod evict;
mod ghosts;
mod install;
pub(crate) mod merge;
pub(crate) mod names;
mod pins;
mod records;
mod size;
pub(crate) mod split;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use rustc_hash::FxHashMap;

use crate::api::{BatchId, CacheCounters, CacheUsage};
use crate::files::inos::InoRange;
use crate::store::inode::{self, Dentry, Inode};
use balance::{Balance, MARGIN_SHARE};
use change_log::{ChangeLog, ChangedItem};
use names::{Names, Stamp};
use pins::Pins;
use records::{Measured, Records};
use size::Size;

/// Knowledge about a record: not known, known to be absent, or its content.
#[derive(Clone, Debug, Default)]
pub(crate) enum Slot<T> {
    #[default]
    Unknown,
    Absent,
    Present(T),
}

/// Inode in memory, with its names and links.
#[derive(Debug, Default)]
pub(crate) struct Node {
    /// The inode's record.
    pub inode: Slot<Arc<Inode>>,
    /// The last change of the record.
    pub stamp: Stamp,
    /// The names in a directory.
    pub names: Option<Box<Names>>,
    /// The back links, as (directory, name).
    pub links: Option<Box<Names>>,
    /// Free inode numbers that this directory has taken.
    pub ino_range: InoRange,
    /// The inode is known to belong to this subtree (R15), because this subtree has written it, or because its parent
    /// directories lead to the root of the subtree.
    pub is_own: bool,
}

/// Inline body in memory.
#[derive(Debug)]
pub(crate) struct Body {
    pub data: Slot<Bytes>,
    pub stamp: Stamp,
}

/// A directory that uses more than this fraction of the budget is a large directory.
const LARGE_DIR_SHARE: usize = 8;
/// The fraction for a directory whose names are all known. The loss of one would cost a fetch for many new names.
const COMPLETE_DIR_SHARE: usize = 2;
/// Memory of a node: a slot of a half-filled hash table, a boxed list entry, and the header of its allocation.
const NODE_BYTES: usize = 48 + size_of::<Node>() + 40;
const BODY_BYTES: usize = 48 + size_of::<Body>() + 40;
/// Memory beside a body's bytes: their allocation, a shared counter, and the head of the record.
const BODY_HEAP_BYTES: usize = 64;
const NAMES_BYTES: usize = size_of::<Names>() + 16;

/// Record that a batch changed.
#[derive(Debug)]
enum Touched {
    Inode(Ino),
    Name(Ino, Bytes),
    Link(Ino, Bytes),
    Body(Ino),
}

/// Cache of one subtree.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    nodes: Records<Node>,
    bodies: Records<Body>,
    /// Decides which of both is evicted.
    balance: Balance,
    /// Sequence number. It rises with each change, each durable batch and each start of a fetch (R8).
    sequence: u64,
    /// Sequence numbers at which the current fetches began.
    fetches: BTreeSet<u64>,
    /// Records that waiting operations need.
    pins: Pins,
    /// Records that each undurable batch changed.
    touched: FxHashMap<BatchId, Vec<Touched>>,
    touched_bytes: usize,
    budget: usize,
    /// Events since they were last reported.
    pub counters: CacheCounters,
    /// Directories that use more than their share of the budget. Their names are evicted first.
    large_dirs: BTreeSet<Ino>,
    /// Number of items that were examined since the last successful eviction.
    wasted_steps: usize,
    /// Changes since a copy of the cache began.
    pub change_log: ChangeLog,
    /// Inodes that were given to another subtree while fetches were under way, with the time. These fetches install
    /// nothing of them.
    transferred: FxHashMap<Ino, u64>,
    /// Something was evicted or left out. So a directory that is copied to this cache may be incomplete.
    is_partial: bool,
}

impl Node {
    fn is_large_dir(&self, budget: usize) -> bool {
        let share = |names: &Names| if names.is_complete() { COMPLETE_DIR_SHARE } else { LARGE_DIR_SHARE };
        self.names.as_ref().is_some_and(|names| names.bytes > budget / share(names))
    }

    fn own_cost(&self) -> usize {
        NODE_BYTES + if let Slot::Present(inode) = &self.inode { inode::cost(inode) } else { 0 }
    }

    /// True if the node contains nothing worth keeping.
    fn is_empty(&self) -> bool {
        !matches!(self.inode, Slot::Present(_))
            && self.stamp.batch.is_none()
            && self.names.as_ref().is_none_or(|names| names.is_empty())
            && self.links.as_ref().is_none_or(|names| names.is_empty())
    }
}

impl Measured for Node {
    fn size(&self) -> Size {
        let inodes = self.own_cost();
        let dirty = if self.stamp.batch.is_some() { inodes } else { 0 };
        let mut size = Size { inodes, dirty, ..Size::default() };
        for names in [&self.names, &self.links].into_iter().flatten() {
            size.names += NAMES_BYTES + names.bytes;
            size.dirty += names.dirty_bytes;
            size.name_count += names.len();
        }
        size
    }
}

impl Measured for Body {
    fn size(&self) -> Size {
        let data = if let Slot::Present(data) = &self.data { data.len() + BODY_HEAP_BYTES } else { 0 };
        let bodies = BODY_BYTES + data;
        Size { bodies, dirty: if self.stamp.batch.is_some() { bodies } else { 0 }, ..Size::default() }
    }
}

impl Cache {
    pub fn new(budget_bytes: u64) -> Self {
        let mut cache = Self::default();
        cache.set_budget(budget_bytes);
        cache
    }

    pub fn set_budget(&mut self, bytes: u64) {
        self.budget = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.bodies.limit_new(self.budget / MARGIN_SHARE);
        self.wasted_steps = 0;
    }

    /// Sets the memory that a full cache leaves to bodies that were used once, until the next change of the budget.
    pub fn reserve_new_bodies(&mut self, bytes: usize) {
        self.bodies.reserve_new(bytes);
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Finds a node, and marks it as used.
    pub fn node(&mut self, ino: Ino) -> Option<&mut Node> {
        self.nodes.get(ino)
    }

    /// Finds a node, without marking it as used.
    pub fn peek(&self, ino: Ino) -> Option<&Node> {
        self.nodes.peek(ino)
    }

    /// Finds an inode, without marking it as used.
    pub fn peek_inode(&self, ino: Ino) -> Option<&Inode> {
        self.peek_shared(ino).map(|inode| &**inode)
    }

    /// Finds an inode that is not a derived one (R127), without marking it as used.
    pub fn peek_stored(&self, ino: Ino) -> Option<&Inode> {
        self.peek_inode(ino).filter(|inode| !inode::is_derived(inode))
    }

    /// Finds an inode for a caller that keeps it, without marking it as used.
    pub fn peek_shared(&self, ino: Ino) -> Option<&Arc<Inode>> {
        match &self.nodes.peek(ino)?.inode {
            Slot::Present(inode) => Some(inode),
            Slot::Absent | Slot::Unknown => None,
        }
    }

    /// Finds a body, without marking it as used.
    pub fn peek_body(&self, ino: Ino) -> Option<&Body> {
        self.bodies.peek(ino)
    }

    /// Finds a body, and marks it as used.
    pub fn body(&mut self, ino: Ino) -> Option<&Body> {
        self.bodies.get(ino).map(|body| &*body)
    }

    /// Counts look-ups of operations.
    pub fn count_lookups(&mut self, lookups: CacheCounters) {
        self.counters += lookups;
        self.balance.add_lookups(lookups.inodes.lookups);
    }

    /// Changes a node, which is created if necessary.
    fn update<R>(&mut self, ino: Ino, change: impl FnOnce(&mut Node) -> R) -> R {
        let budget = self.budget;
        let (result, is_large) = self.nodes.update(ino, Node::default, |node| {
            let result = change(node);
            (result, node.is_large_dir(budget))
        });
        if is_large {
            self.large_dirs.insert(ino);
        }
        result
    }

    fn update_body<R>(&mut self, ino: Ino, change: impl FnOnce(&mut Body) -> R) -> R {
        self.bodies.update(ino, || Body { data: Slot::Unknown, stamp: Stamp::default() }, change)
    }

    /// Removes a node, if it exists.
    fn remove_node(&mut self, ino: Ino) -> Option<Node> {
        let node = self.nodes.remove(ino)?;
        self.large_dirs.remove(&ino);
        if node.names.is_some() {
            self.change_log.mark_incomplete(ino);
        }
        Some(node)
    }

    fn remove_body(&mut self, ino: Ino) {
        self.bodies.remove(ino);
    }

    fn stamp(&mut self, batch: BatchId) -> Stamp {
        Stamp { changed: self.next_sequence(), batch: Some(batch) }
    }

    fn touch(&mut self, batch: BatchId, touched: Touched) {
        self.touched_bytes += size_of::<Touched>() * 2;
        self.touched.entry(batch).or_default().push(touched);
    }

    /// Stores a new, changed or (`None`) deleted inode. `is_new_dir`: the directory has no names yet, so all its names
    /// are known.
    pub fn set_inode(&mut self, ino: Ino, inode: Option<Arc<Inode>>, born_empty: bool, batch: BatchId) {
        self.change_log.note(|| ChangedItem::Inode(ino));
        let stamp = self.stamp(batch);
        let first = self.update(ino, |node| {
            let first = node.stamp.batch != stamp.batch;
            node.inode = inode.map_or(Slot::Absent, Slot::Present);
            node.stamp = stamp;
            node.is_own = true;
            if born_empty {
                node.names = Some(Box::new(Names::complete()));
            }
            first
        });
        if first {
            self.touch(batch, Touched::Inode(ino));
        }
    }

    pub fn set_name(&mut self, dir: Ino, name: &Bytes, value: Option<Dentry>, batch: BatchId) {
        self.change_log.note(|| ChangedItem::Name(dir, name.clone()));
        let stamp = self.stamp(batch);
        let first = self.update(dir, |node| names_of(node).set(name, value, stamp));
        if first {
            self.touch(batch, Touched::Name(dir, name.clone()));
        }
    }

    pub fn set_link(&mut self, ino: Ino, link: &Bytes, value: Option<Dentry>, batch: BatchId) {
        let stamp = self.stamp(batch);
        let first = self
            .update(ino, |node| node.links.get_or_insert_with(|| Box::new(Names::unknown())).set(link, value, stamp));
        if first {
            self.touch(batch, Touched::Link(ino, link.clone()));
        }
    }

    pub fn set_body(&mut self, ino: Ino, data: Option<Bytes>, batch: BatchId) {
        self.change_log.note(|| ChangedItem::Body(ino));
        let stamp = self.stamp(batch);
        let first = self.update_body(ino, |body| {
            let first = body.stamp.batch != stamp.batch;
            body.data = data.map_or(Slot::Absent, Slot::Present);
            body.stamp = stamp;
            first
        });
        if first {
            self.touch(batch, Touched::Body(ino));
        }
    }

    /// Marks a directory as completely known if its inode says that it has no entries.
    pub fn complete_if_empty(&mut self, dir: Ino) {
        self.update(dir, |node| {
            if node.names.is_none() && matches!(&node.inode, Slot::Present(inode) if inode.entries == 0) {
                node.names = Some(Box::new(Names::complete()));
            }
        });
    }

    /// Forgets the names of a directory, because it derives them from now on (R127). All must be durable.
    pub fn forget_names(&mut self, dir: Ino) {
        self.edit_node(dir, |node| node.names = None);
    }

    /// Forgets the names that a directory has derived, and has not stored.
    pub fn forget_derived_names(&mut self, dir: Ino) {
        self.edit_node(dir, |node| {
            if let Some(names) = &mut node.names {
                names.forget_derived();
            }
        });
    }

    /// Marks the back links of an inode as completely known if the inode has only one name.
    pub fn complete_links_if_none(&mut self, ino: Ino) {
        self.edit_node(ino, |node| {
            if node.links.is_none() && matches!(&node.inode, Slot::Present(inode) if inode.nlink == 1) {
                node.links = Some(Box::new(Names::complete()));
            }
        });
    }

    /// Changes an inode in memory only.
    pub fn edit_inode(&mut self, ino: Ino, change: impl FnOnce(&mut Inode)) {
        self.edit_node(ino, |node| {
            if let Slot::Present(inode) = &mut node.inode {
                change(Arc::make_mut(inode));
            }
        });
    }

    /// Forgets an inode with its names, links and body.
    pub fn remove_inode(&mut self, ino: Ino) {
        self.remove_node(ino);
        self.remove_body(ino);
    }

    /// Returns the inodes that an undurable batch has changed.
    pub fn inodes_of(&self, batch: BatchId) -> Vec<Ino> {
        let touched = self.touched.get(&batch).into_iter().flatten();
        touched.filter_map(|item| if let Touched::Inode(ino) = item { Some(*ino) } else { None }).collect()
    }

    /// Marks an inode as one of this subtree.
    pub fn mark_own(&mut self, ino: Ino) {
        self.nodes.edit(ino, |node| node.is_own = true);
    }

    /// Forgets an inode of another subtree, because its owner may change it.
    pub fn forget_foreign(&mut self, ino: Ino) {
        let foreign = self.nodes.peek(ino).is_some_and(|node| !node.is_own && node.size().dirty == 0);
        if foreign && self.nodes.peek(ino).is_some_and(|node| self.is_before_fetches(node.stamp.changed)) {
            self.remove_node(ino);
        }
    }

    /// Forgets an inode that belongs to another subtree from now on.
    pub fn transfer_inode(&mut self, ino: Ino) {
        self.change_log.note(|| ChangedItem::Inode(ino));
        self.change_log.note(|| ChangedItem::Body(ino));
        self.remove_inode(ino);
        if !self.fetches.is_empty() {
            let now = self.next_sequence();
            self.transferred.insert(ino, now);
        }
    }

    pub fn set_ino_range(&mut self, dir: Ino, run: InoRange) {
        self.update(dir, |node| node.ino_range = run);
    }

    /// Marks the records that the batch changed last as durable.
    pub fn durable(&mut self, batch: BatchId) {
        let Some(touched) = self.touched.remove(&batch) else { return };
        self.touched_bytes -= touched.len() * size_of::<Touched>() * 2;
        // Counted as a change: a fetch under way may have read the older state (R8).
        let changed = self.next_sequence();
        let droppable = self.fetches.is_empty();
        let clean = Stamp { changed, batch: None };
        for item in touched {
            match item {
                Touched::Inode(ino) => {
                    self.edit_node(ino, |node| {
                        if node.stamp.batch == Some(batch) {
                            node.stamp = clean;
                        }
                    });
                    let gone = self.nodes.peek(ino).is_some_and(|node| {
                        matches!(node.inode, Slot::Absent) && node.is_empty() && node.stamp.changed == changed
                    });
                    if gone && droppable {
                        self.remove_node(ino);
                    }
                }
                Touched::Name(dir, name) => self.edit_node(dir, |node| {
                    if let Some(names) = &mut node.names {
                        names.clean(&name, batch, changed, droppable);
                    }
                }),
                Touched::Link(ino, link) => self.edit_node(ino, |node| {
                    if let Some(links) = &mut node.links {
                        links.clean(&link, batch, changed, droppable);
                    }
                }),
                Touched::Body(ino) => self.clean_body(ino, batch, clean, droppable),
            }
        }
        self.wasted_steps = 0;
    }

    /// Changes a node, if it exists, without marking it as used.
    fn edit_node(&mut self, ino: Ino, change: impl FnOnce(&mut Node)) {
        self.nodes.edit(ino, change);
    }

    fn clean_body(&mut self, ino: Ino, batch: BatchId, clean: Stamp, droppable: bool) {
        let is_gone = self.bodies.edit(ino, |body| {
            let is_last_change = body.stamp.batch == Some(batch);
            if is_last_change {
                body.stamp = clean;
            }
            is_last_change && matches!(body.data, Slot::Absent)
        });
        if droppable && is_gone == Some(true) {
            self.remove_body(ino);
        }
    }

    /// Drops all pins, fetches and the change log.
    pub fn begin_epoch(&mut self) {
        self.pins = Pins::default();
        self.fetches.clear();
        self.change_log.end();
        self.wasted_steps = 0;
    }

    /// True if all changes are durable.
    pub fn is_clean(&self) -> bool {
        self.touched.is_empty() && self.nodes.size().dirty + self.bodies.size().dirty == 0
    }

    /// Memory beside the records that is needed until batches are durable and operations have run.
    fn pinned_bytes(&self) -> usize {
        self.touched_bytes + self.change_log.bytes() + self.pins.bytes()
    }

    fn ghost_bytes(&self) -> usize {
        self.nodes.ghosts.bytes() + self.bodies.ghosts.bytes()
    }

    pub fn usage(&self, handle_bytes: usize) -> CacheUsage {
        let pinned = handle_bytes + self.pinned_bytes();
        let (nodes, bodies) = (self.nodes.size(), self.bodies.size());
        CacheUsage {
            meta_bytes: (nodes.total() + pinned + self.ghost_bytes()) as u64,
            name_bytes: nodes.names as u64,
            body_bytes: bodies.total() as u64,
            pinned_bytes: (nodes.dirty + bodies.dirty + pinned) as u64,
            inodes: self.nodes.len() as u64,
            names: nodes.name_count as u64,
            bodies: self.bodies.len() as u64,
        }
    }
}

/// The names of a directory's node, created if necessary.
fn names_of(node: &mut Node) -> &mut Names {
    let empty = matches!(&node.inode, Slot::Present(inode) if inode.entries == 0);
    node.names.get_or_insert_with(|| Box::new(if empty { Names::complete() } else { Names::unknown() }))
}
