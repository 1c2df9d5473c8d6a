//! [`Queue`]: the first files of a walk in one order, in limited memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use super::Candidate;

/// The place of a file in a queue: two times.
pub(super) type Order = (i64, i64);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Queue {
    files: BTreeMap<(Order, Bytes), Rc<Candidate>>,
    /// The first place of all files that did not fit.
    first_dropped: Option<Order>,
}

impl Queue {
    /// Adds a file, unless a dropped one comes before it. The queue would then skip that one.
    pub fn add(&mut self, order: Order, file: Rc<Candidate>) {
        if self.first_dropped.is_none_or(|dropped| order <= dropped) {
            self.files.insert((order, file.path.clone()), file);
        }
    }

    /// Drops the last files beyond a limit, as long as they `may_wait` for a later walk.
    pub fn trim(&mut self, limit: usize, may_wait: impl Fn(Order) -> bool) {
        while self.files.len() > limit
            && let Some(last) = self.files.last_entry().filter(|last| may_wait(last.key().0))
        {
            self.first_dropped = Some(last.remove_entry().0.0);
        }
    }

    /// Takes the first file, if it `is_due`.
    pub fn pop_if(&mut self, is_due: impl Fn(Order) -> bool) -> Option<Rc<Candidate>> {
        Some(self.files.first_entry().filter(|first| is_due(first.key().0))?.remove())
    }

    /// Removes a file that the other queue has given out.
    pub fn remove(&mut self, order: Order, file: &Candidate) {
        self.files.remove(&(order, file.path.clone()));
    }

    pub fn first_dropped(&self) -> Option<Order> {
        self.first_dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r164_a_full_queue_has_the_first_files_and_skips_none() {
        let mut queue = Queue::default();
        for time in [5, 9, 7, 3, 8, 1] {
            queue.add((time, 0), Rc::new(Candidate { arrived_at: time, ..Candidate::default() }));
            queue.trim(2, |(time, _)| time > 3);
        }
        assert_eq!(queue.pop_if(|_| true).map(|file| file.arrived_at), Some(1));
        queue.add((6, 0), Rc::default());
        let rest = Vec::from_iter(std::iter::from_fn(|| queue.pop_if(|_| true)).map(|file| file.arrived_at));
        assert_eq!((rest, queue.first_dropped()), (vec![3], Some((5, 0))));
    }
}
