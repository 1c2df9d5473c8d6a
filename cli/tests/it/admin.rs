//! The checks and listings of the commands for the balancer, OSDs, ranks, sessions and subtrees.

use pando::for_tests::{Forecast, as_tree, by_subtree, fields, lines, nowhere_to_go, row, unpinned_in_vain};
use pando_cluster_map::PoolKind;
use pando_cluster_map::placement::Arrivals;
use pando_proto::mon::{RankState, SessionInfo};
use pando_proto::{OsdId, SubtreeId, mon};

#[test]
fn a_decision_is_shown_with_its_figures() {
    let decision = mon::Decision {
        map_epoch: 12,
        reason: "mds.0 is saturated".into(),
        moves: vec![mon::PlannedMove { subtree: 7, from: 0, to: 1, reason: "halves it".into(), move_id: 0 }],
        splits: vec![mon::SplitRequest { subtree: 1, dir: 99 }],
        deals: vec![mon::Deal {
            subtree: 1,
            shares: vec![mon::Share { rank: 1, permille: 330 }, mon::Share { rank: 2, permille: 10 }],
            pieces: ["/a", "/b/c"]
                .map(|path| mon::Piece { subtree: 8, path: path.into(), rank: 1, permille: 150 })
                .into(),
            ..mon::Deal::default()
        }],
        merges: vec![4],
        ranks: vec![mon::RankFigure { rank: 0, busy_permille: 955, ops_per_s: 1234.4, subtrees: 2 }],
        times: 3,
        last_at: 60_000_000_000,
        ..mon::Decision::default()
    };
    let lines = lines(&decision);
    assert_eq!(
        lines[0],
        "1970-01-01 00:00:00  map 12  mds.0 is saturated (3 times in a row, until 1970-01-01 00:01:00)"
    );
    assert_eq!(lines[1], "    mds.0: 96 % busy, 1234 operations/s, 2 subtrees");
    assert_eq!(lines[2], "    move subtree.7 from mds.0 to mds.1: halves it");
    assert_eq!(
        lines[3..],
        [
            "    deal subtree.1 of mds.0",
            "      mds.1 was to get 33 %, and got 30 %: /a, /b/c",
            "      mds.2 was to get 1 %",
            "    merge subtree.4 into its parent"
        ]
    );
    assert_eq!(fields(&decision)["splits"][0]["dir"], 99);
}

#[test]
fn r143_a_disk_needs_room_for_the_pool_that_it_gets() {
    let check = |writable_bytes: u64| {
        let arrivals = [
            ((OsdId(1), PoolKind::Metadata), Arrivals { present: 10, coming: 0, leaving: 10 }),
            ((OsdId(2), PoolKind::Metadata), Arrivals { present: 0, coming: 10, leaving: 0 }),
        ];
        let reports = vec![
            mon::Osd { id: 1, held_bytes: 9500, object_bytes: Some(9000), ..mon::Osd::default() },
            mon::Osd { id: 2, writable_bytes, ..mon::Osd::default() },
        ];
        Forecast::new(arrivals.into(), reports).check_space()
    };
    assert_eq!(check(500), Ok(()));
    assert!(check(499).unwrap_err().message.starts_with("osd.2 would get about 500 B, and has room for 499 B"));
}

#[test]
fn a_rank_whose_subtrees_nobody_can_take_is_told_of() {
    let rank = |rank, up: bool, draining| {
        let state = if up { RankState::Up } else { RankState::Down };
        mon::Rank { rank, state: state.into(), draining, ..mon::Rank::default() }
    };
    let subtrees = [mon::Subtree { id: 1, owner: 0, ..mon::Subtree::default() }];
    let told = |others: &[mon::Rank]| nowhere_to_go(&[&[rank(0, true, true)], others].concat(), &subtrees);
    assert!(told(&[]).unwrap().contains("the subtrees of mds.0 stay"));
    assert!(told(&[rank(1, false, false), rank(2, true, true)]).unwrap().contains("of mds.0 stay"));
    assert_eq!(told(&[rank(1, false, false), rank(2, true, false)]), None);
    assert_eq!(nowhere_to_go(&[rank(1, true, true)], &subtrees), None, "it has none");
}

#[test]
fn a_session_is_shown_with_those_who_wait_for_it() {
    let one = SessionInfo {
        client_id: 7,
        description: "tool, pid 3".into(),
        since_epoch: 12,
        awaited_by: vec![0, 2],
        ..SessionInfo::default()
    };
    assert_eq!(row(&one), ["client.7", "map 12", "mds.0,mds.2", "-", "tool, pid 3"]);
    let of_host = SessionInfo { address: "10.0.0.2".into(), host: "b".into(), ..one.clone() };
    assert_eq!(row(&of_host)[3], "b (10.0.0.2)");
    assert_eq!(row(&SessionInfo { awaited_by: vec![], ..one })[2], "-");
}

fn subtree(id: u64, parent: u64, path: &'static str) -> mon::Subtree {
    mon::Subtree { id, parent, path_hint: path.into(), owner: 1, ..mon::Subtree::default() }
}

#[test]
fn subtrees_are_listed_below_their_parents() {
    let all =
        [subtree(4, 3, "/a/b"), subtree(5, 1, "/c"), subtree(3, 1, "/a"), subtree(1, 0, "/"), subtree(9, 8, "/x")];
    let order: Vec<_> = as_tree(&all).iter().map(|(depth, subtree)| (*depth, subtree.id)).collect();
    assert_eq!(order, [(0, 1), (1, 3), (2, 4), (1, 5), (0, 9)], "one whose parent is not listed is not lost");
}

#[test]
fn no_pin_is_taken_away_in_silence_where_there_is_none() {
    let pinned = mon::Subtree { pin: Some(2), ..subtree(3, 1, "/a") };
    let spread = mon::Subtree { spread: true, ..subtree(5, 1, "/c") };
    let all = [subtree(1, 0, "/"), pinned, subtree(4, 3, "/a/b"), spread, subtree(6, 5, "/c/d"), subtree(7, 1, "/e")];
    let why = |id| unpinned_in_vain(&all, SubtreeId(id));
    assert_eq!(why(3), None);
    assert!(why(4).unwrap().contains("subtree.3 above it is, to mds.2"));
    assert!(why(5).unwrap().contains("`pando subtree spread subtree.5 --off`"));
    assert!(why(6).unwrap().contains("`pando subtree spread subtree.5 --off`"));
    assert_eq!(why(7).unwrap(), "subtree.7 was not pinned: nothing has changed");
    assert_eq!(why(99), None, "the mons refuse it");
}

#[test]
fn only_the_owner_tells_of_a_subtree() {
    let load = |rank, ops_per_s| mon::RankLoadOf {
        rank,
        load: Some(mon::RankLoad {
            subtrees: vec![mon::SubtreeLoad { subtree: 3, ops_per_s, ..mon::SubtreeLoad::default() }],
            ..mon::RankLoad::default()
        }),
        ..mon::RankLoadOf::default()
    };
    let loads = by_subtree(&[subtree(3, 1, "/a")], &[load(0, 5.0), load(1, 7.0), load(2, 9.0)]);
    assert_eq!(loads.get(&3).map(|load| load.ops_per_s), Some(7.0));
}
