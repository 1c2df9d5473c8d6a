//! The pipeline with a store that applies, acknowledges, repeats and loses commits.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::mds::{CompletedRecord, ShardListRecord};
use proptest::prelude::*;

use super::*;
use crate::store::pipeline::redo::{self, Redo};

const SHARDS: u16 = 4;

/// Shard that applies R2: it ignores batches at or below its position.
#[derive(Clone, Default)]
struct Store {
    records: BTreeMap<(ShardId, Bytes), Bytes>,
    positions: BTreeMap<ShardId, u64>,
}

impl Store {
    fn apply(&mut self, commit: &Commit) {
        let position = self.positions.entry(commit.shard).or_default();
        if commit.batch.0 <= *position {
            return;
        }
        *position = commit.batch.0;
        self.write(commit.shard, &commit.puts, &commit.deletes);
    }

    fn write(&mut self, shard: ShardId, puts: &[Record], deletes: &[Bytes]) {
        for put in puts {
            self.records.insert((shard, put.key.clone()), put.value.clone());
        }
        for key in deletes {
            self.records.remove(&(shard, key.clone()));
        }
    }

    fn listed(&self) -> BTreeSet<ShardId> {
        let key = (ShardId(0), Key::ShardList(ShardId(0), SUBTREE).encode());
        let list = self.records.get(&key).map(|value| redo::decode_record::<ShardListRecord>(value).unwrap());
        let listed = list.unwrap_or_default().shards.into_iter().map(|shard| ShardId(shard as u16));
        listed.chain([ShardId(0)]).collect()
    }

    /// Does the work of a new owner (R3, R5), only with the shard list and the stored records.
    fn take_over(&mut self) {
        let listed = self.listed();
        for (shard, _) in self.records.keys() {
            assert!(listed.contains(shard), "R3: {shard} holds records and is not listed");
        }
        let mut redos = Vec::new();
        for ((shard, key), value) in &self.records {
            if let Some(Key::Redo(_, _, epoch, batch)) = Key::decode(*shard, key) {
                let parts = redo::decode(value).unwrap();
                redos.push(Redo { shard: *shard, position: (epoch, batch), parts });
            }
        }
        let positions =
            listed.iter().map(|shard| (*shard, (EPOCH, self.positions.get(shard).copied().unwrap_or(0)))).collect();
        for (shard, repair) in redo::plan(&positions, redos) {
            assert!(listed.contains(&shard), "R3: a redo part for a shard that is not listed");
            self.write(shard, &repair.puts, &repair.deletes);
        }
    }

    fn get(&self, shard: ShardId, key: &Key) -> Option<u64> {
        let value = self.records.get(&(shard, key.encode()))?;
        Some(u64::from_be_bytes(value[..].try_into().unwrap()))
    }

    fn completed(&self) -> BTreeSet<u64> {
        let mut found = BTreeSet::new();
        for ((shard, key), value) in &self.records {
            if let Some(Key::Completed(..)) = Key::decode(*shard, key) {
                let record: CompletedRecord = redo::decode_record(value).unwrap();
                found.extend(record.completed.iter().map(|completed| completed.request));
            }
        }
        found
    }
}

fn shared_key(shard: ShardId, slot: u64) -> Key {
    Key::Body(Ino::new(shard, 1 + slot).unwrap())
}

struct Op {
    shards: Vec<ShardId>,
    slot: u64,
    /// Operations whose state this one has read.
    saw: Vec<u64>,
    batch: BatchId,
}

/// The pipeline with its store, and all commits that were ever sent.
struct World {
    pipeline: Pipeline,
    store: Store,
    ops: Vec<Op>,
    /// Commits without an answer, and whether the store has applied them.
    in_flight: Vec<(Commit, bool)>,
    history: Vec<Commit>,
    last_writer: BTreeMap<(ShardId, u64), u64>,
    settled: BTreeSet<BatchId>,
    forgotten: BTreeSet<u64>,
    fences: Vec<ShardId>,
    /// The last operation of each log.
    log_ends: BTreeMap<u8, u64>,
}

impl World {
    fn new(limits: Limits) -> Self {
        Self {
            pipeline: Pipeline::new(SUBTREE, EPOCH, ShardId(0), [], 1, limits),
            store: Store::default(),
            ops: Vec::new(),
            in_flight: Vec::new(),
            history: Vec::new(),
            last_writer: BTreeMap::new(),
            settled: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            fences: Vec::new(),
            log_ends: BTreeMap::new(),
        }
    }

