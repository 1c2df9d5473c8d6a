//! The leases that a cache holds, their running recalls, denied requests, and the leases whose copies it has kept.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_mds_core::api::BatchId;
use pando_proto::mds::DirectoryLease;
use pando_proto::{Ino, SubtreeId};
use rustc_hash::FxHashMap;

use crate::cache::prefetch::limits::DirectoryUse;

/// Time for which the cache does not repeat a request for a lease that was denied.
const DENIAL_TIME: Duration = Duration::from_millis(100);
/// A lease that another session wants is given back after this time without a use (R67).
pub(in crate::cache) const TURN_IDLE_TIME: Duration = Duration::from_millis(3);

/// A lease on a directory.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cache) struct Lease {
    /// The subtree whose owner has granted the lease.
    pub subtree: SubtreeId,
    /// The rights of the lease.
    pub grant: DirectoryLease,
    /// The lease is ending, and allows reads until this time at most.
    pub ends_at: Option<Duration>,
    /// The time of the last read or change.
    pub used_at: Duration,
    /// The time of the last change.
    pub changed_at: Duration,
    /// The last entry of the log that needs the lease.
    pub last_entry: BatchId,
    /// The last delete that needs the lease, and has overtaken other entries (R61). `last_entry` leaves these out.
    pub last_delete_ahead: BatchId,
    /// The time since which the cache has had a lease on the directory.
    pub granted_at: Duration,
    /// The outer cache may keep answers from this time on.
    pub covers_from: Duration,
    /// The last change of the cache before the grant. No other session has seen what later changes have created, if the
    /// lease is still exclusive.
    pub last_batch_before: BatchId,
    /// The state of the turn, if other sessions need the directory too.
    pub turn: Turn,
    /// The use of the directory, by which the cache guesses (R92).
    pub usage: DirectoryUse,
}

/// The relation of a lease's turn to the locks on its files (R67).
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cache) struct Turn {
    /// The time of the last change of a lock, if the session has held a lock on that file since.
    pub locked_at: Option<Duration>,
    /// Another session waits for the end of the turn. The value is true if that session only reads.
    pub wanted_for_reads: Option<bool>,
    /// The cache has given the lease back, and makes no change until the recall arrives, or until this time.
    pub yields_until: Duration,
}

/// A lease that has ended, while its records are still in the copy (R68).
#[derive(Clone, Copy, Debug)]
pub(in crate::cache) struct Suspended {
    pub lease: Lease,
    /// The number of the stream on which the recall has arrived, and the id of the recall. `None` if the rank notes no
    /// changes, so that the cache has to compare the inodes (R95).
    pub recall: Option<(u64, u64)>,
    pub since: Duration,
    /// A rank has named the subtree of the directory since.
    pub is_located: bool,
}

impl Lease {
    pub fn new(subtree: SubtreeId, grant: DirectoryLease, now: Duration) -> Self {
        Self { subtree, grant, used_at: now, changed_at: now, granted_at: now, ..Self::default() }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(in crate::cache) struct Leases {
    /// Each call looks its lease up several times. The hash has no random seed, so simulations repeat.
    by_dir: FxHashMap<Ino, Lease>,
    suspended: BTreeMap<Ino, Suspended>,
    /// The number of exclusive leases in each subtree that has some.
    exclusive_counts: BTreeMap<SubtreeId, usize>,
    /// The number of running recalls of each directory. Such a directory takes no changes and no grants.
    recalls: BTreeMap<Ino, usize>,
    /// The time until which the cache does not ask again for a denied lease, by inode and exclusiveness.
    denials: BTreeMap<(Ino, bool), Duration>,
    /// The number of times that leases have stopped covering answers.
    invalidations: u64,
    /// The last time at which a change was the first one under a guessed exclusive lease.
    guess_confirmed_at: Duration,
}

/// Lowers a count, and removes it at 0.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    if let Some(count @ 2..) = counts.remove(&key) {
        counts.insert(key, count - 1);
    }
}

impl Leases {
    pub fn get(&self, dir: Ino) -> Option<&Lease> {
        self.by_dir.get(&dir)
    }

    /// Returns the number of leases, with the suspended ones.
    pub fn len(&self) -> usize {
        self.by_dir.len() + self.suspended.len()
    }

    pub fn usage_mut(&mut self, dir: Ino) -> Option<&mut DirectoryUse> {
        self.by_dir.get_mut(&dir).map(|lease| &mut lease.usage)
    }

