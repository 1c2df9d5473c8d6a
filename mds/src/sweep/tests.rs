//! The calls that the steps and the passes of the sweep make.

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::records::{Key, VersionKind};
use pando_proto::ids::DATA_POOL;
use pando_proto::mds::{
    DataHome, FileKind, InodeRecord, PurgeRecord, Retention, SavedInodeRecord, SnapshotSchedule, VersionRecord,
};
use pando_proto::mon::Snapshot;
use pando_proto::osd::Fullness;
use pando_proto::{Ino, Rank};
use tokio::time::advance;

use super::*;
use crate::background::{ClusterJob, Job, JobStatus};
use crate::tests::recorder::Fault::*;
use crate::tests::recorder::*;

fn start() -> (Rc<Recorder>, Sweep, JobStatus) {
    let world = Recorder::new();
    let sweep = Sweep::new(Rc::new(world.deps()), Arc::clone(&world.clock), Rc::default());
    let status = sweep.deps.loads.jobs.add(Job::TrashSweep, TEAM);
    (world, sweep, status)
}

fn fill_up(sweep: &Sweep) {
    let pg = sweep.deps.map.current().pg_of_shard(ShardId(0));
    sweep.full_pgs.note_report(pg, ShardId(0), Fullness::Exhausted, Duration::ZERO);
}

fn commit(shard: u16) -> Step {
    Step::Commit(Batch { shard: ShardId(shard), puts: Vec::new(), deletes: vec!["key".into()] })
}

fn thin(ino: u64, object_count: u64) -> Thinning {
    let request = ThinRequest { read_vintages: vec![2], ..ThinRequest::default() };
    Thinning { ino: Ino(ino), pool: DATA_POOL.0, object_count, request }
}

/// Returns a file with one object.
fn file(generation: u64) -> InodeRecord {
    InodeRecord {
        kind: FileKind::File.into(),
        home: DataHome::Objects.into(),
        size: 7,
        pool: DATA_POOL.0,
        object_size: 10,
        max_size: 10,
        generation,
        ..InodeRecord::default()
    }
}

fn put_in_trash(world: &Recorder, ino: u64, expires: i64) {
    let retention = Some(Box::new(Retention { removed_at: START - SECOND, expires, trash: TEAM.0, map_epoch: 9 }));
    let saved = SavedInodeRecord { inode: Some(InodeRecord { retention, ..file(1) }), ..SavedInodeRecord::default() };
    world.put(&Key::SavedInode(Ino(ino)), &saved);
    world.edit(|map| map.trash = Some(Default::default()));
}

fn set_schedule(map: &mut ClusterMap) {
    let schedule = SnapshotSchedule { every_seconds: 100, keep_seconds: 200 };
    Arc::make_mut(map.snapshots.get_or_insert_default()).schedules.insert(TEAM, schedule);
}

