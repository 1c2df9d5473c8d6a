//! Table of the names that the kernel may have cached, and of their expiry (R43).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

/// Time for which the kernel keeps a name that a lease covers. It bounds the wait for a name that cannot expire.
pub const NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel counts the timeout from the moment when the calling thread runs again, and rounds it up.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(100);
/// The kernel may store the timeout of a name after its expiry. So a name expires again when it has this age, before
/// walks continue.
const SETTLE_TIME: Duration = Duration::from_millis(10);
/// Younger names expire once more after this time, for threads that had to wait for a processor.
pub const REPEAT_TIME: Duration = Duration::from_secs(2);
/// Time without cached names in a directory, after a walk had to wait for their timeout.
const CONTENDED_TIME: Duration = Duration::from_secs(30);
/// Memory of a remembered name, without its bytes.
const NAME_BYTES: usize = 144;

/// A name that the kernel may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// The inode. `None` if the kernel knows that the name does not exist.
    pub ino: Option<u64>,
    pub answered_at: Instant,
    /// The name has expired at least once.
    pub has_expired: bool,
}

pub type Names = HashMap<Box<[u8]>, Name>;

/// A directory whose names are expiring.
struct Expiry {
    names: Names,
    /// The time at which the kernel has dropped all these names by their timeout.
    times_out_at: Instant,
    /// Other clients may change the directory, so walks through it have to wait.
    blocks_walks: bool,
    /// The start of the system call that is under way.
    waits_since: Option<Instant>,
}

/// The state of a directory for a walk through it.
#[derive(Debug, PartialEq, Eq)]
pub enum Walk {
    /// The kernel has no name that may be outdated.
    Free,
    /// The names are expiring. The expiry has waited so long for a lock that no request of the mount holds.
    Blocked(Duration),
}

/// See the [module](self). Inode numbers are those of the cluster.
#[derive(Default)]
pub struct NameTable {
    /// The names that leases cover, by directory.
    cached: FxHashMap<u64, Names>,
    cached_bytes: usize,
    budget_bytes: usize,
    expiring: FxHashMap<u64, Expiry>,
    /// The number of requests that wait for the cluster while the kernel may hold the lock of a directory.
    busy: FxHashMap<u64, usize>,
    /// The time until which the names of a directory are not cached.
    contended: FxHashMap<u64, Instant>,
    /// The time until which the names from the last listing of a directory count as fresh.
    listed: FxHashMap<u64, Instant>,
}

fn bytes_of(name: &[u8]) -> usize {
    name.len() + NAME_BYTES
}

impl NameTable {
    pub fn new(budget_bytes: usize) -> Self {
        Self { budget_bytes, ..Self::default() }
    }

    /// Returns true if the kernel may keep a further name of a directory.
    pub fn accepts(&self, dir: u64) -> bool {
        self.cached_bytes < self.budget_bytes && !self.contended.contains_key(&dir)
    }

    pub fn remember(&mut self, dir: u64, name: &[u8], known: Name) {
        if self.cached.entry(dir).or_default().insert(name.into(), known).is_none() {
            self.cached_bytes += bytes_of(name);
        }
    }

    pub fn take_name(&mut self, dir: u64, name: &[u8]) -> Option<Name> {
        let expiring = self.expiring.get_mut(&dir).and_then(|expiry| expiry.names.remove(name));
        let cached = self.cached.get_mut(&dir).and_then(|names| names.remove(name));
        if cached.is_some() {
            self.cached_bytes -= bytes_of(name);
        }
        cached.or(expiring)
    }

    pub fn take_dir(&mut self, dir: u64) -> Names {
        let names = self.cached.remove(&dir).unwrap_or_default();
        self.cached_bytes -= names.keys().map(|name| bytes_of(name)).sum::<usize>();
        names
    }

    /// Forgets the names that the kernel has dropped by their timeout, and old contention.
    pub fn forget_old(&mut self, now: Instant) {
        self.cached.retain(|_, names| {
            for (name, _) in names.extract_if(|_, known| now > known.answered_at + NAME_TIMEOUT + REPEAT_TIME) {
                self.cached_bytes -= bytes_of(&name);
            }
            !names.is_empty()
        });
        self.contended.retain(|_, until| now < *until);
        self.listed.retain(|_, until| now < *until);
    }

    /// Returns true if a listing of a directory would renew old names, and counts these as fresh then.
    pub fn begin_listing(&mut self, dir: u64, now: Instant) -> bool {
        let is_due = self.accepts(dir) && self.listed.get(&dir).is_none_or(|until| now >= *until);
        if is_due {
            self.listed.insert(dir, now + NAME_TIMEOUT / 2);
        }
        is_due
    }

    pub fn set_contended(&mut self, dir: u64, now: Instant) {
        self.contended.insert(dir, now + CONTENDED_TIME);
    }

    /// Counts the start or the end of a request that waits while the kernel may hold the lock of a directory.
    pub fn set_busy(&mut self, dir: u64, is_busy: bool) {
        if is_busy {
            *self.busy.entry(dir).or_default() += 1;
        } else if let Some(count @ 2..) = self.busy.remove(&dir) {
            self.busy.insert(dir, count - 1);
        }
    }

