//! Eviction of records, to keep the memory budget (I8).
//!
//! All records share the budget. If the cache exceeds it, it evicts in this order:
//! 1. names of a directory that alone uses more than an eighth of the budget, or more than half if all its names are
//!    known; names in use stay (clock algorithm);
//! 2. bodies that were read once, down to a sixteenth of the budget, or a quarter in a client's copy;
//! 3. a body or an inode, as [`Balance`](super::balance::Balance) says, but no inodes while all of them use less than an
//!    eighth of the budget; of each kind, records that were used once come first ([`Records`](super::records::Records)).

use pando_proto::Ino;

use super::names::{Name, Names};
use super::records::Measured as _;
use super::{Cache, Node, Slot};
use crate::files::inos::InoRange;
use crate::store::records::Key;

/// Number of names that one step examines.
const NAMES_PER_STEP: usize = 64;
/// Number of records of one list that are examined in a row without success.
const STEPS_PER_LIST: usize = 16;
/// Some bodies can be evicted soon: when the operation that has fetched them has run, or when their batch is durable.
/// Until then, the cache may exceed its budget for them by one part in so many. Otherwise each of them would displace
/// many inodes.
const BUSY_SHARE: usize = 4;

/// Inodes and names stay while they use less than one part in so many of the budget. Without them, few more bodies would
/// fit.
const SMALL_SHARE: usize = 8;

/// Record to evict next.
enum Victim {
    Node(Ino),
    Body(Ino),
}

impl Cache {
    /// Evicts until the budget is kept, or until `max_steps` items were examined. Returns whether more can be done now.
    /// Free inode numbers of evicted directories are added to `leftover`.
    pub fn evict(&mut self, fixed: usize, max_steps: usize, leftover: &mut Vec<(Ino, InoRange)>) -> bool {
        if self.total(fixed) > self.budget {
            self.nodes.ghosts.set_budget(self.budget);
            self.bodies.ghosts.set_budget(self.budget);
        }
        let mut busy_bytes = 0;
        for _ in 0..max_steps {
            if self.total(fixed) <= self.budget + busy_bytes.min(self.budget / BUSY_SHARE) {
                self.wasted_steps = 0;
                return false;
            }
            self.is_partial = true;
            if self.wasted_steps == 0 && self.evict_from_large_dir() {
                continue;
            }
            let went = match self.next_victim() {
                Some(Victim::Node(ino)) => self.evict_node(ino, leftover),
                Some(Victim::Body(ino)) => self.evict_body(ino, &mut busy_bytes),
                // All items were examined, and none can be evicted until a batch is durable or a pin is released.
                None => return false,
            };
            self.wasted_steps = if went { 0 } else { self.wasted_steps + 1 };
        }
        true
    }

    fn total(&self, fixed: usize) -> usize {
        self.nodes.size().total() + self.bodies.size().total() + fixed + self.pinned_bytes() + self.ghost_bytes()
    }

    /// True if no memory is left for records of another cache.
    pub(super) fn is_full(&self) -> bool {
        self.total(0) > self.budget
    }

    fn evict_from_large_dir(&mut self) -> bool {
        let Some(dir) = self.large_dirs.pop_first() else { return false };
        if !self.nodes.peek(dir).is_some_and(|node| node.is_large_dir(self.budget)) {
            return false;
        }
        let went = self.evict_names(dir, false, true) > 0;
        if self.nodes.peek(dir).is_some_and(|node| node.is_large_dir(self.budget)) {
            self.large_dirs.insert(dir);
        }
        went
    }

