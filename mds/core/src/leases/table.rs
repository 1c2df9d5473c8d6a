//! Table of the leases that the owner of a subtree has granted, and the decisions about conflicts (R29, R39, R67).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::{ClientId, Ino};

use super::contention::{Contention, READ_BACKOFF, SHORT_BACKOFF};
use super::{Access, TURN_TIME};

/// An ordinary read that meets a younger exclusive lease counts as one of a steady reader.
const STEADY_READ_TIME: Duration = Duration::from_millis(20);
/// Memory of one lease in both indexes.
const LEASE_BYTES: usize = 128;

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

/// The decision about a request for a lease.
#[derive(Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// The directory is contended, so the session has to send ordinary requests.
    Denied,
    /// The request has to wait until this time, or until a lease on the directory ends. The holders of these leases have
    /// to learn that their turn is wanted (R67).
    Wait(Duration, Vec<Conflict>),
    /// The session gets the lease when these leases have ended.
    Recall(Vec<Conflict>),
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    is_exclusive: bool,
    is_recalled: bool,
    /// The time of the grant, if the lease has a turn.
    granted_at: Duration,
    /// Requests for leases cause no recall before this time (R67).
    turn_until: Duration,
    /// A request waits for the end of the turn.
    is_wanted: bool,
}

/// All leases in one subtree. A directory has one exclusive lease, or any number of shared leases.
#[derive(Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<(Ino, ClientId), Lease>,
    /// The leased directories by session, and by whether the leases are exclusive. No set is empty.
    by_holder: BTreeMap<(ClientId, bool), BTreeSet<Ino>>,
    contended: BTreeMap<Ino, Contention>,
}

impl LeaseTable {
    /// Returns true if no session has a lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Returns the memory of the table in bytes (I8).
    pub fn bytes(&self) -> usize {
        self.leases.len() * LEASE_BYTES + self.contended.len() * 2 * size_of::<Contention>()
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

    /// Returns true if a lease can be granted at once, and no other session has shown that it needs the directory (R92).
    pub fn is_free_for(&self, client: ClientId, dir: Ino, exclusive: bool) -> bool {
        let is_in_the_way = |(holder, lease): (ClientId, Lease)| {
            lease.is_recalled || lease.is_wanted || holder != client && (exclusive || lease.is_exclusive)
        };
        (self.has(client, dir, exclusive) || !self.contended.contains_key(&dir)) && !self.on(dir).any(is_in_the_way)
    }

    /// Returns true if sessions have lately needed the directory at the same time.
    pub fn is_contended(&self, dir: Ino) -> bool {
        self.contended.contains_key(&dir)
    }

    /// Returns true if a separate file needs no leases of its own any more: nobody has one, or competes for one. Sessions
    /// that take turns under file locks also create journals beside the file, so one lease for both serves them better.
    pub fn may_rejoin(&self, file: Ino, now: Duration) -> bool {
        self.on(file).next().is_none()
            && self.contended.get(&file).is_none_or(|it| it.is_over(now) || it.has_locks(now))
    }

    /// Returns the directories on which a session has leases.
    pub fn dirs_of(&self, holder: ClientId) -> impl Iterator<Item = Ino> {
        self.by_holder.range((holder, false)..=(holder, true)).flat_map(|(_, dirs)| dirs).copied()
    }

    /// Returns the directories on which a session has exclusive leases.
    pub fn exclusive_dirs_of(&self, holder: ClientId) -> impl Iterator<Item = Ino> {
        self.by_holder.get(&(holder, true)).into_iter().flatten().copied()
    }

    /// Returns the sessions that have a lease on the directory.
    pub fn holders_of(&self, dir: Ino) -> impl Iterator<Item = ClientId> {
        self.on(dir).map(|(holder, _)| holder)
    }

    /// Returns the sessions, each with whether its leases are exclusive, and with their number.
    pub fn counts(&self) -> impl Iterator<Item = (ClientId, bool, usize)> {
        self.by_holder.iter().map(|((holder, is_exclusive), dirs)| (*holder, *is_exclusive, dirs.len()))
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
        self.leases.insert((dir, holder), Lease { is_exclusive, ..Lease::default() });
        self.by_holder.entry((holder, is_exclusive)).or_default().insert(dir);
    }

    /// Adds a lease that a session has asked for. Its turn begins.
    pub fn grant(&mut self, holder: ClientId, dir: Ino, is_exclusive: bool, now: Duration) {
        self.insert(holder, dir, is_exclusive);
        if is_exclusive && let Some(contention) = self.contended.get_mut(&dir) {
            contention.note_writer_turn();
        }
        let turn = self.contended.get(&dir).map_or(TURN_TIME, |contention| contention.turn_time(now));
        // A reader that comes at the end of a wanted turn must not let the writer wait for another one.
        if !self.on(dir).any(|(_, other)| other.is_wanted && now < other.turn_until + TURN_TIME)
            && let Some(lease) = self.leases.get_mut(&(dir, holder))
        {
            lease.granted_at = now;
            lease.turn_until = now + turn;
        }
    }

    /// Notes that a log has changed a directory, or a file in it (R67).
    pub fn note_change(&mut self, dir: Ino) {
        if let Some(contention) = self.contended.get_mut(&dir) {
            contention.note_change();
        }
    }

    /// Notes a change of the locks on a file in a directory (R67).
    pub fn note_lock(&mut self, dir: Ino, now: Duration) {
        if let Some(contention) = self.contended.get_mut(&dir) {
            contention.note_lock(now);
        }
    }

    /// Adds the exclusive lease on a directory that a log has created, or on a file that it has separated. The session
    /// may have named it already when it began its stream. Claims of other sessions are false.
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
        if let Some(range) = access.discarded {
            let below = self.leases.range((Ino(range.first), ClientId(0))..(Ino(range.end()), ClientId(0)));
            conflicts.extend(below.map(|(&(dir, holder), _)| Conflict { dir, holder, keeps_shared: false }));
        }
        for &dir in access.read.iter().filter(|dir| !access.changed.contains(dir)) {
            let exclusive = self.on(dir).next().filter(|(_, lease)| lease.is_exclusive);
            conflicts.extend(exclusive.map(|(holder, _)| Conflict { dir, holder, keeps_shared: true }));
        }
        for conflict in &conflicts {
            let is_own = conflict.holder == client;
            let granted_at = self.leases[&(conflict.dir, conflict.holder)].granted_at;
            let contention = self.contended.entry(conflict.dir).or_default();
            let (until, time) = match conflict.keeps_shared {
                true if !is_own && now >= granted_at + STEADY_READ_TIME => {
                    (&mut contention.no_exclusive_until, READ_BACKOFF)
                }
                true => (&mut contention.no_exclusive_until, SHORT_BACKOFF),
                false => (&mut contention.no_lease_until, SHORT_BACKOFF),
            };
            *until = (now + time).max(*until);
        }
        conflicts
    }

