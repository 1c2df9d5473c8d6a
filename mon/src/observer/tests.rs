use pando_cluster_map::{RankInfo, Subtree};
use pando_proto::mon::{GetHistoryRequest, Traffic, Work};
use prost::Message as _;

use super::*;
use crate::storage_watch::StorageStatus;

const SECOND: Duration = Duration::from_secs(1);
const RANK: Daemon = Daemon::Rank(Rank(0));
const EVERYTHING: GetHistoryRequest =
    GetHistoryRequest { after_millis: 0, max_age_millis: 0, slow_requests: u32::MAX, is_local: true };

/// Rank 0 with ten subtrees, whose names are long, and need escapes.
fn map() -> ClusterMap {
    let mut map = ClusterMap::default();
    map.ranks.insert(Rank(0), RankInfo { up: true, ..RankInfo::default() });
    for id in 1..=10 {
        let parent = (id > 1).then_some(SubtreeId(1));
        map.subtrees.insert(SubtreeId(id), Subtree { parent, name: vec![0x1b; 255], ..Subtree::default() });
    }
    map
}

#[test]
fn a_lost_report_changes_no_rate_and_a_silent_rank_has_none() {
    let mut observer = Observer::default();
    let work = Some(Work { requests: 50, ..Work::default() });
    for at in [1, 3, 4] {
        let report = ActivityReport { interval_micros: 500_000, work, ..ActivityReport::default() };
        observer.add_report(RANK, report, &map(), at * SECOND, 0);
    }
    observer.expire(&map(), 5 * SECOND);
    assert_eq!(observer.recent.traffic().unwrap().requests_per_s, 100.0);
    observer.expire(&map(), 7 * SECOND);
    assert_eq!(observer.recent.traffic(), None);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_fullest_history_is_small_and_can_be_copied_twice() {
    let map = map();
    let mut observer = Observer::default();
    let end = 5_000_000;
    for at in (5000..=end).step_by(5000) {
        let long = "x".repeat(300);
        let slow = |total_micros| SlowRequest {
            subtree: 2,
            client_description: long.clone(),
            operation: long.clone(),
            target: long.clone(),
            total_micros,
            ..SlowRequest::default()
        };
        let report = ActivityReport { slow_requests: (0..21).map(slow).collect(), ..ActivityReport::default() };
        observer.add_report(RANK, report, &map, SECOND, at);
        observer.history.add_sample(at, Traffic::default());
        observer.history.add_event(at, &"𝄞".repeat(2000), at < end / 2);
    }
    let all = observer.history.read(EVERYTHING, end);
    assert_eq!((all.samples.len(), all.events.len(), all.slow_requests.len()), (720, 400, 7200));
    assert!(all.encoded_len() < 8 << 20, "{}", all.encoded_len());
    assert!(!all.slow_requests[0].subtree_path.contains('\x1b'));

    let mut copy = History::default();
    copy.merge(all.clone());
    copy.merge(all.clone());
    assert!(copy.read(EVERYTHING, end) == all);

    copy.forget_future(1000);
    copy.add_sample(1000, Traffic::default());
    assert_eq!(copy.read(EVERYTHING, 1000).samples.len(), 1, "the clock was set back");
}

#[test]
fn a_lasting_problem_is_one_event() {
    let map = map();
    let mut watch = EventWatch::new(&map);
    let mut look = |problems: &[&str]| watch.look(&map, &problems.iter().map(ToString::to_string).collect::<Vec<_>>());
    assert_eq!(look(&["a request has waited 4 s for osd.1", "mon 2 does not answer", "a short one"]), []);
    assert_eq!(look(&["a request has waited 5 s for osd.1", "mon 2 does not answer"]).len(), 2);
    assert_eq!(look(&["a request has waited 6 s for osd.1", "mon 2 does not answer"]), []);
    assert_eq!(look(&["a request has waited 5 s for osd.2", "mon 3 does not answer"]), []);
    assert_eq!(look(&["a request has waited 6 s for osd.2", "mon 3 does not answer"]).len(), 2);
    assert_eq!(look(&[]), [("the cluster is healthy".to_owned(), false)]);
    assert_eq!(look(&[]), []);
}

#[test]
fn the_time_left_follows_from_the_rate_so_far() {
    let mut map = map();
    map.ranks.get_mut(&Rank(0)).unwrap().draining = true;
    let mut storage = StorageStatus::default();
    storage.scrub.pgs = 48;
    storage.scrub.scrubbed_pgs = 48;
    let mut tasks = Tasks::default();
    let mut progress = |subtrees, due_pgs, at| {
        map.subtrees.retain(|id, _| id.0 <= subtrees);
        storage.scrub.due_pgs = due_pgs;
        let running = tasks.update(&map, &storage, SECOND * at);
        running.iter().map(|task| (task.done, task.total, task.seconds_left)).collect::<Vec<_>>()
    };
    assert_eq!(progress(10, 40, 100), [(0, 10, None), (8, 48, None)]);
    assert_eq!(progress(8, 20, 110), [(2, 10, Some(40)), (28, 48, Some(10))]);
    assert_eq!(progress(0, 0, 120), []);
}
