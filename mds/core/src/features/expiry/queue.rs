//! [`Queue`]: the files of a walk that are due first, in limited memory.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Candidate;

/// The place of a file in the queue: the time at which it is due, and that of its arrival.
pub(super) type Order = (i64, i64);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Queue {
    files: BTreeMap<(Order, Bytes), Candidate>,
    /// The first place of all files that did not fit.
    pub first_dropped: Option<Order>,
}

impl Queue {
    /// Adds a file, unless a dropped one comes before it. The queue would then skip that one.
    pub fn add(&mut self, file: Candidate) {
        let order = (file.due_at.unwrap_or(i64::MAX), file.arrived_at);
        if self.first_dropped.is_none_or(|dropped| order <= dropped) {
            self.files.insert((order, file.path.clone()), file);
        }
    }

    /// Drops the last files beyond a limit.
    pub fn trim(&mut self, limit: usize) {
        while self.files.len() > limit {
            self.first_dropped = self.files.pop_last().map(|((order, _), _)| order);
        }
    }

    /// Takes the first file, if it `is_due`.
    pub fn pop_if(&mut self, is_due: impl Fn(Order) -> bool) -> Option<Candidate> {
        Some(self.files.first_entry().filter(|first| is_due(first.key().0))?.remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r164_a_full_queue_has_the_first_files_and_skips_none() {
        let file = |time| Candidate { due_at: Some(time), ..Candidate::default() };
        let mut queue = Queue::default();
        for time in [5, 9, 7, 3, 8, 1] {
            queue.add(file(time));
            queue.trim(2);
        }
        assert_eq!(queue.pop_if(|_| true).and_then(|file| file.due_at), Some(1));
        queue.add(file(6));
        let rest = Vec::from_iter(std::iter::from_fn(|| queue.pop_if(|_| true)?.due_at));
        assert_eq!((rest, queue.first_dropped), (vec![3], Some((5, 0))));
    }
}
