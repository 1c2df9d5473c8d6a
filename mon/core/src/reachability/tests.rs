use std::collections::BTreeSet;

use pando_proto::ids::METADATA_POOL;
use proptest::prelude::*;

use super::*;
use crate::map::{Osd, Pool};

const PG: PgId = PgId { pool: METADATA_POOL, index: 0 };
const NOW: Duration = Duration::from_secs(100);
const P: OsdId = OsdId(1);
const A: OsdId = OsdId(2);
const B: OsdId = OsdId(3);

/// One placement group whose primary is [`P`].
fn map(members: &[OsdId]) -> ClusterMap {
    let pool = Pool { size: 3, min_size: 2, pg_count: 1, ..Pool::default() };
    ClusterMap {
        cluster_id: [1; 16],
        osds: [P, A, B].map(|osd| (osd, Osd { up: true, ..Osd::default() })).into(),
        pools: [(METADATA_POOL, pool)].into(),
        pgs: [(PG, Pg { config: 7, members: members.to_vec(), ..Pg::default() })].into(),
        ..ClusterMap::default()
    }
}

fn reports(map: &ClusterMap, reports: &[(Reporter, &[OsdId])]) -> Reachability {
    let mut reachability = Reachability::default();
    map.osds.keys().for_each(|osd| reachability.report(Reporter::Osd(*osd), &[], NOW, map));
    for (reporter, osds) in reports {
        reachability.report(*reporter, osds, NOW, map);
    }
    reachability
}

/// Returns the members that must leave the group, according to these reports.
fn removed(members: &[OsdId], told: &[(Reporter, &[OsdId])]) -> Option<OsdId> {
    let map = map(members);
    let removals = reports(&map, told).removals(members[0], &map);
    assert!(removals.iter().all(|removal| removal.config == 7), "{removals:?}");
    removals.first().map(|removal| OsdId(removal.osd_id))
}

#[test]
fn a_member_that_the_primary_cannot_reach_leaves() {
    assert_eq!(removed(&[P, A, B], &[(Reporter::Osd(P), &[A])]), Some(A));
    assert_eq!(removed(&[P, A, B], &[(Reporter::Osd(B), &[P])]), Some(B), "either of them may say so");
    assert_eq!(removed(&[P, A, B], &[(Reporter::Osd(A), &[B])]), None, "the primary reaches both");
    assert_eq!(removed(&[P, A, B], &[]), None);
}

#[test]
fn the_primary_leaves_if_it_is_the_one_that_is_cut_off() {
    assert_eq!(removed(&[P, A, B], &[(Reporter::Osd(P), &[A, B])]), Some(P));
    let rank = Reporter::Rank(Rank(0));
    assert_eq!(removed(&[P, A, B], &[(rank, &[P])]), Some(P));
    assert_eq!(removed(&[P, A, B], &[(rank, &[P]), (Reporter::Osd(P), &[A])]), Some(P), "one removal for both faults");
    assert_eq!(removed(&[P, A, B], &[(rank, &[A])]), None, "a rank needs the primary only");
}

#[test]
fn r26_the_primary_stays_while_all_other_members_may_be_dead() {
    let map = map(&[P, A, B]);
    let mut reachability = reports(&map, &[]);
    let later = NOW + Duration::from_millis(100);
    reachability.report(Reporter::Osd(P), &[A, B], later, &map);
    assert_eq!(reachability.removals(P, &map), []);
    reachability.report(Reporter::Osd(B), &[], later, &map);
    assert_eq!(reachability.removals(P, &map)[0].osd_id, P.0, "one of them runs, so the network is broken");
}

#[test]
fn no_member_leaves_below_min_size_or_for_an_isolated_reporter() {
    assert_eq!(removed(&[P, A, B], &[(Reporter::Rank(Rank(0)), &[P, A, B])]), None);
    assert_eq!(removed(&[P, A], &[(Reporter::Osd(P), &[A])]), None);
    assert_eq!(removed(&[P, A], &[(Reporter::Rank(Rank(0)), &[P])]), None);
    let next_is_cut_off: &[(Reporter, &[OsdId])] = &[(Reporter::Rank(Rank(0)), &[P]), (Reporter::Osd(A), &[B])];
    assert_eq!(removed(&[P, A, B], next_is_cut_off), None, "writes of all others would stop");
}

