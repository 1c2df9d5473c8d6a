//! Space of an OSD's disk, and when it is full (I9).

pub(crate) mod bursts;
pub(crate) mod peers;

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use pando_mon_client::SpaceRefusals;
use pando_osd_core::Room;
use pando_proto::mon::DiskUsage;
use pando_proto::osd::Fullness;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::bursts::Bursts;
use self::peers::Peers;
use crate::engine::{Breakdown, GroupCommit, Usage};

/// Bytes on the disk for each written byte, until the journal that contains it is deleted.
const WRITE_AMPLIFICATION: u64 = 2;
/// A full disk stays full until this part of the reserve has been free in addition, at so many measurements in a row.
/// Merges take and free space all the time, and each gap would let a burst of retrying writers in.
const RECOVERY_DIVISOR: u64 = 4;
pub const RECOVERY_MEASUREMENTS: u32 = 5;

/// No burst of requests fills so much room.
const UNPACED_ROOM_BYTES: u64 = 4 << 30;
/// After this time, each disk that works has counted a write.
const MAX_TURN: Duration = Duration::from_secs(2);

/// The last measurement of the data directory.
#[derive(Clone, Copy, Default)]
struct Held {
    /// Bytes that the data directory takes on the disk, and their details.
    bytes: u64,
    breakdown: Breakdown,
    /// The used and the committed bytes at that time.
    used_and_committed: [u64; 2],
}

/// The space of the disk at the last measurement.
#[derive(Default)]
pub struct Space {
    total_bytes: AtomicU64,
    used_bytes: AtomicU64,
    pub needed_bytes: AtomicU64,
    /// Bytes that the OSD had committed at the measurement.
    committed_bytes: AtomicU64,
    /// Bytes of accepted writes that wait for a place in the queue of commits.
    unqueued_bytes: AtomicU64,
    held: Mutex<Held>,
    /// Measurements with enough space that are missing until the disk is no longer full; 0 if it is not full.
    missing_measurements: AtomicU32,
    /// The percentage of the disk in use from which on the disk is full.
    full_ratio_percent: u64,
    /// A number that OSDs on the same disk have in common.
    disk_id: u64,
    bursts: Bursts,
    measured: Notify,
    pub(crate) peers: Peers,
    pub(crate) refusals: SpaceRefusals,
}

impl Space {
    pub fn new(usage: Usage, full_ratio_percent: u8, disk_id: u64) -> Self {
        let space = Self { full_ratio_percent: full_ratio_percent.into(), disk_id, ..Self::default() };
        space.update(usage, 0);
        space
    }

    /// Stores a new measurement, made when so many bytes were committed.
    pub fn update(&self, usage: Usage, committed_bytes: u64) {
        self.total_bytes.store(usage.total_bytes, Ordering::Relaxed);
        self.used_bytes.store(usage.used_bytes, Ordering::Relaxed);
        self.needed_bytes.store(usage.needed_bytes, Ordering::Relaxed);
        self.committed_bytes.store(committed_bytes, Ordering::Relaxed);
        let missing = self.missing_measurements.load(Ordering::Relaxed);
        if missing > 0 {
            let has_space = self.fullness_after(self.reserve_bytes() / RECOVERY_DIVISOR) == Fullness::NotFull;
            let missing = if has_space { missing - 1 } else { RECOVERY_MEASUREMENTS };
            self.missing_measurements.store(missing, Ordering::Relaxed);
        }
        self.measured.notify_waiters();
    }

    /// Stores the bytes that the data directory takes.
    pub(crate) fn set_held(&self, held_bytes: u64, breakdown: Breakdown) {
        *self.held.lock() = Held { bytes: held_bytes, breakdown, used_and_committed: self.used_and_committed() };
    }

    fn used_and_committed(&self) -> [u64; 2] {
        [&self.used_bytes, &self.committed_bytes].map(|bytes| bytes.load(Ordering::Relaxed))
    }

    /// Returns the growth of the data directory since its measurement. Otherwise, it would count for other programs.
    fn held_growth(&self, held: &Held) -> u64 {
        let [used_then, committed_then] = held.used_and_committed;
        let [used, committed] = self.used_and_committed();
        used.saturating_sub(used_then).min(committed.saturating_sub(committed_then))
    }

    /// Returns the space as the OSD reports it to the mons.
    pub fn report(&self) -> DiskUsage {
        let (total_bytes, used_bytes) = self.totals();
        let by_ratio = (total_bytes / 100).saturating_mul(self.full_ratio_percent).saturating_sub(used_bytes);
        let by_reserve = total_bytes.saturating_sub(used_bytes).saturating_sub(self.reserved_bytes());
        let held = *self.held.lock();
        let Breakdown { object_bytes, saved_bytes } = held.breakdown;
        let writable_bytes = if self.is_recovering() { 0 } else { by_ratio.min(by_reserve) };
        DiskUsage {
            total_bytes,
            used_bytes,
            held_bytes: held.bytes + self.held_growth(&held),
            writable_bytes,
            disk_id: self.disk_id,
            object_bytes,
            saved_bytes,
            has_refused_writes: self.refusals.are_recent(),
        }
    }

    /// Returns the free bytes at which the disk is full, beside those that the engine needs.
    fn reserve_bytes(&self) -> u64 {
        Usage { total_bytes: self.total_bytes.load(Ordering::Relaxed), ..Usage::default() }.reserve_bytes()
    }

