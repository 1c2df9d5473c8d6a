//! [`Peers`]: the room of the other disks to which a primary sends its writes (I9).
//!
//! A copy has to store each write of its primary. Writes that do not fit would block the deletes behind them for good.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::time::Duration;

use pando_proto::{Error, OsdId, Reason, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::pg::task::TICK_INTERVAL;

/// Other primaries fill a disk at most this fast while it sends no report.
const FILLED_BYTES_PER_MILLI: u64 = 1 << 20;
/// In this time, a disk that has become full tells all its placement groups. These then refuse the writes.
const SPREADING_TIME: Duration = TICK_INTERVAL.saturating_mul(2);
/// After this time, the client has to repeat its write.
const MAX_WAIT: Duration = Duration::from_secs(4);

/// The disk of another OSD.
struct Peer {
    /// The bytes that it can take, and the time at which that was known.
    room: u64,
    known_at: Instant,
    /// The time since which it reports no room.
    full_since: Option<Instant>,
    /// The bytes of the writes that are under way to it.
    coming: u64,
}

/// See the [module](self).
#[derive(Default)]
pub struct Peers {
    all: Mutex<BTreeMap<OsdId, Peer>>,
    changed: Notify,
}

/// Returns the members of a placement group without this OSD.
fn other_copies(members: &[OsdId], me: OsdId) -> impl Iterator<Item = &OsdId> {
    members.iter().filter(move |osd| **osd != me)
}

impl Peer {
    fn unlimited() -> Self {
        Self { room: u64::MAX, known_at: Instant::now(), full_since: None, coming: 0 }
    }
}

impl Peers {
    /// Notes the room that an OSD has reported. One of release 0.5 reports none.
    pub fn note(&self, osd: OsdId, room: Option<u64>) {
        let mut all = self.all.lock();
        let peer = all.entry(osd).or_insert_with(Peer::unlimited);
        let known_at = Instant::now();
        let full_since = (room == Some(0)).then(|| peer.full_since.unwrap_or(known_at));
        *peer = Peer { room: room.unwrap_or(u64::MAX), known_at, full_since, ..*peer };
        drop(all);
        self.changed.notify_waiters();
    }

    /// Waits until a write is the only one to each of the `members` except `me`, or fits into its share of their room.
    /// Each of so many `primaries` has one share. The write is under way until the result is dropped.
    ///
    /// # Errors
    /// The other writes take too long. The caller may try again.
    pub async fn admit(&self, members: &[OsdId], me: OsdId, bytes: u64, primaries: u64) -> Result<impl Sized> {
        let waiting = async {
            loop {
                let changed = self.changed.notified();
                match self.try_admit(members, me, bytes, primaries) {
                    Some(admitted) => break admitted,
                    None => _ = timeout(TICK_INTERVAL, changed).await,
                }
            }
        };
        let refusal = |_| Error::new(Reason::Overloaded, "a copy is on a slow disk that is nearly full: try again");
        timeout(MAX_WAIT, waiting).await.map_err(refusal)
    }

    fn try_admit(&self, members: &[OsdId], me: OsdId, bytes: u64, primaries: u64) -> Option<impl Sized> {
        let mut all = self.all.lock();
        let is_busy = |peer: &Peer| {
            peer.coming > 0 && peer.coming + bytes > peer.room / primaries.max(1)
                || peer.full_since.is_some_and(|since| since.elapsed() < SPREADING_TIME)
        };
        if other_copies(members, me).filter_map(|osd| all.get(osd)).any(is_busy) {
            return None;
        }
        for osd in other_copies(members, me) {
            let peer = all.entry(*osd).or_insert_with(Peer::unlimited);
            if peer.coming == 0 {
                let idle_millis = std::mem::replace(&mut peer.known_at, Instant::now()).elapsed().as_millis() as u64;
                peer.room = peer.room.saturating_sub(idle_millis.saturating_mul(FILLED_BYTES_PER_MILLI));
            }
            peer.coming += bytes;
        }
        Some(DropGuard::new(bytes, move |bytes| {
            let mut all = self.all.lock();
            for osd in other_copies(members, me) {
                all.entry(*osd).and_modify(|peer| peer.coming -= bytes);
            }
            drop(all);
            self.changed.notify_waiters();
        }))
    }
}
