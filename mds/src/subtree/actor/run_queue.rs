//! Queue of the jobs that can run (R27).
//!
//! Busy sessions form the *backlog*, and are served in rounds: one request of each, or up to [`ENTRIES_IN_A_ROW`]
//! entries of its log. A round can take long, so a *quiet* session, which had nothing queued and asks for little, goes
//! before the backlog. Linux's `fq_codel` treats sparse flows in the same way (RFC 8290).

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use pando_proto::ClientId;
use rustc_hash::FxHashMap;

/// Entries of one log that run in a row. They share a commit and an acknowledgement.
const ENTRIES_IN_A_ROW: usize = 64;
/// A session with more waiting requests, or with more entries in its log, is busy.
const MAX_QUIET_ITEMS: usize = 4;
/// Items of quiet sessions that run before the next busy session is served, at most.
const MAX_QUIET_IN_A_ROW: usize = 64;

/// The log whose entries are running in a row.
struct RunningLog<T> {
    client: ClientId,
    /// Entries that may still follow.
    entries_left: usize,
    next: Option<T>,
}

/// See the [module](self).
pub(in crate::subtree) struct RunQueue<T> {
    /// Items that come before those of all sessions.
    first: VecDeque<T>,
    /// The items of each session, in the order of their arrival. No queue is empty, and each session is either in
    /// `quiet` or in `busy`.
    by_session: FxHashMap<ClientId, VecDeque<T>>,
    quiet: VecDeque<ClientId>,
    busy: VecDeque<ClientId>,
    running_log: Option<RunningLog<T>>,
    /// Items of quiet sessions that have run since a busy session was served last.
    quiet_in_a_row: usize,
    /// While this is false, all sessions that arrive count as busy.
    pub favors_quiet: bool,
    /// An empty queue whose memory the next session uses.
    spare: VecDeque<T>,
}

impl<T> Default for RunQueue<T> {
    fn default() -> Self {
        Self {
            first: VecDeque::new(),
            by_session: FxHashMap::default(),
            quiet: VecDeque::new(),
            busy: VecDeque::new(),
            running_log: None,
            quiet_in_a_row: 0,
            favors_quiet: true,
            spare: VecDeque::new(),
        }
    }
}

impl<T> RunQueue<T> {
    /// Returns true if items wait that are not part of the backlog.
    pub fn has_urgent(&self) -> bool {
        !self.first.is_empty() || !self.quiet.is_empty()
    }

    /// Returns true if items of busy sessions wait.
    pub fn has_backlog(&self) -> bool {
        !self.busy.is_empty() || self.running_log.as_ref().is_some_and(|log| log.next.is_some())
    }

    /// Adds an item after the earlier ones of its session. A session without earlier ones is quiet.
    pub fn push(&mut self, client: ClientId, item: T) {
        self.insert(client, item, self.favors_quiet);
    }

    /// Adds an item as [`push`](Self::push) does, but a session without earlier ones is busy.
    pub fn push_busy(&mut self, client: ClientId, item: T) {
        self.insert(client, item, false);
    }

    fn insert(&mut self, client: ClientId, item: T, is_quiet: bool) {
        let queue = self.by_session.entry(client).or_insert_with(|| {
            let sessions = if is_quiet { &mut self.quiet } else { &mut self.busy };
            sessions.push_back(client);
            std::mem::take(&mut self.spare)
        });
        queue.push_back(item);
    }

    /// Adds the item for the next entry of a log, in which so many entries wait. A log has one item at a time.
    pub fn push_log_entry(&mut self, client: ClientId, item: T, entries: usize) {
        match &mut self.running_log {
            Some(log) if log.client == client && log.entries_left > 0 && log.next.is_none() => {
                log.entries_left -= 1;
                log.next = Some(item);
            }
            _ if entries <= MAX_QUIET_ITEMS => self.push(client, item),
            _ => self.push_busy(client, item),
        }
    }

    /// Adds an item before all others.
    pub fn push_front(&mut self, item: T) {
        self.first.push_front(item);
    }

    /// Removes the item that runs next. The backlog waits unless `with_backlog` is set.
    pub fn pop(&mut self, with_backlog: bool) -> Option<T> {
        // A log that has not queued its next entry by now is empty, or waits for something.
        self.running_log.take_if(|log| log.next.is_none());
        if let Some(item) = self.first.pop_front() {
            return Some(item);
        }
        let is_backlog_due = self.quiet.is_empty() || self.quiet_in_a_row >= MAX_QUIET_IN_A_ROW;
        if with_backlog && is_backlog_due && self.has_backlog() {
            return self.pop_backlog();
        }
        let client = self.quiet.pop_front()?;
        self.quiet_in_a_row = self.quiet_in_a_row.saturating_add(1);
        let (item, remaining) = self.take_from(client)?;
        match remaining {
            0 => {}
            1..MAX_QUIET_ITEMS => self.quiet.push_back(client),
            _ => self.busy.push_back(client),
        }
        Some(item)
    }

    fn pop_backlog(&mut self) -> Option<T> {
        if let Some(log) = &mut self.running_log {
            return log.next.take();
        }
        let client = self.busy.pop_front()?;
        self.quiet_in_a_row = 0;
        self.running_log = Some(RunningLog { client, entries_left: ENTRIES_IN_A_ROW - 1, next: None });
        let (item, remaining) = self.take_from(client)?;
        if remaining > 0 {
            self.busy.push_back(client);
        }
        Some(item)
    }

    /// Removes the first item of a session, and returns it with the number of those that remain.
    fn take_from(&mut self, client: ClientId) -> Option<(T, usize)> {
        let Entry::Occupied(mut queue) = self.by_session.entry(client) else { return None };
        let item = queue.get_mut().pop_front()?;
        let remaining = queue.get().len();
        if remaining == 0 {
            self.spare = queue.remove();
        }
        Some((item, remaining))
    }

    /// Returns all items, in no order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let next_entry = self.running_log.as_mut().and_then(|log| log.next.as_mut());
        self.first.iter_mut().chain(next_entry).chain(self.by_session.values_mut().flatten())
    }

    /// Removes all items, in the order in which they would run.
    pub fn take_all(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.pop(true)).collect()
    }
}

#[cfg(test)]
mod tests;
