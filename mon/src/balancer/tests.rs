use pando_cluster_map::{
    CommandValue, CommitMove, CreateCluster, DrainRank, PinSubtree, PoolSpec, RegisterRank, SetMon, SetSetting,
    SplitSubtree,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Ranks 0 to 2; the root subtree and `children` others are on rank 0.
fn map(children: u64) -> ClusterMap {
    let mut map = ClusterMap::default();
    let spec = PoolSpec::new(1, 1);
    let create = CreateCluster {
        cluster_id: vec![1; 16],
        expected_osds: 1,
        metadata: Some(spec),
        data: Some(spec),
        mons: vec![SetMon { id: 1, address: "mon:1".into() }],
    };
    map.apply(&Command::CreateCluster(create)).unwrap();
    for rank in 0..3 {
        let register = RegisterRank { rank, boot_id: vec![1], address: "mds:1".into() };
        map.apply(&Command::RegisterRank(register)).unwrap();
    }
    map.feature_level = pando_cluster_map::FEATURE_LEVEL;
    for child in 0..children {
        let split = SplitSubtree {
            parent: 1,
            parent_epoch: 1 + child,
            root: 50 + child,
            parent_dir: 1,
            name: vec![b'a'],
            automatic: true,
            ..SplitSubtree::default()
        };
        map.apply(&Command::SplitSubtree(split)).unwrap();
    }
    map
}

/// Each rank's time is divided equally among its subtrees.
fn report_all(balancer: &mut Balancer, map: &ClusterMap, busy: [u32; 3], now: Duration) {
    for (rank, busy) in busy.into_iter().enumerate() {
        let rank = Rank(rank as u32);
        let own: Vec<u64> =
            map.subtrees.iter().filter(|(_, subtree)| subtree.owner == rank).map(|(id, _)| id.0).collect();
        let share = 1000.0 / own.len().max(1) as f64;
        let subtree = |id: &u64| mon::SubtreeLoad {
            subtree: *id,
            ops_per_s: share,
            busy_permille: share as u32,
            cached_inodes: 1,
            hot: vec![mon::HotDirectory { ino: 7000 + id, name: "hot".into(), ops_per_s: share }],
            usage: None,
            divisible_permille: if own.len() == 1 { 900 } else { 0 },
            divisible_soon_permille: 0,
        };
        let load = mon::RankLoad {
            busy_permille: busy,
            ops_per_s: 1000.0,
            subtrees: own.iter().map(subtree).collect(),
            ..mon::RankLoad::default()
        };
        balancer.report(rank, load, now);
    }
}

/// Sends ticks and reports until the balancer returns commands.
fn until_due(balancer: &mut Balancer, map: &ClusterMap, busy: [u32; 3], now: &mut Duration) -> Vec<Command> {
    for _ in 0..1500 {
        *now += SECOND / 10;
        report_all(balancer, map, busy, *now);
        let commands = balancer.due_commands(*now, 1, map);
        if !commands.is_empty() {
            return commands;
        }
    }
    panic!("nothing is due: {:?}", balancer.decisions(3));
}

fn set(map: &mut ClusterMap, name: &str, value: u64) {
    map.apply(&Command::SetSetting(SetSetting { name: name.into(), value: value.to_string() })).unwrap();
}

/// Starts a move in the map, and returns the command that commits it.
fn start(map: &mut ClusterMap, command: &Command) -> Command {
    let Command::StartMove(start) = command else { panic!("{command:?}") };
    let CommandValue::Move(move_id) = map.apply(command).unwrap().value else { panic!("no move") };
    let subtree = &map.subtrees[&SubtreeId(start.subtree)];
    let (from, epoch) = (subtree.owner.0, subtree.epoch.0);
    Command::CommitMove(CommitMove { subtree: start.subtree, from, epoch, move_id })
}

#[test]
fn only_a_few_moves_run_at_once() {
    let (mut map, mut balancer, mut now) = (map(15), Balancer::default(), SECOND);
    let mut commits: VecDeque<Command> = VecDeque::new();
    let first = until_due(&mut balancer, &map, [1000, 0, 0], &mut now);
    assert!(now >= 3 * SECOND, "two rounds have to agree");
    assert_eq!(first.len(), MAX_PARALLEL_MOVES);
    assert_eq!(balancer.due_commands(now, 1, &map), [], "asked for, but not in the map yet");
    commits.extend(first.iter().map(|command| start(&mut map, command)));
    assert_eq!(balancer.due_commands(now, 1, &map), []);
    let mut start_moves = first.len();
    while let Some(commit) = commits.pop_front() {
        map.apply(&commit).unwrap();
        // In this round, the planner waits for the moves. The queue remains.
        now += 5 * SECOND;
        report_all(&mut balancer, &map, [1000, 0, 0], now);
        let next = balancer.due_commands(now, 1, &map);
        assert!(next.len() <= 1, "one ended");
        start_moves += next.len();
        commits.extend(next.iter().map(|command| start(&mut map, command)));
    }
    assert_eq!(start_moves, 10, "16 are spread over 3");
    let decisions = balancer.decisions(0);
    let decided: Vec<usize> = decisions.iter().map(|one| one.moves.len()).filter(|moves| *moves > 0).collect();
    assert_eq!((decided, decisions[0].ranks.len()), (vec![10], 3), "{decisions:?}");
}

#[test]
fn a_move_that_takes_too_long_is_cancelled() {
    let (mut map, mut balancer, mut now) = (map(1), Balancer::default(), SECOND);
    let commands = until_due(&mut balancer, &map, [1000, 0, 0], &mut now);
    start(&mut map, &commands[0]);
    let move_id = map.subtrees.values().find(|subtree| subtree.move_id != 0).unwrap().move_id;
    let since = now;
    let commands = loop {
        let commands = until_due(&mut balancer, &map, [500, 0, 0], &mut now);
        if !matches!(commands[0], Command::StartMove(_)) {
            break commands;
        }
    };
    assert!(now - since >= MOVE_TIMEOUT);
    assert!(
        matches!(commands[0], Command::CancelMove(CancelMove { move_id: given_up, .. }) if given_up == move_id),
        "{commands:?}"
    );
}

#[test]
fn the_mode_limits_what_the_balancer_does() {
    for (mode, starts) in [(settings::BALANCER_OFF, 0), (settings::BALANCER_MANUAL, 0), (settings::BALANCER_AUTO, 4)] {
        let (mut map, mut balancer) = (map(15), Balancer::default());
        set(&mut map, settings::BALANCER_MODE, mode);
        let mut count = 0;
        for tick in 1..150u32 {
            report_all(&mut balancer, &map, [1000, 0, 0], tick * SECOND / 10);
            count += balancer.due_commands(tick * SECOND / 10, 1, &map).len();
        }
        assert!(count >= starts && (starts > 0 || count == 0), "mode {mode}: {count}");
        let said = &balancer.decisions(0)[0];
        assert_eq!(said.moves.is_empty(), mode == settings::BALANCER_OFF, "{said:?}");
    }
}

#[test]
fn pins_do_not_wait_for_the_next_round() {
    let (mut map, mut balancer) = (map(2), Balancer::default());
    assert_eq!(balancer.due_commands(SECOND, 1, &map), []);
    map.apply(&Command::PinSubtree(PinSubtree { subtree: 2, rank: Some(1) })).unwrap();
    balancer.request_constraints();
    let commands = balancer.due_commands(SECOND, 1, &map);
    assert_eq!(commands, [Command::StartMove(StartMove { subtree: 2, to: 1, to_merge: false })]);
    assert_eq!(balancer.decisions(0)[0].moves[0].reason, "pinned to mds.1");
    map.apply(&commands[0]).unwrap();
    set(&mut map, settings::BALANCER_MODE, settings::BALANCER_OFF);
    map.apply(&Command::DrainRank(DrainRank { rank: 0, draining: true })).unwrap();
    balancer.request_constraints();
    let commands = balancer.due_commands(SECOND, 1, &map);
    assert_eq!(commands.len(), 2, "the root and subtree 3: {commands:?}");
}

#[test]
fn queued_moves_without_a_reason_are_dropped() {
    let (mut map, mut balancer) = (map(15), Balancer::default());
    let drain = |draining| Command::DrainRank(DrainRank { rank: 0, draining });
    map.apply(&drain(true)).unwrap();
    balancer.request_constraints();
    let first = balancer.due_commands(SECOND, 1, &map);
    assert!(first.len() < map.subtrees.len(), "some have to wait: {first:?}");
    for start in &first {
        let Command::StartMove(start_moves) = start else { panic!("{start:?}") };
        let CommandValue::Move(move_id) = map.apply(start).unwrap().value else { panic!("{start:?}") };
        let epoch = map.subtrees[&SubtreeId(start_moves.subtree)].epoch.0;
        let commit = CommitMove { subtree: start_moves.subtree, from: 0, epoch, move_id };
        map.apply(&Command::CommitMove(commit)).unwrap();
    }
    map.apply(&drain(false)).unwrap();
    balancer.request_constraints();
    assert_eq!(balancer.due_commands(SECOND + SECOND / 10, 2, &map), []);
}

#[test]
fn hints_are_sent_once_to_the_owner() {
    let (map, mut balancer) = (map(0), Balancer::default());
    for tick in 1..50u32 {
        report_all(&mut balancer, &map, [1000, 0, 0], tick * SECOND / 10);
        assert_eq!(balancer.due_commands(tick * SECOND / 10, 1, &map), []);
    }
    assert_eq!(balancer.take_hints(Rank(1)), Hints::default());
    let shares = vec![mon::Share { rank: 1, permille: 333 }, mon::Share { rank: 2, permille: 333 }];
    let deal = mon::Deal { subtree: 1, epoch: 1, from: 0, shares, pieces: vec![] };
    assert_eq!(balancer.take_hints(Rank(0)), Hints { deals: vec![deal], merges: vec![] });
    assert_eq!(balancer.take_hints(Rank(0)), Hints::default());
}

#[test]
fn a_deal_is_recorded_with_its_paths_and_its_gain() {
    let (mut map, mut balancer) = (map(0), Balancer::default());
    let run = |balancer: &mut Balancer, map: &ClusterMap, seconds: std::ops::Range<u32>, busy| {
        for second in seconds {
            report_all(balancer, map, busy, second * SECOND);
            balancer.due_commands(second * SECOND, 1, map);
        }
    };
    run(&mut balancer, &map, 1..5, [1000, 0, 0]);
    let split = mon::SplitSubtreeRequest {
        parent: 1,
        parent_epoch: 1,
        root_ino: 50,
        parent_dir: 1,
        name: "a".into(),
        ..Default::default()
    };
    let dealt = mon::DealSubtreeRequest {
        directories: vec![mon::DealtDirectory { split: Some(split), owner: 2, permille: 300 }],
    };
    map.apply(&Command::DealSubtree(dealt.clone())).unwrap();
    balancer.on_dealt(&dealt, SubtreeId(2), 5 * SECOND, &map);
    run(&mut balancer, &map, 5..20, [600, 0, 400]);
    let decision = balancer.decisions(0).into_iter().find(|decision| !decision.deals.is_empty()).unwrap();
    assert_eq!(decision.deals[0].pieces, [mon::Piece { subtree: 2, path: "/a".into(), rank: 2, permille: 300 }]);
    assert_eq!(decision.splits, [mon::SplitRequest { subtree: 1, dir: 50 }]);
    assert_eq!(decision.gain.unwrap().busy_realized_permille, Some(600));
}

#[test]
fn equal_decisions_share_an_entry_and_old_ones_are_dropped() {
    let (mut map, mut balancer, mut now) = (map(0), Balancer::default(), SECOND);
    set(&mut map, settings::BALANCER_INTERVAL_MILLIS, 100);
    for run_round in 0..50 {
        now += SECOND / 10;
        report_all(&mut balancer, &map, [10, 20, 30 + run_round], now);
        balancer.due_commands(now, 77 + i64::from(run_round), &map);
    }
    let known = balancer.decisions(0);
    assert_eq!(known.len(), 1, "{known:?}");
    assert_eq!((known[0].times, known[0].at, known[0].map_epoch), (49, 78, map.epoch.0));
    assert_eq!((known[0].last_at, known[0].ranks[2].busy_permille), (77 + 49, 79), "with the figures of the last time");
    assert_eq!(known[0].reason, "no rank is near saturation");
    // Alternating decisions get an entry each, up to the limit.
    for run_round in 0..700u32 {
        now += SECOND / 10;
        set(&mut map, settings::BALANCER_MODE, u64::from(run_round % 2));
        balancer.due_commands(now, i64::from(run_round), &map);
    }
    assert_eq!(balancer.decisions(0).len(), MAX_DECISIONS);
    assert_eq!(balancer.decisions(2).len(), 2);
    assert_eq!(balancer.decisions(0)[0].at, 699, "newest first");
    balancer.on_elected();
    assert_eq!((balancer.decisions(0).len(), balancer.loads(now).len()), (MAX_DECISIONS, 0));
}

#[test]
fn i8_reports_have_a_limited_size() {
    let (map, mut balancer) = (map(0), Balancer::default());
    let hot = mon::HotDirectory { ino: 5, name: vec![b'x'; 1000].into(), ops_per_s: 1.0 };
    let subtree = mon::SubtreeLoad { subtree: 1, hot: vec![hot; 100], ..Default::default() };
    let load = mon::RankLoad { subtrees: vec![subtree; 5000], busy_permille: 7, ..Default::default() };
    balancer.report(Rank(1), load.clone(), SECOND);
    balancer.report(Rank(99), mon::RankLoad::default(), SECOND);
    balancer.due_commands(SECOND, 1, &map);
    let known = balancer.loads(3 * SECOND);
    assert_eq!((known.len(), known[0].rank, known[0].age_millis), (1, 1, 2000));
    let kept = known[0].load.as_ref().unwrap();
    assert_eq!((kept.busy_permille, kept.subtrees.len()), (7, MAX_SUBTREES));
    assert_eq!((kept.subtrees[0].hot.len(), kept.subtrees[0].hot[0].name.len()), (MAX_HOT_DIRS, MAX_NAME_BYTES));
}

/// R13: new owners of the subtrees of a dead rank.
#[test]
fn assignments_follow_the_reports() {
    let (mut map, mut balancer) = (map(7), Balancer::default());
    for (subtree, rank) in [(7, 1), (8, 2)] {
        map.subtrees.get_mut(&SubtreeId(subtree)).unwrap().owner = Rank(rank);
    }
    report_all(&mut balancer, &map, [900, 600, 100], SECOND);
    let assigned = balancer.assignments(&map, Rank(0));
    assert_eq!(assigned.len(), 6);
    let of = |rank| assigned.iter().filter(|one| one.rank == rank).count();
    // Each subtree has the load 150, so the ranks with 600 and 100 end near 800.
    assert_eq!((of(1), of(2)), (1, 5));
}

#[test]
fn a_move_that_ends_at_once_is_recorded_with_its_decision() {
    let (mut map, mut balancer, mut now) = (map(15), Balancer::default(), SECOND);
    let first = until_due(&mut balancer, &map, [1000, 0, 0], &mut now);
    assert_eq!(first.len(), MAX_PARALLEL_MOVES);
    for command in &first {
        let commit = start(&mut map, command);
        let (Command::StartMove(started_moves), Command::CommitMove(ended)) = (command, &commit) else {
            panic!("{commit:?}")
        };
        balancer.on_move_started(SubtreeId(started_moves.subtree), Rank(started_moves.to), ended.move_id);
        map.apply(&commit).unwrap();
    }
    now += SECOND / 10;
    let next = balancer.due_commands(now, 1, &map);
    assert_eq!(next.len(), MAX_PARALLEL_MOVES, "none is under way any more");
    let decisions = balancer.decisions(0);
    let Command::StartMove(one) = &first[0] else { panic!("{first:?}") };
    let planned: Vec<_> = decisions.iter().flat_map(|decision| &decision.moves).collect();
    let found = planned.iter().find(|planned| planned.subtree == one.subtree).unwrap();
    assert_eq!(found.move_id, map.subtrees[&SubtreeId(one.subtree)].last_move);
    // The balancer has no decision for a move that an administrator started.
    let Command::StartMove(other) = &next[0] else { panic!("{next:?}") };
    balancer.on_move_started(SubtreeId(other.subtree), Rank(0), 999);
    let decisions = balancer.decisions(0);
    assert!(decisions.iter().flat_map(|decision| &decision.moves).all(|planned| planned.move_id != 999));
}

#[test]
fn a_decision_gets_its_realized_gain_when_the_moves_have_ended() {
    let mut map = map(8);
    let mut balancer = Balancer::default();
    let mut now = Duration::ZERO;
    let gain = |balancer: &Balancer| balancer.decisions(0).iter().rev().find_map(|decision| decision.gain).unwrap();
    let mut commands = until_due(&mut balancer, &map, [990, 0, 0], &mut now);
    let predicted = gain(&balancer);
    assert_eq!((predicted.rank, predicted.busy_before_permille, predicted.busy_predicted_permille), (0, 990, 330));
    for second in 1..15 {
        for command in commands {
            let Command::StartMove(StartMove { subtree, to, .. }) = command else { panic!("{command:?}") };
            let CommandValue::Move(move_id) = map.apply(&command).unwrap().value else { panic!() };
            balancer.on_move_started(SubtreeId(subtree), Rank(to), move_id);
            let epoch = map.subtrees[&SubtreeId(subtree)].epoch.0;
            map.apply(&Command::CommitMove(CommitMove { subtree, from: 0, epoch, move_id })).unwrap();
        }
        now += SECOND;
        report_all(&mut balancer, &map, [if second < 13 { 400 } else { 100 }, 350, 350], now);
        commands = balancer.due_commands(now, 1, &map);
        assert!(second >= 10 || gain(&balancer).busy_realized_permille.is_none());
    }
    assert_eq!(gain(&balancer).busy_realized_permille, Some(400));
}

#[test]
fn r71_an_outdated_report_of_an_idle_rank_causes_no_short_logs() {
    let (map, mut balancer) = (map(0), Balancer::default());
    report_all(&mut balancer, &map, [1000, 0, 0], SECOND);
    assert!(balancer.wants_short_logs(Rank(0), SECOND, &map));
    balancer.report(Rank(0), mon::RankLoad { busy_permille: 1000, ..mon::RankLoad::default() }, 60 * SECOND);
    assert!(!balancer.wants_short_logs(Rank(0), 60 * SECOND, &map));
}
