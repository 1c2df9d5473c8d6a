//! Tests of single decisions, and of many rounds with a model of directories and their load.

use pando_proto::Ino;
use pando_proto::ids::ROOT_SUBTREE;
use proptest::prelude::*;

use super::*;
use crate::command::*;
use crate::invariants;

mod assign;
mod borders;
mod constraints;
mod load;
mod short_logs;

/// Model of a directory tree with load, and of ranks with a limited capacity. All decisions are carried out.
struct World {
    map: ClusterMap,
    policy: Policy,
    history: History,
    parents: BTreeMap<Ino, Ino>,
    /// Load that the clients of a directory want, in thousandths of a rank's capacity.
    demands: BTreeMap<Ino, f64>,
    /// Errors of reports in thousandths, by rank, subtree and round.
    noise: f64,
    /// The first report after a split does not contain the new subtree.
    lags: bool,
    /// The size of each subtree's cache.
    cached_inodes: u64,
    split_at: BTreeMap<SubtreeId, u64>,
    round: u64,
}

fn policy() -> Policy {
    Policy { idle_rounds: 5, ..Policy::of(&ClusterMap::default()) }
}

impl World {
    fn new(ranks: u32) -> Self {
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
        for rank in 0..ranks {
            let register = RegisterRank { rank, boot_id: vec![1], address: "mds:1".into() };
            map.apply(&Command::RegisterRank(register)).unwrap();
        }
        map.feature_level = crate::FEATURE_LEVEL;
        let (parents, demands, split_at) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (policy, history) = (policy(), History::default());
        Self { map, policy, history, parents, demands, noise: 0.0, lags: false, cached_inodes: 0, split_at, round: 0 }
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        let before = self.map.clone();
        let result = self.map.apply(&command).unwrap();
        invariants::check(&self.map).unwrap();
        invariants::tests::check_step(&before, &self.map).unwrap();
        result
    }

    /// Adds a directory with load below another one.
    fn dir(&mut self, number: u64, parent: Ino, demand: f64) -> Ino {
        let dir = Ino(1000 + number);
        self.parents.insert(dir, parent);
        self.demands.insert(dir, demand);
        dir
    }

    /// Returns the subtree that contains a directory.
    fn subtree_of(&self, dir: Ino) -> SubtreeId {
        let mut at = dir;
        loop {
            if let Some((id, _)) = self.map.subtrees.iter().find(|(_, subtree)| subtree.root == at) {
                return *id;
            }
            at = self.parents[&at];
        }
    }

    fn demand_of(&self, id: SubtreeId) -> f64 {
        self.demands.iter().filter(|(dir, _)| self.subtree_of(**dir) == id).map(|(_, demand)| demand).sum()
    }

    fn demand_on(&self, rank: u32) -> f64 {
        let own = self.map.subtrees.iter().filter(|(_, subtree)| subtree.owner == Rank(rank));
        own.map(|(id, _)| self.demand_of(*id)).sum()
    }

    /// Returns the directories with load below the root of a subtree, the busiest first.
    fn busy_dirs(&self, id: SubtreeId) -> Vec<(Ino, f64)> {
        let root = self.map.subtrees[&id].root;
        let mut dirs: Vec<_> = self.demands.clone().into_iter().collect();
        dirs.retain(|(dir, demand)| *demand > 0.0 && *dir != root && self.subtree_of(*dir) == id);
        dirs.sort_by(|a, b| b.1.total_cmp(&a.1));
        dirs
    }