/// The replacement after these reports have lasted for a while, in a pool with two replicas.
fn replaced(told: &[(Reporter, &[OsdId])], lasted: Duration) -> Option<(OsdId, OsdId)> {
    let mut map = map(&[P, A]);
    map.osds.values_mut().for_each(|osd| osd.weight = 1);
    let replacements = reports(&map, told).replacements(P, NOW + lasted, &map);
    replacements.first().map(|replacement| (OsdId(replacement.leaving_osd), OsdId(replacement.joining_osd)))
}

#[test]
fn a_spare_osd_replaces_a_member_that_is_needed_and_unreachable() {
    let long = REPLACEMENT_DELAY;
    assert_eq!(replaced(&[(Reporter::Osd(P), &[A])], long), Some((A, B)));
    assert_eq!(replaced(&[(Reporter::Osd(A), &[P])], long), Some((A, B)), "either of them may say so");
    assert_eq!(replaced(&[(Reporter::Rank(Rank(0)), &[P])], long), Some((P, B)));
    assert_eq!(replaced(&[(Reporter::Osd(P), &[A])], Duration::from_secs(1)), None, "a short disturbance");
    assert_eq!(replaced(&[(Reporter::Osd(P), &[A, B])], long), None, "the primary cannot copy anything to the spare");
    assert_eq!(replaced(&[(Reporter::Rank(Rank(0)), &[A])], long), None, "a rank needs the primary only");
    assert_eq!(replaced(&[(Reporter::Client(ClientId(1)), &[P])], long), None, "a client cannot cause copying");
}

#[test]
fn a_spare_osd_that_the_primary_cannot_reach_is_replaced_by_another_one() {
    const C: OsdId = OsdId(4);
    let mut map = map(&[P, A]);
    map.osds.values_mut().for_each(|osd| osd.weight = 1);
    let replace = |map: &mut ClusterMap, told: &[OsdId], lasted| {
        let replacements = reports(map, &[(Reporter::Osd(P), told)]).replacements(P, NOW + lasted, map);
        for replacement in replacements {
            map.apply(&Command::ReplaceMember(replacement)).unwrap();
        }
        (map.pgs[&PG].joining.clone(), map.pgs[&PG].leaving.clone())
    };
    assert_eq!(replace(&mut map, &[A], REPLACEMENT_DELAY), (vec![B], vec![A]));
    assert_eq!(replace(&mut map, &[A, B], REPLACEMENT_DELAY), (vec![B], vec![A]), "there is no other OSD");
    map.osds.insert(C, Osd { up: true, weight: 1, ..Osd::default() });
    assert_eq!(replace(&mut map, &[A], REPLACEMENT_DELAY), (vec![B], vec![A]), "the copy goes on");
    assert_eq!(replace(&mut map, &[A, B], Duration::ZERO), (vec![B], vec![A]), "a short disturbance");
    assert_eq!(replace(&mut map, &[A, B], REPLACEMENT_DELAY), (vec![C], vec![A]));
    assert_eq!(map.pgs[&PG].config, 8, "a late confirmation of the former OSD has no effect");
    assert_eq!(replace(&mut map, &[A, B], REPLACEMENT_DELAY), (vec![C], vec![A]), "the new one can be reached");
}

