//! Table of the leases that the owner of a subtree has granted, and the policy for contended directories (R29, R39).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::{ClientId, Ino};

use super::Access;

/// Time without new leases for other sessions, after a change has needed a recall.
const CHANGE_BACKOFF: Duration = Duration::from_secs(1);
/// Time without a new exclusive lease after a read has needed a recall, and without any lease after a session has
/// needed a recall of its own lease.
const SHORT_BACKOFF: Duration = Duration::from_millis(100);
/// Memory of one lease in both indexes.
const LEASE_BYTES: usize = 80;

/// A lease that has to end, or become a shared lease, before an operation can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The leased directory.
    pub dir: Ino,
    /// The session that has the lease.
    pub holder: ClientId,
    /// The session may keep a shared lease.
    pub keeps_shared: bool,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    is_exclusive: bool,
    is_recalled: bool,
}

/// Limits for new leases on a directory after a conflict.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    no_lease_until: Duration,
    no_exclusive_until: Duration,
    /// Only this session gets leases until this time.
    reserved: (ClientId, Duration),
}

/// All leases in one subtree. A directory has one exclusive lease, or any number of shared leases.
#[derive(Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<(Ino, ClientId), Lease>,
    /// The leased directories by session, and by whether the leases are exclusive. No set is empty.
    by_holder: BTreeMap<(ClientId, bool), BTreeSet<Ino>>,
    backoffs: BTreeMap<Ino, Backoff>,
}

impl LeaseTable {
    /// Returns true if no session has a lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Returns the memory of the table in bytes (I8).
    pub fn bytes(&self) -> usize {
        (self.leases.len() + self.backoffs.len()) * LEASE_BYTES
    }

    fn on(&self, dir: Ino) -> impl Iterator<Item = (ClientId, Lease)> {
        let all = self.leases.range((dir, ClientId(0))..=(dir, ClientId(u64::MAX)));
        all.map(|((_, holder), lease)| (*holder, *lease))
    }

    /// Returns true if the session has a lease on the directory: an exclusive one if `exclusive` is set, else any.
    pub fn has(&self, holder: ClientId, dir: Ino, exclusive: bool) -> bool {
        self.leases.get(&(dir, holder)).is_some_and(|lease| lease.is_exclusive || !exclusive)
    }

    /// Returns true if another session than `client` has a lease on the directory.
    pub fn is_leased_to_other(&self, client: ClientId, dir: Ino) -> bool {
        self.on(dir).any(|(holder, _)| holder != client)
    }

    /// Returns true if a recall of a lease on the directory has no answer yet.
    pub fn is_recalled(&self, dir: Ino) -> bool {
        self.on(dir).any(|(_, lease)| lease.is_recalled)
    }

    /// Returns the directories on which a session has leases.
    pub fn dirs_of(&self, holder: ClientId) -> impl Iterator<Item = Ino> {
        self.by_holder.range((holder, false)..=(holder, true)).flat_map(|(_, dirs)| dirs).copied()
    }

    /// Returns the number of exclusive leases of a session.
    pub fn exclusive_count(&self, holder: ClientId) -> usize {
        self.by_holder.get(&(holder, true)).map_or(0, BTreeSet::len)
    }

    /// Adds a lease, or replaces the session's lease on the directory.
    pub fn insert(&mut self, holder: ClientId, dir: Ino, is_exclusive: bool) {
        self.remove(holder, dir);
        debug_assert!(
            self.on(dir).take(1).all(|(_, other)| !is_exclusive && !other.is_exclusive),
            "I5: leases conflict"
        );
        self.leases.insert((dir, holder), Lease { is_exclusive, is_recalled: false });
        self.by_holder.entry((holder, is_exclusive)).or_default().insert(dir);
    }

    /// Adds the exclusive lease on a directory that a log has created. The session may have named the directory already
    /// when it began its stream. Claims of other sessions are false.
    pub fn insert_new(&mut self, holder: ClientId, dir: Ino) {
        if !self.has(holder, dir, true) {
            for (other, _) in self.on(dir).collect::<Vec<_>>() {
                self.remove(other, dir);
            }
            self.insert(holder, dir, true);
        }
    }

    /// Removes a lease. Returns false if the session had none.
    pub fn remove(&mut self, holder: ClientId, dir: Ino) -> bool {
        let Some(lease) = self.leases.remove(&(dir, holder)) else { return false };
        let key = (holder, lease.is_exclusive);
        if self.by_holder.get_mut(&key).is_some_and(|dirs| dirs.remove(&dir) && dirs.is_empty()) {
            self.by_holder.remove(&key);
        }
        true
    }

    /// Marks a lease as recalled. Returns false if the lease does not exist, or is recalled already.
    pub fn begin_recall(&mut self, holder: ClientId, dir: Ino) -> bool {
        self.leases.get_mut(&(dir, holder)).is_some_and(|lease| !std::mem::replace(&mut lease.is_recalled, true))
    }

    /// Removes the mark of a recall that the holder has declined (R61).
    pub fn cancel_recall(&mut self, holder: ClientId, dir: Ino) {
        if let Some(lease) = self.leases.get_mut(&(dir, holder)) {
            lease.is_recalled = false;
        }
    }