    pub fn is_busy(&self, dir: u64) -> bool {
        self.busy.contains_key(&dir)
    }

    pub fn is_expiring(&self, dir: u64) -> bool {
        self.expiring.contains_key(&dir)
    }

    /// Adds names to the expiry of a directory. Returns true if the expiry is new.
    pub fn add_to_expiry(&mut self, dir: u64, names: Names) -> bool {
        let was_expiring = self.is_expiring(dir);
        for (name, known) in names {
            let times_out_at = known.answered_at + NAME_TIMEOUT + TIMEOUT_MARGIN;
            let new = || Expiry { names: Names::new(), times_out_at, blocks_walks: false, waits_since: None };
            let expiry = self.expiring.entry(dir).or_insert_with(new);
            expiry.times_out_at = expiry.times_out_at.max(times_out_at);
            if !known.has_expired || !expiry.names.contains_key(&name) {
                expiry.names.insert(name, known);
            }
        }
        !was_expiring && self.is_expiring(dir)
    }

    /// Returns the names of a directory that have to expire, perhaps for a second time.
    pub fn expiring_names(&self, dir: u64) -> Names {
        self.expiring.get(&dir).map(|expiry| expiry.names.clone()).unwrap_or_default()
    }

    pub fn has_unexpired_names(&self, dir: u64) -> bool {
        self.expiring.get(&dir).is_some_and(|expiry| expiry.names.values().any(|name| !name.has_expired))
    }

    /// Notes that a thread asks the kernel to expire a name of a directory.
    pub fn begin_call(&mut self, dir: u64, now: Instant) {
        if let Some(expiry) = self.expiring.get_mut(&dir) {
            expiry.waits_since = Some(now);
        }
    }

    /// Notes that the kernel has expired a name, which had this age before the call.
    pub fn end_call(&mut self, dir: u64, name: &[u8], known: Name, age: Duration) {
        let Some(expiry) = self.expiring.get_mut(&dir) else { return };
        expiry.waits_since = None;
        // A newer answer for the name has to expire too.
        let Some(present) = expiry.names.get_mut(name).filter(|present| **present == known) else { return };
        if known.ino.is_some() && age < SETTLE_TIME {
            present.has_expired = true;
        } else {
            expiry.names.remove(name);
        }
    }

    /// Ends the expiry of a directory if no name is left. Returns true if it did.
    pub fn finish_expiry(&mut self, dir: u64) -> bool {
        self.expiring.get(&dir).is_some_and(|expiry| expiry.names.is_empty()) && self.expiring.remove(&dir).is_some()
    }

    /// Notes that other clients may change a directory whose names are expiring.
    pub fn block_walks(&mut self, dir: u64) {
        if let Some(expiry) = self.expiring.get_mut(&dir) {
            expiry.blocks_walks = true;
        }
    }

    pub fn walk(&self, dir: u64, now: Instant) -> Walk {
        let Some(expiry) = self.expiring.get(&dir).filter(|it| it.blocks_walks && now < it.times_out_at) else {
            return Walk::Free;
        };
        let waits_since = expiry.waits_since.filter(|_| !self.is_busy(dir));
        Walk::Blocked(waits_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: u64 = 7;

    fn recalled(now: Instant) -> (NameTable, Name) {
        let mut table = NameTable::new(1 << 20);
        let known = Name { ino: Some(8), answered_at: now, has_expired: false };
        table.remember(DIR, b"name", known);
        let names = table.take_dir(DIR);
        assert!(table.add_to_expiry(DIR, names));
        table.block_walks(DIR);
        (table, known)
    }

    #[test]
    fn r43_a_stuck_expiry_blocks_walks_only_until_the_names_time_out() {
        let now = Instant::now();
        let (mut table, _) = recalled(now);
        table.begin_call(DIR, now);
        assert_eq!(table.walk(DIR, now + NAME_TIMEOUT), Walk::Blocked(NAME_TIMEOUT));
        assert_eq!(table.walk(DIR, now + NAME_TIMEOUT + TIMEOUT_MARGIN), Walk::Free);
    }

    #[test]
    fn r43_a_young_name_expires_twice() {
        let (mut table, known) = recalled(Instant::now());
        table.end_call(DIR, b"name", known, Duration::ZERO);
        assert!(!table.has_unexpired_names(DIR) && !table.finish_expiry(DIR));
        table.end_call(DIR, b"name", Name { has_expired: true, ..known }, SETTLE_TIME);
        assert!(table.finish_expiry(DIR));
    }

    #[test]
    fn old_names_and_old_contention_make_room() {
        let now = Instant::now();
        let mut table = NameTable::new(1);
        table.set_contended(DIR, now);
        assert!(!table.accepts(DIR) && table.accepts(9));
        table.remember(9, b"name", Name { ino: None, answered_at: now, has_expired: false });
        assert!(!table.accepts(9));
        table.forget_old(now + CONTENDED_TIME);
        assert!(table.accepts(DIR) && table.cached.is_empty());
    }
}
