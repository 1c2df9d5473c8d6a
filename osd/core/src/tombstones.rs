//! Queue of the tombstones that a primary deletes next (R22, R55).
//!
//! Memory and idle work do not depend on the number of stored tombstones. The queue holds only those that expire first.
//! A scan over the objects finds the others, when the first of them has expired.

use std::collections::BTreeSet;

use crate::ObjectKey;

/// Tombstones kept in memory. A page of a scan must fit.
const MAX_QUEUED_TOMBSTONES: usize = 2048;

/// Progress of a scan over all objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scan {
    /// No scan is under way.
    Idle,
    /// The scan begins when the write with this number is durable, so that it finds all earlier tombstones.
    Due(u64),
    /// The next page begins after this object.
    At(Option<ObjectKey>),
    /// The page with this ticket is being read.
    Reading(u64),
}

/// The tombstones of a placement group, by expiry. The *expiry* of a tombstone is its
/// [`sessions_before`](crate::ObjectHeader::sessions_before); `expired` is the highest expiry that has passed.
pub(crate) struct Tombstones {
    /// The tombstones that expire first. An entry stays if its object is written again.
    queue: BTreeSet<(u64, ObjectKey)>,
    /// The earliest expiry of the tombstones that did not fit into the queue since the last scan began.
    first_overflow: Option<u64>,
    /// The search for stored tombstones that are not in the queue.
    scan: Scan,
}

impl Tombstones {
    /// Creates the queue of a new primary, which has to search for the tombstones of its predecessors.
    pub fn new() -> Self {
        Self { queue: BTreeSet::new(), first_overflow: None, scan: Scan::At(None) }
    }

    /// Adds a tombstone.
    pub fn insert(&mut self, object: ObjectKey, expiry: u64) {
        self.queue.insert((expiry, object));
        if self.queue.len() > MAX_QUEUED_TOMBSTONES
            && let Some((last, _)) = self.queue.pop_last()
        {
            self.note_overflow(last);
        }
    }

    fn has_expired(&self, expired: u64) -> bool {
        self.queue.first().is_some_and(|(expiry, _)| *expiry <= expired)
    }

    /// Removes the next tombstone from the queue, if it has expired.
    pub fn pop_expired(&mut self, expired: u64) -> Option<ObjectKey> {
        if !self.has_expired(expired) {
            return None;
        }
        self.queue.pop_first().map(|(_, object)| object)
    }

    /// Returns the object after which the next page of a scan begins, if a page is to be read now. The caller reads it
    /// under `ticket`. `submitted` and `durable` are numbers of writes.
    pub fn next_page(&mut self, expired: u64, submitted: u64, durable: u64, ticket: u64) -> Option<Option<ObjectKey>> {
        // Expired tombstones of the page must not overflow, or the scan would have to be repeated.
        if self.has_expired(expired) {
            return None;
        }
        if self.scan == Scan::Idle && self.first_overflow.is_some_and(|first| first <= expired) {
            self.first_overflow = None;
            self.scan = Scan::Due(submitted);
        }
        let after = match self.scan {
            Scan::Due(write) if write <= durable => None,
            Scan::At(after) => after,
            Scan::Idle | Scan::Due(_) | Scan::Reading(_) => return None,
        };
        self.scan = Scan::Reading(ticket);
        Some(after)
    }

    /// Adds the tombstones of a page, each with its expiry. `next` is the last object of the page, if more follow.
    pub fn add_page(&mut self, ticket: u64, found: Vec<(ObjectKey, u64)>, next: Option<ObjectKey>) {
        if self.scan != Scan::Reading(ticket) {
            return;
        }
        self.scan = next.map_or(Scan::Idle, |next| Scan::At(Some(next)));
        for (object, expiry) in found {
            self.insert(object, expiry);
        }
    }

    /// Ends a scan whose page could not be read. The scan is repeated when further tombstones expire, and not at once,
    /// because damage lasts.
    pub fn fail_page(&mut self, ticket: u64, expired: u64) {
        if self.scan == Scan::Reading(ticket) {
            self.scan = Scan::Idle;
            self.note_overflow(expired.saturating_add(1));
        }
    }

    fn note_overflow(&mut self, expiry: u64) {
        self.first_overflow = Some(self.first_overflow.map_or(expiry, |first| first.min(expiry)));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use pando_proto::Ino;

    use super::*;

    const PAGE: usize = 1000;

    /// Deletes expired tombstones until there is nothing to do. Returns the number of pages that were read.
    fn collect(tombstones: &mut Tombstones, stored: &mut BTreeMap<ObjectKey, u64>, expired: u64) -> usize {
        let mut pages = 0;
        loop {
            while let Some(object) = tombstones.pop_expired(expired) {
                assert!(stored.remove(&object).is_none_or(|expiry| expiry <= expired));
            }
            let Some(after) = tombstones.next_page(expired, 0, 0, 7) else { return pages };
            let start = after.map_or(Bound::Unbounded, Bound::Excluded);
            let page = Vec::from_iter(stored.range((start, Bound::Unbounded)).take(PAGE).map(|(at, it)| (*at, *it)));
            let next = page.get(PAGE - 1).map(|(object, _)| *object);
            tombstones.add_page(7, page, next);
            assert!(tombstones.queue.len() <= MAX_QUEUED_TOMBSTONES);
            pages += 1;
        }
    }

    fn object(ino: u64) -> ObjectKey {
        ObjectKey { ino: Ino(ino), index: 0 }
    }

    #[test]
    fn r55_memory_and_idle_work_are_bounded_and_no_tombstone_is_missed() {
        let mut tombstones = Tombstones::new();
        let mut stored = BTreeMap::new();
        collect(&mut tombstones, &mut stored, 0);
        for ino in 0..30_000 {
            stored.insert(object(ino), 10 + ino % 3);
            tombstones.insert(object(ino), 10 + ino % 3);
        }
        assert_eq!(tombstones.queue.len(), MAX_QUEUED_TOMBSTONES);
        assert_eq!(collect(&mut tombstones, &mut stored, 9), 0, "nothing is read while nothing has expired");
        for (expired, left) in [(10, 20_000), (11, 10_000), (12, 0)] {
            let one_scan = stored.len() / PAGE + 1;
            assert!(collect(&mut tombstones, &mut stored, expired) <= one_scan);
            assert_eq!(stored.len(), left);
            assert_eq!(collect(&mut tombstones, &mut stored, expired), 0);
        }
    }

    #[test]
    fn a_failed_scan_is_repeated_when_further_tombstones_expire() {
        let mut tombstones = Tombstones::new();
        let mut stored = BTreeMap::from([(object(1), 3)]);
        assert_eq!(tombstones.next_page(5, 0, 0, 7), Some(None));
        tombstones.fail_page(7, 5);
        assert_eq!(collect(&mut tombstones, &mut stored, 5), 0);
        assert_eq!(collect(&mut tombstones, &mut stored, 6), 1);
        assert!(stored.is_empty());
    }

    #[test]
    fn a_scan_waits_until_the_tombstones_that_overflowed_are_durable() {
        let mut tombstones = Tombstones::new();
        collect(&mut tombstones, &mut BTreeMap::new(), 0);
        for ino in 0..=MAX_QUEUED_TOMBSTONES as u64 {
            tombstones.insert(object(ino), 1);
        }
        while tombstones.pop_expired(1).is_some() {}
        assert_eq!(tombstones.next_page(1, 50, 49, 7), None);
        assert_eq!(tombstones.next_page(1, 60, 50, 7), Some(None));
    }
}