    /// Returns the leases that conflict with an ordinary request. Leases of the requesting session count too, because
    /// the request bypasses its copy.
    pub fn conflicts(&mut self, client: ClientId, access: &Access, now: Duration) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        for &dir in &access.changed {
            conflicts.extend(self.on(dir).map(|(holder, _)| Conflict { dir, holder, keeps_shared: false }));
        }
        for &dir in access.read.iter().filter(|dir| !access.changed.contains(dir)) {
            let exclusive = self.on(dir).next().filter(|(_, lease)| lease.is_exclusive);
            conflicts.extend(exclusive.map(|(holder, _)| Conflict { dir, holder, keeps_shared: true }));
        }
        for conflict in &conflicts {
            let backoff = self.backoffs.entry(conflict.dir).or_default();
            let (until, time) = match conflict {
                Conflict { keeps_shared: true, .. } => (&mut backoff.no_exclusive_until, SHORT_BACKOFF),
                Conflict { holder, .. } if *holder == client => (&mut backoff.no_lease_until, SHORT_BACKOFF),
                _ => (&mut backoff.no_lease_until, CHANGE_BACKOFF),
            };
            *until = (now + time).max(*until);
        }
        conflicts
    }

    /// Decides a request for a lease that the session does not have. Returns the leases to recall first, or `None` if
    /// the directory is contended.
    pub fn request(&mut self, client: ClientId, dir: Ino, exclusive: bool, now: Duration) -> Option<Vec<Conflict>> {
        let backoff = self.backoffs.get(&dir).copied().unwrap_or_default();
        let is_reserved = backoff.reserved.0 != client && now < backoff.reserved.1;
        if is_reserved || now < backoff.no_lease_until || exclusive && now < backoff.no_exclusive_until {
            return None;
        }
        if !exclusive {
            return Some(self.conflicts(client, &Access { read: [dir][..].into(), ..Access::default() }, now));
        }
        let others = self.on(dir).filter(|(holder, _)| *holder != client);
        let conflicts: Vec<_> = others.map(|(holder, _)| Conflict { dir, holder, keeps_shared: false }).collect();
        if !conflicts.is_empty() {
            self.backoffs.entry(dir).or_default().reserved = (client, now + CHANGE_BACKOFF);
        }
        Some(conflicts)
    }

    /// Lets the limits for new leases on a directory count from the end of a recall, which was needed since `since`.
    pub fn delay_backoff(&mut self, dir: Ino, since: Duration, now: Duration) {
        let Some(backoff) = self.backoffs.get_mut(&dir) else { return };
        for until in [&mut backoff.no_lease_until, &mut backoff.no_exclusive_until, &mut backoff.reserved.1] {
            if *until > since {
                *until = now + (*until - since).min(CHANGE_BACKOFF);
            }
        }
    }

    /// Forgets conflicts that limit no lease any more.
    pub fn forget_backoffs(&mut self, now: Duration) {
        let mut backoffs = std::mem::take(&mut self.backoffs);
        backoffs.retain(|dir, it| {
            now < it.no_lease_until.max(it.no_exclusive_until).max(it.reserved.1) || self.is_recalled(*dir)
        });
        self.backoffs = backoffs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ClientId = ClientId(1);
    const B: ClientId = ClientId(2);
    const DIR: Ino = Ino(7);
    const NOW: Duration = Duration::from_secs(5);

    fn conflict(holder: ClientId, keeps_shared: bool) -> Conflict {
        Conflict { dir: DIR, holder, keeps_shared }
    }

    #[test]
    fn r29_a_change_ends_all_leases_and_delays_new_ones() {
        let mut table = LeaseTable::default();
        [A, B].into_iter().for_each(|holder| table.insert(holder, DIR, false));
        let read = Access { read: [DIR][..].into(), ..Access::default() };
        assert_eq!(table.conflicts(B, &read, NOW), []);
        let change = Access { changed: [DIR][..].into(), ..read };
        assert_eq!(table.conflicts(B, &change, NOW), [conflict(A, false), conflict(B, false)]);
        assert!(table.remove(A, DIR) && table.remove(B, DIR));
        assert_eq!(table.request(A, DIR, false, NOW + SHORT_BACKOFF), None);
        assert_eq!(table.request(A, DIR, false, NOW + CHANGE_BACKOFF), Some(vec![]));
        table.forget_backoffs(NOW + CHANGE_BACKOFF);
        assert_eq!(table.bytes(), 0);
    }

    #[test]
    fn r39_a_reader_downgrades_an_exclusive_lease_and_the_writer_gets_it_back() {
        let mut table = LeaseTable::default();
        table.insert(A, DIR, true);
        assert_eq!(table.request(B, DIR, false, NOW), Some(vec![conflict(A, true)]));
        [A, B].into_iter().for_each(|holder| table.insert(holder, DIR, false));
        assert_eq!((table.exclusive_count(A), table.request(A, DIR, true, NOW)), (0, None));
        let later = NOW + SHORT_BACKOFF;
        assert_eq!(table.request(A, DIR, true, later), Some(vec![conflict(B, false)]));
        table.remove(B, DIR);
        assert_eq!(table.request(B, DIR, false, later), None);
        assert_eq!(table.request(A, DIR, true, later), Some(vec![]));
    }
}