    pub fn turn_mut(&mut self, dir: Ino) -> Option<&mut Turn> {
        self.by_dir.get_mut(&dir).map(|lease| &mut lease.turn)
    }

    /// Ends a lease whose records stay in the copy. Returns false if there is no such lease.
    pub fn suspend(&mut self, dir: Ino, recall: Option<(u64, u64)>, now: Duration) -> bool {
        let Some(lease) = self.by_dir.get(&dir).copied() else { return false };
        self.remove(dir);
        self.suspended.insert(dir, Suspended { lease, recall, since: now, is_located: false });
        true
    }

    pub fn suspended(&self, dir: Ino) -> Option<&Suspended> {
        self.suspended.get(&dir)
    }

    /// Notes that a rank has named the subtree of a directory.
    pub fn note_located(&mut self, dir: Ino) {
        self.suspended.entry(dir).and_modify(|suspended| suspended.is_located = true);
    }

    pub fn take_suspended(&mut self, dir: Ino) -> Option<Suspended> {
        self.suspended.remove(&dir)
    }

    /// Removes suspended leases, and returns their directories.
    pub fn take_suspended_where(&mut self, is_taken: impl Fn(&Suspended) -> bool) -> Vec<Ino> {
        self.suspended.extract_if(.., |_, suspended| is_taken(suspended)).map(|(dir, _)| dir).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Ino, &Lease)> {
        self.by_dir.iter().map(|(dir, lease)| (*dir, lease))
    }

    /// Returns the directories of the wanted leases, in the order of their numbers.
    pub fn dirs_where(&self, is_wanted: impl Fn(&Lease) -> bool) -> Vec<Ino> {
        let mut dirs = Vec::from_iter(self.iter().filter(|(_, lease)| is_wanted(lease)).map(|(dir, _)| dir));
        dirs.sort_unstable();
        dirs
    }

    pub fn exclusive_count(&self, subtree: SubtreeId) -> usize {
        self.exclusive_counts.get(&subtree).copied().unwrap_or(0)
    }

    /// Returns the largest number of exclusive leases in one subtree.
    pub fn max_exclusive_count(&self) -> usize {
        self.exclusive_counts.values().copied().max().unwrap_or(0)
    }

    /// Adds a lease, or replaces the lease on its directory.
    pub fn insert(&mut self, lease: Lease) {
        let dir = Ino(lease.grant.dir);
        self.downgrade(dir);
        if lease.grant.exclusive {
            *self.exclusive_counts.entry(lease.subtree).or_default() += 1;
        }
        self.by_dir.insert(dir, lease);
    }

    /// Turns a lease into a shared one.
    pub fn downgrade(&mut self, dir: Ino) {
        if let Some(lease) = self.by_dir.get_mut(&dir).filter(|lease| lease.grant.exclusive) {
            lease.grant.exclusive = false;
            decrement(&mut self.exclusive_counts, lease.subtree);
        }
    }

    pub fn remove(&mut self, dir: Ino) {
        self.downgrade(dir);
        self.by_dir.remove(&dir);
        self.suspended.remove(&dir);
    }

    /// Removes all leases. Answers that they have covered stay uncovered.
    pub fn clear(&mut self) {
        *self = Self { invalidations: self.invalidations + 1, ..Self::default() };
    }

    /// Notes a read under a lease, and returns the lease.
    pub fn touch(&mut self, dir: Ino, now: Duration) -> Option<&Lease> {
        let lease = self.by_dir.get_mut(&dir)?;
        lease.used_at = now;
        lease.usage.is_used = true;
        Some(lease)
    }

    /// Notes that a lease is in use for changes.
    pub fn touch_for_change(&mut self, dir: Ino) {
        if let Some(lease) = self.by_dir.get_mut(&dir) {
            lease.changed_at = lease.used_at;
            if lease.used_at < std::mem::take(&mut lease.usage.awaits_removal_until) {
                self.guess_confirmed_at = lease.used_at;
            }
        }
    }

    /// Returns the time since which an exclusive lease is idle. A guessed one is not idle while a program still reaches
    /// other such leases, because it will probably reach this one too (R92).
    pub fn idle_since(&self, lease: &Lease) -> Duration {
        let is_ahead = self.guess_confirmed_at < lease.usage.awaits_removal_until;
        if is_ahead { lease.changed_at.max(self.guess_confirmed_at) } else { lease.changed_at }
    }

