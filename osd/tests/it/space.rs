//! The space of a disk, and the writes that wait for it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::engine::{Change, GroupCommit, Transaction, Usage};
use pando_osd::for_tests::{Bursts, Peers, RECOVERY_MEASUREMENTS, Space};
use pando_proto::mon::DiskUsage;
use pando_proto::osd::Fullness;
use pando_proto::{OsdId, PgId, PoolId};

const GIB: u64 = 1 << 30;

fn space(total_bytes: u64, used_bytes: u64, needed_bytes: u64) -> Space {
    Space::new(Usage { total_bytes, used_bytes, needed_bytes }, 95, 1)
}

#[test]
fn i9_a_disk_is_exhausted_when_half_of_its_reserve_is_spent() {
    assert_eq!(space(100 * GIB, 97 * GIB, 0).fullness(0), Fullness::Full);
    assert_eq!(space(100 * GIB, 98 * GIB, 0).fullness(0), Fullness::Exhausted);
    let small = space(GIB, GIB - (140 << 20), 100 << 20);
    assert_eq!((small.fullness(0), small.fullness(4 << 20)), (Fullness::Full, Fullness::Exhausted));
}

#[test]
fn i9_a_full_disk_accepts_writes_again_when_it_has_had_some_space_for_a_while() {
    let space = space(100 * GIB, 95 * GIB, 0);
    let is_full_with = |freed_bytes: u64| {
        space.update(Usage { total_bytes: 100 * GIB, used_bytes: 95 * GIB - freed_bytes, needed_bytes: 0 }, 0);
        space.is_full(0)
    };
    assert!(is_full_with(0));
    assert!((0..20).all(|_| is_full_with(1 << 20)), "too little was freed");
    assert_eq!(space.report().writable_bytes, 0);
    assert!((1..RECOVERY_MEASUREMENTS).all(|_| is_full_with(GIB)));
    assert!(!is_full_with(GIB));
}

#[test]
fn i9_a_disk_is_full_before_its_engine_lacks_space() {
    assert!(!space(100 * GIB, 94 * GIB, 0).is_full(0));
    assert!(space(100 * GIB, 95 * GIB, 0).is_full(0));
    assert!(space(100 * GIB, 94 * GIB, 6 * GIB).is_full(0), "merges need the rest");
    assert!(space(GIB, GIB - (60 << 20), 0).is_full(0), "a small disk keeps more than 5 %");
    assert!(!space(GIB, GIB / 2, 0).is_full(0));
}

#[test]
fn writable_bytes_end_where_the_disk_is_full() {
    for space in [space(100 * GIB, 90 * GIB, 0), space(100 * GIB, 90 * GIB, 8 * GIB), space(GIB, GIB / 2, 0)] {
        let DiskUsage { total_bytes, used_bytes, writable_bytes, .. } = space.report();
        assert!(writable_bytes > 0 && !space.is_full(0));
        let usage = |used_bytes| Usage { total_bytes, used_bytes, needed_bytes: 0 };
        let needed_bytes = space.needed_bytes.load(Ordering::Relaxed);
        space.update(Usage { needed_bytes, ..usage(used_bytes + writable_bytes + (1 << 20)) }, 0);
        assert!(space.is_full(0) && space.report().writable_bytes == 0);
    }
}

#[test]
fn i9_writes_accepted_since_the_last_measurement_count() {
    let space = space(GIB, GIB / 2, 0);
    assert!(!space.is_full(GIB / 8));
    assert!(space.is_full(GIB / 4));
    space.update(Usage { total_bytes: GIB, used_bytes: GIB / 2, needed_bytes: 0 }, GIB / 4);
    assert!(!space.is_full(GIB / 4));
    let unqueued = space.count_unqueued(GIB / 4);
    assert!(space.is_full(GIB / 4));
    drop(unqueued);
    assert!(!space.is_full(GIB / 4));
}

#[test]
fn own_writes_count_as_held_before_the_directory_is_measured() {
    let space = space(GIB, 0, 0);
    space.update(Usage { total_bytes: GIB, used_bytes: 300 << 20, needed_bytes: 0 }, 100 << 20);
    assert_eq!(space.report().held_bytes, 100 << 20);
}