    /// Returns the next record to evict. `None`: all records were examined.
    fn next_victim(&self) -> Option<Victim> {
        let [body, other_body] = self.bodies.victims().map(|(ino, length)| (ino.map(Victim::Body), length));
        let [node, other_node] = self.nodes.victims().map(|(ino, length)| (ino.map(Victim::Node), length));
        let prefers_inodes = self.nodes.size().total() < self.budget / SMALL_SHARE || self.balance.prefers_inodes();
        let bodies_first = self.bodies.has_too_many_new() || !self.bodies.are_few() && prefers_inodes;
        let mut lists =
            if bodies_first { [body, other_body, node, other_node] } else { [node, other_node, body, other_body] };
        // Each wasted step has examined a record, and made it the newest of its list. After some of them, the next list is
        // tried, because a list may contain only undurable records.
        let (rounds, steps) = (self.wasted_steps / STEPS_PER_LIST, self.wasted_steps % STEPS_PER_LIST);
        let count = lists.len();
        let examined = rounds / count * STEPS_PER_LIST + steps;
        lists.rotate_left(rounds % count);
        lists.into_iter().find(|(_, length)| examined < *length).and_then(|(victim, _)| victim)
    }

    /// Evicts a body. If that is not possible yet, its size is added to `busy_bytes`.
    fn evict_body(&mut self, ino: Ino, busy_bytes: &mut usize) -> bool {
        let Some(body) = self.bodies.peek(ino) else { return false };
        let bytes = body.size().total();
        if body.stamp.batch.is_some() || !self.is_before_fetches(body.stamp.changed) || self.pins.has(&Key::Body(ino)) {
            self.bodies.postpone(ino);
            *busy_bytes += bytes;
            return false;
        }
        self.bodies.ghosts.add(ino, bytes);
        self.remove_body(ino);
        self.counters.bodies.evictions += 1;
        true
    }

    fn evict_node(&mut self, ino: Ino, leftover: &mut Vec<(Ino, InoRange)>) -> bool {
        let went = self.evict_names(ino, false, false) + self.evict_names(ino, true, false);
        let Some(node) = self.nodes.peek(ino) else { return went > 0 };
        let bare = |names: &Option<Box<Names>>| names.as_ref().is_none_or(|names| names.is_empty());
        if !bare(&node.names) || !bare(&node.links) {
            // More names can be evicted: the node stays the oldest one while that succeeds.
            if went == 0 {
                self.nodes.postpone(ino);
            }
            return went > 0;
        }
        let known = !matches!(node.inode, Slot::Unknown);
        let pinned = known && self.pins.has(&Key::Inode(ino));
        let paged = !self.pins.pages(ino, false).is_empty() || !self.pins.pages(ino, true).is_empty();
        if node.stamp.batch.is_some() || !self.is_before_fetches(node.stamp.changed) || pinned || paged {
            self.nodes.postpone(ino);
            return went > 0;
        }
        let bytes = node.size().total();
        self.nodes.ghosts.add(ino, bytes);
        if let Some(Node { ino_range: run, .. }) = self.remove_node(ino)
            && run.next < run.end
        {
            leftover.push((ino, run));
        }
        self.counters.inodes.evictions += 1;
        true
    }

    /// Evicts some names (or back links) of an inode.
    fn evict_names(&mut self, ino: Ino, links: bool, second_chance: bool) -> usize {
        let (pins, oldest) = (&self.pins, self.fetches.first().copied());
        let evict = |node: &mut Node| {
            let slot = if links { &mut node.links } else { &mut node.names };
            let names = slot.as_mut().filter(|names| !names.is_empty())?;
            let pages: Vec<_> = pins
                .pages(ino, links)
                .iter()
                .map(|(after, limit)| (after.clone(), names.nth_after(after, *limit as usize).cloned()))
                .collect();
            let may_go = |name: &bytes::Bytes, entry: &Name| {
                oldest.is_none_or(|oldest| entry.stamp.changed < oldest)
                    && !pages.iter().any(|(after, to)| name >= after && to.as_ref().is_none_or(|to| name <= to))
                    && !(pins.has_records() && pins.has(&Key::Dentry(ino, name.clone())))
            };
            let before = names.bytes;
            let went = names.evict(NAMES_PER_STEP, second_chance, may_go);
            Some((went, before - names.bytes))
        };
        let Some((went, bytes)) = self.nodes.edit(ino, evict).flatten() else { return 0 };
        self.nodes.ghosts.count_evicted(bytes);
        self.counters.names.evictions += went as u64;
        if went > 0 {
            self.change_log.mark_incomplete(ino);
        }
        went
    }
}