#[test]
fn a_report_is_replaced_by_the_next_one_and_expires() {
    let map = map(&[P, A, B]);
    let mut reachability = reports(&map, &[(Reporter::Osd(P), &[A]), (Reporter::Osd(A), &[P])]);
    assert_eq!(reachability.pairs(&map), [(Reporter::Osd(P), A, NOW)], "one pair, not two");
    reachability.report(Reporter::Osd(P), &[], NOW, &map);
    assert_eq!(reachability.pairs(&map), [(Reporter::Osd(A), P, NOW)]);
    reachability.report(Reporter::Osd(A), &[P], NOW + Duration::from_secs(1), &map);
    assert_eq!(reachability.pairs(&map), [(Reporter::Osd(A), P, NOW)], "since the first report");
    reachability.expire(NOW + Duration::from_secs(2), &map);
    assert_eq!(reachability.pairs(&map).len(), 1);
    reachability.expire(NOW + Duration::from_secs(4), &map);
    assert!(reachability.pairs(&map).is_empty());
}

#[test]
fn reports_of_clients_are_bounded() {
    let map = map(&[P, A, B]);
    let mut reachability = Reachability::default();
    for client in 0..10_000 {
        reachability.report(Reporter::Client(ClientId(client)), &[P, OsdId(77)], NOW, &map);
    }
    assert_eq!(reachability.pairs(&map).len(), MAX_CLIENTS);
}

#[test]
fn reports_of_clients_cannot_change_the_primary_again_and_again() {
    let map = map(&[P, A, B]);
    let (one, other) = (Reporter::Client(ClientId(1)), Reporter::Client(ClientId(2)));
    let mut reachability = reports(&map, &[(one, &[P])]);
    let mut named_at = |reporter, osds: &[OsdId], now| {
        reachability.report(reporter, osds, now, &map);
        reachability
            .pairs(&map)
            .into_iter()
            .filter(|(by, ..)| *by == reporter)
            .map(|(_, osd, _)| osd)
            .collect::<Vec<_>>()
    };
    let soon = NOW + Duration::from_secs(1);
    assert_eq!(named_at(other, &[P, A], soon), [P], "others may confirm it");
    assert_eq!(named_at(one, &[A], soon), []);
    assert_eq!(named_at(one, &[A], NOW + CLIENT_NAMING_INTERVAL), [A]);
}

/// Repeats the same reports. Members leave, and join again when the primary reaches them.
fn settle(map: &mut ClusterMap, reachability: &Reachability) -> usize {
    let mut changes = 0;
    loop {
        let primary = map.pgs[&PG].members[0];
        let removal = reachability.removals(primary, map).first().map(|removal| OsdId(removal.osd_id));
        let pg = map.pgs.get_mut(&PG).unwrap();
        let cut = |osd: OsdId| {
            let primary = pg.members[0];
            reachability.reports(Reporter::Osd(primary), osd) || reachability.reports(Reporter::Osd(osd), primary)
        };
        let joiner = [P, A, B].into_iter().find(|osd| !pg.members.contains(osd) && !cut(*osd));
        match (removal, joiner) {
            (Some(osd), _) => pg.members.retain(|member| *member != osd),
            (None, Some(osd)) => pg.members.push(osd),
            (None, None) => return changes,
        }
        changes += 1;
        assert!(changes < 20, "members come and go for ever: {reachability:?}");
    }
}

proptest! {
    #[test]
    fn members_do_not_change_again_and_again_during_a_partition(told in prop::collection::vec((0..6_usize, 0..3_usize), 0..6)) {
        let reporters = [P, A, B].map(Reporter::Osd).into_iter().chain((0..3).map(|rank| Reporter::Rank(Rank(rank))));
        let reporters: Vec<Reporter> = reporters.collect();
        let mut map = map(&[P, A, B]);
        let mut reachability = Reachability::default();
        for (at, reporter) in reporters.iter().enumerate() {
            let osds: BTreeSet<OsdId> = told.iter().filter(|(by, _)| *by == at).map(|(_, osd)| [P, A, B][*osd]).collect();
            reachability.report(*reporter, &osds.into_iter().collect::<Vec<_>>(), NOW, &map);
        }
        settle(&mut map, &reachability);
        prop_assert!(map.pgs[&PG].members.len() >= 2);
        let cut = reachability.pairs(&map).len();
        prop_assert!(cut > 1 || reachability.cost(map.pgs[&PG].members.iter().copied()) == Cost { members: 0, users: 0 },
            "one pair that cannot talk stops nobody");
    }
}
