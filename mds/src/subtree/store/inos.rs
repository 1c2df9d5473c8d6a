//! Allocation of inode numbers by the mons (R20).

use std::collections::BTreeSet;

use pando_proto::{Error, Ino, ShardId};

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;

/// Inode numbers in one request. A process that ends abandons the rest of them; there are 2^48 numbers in each shard.
const INOS_PER_REQUEST: u64 = 16 * 1024;
/// When fewer numbers are left, the next range is requested in advance.
const LOW_WATER: u64 = INOS_PER_REQUEST / 4;

/// Requests to the mons for inode numbers (R20).
#[derive(Default)]
pub(in crate::subtree) struct InoRequests {
    /// Shards for which a range of numbers was requested.
    pub in_flight: BTreeSet<ShardId>,
    /// Shards in which inodes are created.
    pub used: BTreeSet<ShardId>,
}

impl Subtree {
    /// Parks a job until the mons have allocated inode numbers in a shard.
    pub(in crate::subtree) fn need_inos(&mut self, job: Job, shard: ShardId) {
        self.ino_requests.used.insert(shard);
        // The numbers of a slice are consecutive. Other jobs may take some of the new ones first.
        let extra = if let Work::Fill(filling) = &job.work { filling.new_inos() } else { 0 };
        self.ask_for_inos(shard, extra);
        self.wait_for(WaitFor::InodeNumbers(shard), job);
    }

    /// Requests the next range of a shard in advance, if few numbers are left.
    pub(in crate::subtree) fn refill_inos(&mut self, shard: ShardId) {
        if self.ino_requests.used.contains(&shard) && self.namespace.inos_left(shard) < LOW_WATER {
            self.ask_for_inos(shard, 0);
        }
    }

    /// Requests the usual count of numbers, and `extra` further ones.
    pub(in crate::subtree) fn ask_for_inos(&mut self, shard: ShardId, extra: u64) {
        if !self.ino_requests.in_flight.insert(shard) {
            return;
        }
        let allocating = self.deps.backends.mons.allocate_inos(shard, INOS_PER_REQUEST + extra);
        self.tasks.spawn(async move { Event::Inos(shard, allocating.await) });
    }

    pub(in crate::subtree) fn inos_arrived(&mut self, shard: ShardId, range: Result<(Ino, u64), Error>) {
        self.ino_requests.in_flight.remove(&shard);
        let added = range.map(|(first, count)| self.namespace.add_inos(first, count));
        self.resume_jobs(WaitFor::InodeNumbers(shard), added);
    }
}