#[tokio::test(start_paused = true)]
async fn r108_steps_run_in_their_order_up_to_the_first_failure() {
    let (world, sweep, _) = start();
    let purge = PurgeRecord { pool: DATA_POOL.0, object_size: 10, max_size: 10, generation: 6, ..Default::default() };
    let steps = || {
        let purges = vec![(Ino(5), purge), (Ino(6), purge)];
        vec![commit(0), Step::Purge(purges), Step::Thin(vec![thin(7, 2), thin(8, 100)]), commit(1), commit(0)]
    };
    sweep.run_steps(steps()).await.unwrap();
    let mut expected = ["raise 0 to 3", "commit 3.1 to 0: +0 -1"].map(String::from).to_vec();
    expected.extend([5, 6].map(|ino| format!("trim {ino}.0, generation 6")));
    expected.extend(["7.0", "7.1", "8.0", "8.2", "8.4", "8.6"].map(|object| format!("thin {object} to [2]")));
    expected.extend(["raise 1 to 3", "commit 3.2 to 1: +0 -1", "commit 3.3 to 0: +0 -1"].map(String::from));
    assert_eq!(world.calls(), expected);
    for call in ["commit", "thin 7.1", "thin 8.6"] {
        world.plan(call, Refused(Reason::Timeout));
        assert_eq!(sweep.run_steps(steps()).await.unwrap_err().reason, Reason::Timeout);
        assert_eq!(world.calls_of(&["commit"]).len(), 1, "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn r108_a_batch_needs_the_fence_of_the_present_epoch_of_the_root() {
    let (world, sweep, _) = start();
    let run = async || (sweep.run_steps(vec![commit(0)]).await.is_ok(), world.calls().join("; "));
    world.plan("raise", Refused(Reason::Timeout));
    assert_eq!(run().await, (false, "raise 0 to 3".into()));
    assert_eq!(run().await, (true, "raise 0 to 3; commit 3.1 to 0: +0 -1".into()));
    world.edit(|map| subtree_in(map, 1).epoch = Epoch(4));
    assert_eq!(run().await, (true, "raise 0 to 4; commit 4.2 to 0: +0 -1".into()));
    world.outcome.set(CommitOutcome::Fenced);
    assert_eq!(run().await, (false, "commit 4.3 to 0: +0 -1".into()));
    world.edit(|map| subtree_in(map, 1).owner = Rank(2));
    assert_eq!(run().await, (false, String::new()));
}

#[tokio::test(start_paused = true)]
async fn r2_a_batch_waits_for_the_answer_to_the_one_before() {
    let (world, sweep, _) = start();
    world.plan("commit", Slow(5));
    let second = async { sweep.run_steps(vec![commit(0)]).await.map(|()| world.seconds()) };
    assert_eq!(tokio::try_join!(biased; sweep.run_steps(vec![commit(0)]), second).unwrap(), ((), 5));
}

#[tokio::test(start_paused = true)]
async fn r100_a_pass_frees_the_ended_entries_and_only_a_whole_one_reports_the_rest() {
    let (world, sweep, status) = start();
    put_in_trash(&world, 5, START);
    put_in_trash(&world, 6, START + 1);
    let reported = || Vec::from_iter(sweep.deps.loads.trashes.lock().iter().map(|it| (it.subtree, it.bytes)));
    let mut job = TrashJob::new(&sweep);
    assert!(job.pass(&world.maps.current(), &status).await);
    let expected = ["commit 3.1 to 0: +1 -0", "trim 5.0, generation 2", "commit 3.2 to 0: +0 -1"];
    assert_eq!(world.calls_of(&["commit", "trim"]), expected);
    assert_eq!((world.keys(), reported()), (vec![Key::SavedInode(Ino(6))], vec![(2, 7)]));
    world.plan("scan", Refused(Reason::Timeout));
    assert!(!job.pass(&world.maps.current(), &status).await);
    assert_eq!(reported(), [(2, 7)]);
    drop(job);
    assert_eq!(reported(), []);
}

#[tokio::test(start_paused = true)]
async fn r100_entries_end_early_only_when_space_is_short() {
    let (world, sweep, status) = start();
    put_in_trash(&world, 5, i64::MAX);
    world.edit(|map| subtree_in(map, 2).trash_expires_early = true);
    let before = world.maps.current();
    let mut job = TrashJob::new(&sweep);
    assert!(job.pass(&before, &status).await);
    assert!(!job.is_due(&before, &status).await);
    assert_eq!(world.calls(), ["scan 0 g"]);
    fill_up(&sweep);
    assert!(job.is_due(&before, &status).await);
    assert_eq!(world.calls(), ["drop trash"]);
    assert!(job.pass(&world.maps.current(), &status).await);
    assert_eq!(world.keys(), []);
}

#[tokio::test(start_paused = true)]
async fn r108_the_map_forgets_a_snapshot_after_a_settled_pass_and_the_end_of_its_tokens() {
    let (world, sweep, status) = start();
    world.add_snapshot(Snapshot { is_removed: true, ..wanted("s") });
    world.edit(|map| map.ino_cursors.extend([(ShardId(1), Default::default())]));
    let before = world.maps.current();
    let mut job = SnapshotJob::new(&sweep);
    // The map has moved on when the pass asks for the newest one.
    world.plan("await mons", After(|map| map.epoch = Epoch(12)));
    assert!(job.pass(&before, &status).await);
    let expected = [
        "raise 0 to 3",
        "raise 1 to 3",
        "Settle at one for 0 in map 10: [(1, 3, false), (3, 5, false)]",
        "Settle at two for 0 in map 10: [(2, 4, false)]",
        "scan 0 k",
        "scan 1 k",
        "await mons",
        "scan 0 m",
        "scan 1 m",
        "scan 0 t",
        "scan 1 t",
    ];
    assert_eq!(world.calls_of(&["raise", "Settle", "scan", "await"]), expected);
    world.plan("forget", Refused(Reason::Timeout));
    let mut attempts = Vec::new();
    for oldest_token in [12, 13, 13, 13] {
        world.edit(|map| map.token_expiry.previous.epoch = Epoch(oldest_token));
        job.is_due(&before, &status).await;
        attempts.push(world.calls().concat());
    }
    assert_eq!(attempts, ["", "forget [1]", "forget [1]", ""]);
}

#[tokio::test(start_paused = true)]
async fn r108_a_pass_that_misses_a_step_lets_the_map_forget_nothing() {
    let refused = ["raise", "Settle at two", "scan 0 k", "await mons"].map(|call| (call, Refused(Reason::Timeout)));
    for (call, fault) in refused.into_iter().chain([("Settle", Slow(16)), ("raise", Slow(121))]) {
        let (world, sweep, status) = start();
        world.add_snapshot(Snapshot { is_removed: true, ..wanted("s") });
        world.edit(|map| map.token_expiry.previous.epoch = Epoch(100));
        world.plan(call, fault);
        let before = world.maps.current();
        let mut job = SnapshotJob::new(&sweep);
        assert!(!job.pass(&before, &status).await, "{call}");
        assert_ne!(sweep.deps.loads.jobs.report()[0].last_error, "", "{call}");
        job.is_due(&before, &status).await;
        assert_eq!(world.calls_of(&["forget"]), [""; 0], "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn r108_a_pass_frees_unread_versions_through_short_pages_and_then_rests() {
    let (world, sweep, status) = start();
    for until in 1..=3 {
        world.add_snapshot(wanted("s"));
        let version = VersionRecord { inode: Some(file(u64::from(until) << 32)), ..VersionRecord::default() };
        world.put(&Key::Version(Ino(5), VersionKind::Until(until)), &version);
    }
    world.edit(|map| Arc::make_mut(map.snapshots.as_mut().unwrap()).by_number.clear());
    world.max_records.set(1);
    let before = world.maps.current();
    let mut job = SnapshotJob::new(&sweep);
    world.plan("thin", Refused(Reason::Timeout));
    assert!(!job.pass(&before, &status).await);
    let has_versions = || world.keys().iter().any(|key| matches!(key, Key::Version(..)));
    assert!(has_versions(), "a version stays until its objects are freed");
    assert!(job.pass(&before, &status).await);
    assert!(!has_versions());
    assert!(!job.is_due(&before, &status).await);
    advance(Duration::from_secs(3600)).await;
    assert!(job.is_due(&before, &status).await);
}

#[tokio::test(start_paused = true)]
async fn r117_a_schedule_makes_a_snapshot_in_each_period_and_removes_the_expired_ones() {
    let (world, sweep, _) = start();
    world.edit(set_schedule);
    let indexes = Indexes::new(sweep.deps.backends.clone(), 0);
    tokio::time::timeout(Duration::from_secs(250), sweep.run(&indexes)).await.unwrap_err();
    let map = world.maps.current();
    let open = Vec::from_iter(map.snapshots_of(TEAM).map(|it| (&*it.name, (it.expires - START) / SECOND)));
    assert_eq!(open, [("auto-20010909T014820Z", 300), ("auto-20010909T015000Z", 400)]);
    assert_eq!(world.calls_of(&["remove"]), ["remove [1], expiry: true"]);
}

#[tokio::test(start_paused = true)]
async fn r117_a_schedule_rests_after_a_failure_and_does_not_replace_a_removed_snapshot() {
    let (world, sweep, status) = start();
    world.edit(set_schedule);
    world.plan("take", Refused(Reason::InvalidRequest));
    let mut job = ScheduleJob::new(&sweep);
    let mut pass_after = async |seconds| {
        advance(Duration::from_secs(seconds)).await;
        (job.pass(&world.maps.current(), &status).await, world.calls_of(&["take", "remove"]).len())
    };
    assert_eq!([pass_after(0).await, pass_after(29).await, pass_after(1).await], [(false, 1), (false, 0), (true, 1)]);
    world.edit(|map| {
        map.snapshots = None;
        set_schedule(map);
    });
    assert_eq!(pass_after(1).await, (true, 0));

    world.add_snapshot(Snapshot { expires: 1, ..wanted("old") });
    for name in ["second", "third"] {
        world.add_snapshot(Snapshot { expires: 2, ..wanted(name) });
    }
    world.plan("remove", Refused(Reason::Timeout));
    assert_eq!(pass_after(0).await, (false, 1));
    // I9: a full cluster makes no snapshot, but removes the one that has its successors.
    fill_up(&sweep);
    assert_eq!(pass_after(100).await, (false, 1));
    assert_eq!(world.maps.current().snapshots_of(TEAM).count(), 2);
}
