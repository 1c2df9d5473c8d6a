//! Any commands, one after the other.

mod protection;
mod queries;
mod reference;

use std::collections::BTreeMap;

use pando_proto::mon::Stores;

use super::*;

fn any_command() -> impl Strategy<Value = Command> {
    let osd = 1..6u32;
    prop_oneof![
        4 => (1..6u8, 1..4u8).prop_map(|(number, boot)| register_osd(number, boot)),
        4 => (osd.clone(), 1..4u64).prop_map(|(id, incarnation)| Command::OsdDown(daemon(id, incarnation))),
        2 => (osd.clone(), 1..4u64).prop_map(|(id, incarnation)| Command::OsdUp(daemon(id, incarnation))),
        2 => (osd.clone(), 1..4u64).prop_map(|(id, incarnation)| Command::OsdOut(daemon(id, incarnation))),
        6 => (1..3u32, 0..4u32, 1..8u64, osd).prop_map(|(pool, index, config, osd_id)| {
            Command::ConfirmMember(ConfirmMember { pool, index, config, osd_id })
        }),
        3 => (1..3u32, 0..4u32, 1..8u64, 1..6u32).prop_map(|(pool, index, config, osd_id)| {
            Command::DemoteMember(ConfirmMember { pool, index, config, osd_id })
        }),
        3 => (1..3u32, 0..4u32, 1..8u64, 1..6u32, 1..6u32).prop_map(
            |(pool, index, config, leaving_osd, joining_osd)| {
                Command::ReplaceMember(ReplaceMember { pool, index, config, leaving_osd, joining_osd })
            }
        ),
        1 => (1..3u32, 0..4u32, 1..8u64, 1..6u32).prop_map(|(pool, index, config, osd_id)| {
            Command::OverridePg(crate::OverridePg { pool, index, config, osd_id })
        }),
        2 => (1..4u32).prop_map(|replicas| {
            Command::SetReplicas(SetReplicas { replicas, accepts_fewer_copies: true, allows_shared_hosts: true })
        }),
        1 => (0..3u32, 1..4u8).prop_map(|(rank, boot)| register_rank(rank, boot)),
        1 => any::<bool>().prop_map(|metadata_in_bucket| {
            let stores = Stores { version: 1, bucket: "s3://b".into(), data_in_bucket: true, ..Stores::default() };
            Command::SetStores(Stores { metadata_in_bucket, ..stores })
        }),
        3 => (1..3u32, 0..4u32).prop_map(|(pool, index)| {
            Command::ConfirmUpload(ConfirmMember { pool, index, config: 0, osd_id: 0 })
        }),
        12 => subtrees::any_subtree_command(),
        1 => (0..3u32, 1..4u64).prop_map(|(id, incarnation)| Command::RankUp(daemon(id, incarnation))),
        1 => (0..6u32).prop_map(|id| Command::RemoveOsd(RemoveDaemon { id })),
        1 => (0..3u32).prop_map(|id| Command::RemoveRank(RemoveDaemon { id })),
        1 => (0..9u8).prop_map(|nonce| register_client(nonce, "p")),
        1 => (9..12u8, 0..3u32, 1..4u64).prop_map(|(nonce, id, incarnation)| {
            let of_rank = Some(daemon(id, incarnation));
            Command::RegisterClient(RegisterClient { nonce: vec![nonce], of_rank, ..RegisterClient::default() })
        }),
        1 => (0..9u64).prop_map(|client_id| Command::EndSession(EndSession { client_id })),
        1 => (0..3u32, 0..3u32, 1..3u64, 0..9u8, 0..1000u64).prop_map(|(shard, rank, incarnation, nonce, count)| {
            Command::AllocateInos(AllocateInos { shard, rank, incarnation, count, nonce: vec![nonce] })
        }),
        1 => (100..70_000u64).prop_map(|value| {
            Command::SetSetting(SetSetting { name: "lease_millis".into(), value: value.to_string() })
        }),
        2 => (0..4i64, 0..4i64).prop_map(|(after, now)| {
            Command::NoteTime(crate::command::NoteTime { after: after << 40, now: now << 40 })
        }),
        1 => (0..3u64).prop_map(|since| Command::ForgetLongerLease(ForgetLongerLease { since })),
        1 => (0..6u64, 0..5i32).prop_map(|(loss_number, event)| {
            Command::ReportCheck(pando_proto::mon::ReportCheckRequest { loss_number, event })
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn random_commands_keep_the_invariants(
        commands in prop::collection::vec(any_command(), 0..120),
        expected in 1..5u32,
        size in 1..4u32,
        is_updated: bool,
    ) {
        let mut map = ClusterMap::default();
        step(&mut map, &create(expected.max(size), size)).unwrap();
        if is_updated {
            map.feature_level = crate::FEATURE_LEVEL;
        }
        for command in commands {
            // Confirmations of the true configuration get somewhere.
            let command = match command {
                Command::ConfirmMember(mut confirm) if confirm.config > 3 => {
                    let id = PgId { pool: pando_proto::PoolId(confirm.pool), index: confirm.index };
                    let pg = &map.pgs[&id];
                    confirm.config = pg.config;
                    confirm.osd_id = pg.joining.first().map_or(confirm.osd_id, |osd| osd.0);
                    Command::ConfirmMember(confirm)
                }
                Command::DemoteMember(mut demote) if demote.config > 3 => {
                    let id = PgId { pool: pando_proto::PoolId(demote.pool), index: demote.index };
                    demote.config = map.pgs[&id].config;
                    Command::DemoteMember(demote)
                }
                Command::ReplaceMember(mut replaced) if replaced.config > 3 => {
                    let id = PgId { pool: pando_proto::PoolId(replaced.pool), index: replaced.index };
                    replaced.config = map.pgs[&id].config;
                    Command::ReplaceMember(replaced)
                }
                Command::OverridePg(mut chosen) if chosen.config > 3 => {
                    let id = PgId { pool: pando_proto::PoolId(chosen.pool), index: chosen.index };
                    chosen.config = map.pgs[&id].config;
                    Command::OverridePg(chosen)
                }
                Command::ForgetLongerLease(ForgetLongerLease { since: 0 }) => {
                    let since = map.longer_lease.map_or(0, |longer| longer.since.0);
                    Command::ForgetLongerLease(ForgetLongerLease { since })
                }
                Command::ConfirmUpload(upload) => {
                    let pg = &map.pgs[&PgId { pool: pando_proto::PoolId(upload.pool), index: upload.index }];
                    let osd_id = pg.primary().map_or(0, |osd| osd.0);
                    Command::ConfirmUpload(ConfirmMember { config: pg.config, osd_id, ..upload })
                }
                other => subtrees::aim(&map, other),
            };
            let reread = Command::from_bytes(&command.to_bytes()).unwrap();
            let mut twin = map.clone();
            let result = step(&mut map, &command);
            prop_assert_eq!(twin.apply(&reread), result, "deterministic");
            prop_assert_eq!(&twin, &map);
            let is_unserved = map.pgs.iter().any(|(id, pg)| pg.is_shared && pg.config > 0 && map.primary(*id).is_none());
            prop_assert!(!is_unserved || map.osds.values().all(|osd| !osd.up), "R52: any OSD takes a shared PG over");
        }
        prop_assert_eq!(ClusterMap::from_proto(&map.to_proto()), Ok(map));
    }
}

#[test]
fn r70_the_difference_between_any_two_maps_leads_from_one_to_the_other() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut history = protection::History::new(seed);
        let mut maps = vec![ClusterMap::default()];
        for round in 0..200 {
            history.step();
            let other = &maps[pando_proto::random::mix(seed << 32 | round) as usize % maps.len()];
            check_difference(other, &history.map);
            check_difference(&history.map, other);
            maps.push(history.map.clone());
        }
    }
}

#[test]
fn r70_a_difference_that_breaks_the_map_is_refused() {
    use crate::{MapError, Subtree};
    use pando_proto::{Ino, SubtreeId};

    let mut map = cluster(1, 1);
    let below = |parent: Option<u64>| Subtree { root: Ino::ROOT, parent: parent.map(SubtreeId), ..Subtree::default() };
    map.subtrees = [(1, None), (2, Some(1)), (3, Some(2))].map(|(id, parent)| (SubtreeId(id), below(parent))).into();
    let receive = |since_epoch: u64, change: &dyn Fn(&mut ClusterMap)| {
        let mut newer = map.clone();
        change(&mut newer);
        let difference = newer.difference_since(&map).to_proto();
        map.with_difference(&pando_proto::mon::MapDifference { since_epoch, ..difference }).err()
    };
    let now = map.epoch.0;
    let set_parent = |map: &mut ClusterMap, id, parent| drop(map.subtrees.insert(SubtreeId(id), below(Some(parent))));
    assert_eq!(receive(now, &|map| set_parent(map, 3, 1)), None);
    assert!(matches!(receive(now - 1, &|_| {}), Some(MapError::OutOfRange { .. })));
    assert_eq!(receive(now, &|map| set_parent(map, 2, 3)), Some(MapError::Cycle));
    for dangling in [
        receive(now, &|map| set_parent(map, 2, 9)),
        receive(now, &|map| map.subtrees.retain(|id, _| id.0 != 2)),
        receive(now, &|map| map.osds.clear()),
        receive(now, &|map| map.pools.clear()),
    ] {
        assert!(matches!(dangling, Some(MapError::Dangling { .. })), "{dangling:?}");
    }
}

#[test]
fn snapshots_quotas_and_trashes_agree_with_a_plain_reference() {
    let mut outcomes = BTreeMap::<_, u64>::new();
    for seed in 0..40 {
        println!("seed {seed}");
        let mut history = protection::History::new(seed);
        for _ in 0..200 {
            history.step();
            queries::compare(&mut history);
        }
        assert_eq!(ClusterMap::from_proto(&history.map.to_proto()), Ok(history.map));
        for (outcome, count) in history.outcomes {
            *outcomes.entry(outcome).or_default() += count;
        }
    }
    println!("{outcomes:?}");
    for kind in ["split", "merge", "take", "remove", "schedule", "lock", "report", "trash"] {
        let counts = [true, false].map(|is_accepted| outcomes.get(&(kind, is_accepted)).copied().unwrap_or(0));
        assert!(counts.iter().all(|count| *count >= 20), "`{kind}` was accepted and refused {counts:?} times");
    }
}