#[test]
fn i9_a_write_waits_while_the_others_take_the_room() {
    let bursts = Bursts::default();
    let first = bursts.turn(12, || 10).now_or_never().expect("the only write");
    let mut second = pin!(bursts.turn(6, || 10));
    assert!(second.as_mut().now_or_never().is_none());
    drop(first);
    let _second = second.now_or_never().expect("the first write has ended");
    assert!(bursts.turn(4, || 10).now_or_never().is_some());
    assert!(bursts.turn(5, || 10).now_or_never().is_none());
    assert!(bursts.turn(5, || 0).now_or_never().is_some(), "a full disk refuses at once");
}

/// Each primary accepts all its writes before any write of the other two reaches its disk.
#[tokio::test(start_paused = true)]
async fn i9_three_primaries_whose_copies_are_slow_do_not_each_spend_the_whole_room() {
    const WRITE_BYTES: u64 = 1 << 20;
    let space = &space(GIB, GIB / 2, 0);
    let commits = &GroupCommit::inline(Arc::new(MemoryEngine::new(GIB)), Duration::ZERO);
    let accepted = &AtomicU64::new(0);
    let write = || async move {
        if !space.is_full(0) {
            accepted.fetch_add(WRITE_BYTES, Ordering::Relaxed);
            let _on_own_disk = space.count_unqueued(WRITE_BYTES);
            std::future::pending::<()>().await;
        }
    };
    let writes = (0..1000).map(|_| space.pace(WRITE_BYTES, 3, commits, write()));
    tokio::time::timeout(Duration::from_secs(60), join_all(writes)).await.unwrap_err();

    let of_each = accepted.load(Ordering::Relaxed);
    assert!(of_each > 20 * WRITE_BYTES, "{of_each}");
    let after_all = self::space(GIB, GIB / 2, 0);
    assert_ne!(after_all.fullness(3 * of_each), Fullness::Exhausted, "{of_each}");
}

#[tokio::test(start_paused = true)]
async fn i9_a_burst_that_fits_waits_for_the_next_measurement() {
    const WRITE_BYTES: u64 = 64 << 10;
    let usage = |used_bytes| Usage { total_bytes: 160 * WRITE_BYTES, used_bytes, needed_bytes: 0 };
    let space = &Space::new(usage(0), 95, 1);
    let commits = &GroupCommit::inline(Arc::new(MemoryEngine::new(GIB)), Duration::ZERO);
    let write = || async move {
        if space.is_full(commits.accepted_bytes()) {
            return false;
        }
        let changes = vec![Change::Put { key: "key".into(), value: vec![0; WRITE_BYTES as usize].into() }];
        commits.submit(Transaction { pg: PgId { pool: PoolId(1), index: 0 }, changes }).await.is_ok()
    };
    let measuring = async {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            space.update(usage(commits.stats().bytes), commits.stats().bytes);
        }
    };
    let writes = join_all((0..200).map(|_| space.pace(WRITE_BYTES, 1, commits, write())));
    let outcomes = tokio::select! { outcomes = writes => outcomes, never = measuring => never };
    // The reserve has the size of 10 writes.
    assert!((145..=151).contains(&outcomes.iter().filter(|fits| **fits).count()), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn i9_a_primary_keeps_its_writes_within_its_share_of_each_copy() {
    let peers = &Peers::default();
    let [small, roomy, old, me] = [1, 2, 3, 4].map(OsdId);
    for (osd, room) in [(small, Some(30 << 20)), (roomy, Some(100 * GIB)), (old, None)] {
        peers.note(osd, room);
    }
    let admitted =
        |members| Vec::from_iter((0..100).map_while(|_| peers.admit(members, me, 1 << 20, 3).now_or_never()));
    let with_small = [me, small, roomy];
    let without = [me, roomy, old];
    let under_way = admitted(&with_small);
    assert_eq!([under_way.len(), admitted(&without).len()], [10, 100]);
    assert!(peers.admit(&with_small, me, 1 << 20, 3).await.is_err_and(|error| error.is_retryable()));

    // Others may have filled the disk since its report.
    drop(under_way);
    let first = admitted(&with_small);
    assert_eq!(first.len(), 1);
    peers.note(small, Some(15 << 20));
    assert_eq!(admitted(&with_small).len(), 4);

    // The placement groups learn of a full disk later.
    drop(first);
    peers.note(small, Some(0));
    assert!(admitted(&with_small).is_empty() && peers.admit(&with_small, me, 1 << 20, 3).await.is_ok());
}
