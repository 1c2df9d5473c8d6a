//! Free inode numbers: ranges from the mon, and smaller ranges for directories (R20).

use pando_proto::{Ino, ShardId};
use rustc_hash::FxHashMap;

/// Consecutive inode numbers for the files of one directory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InoRange {
    pub next: u64,
    pub end: u64,
}

/// Number of inode numbers that a directory takes at a time, so that its inodes are neighbours on disk.
const INOS_PER_DIR: u64 = 64;
/// Largest number of returned ranges per shard. Further ones are abandoned.
const MAX_LEFTOVERS: usize = 256;

/// Free inode numbers, by shard.
#[derive(Debug, Default)]
pub(crate) struct Inos {
    shards: FxHashMap<ShardId, Vec<InoRange>>,
}

/// Inode number that a new inode gets when its change is committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AllocatedIno {
    pub ino: Ino,
    /// The rest of the directory's range. `None`: the number comes from the shard's range.
    pub dir_range: Option<(Ino, InoRange)>,
    /// Count of numbers that the shard's range loses.
    pub shard_inos: u64,
}

impl Inos {
    pub fn add(&mut self, first: Ino, count: u64) {
        if count == 0 || !first.is_valid() {
            return;
        }
        let ranges = self.shards.entry(first.shard()).or_default();
        ranges.push(InoRange { next: first.0, end: first.0 + count });
    }

    pub fn give_back(&mut self, run: InoRange) {
        let ranges = self.shards.entry(Ino(run.next).shard()).or_default();
        if ranges.len() < MAX_LEFTOVERS {
            // Placed before the current range, which is the last one, and used after it.
            ranges.insert(0, run);
        }
    }

    /// Adds the free numbers of another subtree.
    pub fn merge(&mut self, other: Self) {
        let mut left: Vec<InoRange> = Vec::new();
        for (_, runs) in other.shards {
            left.extend(runs);
        }
        left.sort_unstable_by_key(|run| run.next);
        left.into_iter().for_each(|run| self.give_back(run));
    }

    /// Chooses the number for a new inode of `dir` in `shard`, without taking it. The `earlier` choices of the same change are
    /// not taken yet either.
    pub fn peek(&self, dir: Ino, run: InoRange, shard: ShardId, earlier: &[AllocatedIno]) -> Option<AllocatedIno> {
        let home = dir.shard() == shard;
        if home && run.next < run.end {
            let run = InoRange { next: run.next + 1, end: run.end };
            return Some(AllocatedIno { ino: Ino(run.next - 1), dir_range: Some((dir, run)), shard_inos: 0 });
        }
        let mut used: u64 = earlier.iter().filter(|it| it.ino.shard() == shard).map(|it| it.shard_inos).sum();
        let range = self.shards.get(&shard)?.iter().rev().find_map(|range| {
            let next = range.end.min(range.next + used);
            used -= next - range.next;
            (next < range.end).then_some(InoRange { next, end: range.end })
        })?;
        if !home {
            return Some(AllocatedIno { ino: Ino(range.next), dir_range: None, shard_inos: 1 });
        }
        let count = INOS_PER_DIR.min(range.end - range.next);
        let run = InoRange { next: range.next + 1, end: range.next + count };
        Some(AllocatedIno { ino: Ino(range.next), dir_range: Some((dir, run)), shard_inos: count })
    }

    /// Takes the number that `peek` returned.
    pub fn take(&mut self, taken: &AllocatedIno) {
        if taken.shard_inos == 0 {
            return;
        }
        let Some(ranges) = self.shards.get_mut(&taken.ino.shard()) else { return };
        if let Some(range) = ranges.last_mut() {
            range.next += taken.shard_inos;
            if range.next >= range.end {
                ranges.pop();
            }
        }
    }

    /// Takes up to `count` consecutive numbers of a shard.
    pub fn take_range(&mut self, shard: ShardId, count: u64) -> std::ops::Range<u64> {
        let Some(range) = self.shards.get(&shard).and_then(|ranges| ranges.last()).copied() else { return 0..0 };
        let shard_inos = count.min(range.end - range.next);
        self.take(&AllocatedIno { ino: Ino(range.next), dir_range: None, shard_inos });
        range.next..range.next + shard_inos
    }

    /// Count of free numbers of a shard, without the ranges of directories.
    pub fn left(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |ranges| ranges.iter().map(|range| range.end - range.next).sum())
    }
}
