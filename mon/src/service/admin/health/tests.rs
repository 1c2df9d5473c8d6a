use pando_cluster_map::{Osd, Pg, Pool, RankInfo, Session, Subtree};
use pando_proto::ids::{METADATA_POOL, ROOT_SUBTREE};
use pando_proto::{ClientId, OsdId, Rank};

use super::*;

const PG: PgId = PgId { pool: METADATA_POOL, index: 0 };
const CLIENT: Reporter = Reporter::Client(ClientId(7));
const RANK: Reporter = Reporter::Rank(Rank(0));

fn cluster() -> ClusterMap {
    let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    map.osds.extend((1..=2).map(|id| (OsdId(id), Osd { up: true, ..Osd::default() })));
    map.pools.insert(METADATA_POOL, Pool { size: 2, min_size: 2, pg_count: 1, ..Pool::default() });
    map.pgs.insert(PG, Pg { config: 1, members: vec![OsdId(1), OsdId(2)], ..Pg::default() });
    map.ranks.insert(Rank(0), RankInfo { up: true, ..RankInfo::default() });
    map.subtrees.insert(ROOT_SUBTREE, Subtree::default());
    for (id, description) in [(7, "job on alpha"), (8, "mount /mnt on beta")] {
        let session = Session { description: description.into(), feature_level: FEATURE_LEVEL, ..Session::default() };
        map.sessions.insert(ClientId(id), session);
    }
    map
}

fn health(map: &ClusterMap, waits: &[(Reporter, Awaited, u64)]) -> mon::Health {
    let wait = |&(reporter, awaited, seconds)| ReportedWait { reporter, awaited, age: Duration::from_secs(seconds) };
    judge(
        map,
        &Status { waits: waits.iter().map(wait).collect(), ..Status::default() },
        &LostHosts::default(),
        Vec::new(),
    )
}

#[test]
fn r59_a_lost_host_comes_first_and_no_daemon_elsewhere_is_blamed_for_the_failover() {
    let mut map = cluster();
    map.osds.insert(OsdId(3), Osd { host: "c".into(), address: "10.0.0.3:1".into(), ..Osd::default() });
    map.ranks.insert(Rank(1), RankInfo { host: "c".into(), ..RankInfo::default() });
    let problems_after = |seconds| {
        let wait = ReportedWait {
            reporter: CLIENT,
            awaited: Awaited::Subtree(ROOT_SUBTREE),
            age: Duration::from_secs(seconds),
        };
        let known = Status { waits: vec![wait], ..Status::default() };
        let lost = LostHosts::among(&super::super::hosts::list(&map, &known), &known);
        judge(&map, &known, &lost, Vec::new()).problems
    };
    let problems = problems_after(8);
    assert!(problems[0].starts_with("host c (10.0.0.3) is down, with osd.3, mds.1"), "{problems:?}");
    assert!(problems[1].ends_with("8 s for the failover from host c"), "{problems:?}");
    assert!(problems_after(90)[1].contains("for mds.0"), "a rank that hangs is still found");
}

#[test]
fn r59_the_verdict_names_the_oldest_wait_and_its_root_cause() {
    let map = cluster();
    let of_client = (CLIENT, Awaited::Subtree(ROOT_SUBTREE), 12);
    let of_rank = (RANK, Awaited::Pg(PG), 11);
    for (waits, cause) in [
        (vec![of_client], "for mds.0"),
        (vec![of_client, of_rank], "for osd.1"),
        (vec![of_client, of_rank, (Reporter::Osd(OsdId(2)), Awaited::Disk, 10)], "for the disk of osd.2"),
        (vec![of_client, (RANK, Awaited::Client(ClientId(8)), 9)], "(mount /mnt on beta)"),
        (
            vec![
                of_client,
                (RANK, Awaited::Client(ClientId(8)), 9),
                (Reporter::Client(ClientId(8)), Awaited::Pg(PG), 8),
            ],
            "for osd.1",
        ),
        (vec![of_client, (RANK, Awaited::Database, 9)], "for the database"),
        (vec![of_client, (RANK, Awaited::OpenFiles(ClientId(8)), 9)], "on beta), which has not named its open files"),
    ] {
        let health = health(&map, &waits);
        assert!(
            health.verdict.contains("(job on alpha) has waited 12 s") && health.verdict.contains(cause),
            "{health:?}"
        );
        assert!(!health.is_healthy && health.problems.len() == 1, "{health:?}");
    }
}

#[test]
fn r59_a_wait_for_a_full_copy_does_not_blame_its_primary() {
    let waits = vec![ReportedWait { reporter: CLIENT, awaited: Awaited::Pg(PG), age: Duration::from_secs(9) }];
    let disk = |writable_bytes| mon::DiskUsage { total_bytes: 100, writable_bytes, ..Default::default() };
    let disks = [(OsdId(1), disk(50)), (OsdId(2), disk(0))].into();
    let verdict =
        judge(&cluster(), &Status { waits, disks, ..Status::default() }, &LostHosts::default(), Vec::new()).verdict;
    assert!(verdict.contains("for osd.2") && verdict.contains("disk is full"), "{verdict}");
}

#[test]
fn short_waits_drains_and_older_clients_are_no_problems() {
    let mut map = cluster();
    map.osds.get_mut(&OsdId(2)).unwrap().draining = true;
    map.sessions.get_mut(&ClientId(8)).unwrap().feature_level = 0;
    let health = health(&map, &[(CLIENT, Awaited::Subtree(ROOT_SUBTREE), 4)]);
    assert!(health.is_healthy && health.verdict.starts_with("Healthy"), "{health:?}");
    let [drain, older] = &health.notes[..] else { panic!("{health:?}") };
    assert_eq!(drain, "osd.2 is being drained: 1 placement groups are left");
    assert!(older.contains("beta") && !older.contains("alpha"), "{older}");
}