    /// Gives each directory to the share with the most room, as an owner does.
    fn deal(&mut self, deal: &mon::Deal) {
        let id = SubtreeId(deal.subtree);
        let part = |share: &mon::Share| (share.rank, f64::from(share.permille) * self.demand_of(id) / 1000.0);
        let mut rooms: Vec<(u32, f64)> = deal.shares.iter().map(part).collect();
        rooms.push((deal.from, self.demand_of(id) - rooms.iter().map(|room| room.1).sum::<f64>()));
        let give = |(dir, demand): (Ino, f64)| {
            let most = rooms.iter_mut().max_by(|a, b| a.1.total_cmp(&b.1)).unwrap();
            most.1 -= demand;
            let split = mon::SplitSubtreeRequest {
                parent: id.0,
                parent_epoch: deal.epoch,
                root_ino: dir.0,
                parent_dir: self.parents[&dir].0,
                name: dir.0.to_string().into(),
                automatic: true,
                ..Default::default()
            };
            mon::DealtDirectory { split: Some(split), owner: most.0, permille: 0 }
        };
        let directories: Vec<_> = self.busy_dirs(id).into_iter().map(give).collect();
        if directories.iter().any(|one| one.owner != deal.from) {
            let first = self.map.next_subtree_id;
            self.apply(Command::DealSubtree(mon::DealSubtreeRequest { directories }));
            self.split_at.extend((first..self.map.next_subtree_id).map(|id| (SubtreeId(id), self.round)));
        }
    }

    fn jitter(&self, seed: u64) -> f64 {
        let mixed = pando_proto::random::mix(seed ^ pando_proto::random::mix(self.round)) % 2001;
        1.0 + self.noise * (mixed as f64 / 1000.0 - 1.0)
    }

    fn loads(&self) -> BTreeMap<Rank, Load> {
        let mut loads = BTreeMap::new();
        for (rank, _) in self.map.ranks.iter().filter(|(_, info)| info.up) {
            let wanted = self.demand_on(rank.0) * self.jitter(u64::from(rank.0));
            let scale = if wanted > 1000.0 { 1000.0 / wanted } else { 1.0 };
            let own = self.map.subtrees.iter().filter(|(_, subtree)| subtree.owner == *rank);
            let is_told = |id: &SubtreeId| !self.lags || self.split_at.get(id).is_none_or(|at| at + 1 < self.round);
            let subtrees = own.filter(|(id, _)| is_told(id)).map(|(id, _)| {
                let share = self.demand_of(*id) * scale * self.jitter(100 + id.0);
                mon::SubtreeLoad {
                    subtree: id.0,
                    ops_per_s: share,
                    busy_permille: (share * 0.8) as u32,
                    cached_inodes: self.cached_inodes,
                    divisible_permille: self
                        .busy_dirs(*id)
                        .first()
                        .map_or(0, |(_, most)| (1000.0 - most / self.demand_of(*id) * 1000.0) as u32),
                    ..Default::default()
                }
            });
            let load = mon::RankLoad {
                busy_permille: wanted.min(1000.0) as u32,
                ops_per_s: wanted * scale,
                subtrees: subtrees.collect(),
                ..Default::default()
            };
            loads.insert(*rank, Load::from_proto(&load));
        }
        loads
    }

    fn plan(&mut self) -> Decision {
        self.round += 1;
        let loads = self.loads();
        plan(&self.map, &loads, &self.policy, &mut self.history)
    }

    fn relocate(&mut self, subtree: SubtreeId, to: Rank) {
        let (from, epoch) = (self.map.subtrees[&subtree].owner.0, self.map.subtrees[&subtree].epoch.0);
        let started = self.apply(Command::StartMove(StartMove { subtree: subtree.0, to: to.0, to_merge: false }));
        let CommandValue::Move(move_id) = started.value else { panic!("{started:?}") };
        self.apply(Command::CommitMove(CommitMove { subtree: subtree.0, from, epoch, move_id }));
    }

    fn split(&mut self, subtree: SubtreeId, dir: Ino, automatic: bool) -> SubtreeId {
        let result = self.apply(Command::SplitSubtree(SplitSubtree {
            parent: subtree.0,
            parent_epoch: self.map.subtrees[&subtree].epoch.0,
            root: dir.0,
            parent_dir: self.parents[&dir].0,
            name: dir.0.to_string().into_bytes(),
            path_hint: vec![],
            adopted: vec![],
            automatic,
        }));
        let CommandValue::Subtree(id) = result.value else { panic!("{result:?}") };
        self.split_at.insert(id, self.round);
        id
    }

