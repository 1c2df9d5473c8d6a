//! The addresses of the pages that are written before their commit (R181).
//!
//! Threads reserve them in one order, and commits name them in another. So each commit that names some stores the next
//! address, and all earlier ones that are still only reserved. After a crash, these are freed, and the addresses from the
//! next one on are given out again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;

use super::allocator::FIRST_OF_LARGE_WRITES;
use super::keys::KeyKind;
use super::segments::push_range;
use super::{PAGE_BYTES, Segments};
use crate::format::{self, Space};
use crate::view::KeyValues;
use crate::{EngineError, Result};

/// Pages whose disk space is taken before anybody needs it, at most. Taking space makes the writers of a file wait.
const MAX_PAGES_AHEAD: u64 = 8192;
/// The pages ahead are this multiple of those that wait for a commit. So a lone write takes none.
const AHEAD_FACTOR: u64 = 4;
/// The space ahead returns after this time without a reservation.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The addresses that no durable commit has named or freed.
#[derive(Debug)]
struct Ledger {
    next: u64,
    /// The ends of the reservations, by their starts.
    open: BTreeMap<u64, u64>,
    /// Reservations that no commit will name.
    abandoned: Vec<Range<u64>>,
}

/// The disk space behind the next address.
struct Ahead {
    until: u64,
    last_use: Instant,
}

/// See the [module](self).
pub struct Reservations {
    /// The holder may wait for the disk, and takes `ledger` only for a moment. Commits need only `ledger`.
    ahead: Mutex<Ahead>,
    ledger: Arc<Mutex<Ledger>>,
}

/// Addresses for one write. Unless a commit has settled them, the next one after the drop frees them.
#[derive(Debug)]
pub struct Reservation {
    pub(super) addresses: Range<u64>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut ledger = self.ledger.lock();
        if ledger.open.remove(&self.addresses.start).is_some() {
            ledger.abandoned.push(self.addresses.clone());
        }
    }
}

/// The reservations that one commit ends. It frees those of their addresses that it does not name.
pub struct Settlement {
    used: Vec<u64>,
    pub(super) abandoned: Vec<Range<u64>>,
    /// The stored form of the other ones.
    pub(super) state: Bytes,
}

impl Reservations {
    /// Reads the stored state.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`].
    pub fn load(values: &impl KeyValues) -> Result<Self> {
        let key = KeyKind::Reservations.key();
        let mut ledger = Ledger { next: FIRST_OF_LARGE_WRITES, open: BTreeMap::new(), abandoned: Vec::new() };
        if let Some(sealed) = values.get(Space::Blocks, &key)? {
            let mut bytes = format::unseal(Space::Blocks, &key, &sealed)?;
            let mut number = || bytes.try_get_u64_le().ok();
            ledger.next = number().ok_or_else(|| EngineError::Corrupt { what: "the reserved pages".to_owned() })?;
            ledger.abandoned.extend(std::iter::from_fn(|| Some(number()?..number()?)));
        }
        let ahead = Mutex::new(Ahead { until: ledger.next, last_use: Instant::now() });
        Ok(Self { ahead, ledger: Arc::new(Mutex::new(ledger)) })
    }

    pub fn next_address(&self) -> u64 {
        self.ledger.lock().next
    }

    /// Returns true if the newest pages may never have been synced.
    pub(super) fn was_interrupted(&self) -> bool {
        !self.ledger.lock().abandoned.is_empty()
    }

    /// Reserves addresses with their disk space. `claim` is asked before so many bytes of the disk are taken.
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`].
    pub(super) fn reserve(&self, segments: &Segments, pages: u64, claim: &dyn Fn(u64) -> bool) -> Result<Reservation> {
        let mut ahead = self.ahead.lock();
        ahead.last_use = Instant::now();
        let start = self.next_address();
        let end = start + pages;
        if end > ahead.until {
            let waiting: u64 = self.ledger.lock().open.iter().map(|(start, end)| end - start).sum();
            let wanted = [end + MAX_PAGES_AHEAD.min(waiting * AHEAD_FACTOR), end];
            let until = wanted.into_iter().find(|until| claim((until - ahead.until) * PAGE_BYTES as u64));
            let until = until.ok_or(EngineError::Full)?;
            segments.allocate(ahead.until..until).inspect_err(|_| segments.release_from(ahead.until))?;
            ahead.until = until;
        }
        let mut ledger = self.ledger.lock();
        ledger.next = end;
        ledger.open.insert(start, end);
        Ok(Reservation { addresses: start..end, ledger: Arc::clone(&self.ledger) })
    }

    /// Returns the disk space that nobody has needed for a while.
    pub fn release_if_idle(&self, segments: &Segments) {
        let Some(mut ahead) = self.ahead.try_lock() else { return };
        let next = self.next_address();
        if ahead.until > next && ahead.last_use.elapsed() >= IDLE_TIME {
            segments.release_from(next);
            ahead.until = next;
        }
    }

    /// Returns true if a commit may name these addresses. Those of an earlier opening may belong to others by now.
    pub(super) fn is_open(&self, reservation: &Reservation) -> bool {
        Arc::ptr_eq(&self.ledger, &reservation.ledger)
            && self.ledger.lock().open.contains_key(&reservation.addresses.start)
    }

    /// Plans the end of these open reservations, and of the abandoned ones. Returns `None` if there are none.
    pub(super) fn settle<'r>(&self, used: impl Iterator<Item = &'r Reservation>) -> Option<Settlement> {
        let mut used = Vec::from_iter(used.map(|reservation| reservation.addresses.start));
        used.sort_unstable();
        let ledger = self.ledger.lock();
        if used.is_empty() && ledger.abandoned.is_empty() {
            return None;
        }
        let mut open = Vec::new();
        for (start, end) in ledger.open.iter().filter(|(start, _)| used.binary_search(start).is_err()) {
            push_range(&mut open, *start..*end);
        }
        let numbers = [ledger.next].into_iter().chain(open.into_iter().flat_map(|range| [range.start, range.end]));
        Some(Settlement {
            used,
            abandoned: ledger.abandoned.clone(),
            state: numbers.flat_map(u64::to_le_bytes).collect(),
        })
    }

    /// Notes that the commit of the last settlement is durable.
    pub fn confirm(&self, settlement: &Settlement) {
        let mut ledger = self.ledger.lock();
        for start in &settlement.used {
            ledger.open.remove(start);
        }
        ledger.abandoned.drain(..settlement.abandoned.len());
    }
}
