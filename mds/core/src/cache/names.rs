//! Names in a directory, or back links of an inode, as far as they are known.
//!
//! Each entry also says whether other names can exist between the previous entry and this one (a gap). A directory is
//! complete when it has no unknown gap. A new directory is complete, and remains so when names are added, or when the
//! absence of a name is evicted.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::api::BatchId;
use crate::store::inode::Dentry;

/// Time at which a record last changed or became durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stamp {
    /// Sequence number of that time. It is compared with the starts of fetches (R8).
    pub changed: u64,
    /// The batch that makes the change durable. `None`: the record is durable.
    pub batch: Option<BatchId>,
}

/// Knowledge about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Present(Dentry),
    Absent,
    /// The entry only marks the border between a known and an unknown gap.
    Unknown,
}

/// Entry for one name.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub state: State,
    pub stamp: Stamp,
    /// No name exists between the previous entry and this one.
    gap_known: bool,
    /// The name was looked up since the clock hand passed.
    used: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Unknown,
    Absent(Option<BatchId>),
    Present(Dentry, Option<BatchId>),
}

/// Page of a listing.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub entries: Vec<(Bytes, Dentry)>,
    pub end: bool,
    /// The names after this one are not known.
    pub unknown_after: Option<Bytes>,
}

/// Names of one directory.
#[derive(Debug, Default)]
pub(crate) struct Names {
    map: BTreeMap<Bytes, Name>,
    end_known: bool,
    /// Number of unknown gaps, including the one after the last entry.
    gaps: usize,
    /// A page was installed. If a name is still missing, it is looked up alone, so that each round makes progress.
    pub page_installed: bool,
    /// The latest batch that changed an entry. A listing waits for it, because the batches of a shard become durable in
    /// order.
    pub last_batch: Option<BatchId>,
    pub bytes: usize,
    pub dirty_bytes: usize,
    clock_hand: Bytes,
}

/// Memory of an entry: a slot of a B-tree that is two thirds full, the name, its allocation and its shared counter.
fn cost(name: &[u8]) -> usize {
    (size_of::<Bytes>() + size_of::<Name>()) * 3 / 2 + name.len() + 56
}

impl Names {
    /// A directory of which no names are known.
    pub fn unknown() -> Self {
        Self { gaps: 1, ..Self::default() }
    }