    /// Runs one round: decides, and carries out the decisions.
    fn step(&mut self) -> Decision {
        let decision = self.plan();
        let mode = self.policy.mode;
        for one in decision.moves.iter().filter(|one| one.cause.is_allowed(mode)) {
            assert_eq!(self.map.subtrees[&one.subtree].owner, one.from);
            self.relocate(one.subtree, one.to);
        }
        for deal in decision.deals.iter().filter(|_| mode == Mode::Auto) {
            self.deal(deal);
        }
        for id in decision.merges.iter().filter(|_| mode == Mode::Auto) {
            let child = self.map.subtrees[id].clone();
            let parent_epoch = self.map.subtrees[&child.parent.unwrap()].epoch.0;
            self.apply(Command::MergeSubtree(MergeSubtree {
                child: id.0,
                child_epoch: child.epoch.0,
                parent_epoch,
                settled: Vec::new(),
                kept_through: 0,
            }));
        }
        decision
    }

    fn busy(&self) -> Vec<u32> {
        self.loads().values().map(|load| load.busy).collect()
    }

    fn rest(&mut self, rounds: u32) {
        for _ in 0..rounds {
            let decision = self.step();
            assert!(decision.moves.is_empty() && decision.deals.is_empty(), "{decision:?}\n{:?}", self.busy());
        }
    }
}

/// Creates directories below the root subtree, on rank 0.
fn with_dirs(ranks: u32, demands: &[f64]) -> World {
    let mut world = World::new(ranks);
    for (number, demand) in demands.iter().enumerate() {
        world.dir(number as u64, Ino::ROOT, *demand);
    }
    world
}

/// Creates directories that are subtrees. The ranks own them in turn.
fn with_subtrees(ranks: u32, demands: &[f64], owner: impl Fn(usize) -> u32) -> World {
    let mut world = with_dirs(ranks, demands);
    for number in 0..demands.len() {
        let id = world.split(ROOT_SUBTREE, Ino(1000 + number as u64), true);
        if owner(number) != 0 {
            world.relocate(id, Rank(owner(number)));
        }
    }
    world
}

#[test]
fn invalid_load_reports_are_ignored() {
    let report = mon::RankLoad {
        busy_permille: u32::MAX,
        ops_per_s: f64::NAN,
        subtrees: vec![
            mon::SubtreeLoad {
                subtree: 1,
                ops_per_s: f64::INFINITY,
                busy_permille: u32::MAX,
                cached_inodes: u64::MAX,
                divisible_permille: u32::MAX,
                ..Default::default()
            },
            mon::SubtreeLoad { subtree: 999, busy_permille: 1000, ops_per_s: -5.0, ..Default::default() },
        ],
        ..Default::default()
    };
    let load = Load::from_proto(&report);
    assert_eq!((load.busy, load.ops), (1000, 0.0));
    let valid = SubtreeLoad { busy: 1000, divisible: 1.0, cached_inodes: u64::MAX, ..SubtreeLoad::default() };
    assert_eq!(load.subtrees[&SubtreeId(1)], valid);
    let mut world = with_dirs(2, &[1.0]);
    // The report of a rank that does not exist is ignored too.
    let loads = BTreeMap::from([(Rank(0), load.clone()), (Rank(77), load)]);
    for _ in 0..5 {
        let decision = plan(&world.map, &loads, &world.policy, &mut world.history);
        assert!(decision.moves.is_empty(), "{decision:?}");
    }
    assert_eq!(plan(&world.map, &BTreeMap::new(), &policy(), &mut History::default()).moves, []);
    assert_eq!(plan(&ClusterMap::default(), &BTreeMap::new(), &policy(), &mut History::default()).moves, []);
}