    fn operate(&mut self, shards: BTreeSet<u16>, slot: u64, looks: &[prop::sample::Index], log: Option<u8>) {
        let id = self.ops.len() as u64;
        let shards: Vec<_> = shards.into_iter().map(ShardId).collect();
        let mut saw: Vec<u64> = Vec::new();
        if !self.ops.is_empty() {
            saw.extend(looks.iter().map(|look| look.index(self.ops.len()) as u64));
        }
        saw.extend(shards.iter().filter_map(|shard| self.last_writer.get(&(*shard, slot)).copied()));
        // The namespace reports all batches that were not reported as settled.
        let reads: Vec<_> =
            saw.iter().map(|op| self.ops[*op as usize].batch).filter(|batch| !self.settled.contains(batch)).collect();
        let value = Some(Bytes::copy_from_slice(&id.to_be_bytes()));
        let mut writes = Vec::new();
        for shard in &shards {
            writes.push(Write { key: own_key(*shard, id), value: value.clone() });
            writes.push(Write { key: shared_key(*shard, slot), value: value.clone() });
            self.last_writer.insert((*shard, slot), id);
        }
        let completed = Completed { client_id: 1, request: id, result: Bytes::from_static(b"done") };
        let batch = if let Some(log) = log {
            // R38: an entry of a log needs the entry before it, and has no `q/` record.
            let previous = self.log_ends.insert(log, id);
            saw.extend(previous);
            self.forgotten.insert(id);
            self.pipeline.admit_after(previous.map(|op| self.ops[op as usize].batch), &writes, &reads)
        } else {
            self.pipeline.admit(&writes, &reads, Some(completed))
        };
        self.ops.push(Op { shards, slot, saw, batch });
    }

    /// Sends the commits that are ready, except those for the shards in `held`.
    fn send(&mut self, held: &BTreeSet<u16>) {
        self.fences.extend(self.pipeline.take_missing_fences());
        let shards: Vec<_> = self.pipeline.ready_shards().filter(|shard| !held.contains(&shard.0)).collect();
        for shard in shards {
            let Some(commit) = self.pipeline.next_commit(shard) else { continue };
            assert!(
                self.in_flight.iter().all(|(other, _)| other.shard != commit.shard),
                "one commit in flight for each shard"
            );
            self.history.push(commit.clone());
            self.in_flight.push((commit, false));
        }
    }

    fn apply(&mut self, index: usize) {
        if let Some((commit, applied)) = self.in_flight.get_mut(index) {
            let position = self.store.positions.get(&commit.shard).copied().unwrap_or(0);
            assert!(*applied || position < commit.batch.0, "R2: numbers rise in each shard");
            self.store.apply(commit);
            *applied = true;
        }
    }

    fn acknowledge(&mut self, index: usize) {
        self.apply(index);
        if index < self.in_flight.len() {
            let (commit, _) = self.in_flight.remove(index);
            let progress = self.pipeline.committed(commit.shard, commit.batch);
            self.settled.extend(progress.settled);
        }
    }

    fn overtake(&mut self, slow: u16) {
        loop {
            self.raise_fence(0);
            self.send(&BTreeSet::from([slow]));
            let Some(index) = self.in_flight.iter().position(|(commit, _)| commit.shard.0 != slow) else { return };
            self.acknowledge(index);
        }
    }

    fn forget(&mut self, op: u64) {
        let batch = self.ops[op as usize].batch;
        if self.pipeline.is_durable(batch) && self.forgotten.insert(op) {
            self.pipeline.forget(CompletedRef { subtree: SUBTREE, epoch: EPOCH, batch });
        }
    }

    fn raise_fence(&mut self, pick: usize) {
        if !self.fences.is_empty() {
            let shard = self.fences.swap_remove(pick % self.fences.len());
            self.pipeline.fence_raised(shard);
        }
    }