    /// Decides a request for a lease that the session does not have. It waits until those in its way have had their turn (R67).
    pub fn request(&mut self, client: ClientId, dir: Ino, exclusive: bool, now: Duration) -> LeaseRequest {
        if let Some(contention) = self.contended.get(&dir) {
            if now < contention.no_lease_until {
                return LeaseRequest::Denied;
            }
            let until = contention.no_exclusive_until;
            if exclusive && now < until {
                let waits = until - now < STEADY_READ_TIME;
                return if waits { LeaseRequest::Wait(until, Vec::new()) } else { LeaseRequest::Denied };
            }
        }
        let in_the_way = self.on(dir).filter(|(holder, lease)| *holder != client && (exclusive || lease.is_exclusive));
        let mut conflicts: Vec<_> =
            in_the_way.map(|(holder, _)| Conflict { dir, holder, keeps_shared: !exclusive }).collect();
        if exclusive && !conflicts.is_empty() && !self.contended.entry(dir).or_default().admit_writer(client, now) {
            return LeaseRequest::Denied;
        }
        // A request does not overtake one that waits. Otherwise new readers could keep a writer out for ever.
        let wanted = self.on(dir).filter(|(_, lease)| lease.is_wanted).map(|(_, lease)| lease.turn_until);
        if let Some(until) = wanted.max().filter(|until| now < *until) {
            return LeaseRequest::Wait(until, Vec::new());
        }
        let turn_until = |conflict: &Conflict| self.leases[&(dir, conflict.holder)].turn_until;
        // An ordinary request ends a turn early. Its recall must not be hidden from this request (R40).
        let until = conflicts.iter().map(turn_until).max().filter(|until| now < *until && !self.is_recalled(dir));
        let Some(until) = until else { return LeaseRequest::Recall(conflicts) };
        conflicts.retain(|conflict| now < turn_until(conflict));
        for conflict in &conflicts {
            self.leases.entry((dir, conflict.holder)).and_modify(|lease| lease.is_wanted = true);
        }
        LeaseRequest::Wait(until, conflicts)
    }

    /// Lets the limits for new leases on a directory count from the end of a recall, which was needed since `since`.
    pub fn delay_backoff(&mut self, dir: Ino, since: Duration, now: Duration) {
        // Each recall of a directory would delay the limits again.
        if !self.is_recalled(dir)
            && let Some(contention) = self.contended.get_mut(&dir)
        {
            contention.delay(since, now);
        }
    }

    /// Forgets conflicts that limit no lease any more.
    pub fn forget_backoffs(&mut self, now: Duration) {
        let mut contended = std::mem::take(&mut self.contended);
        contended.retain(|dir, contention| !contention.is_over(now) || self.is_recalled(*dir));
        self.contended = contended;
    }
}

#[cfg(test)]
mod tests;
