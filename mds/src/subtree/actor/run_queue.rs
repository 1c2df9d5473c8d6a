//! Queue of the jobs that can run. Sessions take turns, so that one with many requests does not delay the others (R27).

use std::collections::VecDeque;

use pando_proto::ClientId;
use rustc_hash::FxHashMap;

/// See the [module](self).
pub(in crate::subtree) struct RunQueue<T> {
    /// Items that come before those of all sessions.
    first: VecDeque<T>,
    /// The items of each session, in the order of their arrival. No queue is empty.
    by_session: FxHashMap<ClientId, VecDeque<T>>,
    /// The sessions with items, in the order of their turns.
    turns: VecDeque<ClientId>,
    /// An empty queue whose memory the next session uses.
    spare: VecDeque<T>,
}

impl<T> Default for RunQueue<T> {
    fn default() -> Self {
        Self {
            first: VecDeque::new(),
            by_session: FxHashMap::default(),
            turns: VecDeque::new(),
            spare: VecDeque::new(),
        }
    }
}

impl<T> RunQueue<T> {
    pub fn is_empty(&self) -> bool {
        self.first.is_empty() && self.turns.is_empty()
    }

    /// Adds an item after the earlier ones of its session.
    pub fn push(&mut self, client: ClientId, item: T) {
        let queue = self.by_session.entry(client).or_insert_with(|| {
            self.turns.push_back(client);
            std::mem::take(&mut self.spare)
        });
        queue.push_back(item);
    }

    /// Adds an item before all others.
    pub fn push_front(&mut self, item: T) {
        self.first.push_front(item);
    }

    pub fn pop(&mut self) -> Option<T> {
        if let Some(item) = self.first.pop_front() {
            return Some(item);
        }
        let client = self.turns.pop_front()?;
        let queue = self.by_session.get_mut(&client)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.spare = self.by_session.remove(&client).unwrap_or_default();
        } else {
            self.turns.push_back(client);
        }
        item
    }

    /// Returns all items, in no order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(self.by_session.values_mut().flatten())
    }

    /// Removes all items, in the order in which they would run.
    pub fn take_all(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.pop()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r27_sessions_take_turns_and_each_keeps_its_order() {
        let mut queue = RunQueue::default();
        for (client, item) in [(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1"), (2, "b2")] {
            queue.push(ClientId(client), item);
        }
        queue.push_front("resumed");
        assert_eq!(queue.take_all(), ["resumed", "a1", "b1", "a2", "b2", "a3"]);
        assert!(queue.is_empty());
    }
}