    /// Notes an entry of the log that needs a lease.
    pub fn note_entry(&mut self, dir: Ino, batch: BatchId, is_delete_ahead: bool) {
        match self.by_dir.get_mut(&dir) {
            Some(lease) if is_delete_ahead => lease.last_delete_ahead = batch,
            Some(lease) => lease.last_entry = batch,
            None => {}
        }
    }

    /// Allows reads under a lease until this time at most. An earlier end stays.
    pub fn end_reads_at(&mut self, dir: Ino, time: Duration) {
        if let Some(lease) = self.by_dir.get_mut(&dir) {
            lease.ends_at = Some(lease.ends_at.map_or(time, |earlier| earlier.min(time)));
        }
    }

    pub fn begin_recall(&mut self, dir: Ino) {
        *self.recalls.entry(dir).or_default() += 1;
    }

    pub fn end_recall(&mut self, dir: Ino) {
        decrement(&mut self.recalls, dir);
    }

    pub fn is_recalled(&self, dir: Ino) -> bool {
        self.recalls.contains_key(&dir)
    }

    /// Returns the number of directories that are being recalled, in all subtrees.
    pub fn recalled_count(&self) -> usize {
        self.recalls.len()
    }

    /// Takes back the end of the reads under a lease, unless a recall still needs it.
    pub fn resume_reads(&mut self, dir: Ino) {
        if !self.is_recalled(dir)
            && let Some(lease) = self.by_dir.get_mut(&dir)
        {
            lease.ends_at = None;
        }
    }

    pub fn has_recalls(&self) -> bool {
        !self.recalls.is_empty()
    }

    pub fn deny(&mut self, ino: Ino, is_exclusive: bool, now: Duration) {
        self.denials.insert((ino, is_exclusive), now + DENIAL_TIME);
    }

    pub fn is_denied(&self, ino: Ino, is_exclusive: bool, now: Duration) -> bool {
        self.denials.get(&(ino, is_exclusive)).is_some_and(|until| now < *until)
    }

    pub fn forget_old_denials(&mut self, now: Duration) {
        self.denials.retain(|_, until| now < *until);
    }

    pub fn invalidations(&self) -> u64 {
        self.invalidations
    }

    pub fn count_invalidation(&mut self) {
        self.invalidations += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBTREE: SubtreeId = SubtreeId(3);
    const DIR: Ino = Ino(7);
    const NOW: Duration = Duration::from_secs(5);

    fn lease(dir: Ino, exclusive: bool) -> Lease {
        Lease::new(SUBTREE, DirectoryLease { dir: dir.0, exclusive, ..DirectoryLease::default() }, NOW)
    }

    #[test]
    fn each_exclusive_lease_counts_once() {
        let mut leases = Leases::default();
        for (dir, exclusive) in [(DIR, false), (DIR, true), (DIR, true), (Ino(8), true)] {
            leases.insert(lease(dir, exclusive));
        }
        assert_eq!(leases.exclusive_count(SUBTREE), 2);
        leases.downgrade(DIR);
        leases.remove(DIR);
        assert_eq!(leases.max_exclusive_count(), 1);
        leases.remove(Ino(8));
        assert_eq!((leases.max_exclusive_count(), leases.len()), (0, 0));
    }

    #[test]
    fn a_directory_is_recalled_until_its_last_recall_ends() {
        let mut leases = Leases::default();
        leases.begin_recall(DIR);
        leases.begin_recall(DIR);
        leases.end_recall(DIR);
        assert!(leases.is_recalled(DIR));
        leases.end_recall(DIR);
        assert!(!leases.has_recalls());
    }

    #[test]
    fn the_end_of_reads_only_moves_closer() {
        let mut leases = Leases::default();
        leases.insert(lease(DIR, false));
        leases.end_reads_at(DIR, NOW);
        leases.end_reads_at(DIR, 2 * NOW);
        assert_eq!(leases.get(DIR).unwrap().ends_at, Some(NOW));
    }

    #[test]
    fn a_denial_concerns_one_kind_of_lease_for_a_while() {
        let mut leases = Leases::default();
        leases.deny(DIR, true, NOW);
        assert!(leases.is_denied(DIR, true, NOW));
        assert!(!leases.is_denied(DIR, false, NOW));
        assert!(!leases.is_denied(DIR, true, NOW + DENIAL_TIME));
    }
}
