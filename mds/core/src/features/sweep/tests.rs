//! Tests of the decisions of the sweep. The reference model runs them with real histories.

mod holdings;
mod schedules;
mod snapshots;
mod trash;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::snapshots::Snapshots;
use pando_cluster_map::{ClusterMap, Subtree};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{DataHome, FileKind, Origin, Readers, VersionRecord};
use pando_proto::mon::Snapshot;
use pando_proto::osd::Record;
use pando_proto::{Epoch, Error, Ino, Reason, ShardId, SubtreeId};

use super::*;
use crate::features::excerpt::Excerpt;
use crate::store::inode::{Inode, encode};
use crate::store::records::{Pin, VersionKind};

const SHARD: ShardId = ShardId(0);
const OTHER_SHARD: ShardId = ShardId(7);
/// Two children of the root subtree.
const LEFT: SubtreeId = SubtreeId(10);
const RIGHT: SubtreeId = SubtreeId(11);
const SECOND: i64 = 1_000_000_000;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn at(second: u64) -> Moment {
    Moment { wall: second as i64 * SECOND, boottime: seconds(second) }
}

fn failure() -> Error {
    Error::new(Reason::Unavailable, "away")
}

/// Returns a map with three subtrees, in which the last cut has the number 9.
fn cluster() -> ClusterMap {
    let mut map = ClusterMap { epoch: Epoch(100), ..ClusterMap::default() };
    map.subtrees.insert(ROOT_SUBTREE, Subtree { root: Ino::ROOT, ..Subtree::default() });
    for id in [LEFT, RIGHT] {
        map.subtrees.insert(id, Subtree { root: Ino(id.0), parent: Some(ROOT_SUBTREE), ..Subtree::default() });
    }
    snapshots_in(&mut map).last_number = 9;
    map
}

fn snapshots_in(map: &mut ClusterMap) -> &mut Snapshots {
    Arc::make_mut(map.snapshots.get_or_insert_default())
}

fn add_snapshot(map: &mut ClusterMap, number: u32, subtree: SubtreeId) -> &mut Snapshot {
    let snapshot = Snapshot { number, subtree: subtree.0, name: format!("s{number}"), ..Snapshot::default() };
    snapshots_in(map).by_number.entry(number).or_insert_with(|| snapshot)
}

fn inline_file(size: u64) -> Inode {
    Inode { kind: FileKind::File.into(), home: DataHome::Inline.into(), size, nlink: 1, ..Inode::default() }
}

/// Returns a file in objects of 100 bytes.
fn large_file(size: u64, generation: u64) -> Inode {
    Inode { home: DataHome::Objects.into(), pool: 2, object_size: 100, max_size: size, generation, ..inline_file(size) }
}

fn with_origin(snapshot: u32, ino: u64) -> Inode {
    Inode { origin: Some(Box::new(Origin { snapshot, ino, vintage: 1, ..Origin::default() })), ..inline_file(5) }
}

/// Returns a version that the snapshots of these subtrees above the stamp may read.
fn version(inode: Inode, stamp: u32, tops: &[SubtreeId]) -> VersionRecord {
    let readers = Readers { tops: tops.iter().map(|top| top.0).collect() };
    VersionRecord { inode: Some(Inode { stamp, ..inode }), readers: Some(readers), ..VersionRecord::default() }
}

fn until(ino: u64, number: u32) -> Key {
    Key::Version(Ino(ino), VersionKind::Until(number))
}

fn pin(snapshot: u32, first: u64, count: u64) -> Key {
    Key::Pin(Pin { snapshot, first: Ino(first), count, version: 1 })
}

fn deleting(shard: ShardId, keys: &[Key]) -> Step {
    Step::Commit(Batch { shard, puts: Vec::new(), deletes: keys.iter().map(Key::encode).collect() })
}

/// The records of one shard, and a sweep of the snapshots over them.
#[derive(Default)]
struct Rig {
    records: BTreeMap<Bytes, Bytes>,
    progress: Progress,
    /// The stages and the steps of the last pass.
    stages: Vec<Stage>,
    steps: Vec<Step>,
}

impl Rig {
    fn put(&mut self, key: &Key, record: &impl prost::Message) {
        self.records.insert(key.encode(), encode(record));
    }

    fn has(&self, key: &Key) -> bool {
        self.records.contains_key(&key.encode())
    }

    fn scan(&self, start: Bytes, end: Bytes, limit: usize) -> (Page, Option<Bytes>) {
        let mut records = self.records.range(start..end).map(|(key, value)| (key.clone(), value.clone()));
        (records.by_ref().take(limit).collect(), records.next().map(|(key, _)| key))
    }

    fn run(&mut self, steps: Vec<Step>) {
        for step in &steps {
            if let Step::Commit(Batch { shard: SHARD, puts, deletes }) = step {
                self.records.extend(puts.iter().map(|Record { key, value }| (key.clone(), value.clone())));
                self.records.retain(|key, _| !deletes.contains(key));
            }
        }
        self.steps.extend(steps);
    }

    fn pass(&mut self, map: &ClusterMap) {
        self.pass_without(map, |_| false).unwrap();
    }

    /// Makes a pass in which some stages fail. The rank has a newer map by one epoch after each stage.
    fn pass_without(&mut self, map: &ClusterMap, fails: impl Fn(&Stage) -> bool) -> Result<(), Error> {
        self.stages.clear();
        self.steps.clear();
        let mut pass = self.progress.begin_pass(Arc::new(map.clone()));
        while let Some(stage) = pass.stage() {
            self.stages.push(stage.clone());
            let result = if fails(&stage) { Err(failure()) } else { self.run_stage(map, &mut pass, stage) };
            pass.end_stage(result, Epoch(map.epoch.0 + self.stages.len() as u64));
        }
        self.progress.end_pass(pass)
    }

    fn run_stage(&mut self, map: &ClusterMap, pass: &mut SnapshotPass, stage: Stage) -> Result<(), Error> {
        match stage {
            Stage::Settle | Stage::AwaitNewestMap => {}
            Stage::WalkShared => unreachable!("the map has no feature level"),
            Stage::Sweep(start, end) => {
                let mut work = pass.examine(SHARD, self.scan(start, end, usize::MAX).0);
                for probe in &mut work.probes {
                    // A store may return fewer records than it was asked for.
                    while let Some(Scan { start, end, .. }) = probe.next_scan() {
                        let (page, next) = self.scan(start, end, 1);
                        probe.take(map, page, next)?;
                    }
                }
                self.run(pass.conclude(work));
            }
            Stage::NameKeepers(keepers) => {
                let mut excerpt = Excerpt::default();
                while pass.name_keepers(&mut excerpt, &keepers)?.is_none() {
                    while let Some((keys, _)) = excerpt.take_missing()? {
                        for key in keys {
                            excerpt.add_value(key.clone(), self.records.get(&key.encode()).cloned());
                        }
                    }
                }
            }
            Stage::StoreHoldings(batch) => {
                self.run(vec![Step::Commit(batch)]);
                self.steps.pop();
            }
        }
        Ok(())
    }
}

fn sweeping((start, end): (Bytes, Bytes)) -> Stage {
    Stage::Sweep(start, end)
}

fn expire_tokens_below(map: &mut ClusterMap, epoch: u64) {
    map.token_expiry.previous.epoch = Epoch(epoch);
}
