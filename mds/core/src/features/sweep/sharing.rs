//! The parts of closed snapshots that clones still share (R131).
//!
//! 1. The pins lead to all origins in these snapshots.
//! 2. A fill may have moved origins to a pin that the pass has missed. So the subtrees settle, and the pass looks for new
//!    pins. A snapshot without any has all its origins.
//! 3. A walk adds all that is below the origins of directories.
//!
//! No clone ever gets an origin that is not among these inodes. So the result stays true for later passes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::mds::FileKind;
use pando_proto::random::mix;
use pando_proto::{Error, Ino};
use rustc_hash::FxHashSet;

use crate::features::excerpt::{Excerpt, for_shell};
use crate::features::snapshots::AtSnapshot;
use crate::operation::interrupt::collect_all;
use crate::store::records::Pin;

/// The inodes and pins that one trace may hold. Each takes about 12 bytes, and a directory about 50 (I8).
const MAX_ITEMS: usize = 3_500_000;
/// The searches for new pins in one pass.
const MAX_SEARCHES: u32 = 4;
/// Directories that one round of the walk reads, and the names of each (R27).
const ROUND_DIRS: usize = 32;
const PAGE_NAMES: usize = 256;

/// Returns the number that stands for an inode in a snapshot. If two have the same one, both count as shared.
pub(super) fn hash_of(snapshot: u32, ino: Ino) -> u64 {
    mix(mix(snapshot.into()) ^ ino.0)
}

/// The result of a trace.
#[derive(Debug, Default)]
pub(super) struct Shared {
    snapshots: BTreeSet<u32>,
    inodes: FxHashSet<u64>,
}

impl Shared {
    /// Returns false if no clone reads an inode of a snapshot, nor its entries.
    pub fn may_have(&self, snapshot: u32, ino: Ino) -> bool {
        !self.snapshots.contains(&snapshot) || self.inodes.contains(&hash_of(snapshot, ino))
    }
}

/// The pins of a snapshot that may lack some of its origins.
#[derive(Debug, Default)]
struct SeenPins {
    pins: BTreeSet<Pin>,
    has_new: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Trace {
    pub shared: Shared,
    /// The snapshots that may lack origins.
    unsure: BTreeMap<u32, SeenPins>,
    pin_count: usize,
    searches: u32,
    /// The shared directories, and those that the walk has yet to read, each with its last name that was read.
    dirs: BTreeSet<(u32, Ino)>,
    unread: Vec<(u32, Ino, Bytes)>,
    /// A sum that changes with the origins.
    pub digest: u64,
    /// A snapshot was left out, because its clones were busy.
    pub lacks_snapshots: bool,
}

impl Trace {
    pub fn new(snapshots: &BTreeSet<u32>) -> Self {
        let unsure = snapshots.iter().map(|number| (*number, SeenPins::default())).collect();
        Self { shared: Shared { snapshots: snapshots.clone(), ..Shared::default() }, unsure, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.shared.snapshots.is_empty()
    }

    /// Returns true if the origins of a pin are wanted. The caller then adds them.
    pub fn takes_pin(&mut self, pin: Pin) -> bool {
        let Some(seen) = self.unsure.get_mut(&pin.snapshot) else { return false };
        let is_new = seen.pins.insert(pin);
        seen.has_new |= is_new;
        self.pin_count += usize::from(is_new);
        is_new
    }

    /// Adds an inode of a snapshot that a clone shares.
    pub fn add(&mut self, snapshot: u32, ino: Ino, is_dir: bool) {
        if self.shared.inodes.len() + 4 * (self.dirs.len() + self.pin_count) >= MAX_ITEMS {
            *self = Self { digest: self.digest, ..Self::default() };
        }
        if !self.shared.snapshots.contains(&snapshot) {
            return;
        }
        if self.shared.inodes.insert(hash_of(snapshot, ino)) {
            self.digest = self.digest.wrapping_add(hash_of(snapshot, ino));
        }
        if is_dir && self.dirs.insert((snapshot, ino)) {
            self.unread.push((snapshot, ino, Bytes::new()));
        }
    }

    /// Leaves out the snapshots that are not wanted.
    pub fn retain(&mut self, is_wanted: impl Fn(u32) -> bool) {
        self.shared.snapshots.retain(|number| is_wanted(*number));
        self.unsure.retain(|number, _| is_wanted(*number));
        self.unread.retain(|(number, ..)| is_wanted(*number));
    }

    /// Begins a search for new pins. All subtrees have settled since the last pin was read.
    pub fn begin_search(&mut self) {
        self.searches += 1;
        self.unsure.values_mut().for_each(|seen| seen.has_new = false);
    }

    /// Ends a search that has seen all shards. Returns true if another one has to follow.
    pub fn end_search(&mut self) -> bool {
        self.unsure.retain(|_, seen| seen.has_new);
        if self.searches >= MAX_SEARCHES {
            let busy = std::mem::take(&mut self.unsure);
            self.lacks_snapshots = !busy.is_empty();
            self.retain(|number| !busy.contains_key(&number));
        }
        !self.unsure.is_empty()
    }

    /// Makes a round of the walk. Returns true at its end. This is a reader of an [`Excerpt`].
    pub fn walk(&mut self, excerpt: &mut Excerpt) -> Result<Option<bool>, Error> {
        let first = self.unread.len().saturating_sub(ROUND_DIRS);
        let read =
            |(number, dir, after): &(u32, Ino, Bytes)| AtSnapshot(*number).names(excerpt, *dir, after, PAGE_NAMES);
        let Some(pages) = for_shell(collect_all(self.unread[first..].iter().map(read)))? else { return Ok(None) };
        for ((snapshot, dir, _), (names, next)) in self.unread.split_off(first).into_iter().zip(pages) {
            self.unread.extend(next.map(|after| (snapshot, dir, after)));
            for (_, dentry) in names {
                self.add(snapshot, Ino(dentry.ino), dentry.kind() == FileKind::Directory);
            }
        }
        Ok(Some(self.unread.is_empty() || self.is_empty()))
    }
}