    /// Returns the free bytes that writes may not use.
    fn reserved_bytes(&self) -> u64 {
        self.needed_bytes.load(Ordering::Relaxed) + self.reserve_bytes()
    }

    /// Returns the total and the used bytes.
    fn totals(&self) -> (u64, u64) {
        (self.total_bytes.load(Ordering::Relaxed), self.used_bytes.load(Ordering::Relaxed))
    }

    /// Returns how full the disk is, and which writes still fit. Accepted writes that wait for the disk count as stored.
    pub(crate) fn state_with(&self, commits: &GroupCommit) -> (Fullness, Room) {
        if commits.is_full() {
            return (Fullness::Exhausted, Room { until_full: 0, until_exhausted: 0 });
        }
        let accepted_bytes = commits.accepted_bytes();
        let disk = self.room_after(self.coming_bytes(accepted_bytes));
        let [until_full, until_exhausted] = [disk.until_full, disk.until_exhausted].map(|it| it / WRITE_AMPLIFICATION);
        (self.fullness(accepted_bytes), Room { until_full, until_exhausted })
    }

    /// Runs the write of an object when the disks have room for all such writes that are under way.
    ///
    /// A primary knows nothing of the writes that other primaries are about to send to its disk. So near the end of the
    /// space, it keeps only one part in `copies` of its room in flight. The others do the same. A write that takes too long
    /// for that counts once for each copy instead, so that later ones are refused.
    pub async fn pace<T>(&self, bytes: u64, copies: u32, commits: &GroupCommit, write: impl Future<Output = T>) -> T {
        let room = || self.state_with(commits).1.until_full;
        if room() >= UNPACED_ROOM_BYTES {
            return write.await;
        }
        let mut write = pin!(write);
        // The estimate for the latest writes is too high. Until they are measured, a further one waits and is not refused.
        let needed = || (bytes + self.unqueued_bytes.load(Ordering::Relaxed)) * WRITE_AMPLIFICATION;
        let may_fit = || !commits.is_full() && self.report().writable_bytes > needed();
        let waiting = async {
            let turn = self.bursts.turn(bytes * u64::from(copies), || room().max(may_fit().into())).await;
            loop {
                let measured = self.measured.notified();
                if room() > bytes || !may_fit() {
                    break turn;
                }
                measured.await;
            }
        };
        // A placement group that hangs must not hold up the others, by one write or by many.
        let turn = tokio::time::timeout(4 * MAX_TURN, waiting).await;
        if turn.is_ok()
            && let Ok(answer) = tokio::time::timeout(MAX_TURN, &mut write).await
        {
            return answer;
        }
        let _of_other_primaries = self.count_unqueued(bytes * u64::from(copies.saturating_sub(1)));
        drop(turn);
        write.await
    }

    /// Counts writes as accepted until the result is dropped, although the queue of commits does not have them yet.
    pub fn count_unqueued(&self, bytes: u64) -> impl Sized {
        self.unqueued_bytes.fetch_add(bytes, Ordering::Relaxed);
        DropGuard::new(bytes, |bytes| _ = self.unqueued_bytes.fetch_sub(bytes, Ordering::Relaxed))
    }

    /// Returns the bytes of the disk that the writes since the last measurement will take.
    fn coming_bytes(&self, accepted_bytes: u64) -> u64 {
        let accepted_bytes = accepted_bytes + self.unqueued_bytes.load(Ordering::Relaxed);
        accepted_bytes.saturating_sub(self.committed_bytes.load(Ordering::Relaxed)) * WRITE_AMPLIFICATION
    }

    /// Returns whether writes are refused, when so many bytes were accepted since the start of the OSD.
    pub fn is_full(&self, accepted_bytes: u64) -> bool {
        self.fullness(accepted_bytes) != Fullness::NotFull
    }

    /// Returns how full the disk is, when so many bytes were accepted since the start of the OSD.
    pub fn fullness(&self, accepted_bytes: u64) -> Fullness {
        let fullness = self.fullness_after(self.coming_bytes(accepted_bytes));
        if fullness == Fullness::NotFull {
            return if self.is_recovering() { Fullness::Full } else { fullness };
        }
        // A burst that only might fill the disk refuses writes no longer than it lasts.
        if self.fullness_after(0) != Fullness::NotFull {
            self.missing_measurements.store(RECOVERY_MEASUREMENTS, Ordering::Relaxed);
        }
        fullness
    }

    fn is_recovering(&self) -> bool {
        self.missing_measurements.load(Ordering::Relaxed) > 0
    }

    /// Returns how full the disk of the last measurement is with so many further bytes.
    fn fullness_after(&self, bytes: u64) -> Fullness {
        self.room_after(bytes).fullness()
    }

    /// Returns the bytes that the disk of the last measurement has left with so many further bytes.
    fn room_after(&self, bytes: u64) -> Room {
        let (total, used) = self.totals();
        let free = total.saturating_sub(used).saturating_sub(bytes);
        // The full ratio and the reserve are two bounds for the free bytes.
        let by_ratio = (total / 100).saturating_mul(100u64.saturating_sub(self.full_ratio_percent));
        let needed = self.needed_bytes.load(Ordering::Relaxed);
        Room {
            until_full: free.saturating_sub(by_ratio.max(self.reserved_bytes())),
            until_exhausted: free.saturating_sub((by_ratio / 2).max(needed + self.reserve_bytes() / 2)),
        }
    }
}