    /// Answers all commits until nothing is left.
    fn drain(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "the pipeline is stuck");
            while !self.fences.is_empty() {
                self.raise_fence(0);
            }
            self.send(&BTreeSet::new());
            if self.in_flight.is_empty() && self.fences.is_empty() {
                break;
            }
            if !self.in_flight.is_empty() {
                self.acknowledge(0);
            }
        }
        assert!(self.pipeline.is_idle());
        assert_eq!(self.pipeline.pending_bytes(), 0);
    }

    /// Simulates a crash with a delayed duplicate, and checks what a new owner finds.
    fn check_crash(&self, duplicates: &[prop::sample::Index]) {
        let mut store = self.store.clone();
        for duplicate in duplicates.iter().filter(|_| !self.history.is_empty()) {
            let commit = duplicate.get(&self.history);
            if !self.in_flight.iter().any(|(other, applied)| other == commit && !applied) {
                store.apply(commit);
            }
        }
        store.take_over();
        let completed = store.completed();
        let mut effective = BTreeSet::new();
        for (id, op) in self.ops.iter().enumerate() {
            let id = id as u64;
            let there = op.shards.iter().filter(|shard| store.get(**shard, &own_key(**shard, id)).is_some()).count();
            assert!(there == 0 || there == op.shards.len(), "R5: operation {id} happened in part");
            if there > 0 {
                effective.insert(id);
                assert!(op.saw.iter().all(|seen| effective.contains(seen)), "R6: {id} without what it saw");
            }
            let durable = self.pipeline.is_durable(op.batch);
            assert!(!durable || there > 0, "I2: operation {id} was called durable and is lost");
            let remembered = completed.contains(&id);
            assert!(!remembered || there > 0, "R9: {id} is remembered and did not happen");
            assert!(there == 0 || remembered || self.forgotten.contains(&id), "R9: {id} happened, nobody remembers");
        }
        for (shard, slot) in self.last_writer.keys() {
            let wrote = |op: &u64| {
                let op = &self.ops[*op as usize];
                op.slot == *slot && op.shards.contains(shard)
            };
            let last = effective.iter().copied().filter(wrote).max();
            assert_eq!(store.get(*shard, &shared_key(*shard, *slot)), last, "the last effective write stands");
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Operate(BTreeSet<u16>, u64, Vec<prop::sample::Index>, Option<u8>),
    Send {
        held: BTreeSet<u16>,
    },
    /// Sends and answers all commits, except those for one slow shard.
    Overtake {
        slow: u16,
    },
    Apply(usize),
    Acknowledge(usize),
    Fence(usize),
    Forget(prop::sample::Index),
    Crash(Vec<prop::sample::Index>),
}

fn step() -> impl Strategy<Value = Step> {
    let shards = prop_oneof![
        4 => (0..SHARDS).prop_map(|shard| BTreeSet::from([shard])),
        2 => prop::collection::btree_set(0..SHARDS, 1..=3),
    ];
    let index = any::<prop::sample::Index>();
    prop_oneof![
        8 => (shards, 0..3_u64, prop::collection::vec(index, 0..3), prop::option::of(0..2_u8))
            .prop_map(|(shards, slot, looks, log)| Step::Operate(shards, slot, looks, log)),
        5 => prop::collection::btree_set(0..SHARDS, 0..3).prop_map(|held| Step::Send { held }),
        4 => (0..SHARDS).prop_map(|slow| Step::Overtake { slow }),
        2 => (0..4_usize).prop_map(Step::Apply),
        5 => (0..4_usize).prop_map(Step::Acknowledge),
        2 => (0..4_usize).prop_map(Step::Fence),
        1 => any::<prop::sample::Index>().prop_map(Step::Forget),
        2 => prop::collection::vec(any::<prop::sample::Index>(), 0..4).prop_map(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, max_shrink_iters: 4000, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn a_crash_at_any_moment_leaves_what_was_durable_and_nothing_by_halves(
        steps in prop::collection::vec(step(), 1..120),
        operations in 1..6_usize,
    ) {
        let mut world = World::new(Limits { bytes: 1 << 20, operations });
        for step in steps {
            match step {
                Step::Operate(shards, slot, looks, log) => world.operate(shards, slot, &looks, log),
                Step::Send { held } => world.send(&held),
                Step::Overtake { slow } => world.overtake(slow),
                Step::Apply(index) => world.apply(index),
                Step::Acknowledge(index) => world.acknowledge(index),
                Step::Fence(pick) => world.raise_fence(pick),
                Step::Forget(pick) if !world.ops.is_empty() => world.forget(pick.index(world.ops.len()) as u64),
                Step::Forget(_) => {}
                Step::Crash(duplicates) => world.check_crash(&duplicates),
            }
        }
        world.check_crash(&[]);
        world.drain();
        world.check_crash(&[]);
        let all = world.ops.len() as u64;
        for op in 0..all {
            world.forget(op);
        }
        // The next batch of each shard contains the deletes of q/ and r/.
        for shard in 0..SHARDS {
            world.operate(BTreeSet::from([shard]), 0, &[], None);
        }
        world.drain();
        prop_assert!(world.store.completed().iter().all(|op| *op >= all), "R9: forgotten requests are trimmed");
        let left = world.store.records.keys().filter(|(shard, key)| {
            matches!(Key::decode(*shard, key), Some(Key::Redo(..)))
        }).count();
        prop_assert_eq!(left, 0, "R5: redo records go once all parts are durable");
    }
}