    /// A directory that certainly has no names.
    pub fn complete() -> Self {
        Self { end_known: true, ..Self::default() }
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    fn gap_known_at(&self, name: &[u8]) -> bool {
        if self.gaps == 0 {
            return true;
        }
        let next = self.map.range::<[u8], _>((Excluded(name), Unbounded)).next();
        next.map_or(self.end_known, |(_, entry)| entry.gap_known)
    }

    pub fn lookup(&mut self, name: &[u8]) -> Lookup {
        if let Some(entry) = self.map.get_mut(name) {
            entry.used = true;
            return match entry.state {
                State::Present(dentry) => Lookup::Present(dentry, entry.stamp.batch),
                State::Absent => Lookup::Absent(entry.stamp.batch),
                State::Unknown => Lookup::Unknown,
            };
        }
        if self.gap_known_at(name) { Lookup::Absent(None) } else { Lookup::Unknown }
    }

    /// The state of a name's entry, without marking it as used.
    pub fn state_of(&self, name: &[u8]) -> Option<State> {
        self.map.get(name).map(|entry| entry.state)
    }

    /// Changes a name. Returns whether this is the first change by the batch.
    pub fn set(&mut self, name: &Bytes, value: Option<Dentry>, stamp: Stamp) -> bool {
        let state = value.map_or(State::Absent, State::Present);
        self.last_batch = self.last_batch.max(stamp.batch);
        if let Some(entry) = self.map.get_mut(name) {
            let first = entry.stamp.batch != stamp.batch;
            if entry.stamp.batch.is_none() {
                self.dirty_bytes += cost(name);
            }
            entry.state = state;
            entry.stamp = stamp;
            return first;
        }
        self.insert(name.clone(), state, stamp);
        self.dirty_bytes += cost(name);
        true
    }

    fn insert(&mut self, name: Bytes, state: State, stamp: Stamp) {
        let gap_known = self.gap_known_at(&name);
        self.gaps += usize::from(!gap_known);
        self.bytes += cost(&name);
        self.map.insert(name, Name { state, stamp, gap_known, used: true });
    }

    /// Marks a name as durable, if no later batch has changed it. `droppable`: no fetch is under way that could install
    /// the older state, so the absence of a name can be forgotten where its gap is known.
    pub fn clean(&mut self, name: &Bytes, batch: BatchId, changed: u64, droppable: bool) {
        if self.last_batch == Some(batch) {
            self.last_batch = None;
        }
        let Some(entry) = self.map.get_mut(name) else { return };
        if entry.stamp.batch != Some(batch) {
            return;
        }
        entry.stamp = Stamp { changed, batch: None };
        self.dirty_bytes -= cost(name);
        if droppable && entry.state == State::Absent && entry.gap_known {
            self.remove(name);
        }
    }

    /// Forgets a name. The gap that it leaves is known only if the name was known to be absent, and both gaps beside it
    /// were known.
    fn remove(&mut self, name: &[u8]) {
        let Some((key, entry)) = self.map.remove_entry(name) else { return };
        self.bytes -= cost(&key);
        let next = self.map.range_mut::<[u8], _>((Excluded(name), Unbounded)).next();
        let after = next.map_or(&mut self.end_known, |(_, next)| &mut next.gap_known);
        let before = usize::from(!entry.gap_known) + usize::from(!*after);
        *after = *after && entry.gap_known && entry.state == State::Absent;
        self.gaps = self.gaps + usize::from(!*after) - before;
    }

    /// Installs the result of a look-up. Existing entries and known gaps are newer (R8).
    pub fn install_one(&mut self, name: &[u8], value: Option<Dentry>) {
        let state = value.map_or(State::Absent, State::Present);
        if let Some(entry) = self.map.get_mut(name) {
            if entry.state == State::Unknown {
                entry.state = state;
            }
        } else if !self.gap_known_at(name) {
            self.insert(Bytes::copy_from_slice(name), state, Stamp::default());
        }
    }

    /// Installs a page: all names from `after` to the last one of the page, or to the end of the directory.
    pub fn install_page(&mut self, after: &[u8], entries: &[(impl AsRef<[u8]>, Dentry)], end: bool) {
        self.page_installed = true;
        if after.is_empty() && end && self.map.is_empty() && !self.end_known {
            return self.install_all(entries);
        }
        if !after.is_empty() && !self.map.contains_key(after) && !self.gap_known_at(after) {
            self.insert(Bytes::copy_from_slice(after), State::Unknown, Stamp::default());
        }
        for (name, dentry) in entries {
            self.install_one(name.as_ref(), Some(*dentry));
        }
        let from = if after.is_empty() { Unbounded } else { Excluded(after) };
        let to = match entries.last() {
            _ if end => Unbounded,
            Some((last, _)) => Included(last.as_ref()),
            None => return,
        };
        if matches!((from, to), (Excluded(from), Included(to)) if from >= to) {
            return;
        }
        for (_, entry) in self.map.range_mut::<[u8], _>((from, to)) {
            self.gaps -= usize::from(!entry.gap_known);
            entry.gap_known = true;
            // A name that the page does not contain does not exist.
            if entry.state == State::Unknown {
                entry.state = State::Absent;
            }
        }
        if end && !self.end_known {
            self.end_known = true;
            self.gaps -= 1;
        }
    }

    /// Installs all names of a directory of which nothing is known. That needs no search for each of them.
    fn install_all(&mut self, entries: &[(impl AsRef<[u8]>, Dentry)]) {
        let known =
            |dentry| Name { state: State::Present(dentry), stamp: Stamp::default(), gap_known: true, used: true };
        self.map =
            entries.iter().map(|(name, dentry)| (Bytes::copy_from_slice(name.as_ref()), known(*dentry))).collect();
        self.bytes = self.map.keys().map(|name| cost(name)).sum();
        self.end_known = true;
        self.gaps = 0;
    }

    /// Known names after `after`, `limit` at most.
    pub fn page(&self, after: &[u8], limit: usize) -> Page {
        let from = if after.is_empty() { Unbounded } else { Excluded(after) };
        let mut page = Page::default();
        let mut last: Option<&Bytes> = None;
        let mut is_rest_known = self.end_known;
        for (name, entry) in self.map.range::<[u8], _>((from, Unbounded)) {
            if page.entries.len() == limit {
                return page;
            }
            if !entry.gap_known || entry.state == State::Unknown {
                is_rest_known = false;
                break;
            }
            if let State::Present(dentry) = entry.state {
                page.entries.push((name.clone(), dentry));
            }
            last = Some(name);
        }
        page.end = is_rest_known;
        if !page.end {
            page.unknown_after = Some(last.cloned().unwrap_or_else(|| Bytes::copy_from_slice(after)));
        }
        page
    }

    /// The batch that makes the last change of a name durable.
    pub fn batch_of(&self, name: &[u8]) -> Option<BatchId> {
        self.map.get(name).and_then(|entry| entry.stamp.batch)
    }

    /// True if all names are known.
    pub fn is_complete(&self) -> bool {
        self.gaps == 0
    }

    /// Up to `limit` entries after `after`, in any state.
    pub fn entries_after(&self, after: &[u8], limit: usize) -> impl Iterator<Item = (&Bytes, &Name)> {
        let from = if after.is_empty() { Unbounded } else { Excluded(after) };
        self.map.range::<[u8], _>((from, Unbounded)).take(limit)
    }

    /// Sets the state of a name as the source of the copy has it. `None`: the source does not know the name any more.
    pub fn set_state(&mut self, name: &[u8], value: Option<Option<Dentry>>) {
        let state = match value {
            Some(Some(dentry)) => State::Present(dentry),
            Some(None) => State::Absent,
            None => State::Unknown,
        };
        match self.map.get_mut(name) {
            Some(entry) => entry.state = state,
            None => self.insert(Bytes::copy_from_slice(name), state, Stamp::default()),
        }
        if state == State::Absent && self.map.get(name).is_some_and(|entry| entry.gap_known) {
            self.remove(name);
        }
    }

    /// Marks the known names as the only ones.
    pub fn mark_complete(&mut self) {
        self.map.values_mut().for_each(|entry| entry.gap_known = true);
        self.end_known = true;
        self.gaps = 0;
    }

    /// The `count`-th name after `after`. `None` if there are fewer.
    pub fn nth_after(&self, after: &[u8], count: usize) -> Option<&Bytes> {
        let from = if after.is_empty() { Unbounded } else { Excluded(after) };
        self.map.range::<[u8], _>((from, Unbounded)).nth(count).map(|(name, _)| name)
    }

    /// Forgets the names from an index.
    pub fn forget_derived(&mut self) {
        let is_derived = |entry: &Name| matches!(entry.state, State::Present(dentry) if dentry.is_derived());
        let derived =
            Vec::from_iter(self.map.iter().filter(|(_, entry)| is_derived(entry)).map(|(name, _)| name.clone()));
        for name in &derived {
            self.remove(name);
        }
    }

    /// Examines up to `slice` entries from the clock hand on, and forgets those for which `may_go` is true.
    /// `second_chance`: entries that were used since the last pass stay. Returns the number of forgotten entries.
    pub fn evict(&mut self, slice: usize, second_chance: bool, may_go: impl Fn(&Bytes, &Name) -> bool) -> usize {
        let hand = std::mem::take(&mut self.clock_hand);
        let mut victims = Vec::new();
        let from_hand = self.map.range_mut::<[u8], _>((Included(hand.as_ref()), Unbounded));
        for (seen, (name, entry)) in from_hand.enumerate() {
            if seen == slice {
                self.clock_hand = name.clone();
                break;
            }
            let spared = second_chance && std::mem::take(&mut entry.used);
            if !spared && entry.stamp.batch.is_none() && may_go(name, entry) {
                victims.push(name.clone());
            }
        }
        for name in &victims {
            self.remove(name);
        }
        if self.map.is_empty() && self.gaps > 0 {
            self.page_installed = false;
        }
        victims.len()
    }

    #[cfg(test)]
    pub fn check(&self) {
        let gaps = self.map.values().filter(|entry| !entry.gap_known).count() + usize::from(!self.end_known);
        assert_eq!(gaps, self.gaps, "gaps are counted");
        assert_eq!(self.map.keys().map(|name| cost(name)).sum::<usize>(), self.bytes, "I8: names are counted");
        let dirty = self.map.iter().filter(|(_, entry)| entry.stamp.batch.is_some());
        assert_eq!(dirty.map(|(name, _)| cost(name)).sum::<usize>(), self.dirty_bytes, "I8: dirty names are counted");
    }
}

#[cfg(test)]
mod tests;
