//! The driver of the walks that work on several parts of a tree at the same time.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

/// A stack of items, and the work on a limited number of them. The newest item starts first. So a walk goes in depth,
/// and the stack stays short.
pub struct ParallelWalk<T, S, F> {
    limit: usize,
    waiting: Vec<T>,
    start: S,
    running: FuturesUnordered<F>,
}

impl<T, S: FnMut(T) -> F, F: Future> ParallelWalk<T, S, F> {
    /// Begins with some items. `start` returns the work for one item.
    pub fn new(limit: usize, items: Vec<T>, start: S) -> Self {
        Self { limit, waiting: items, start, running: FuturesUnordered::new() }
    }

    /// Adds items. The last one starts first.
    pub fn add(&mut self, items: impl IntoIterator<Item = T>) {
        self.waiting.extend(items);
    }

    /// Returns true if a further item would start at once, and delay no other one.
    pub fn has_room(&self) -> bool {
        self.waiting.len() + self.running.len() < self.limit
    }

    /// Starts no further item. The work that is under way goes on.
    pub fn stop(&mut self) {
        self.limit = 0;
    }

    /// Returns the next result, or `None` at the end of the walk. The work only advances during this call.
    pub async fn next(&mut self) -> Option<F::Output> {
        while self.running.len() < self.limit
            && let Some(item) = self.waiting.pop()
        {
            self.running.push((self.start)(item));
        }
        self.running.next().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn the_newest_items_start_within_the_limit_until_the_walk_stops() {
        let started = RefCell::new(Vec::new());
        let mut walk = ParallelWalk::new(2, vec![1, 2, 3], |item: u32| {
            started.borrow_mut().push(item);
            std::future::ready(item)
        });
        assert!(!walk.has_room());
        assert_eq!((walk.next().await, started.take()), (Some(3), vec![3, 2]));
        walk.add([4, 5]);
        assert_eq!((walk.next().await, started.take()), (Some(2), vec![5]));
        walk.stop();
        assert_eq!((walk.next().await, walk.next().await, started.take()), (Some(5), None, vec![]));
    }
}
