//! Jobs that miss records, and the effects of their fetches (R8).

use std::rc::Rc;

use pando_mds_core::api::Fetch;
use pando_proto::{Error, Reason};
use smallvec::SmallVec;

use crate::memory::Kind;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::overloaded;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::messages::Event;
use crate::subtree::store::fetches::{FetchEffect, FetchEffects, FetchResult, shard_of};
use crate::trace::Cause;

impl Subtree {
    /// Parks a job until its records are in memory.
    pub(in crate::subtree) fn fetch(&mut self, mut job: Job, fetches: SmallVec<Fetch, 2>) {
        if let Some(Fetch::Fill(dir)) = fetches.iter().find(|fetch| matches!(fetch, Fetch::Fill(_))) {
            return self.wait_for_fill(job, *dir);
        }
        let pinned = self.namespace.usage().pinned_bytes;
        // I8: only the first round is refused for memory. A job that has pinned records frees them when it ends.
        let is_pinned =
            job.fetch_rounds == 1 && self.deps.memory.is_pinned(self.own.subtree, pinned) && !job.must_complete();
        if is_pinned || self.jobs.is_full(&job) {
            return self.fail(job, overloaded("too many operations wait for records"));
        }
        // The inode number is made up, or the map with its placement group has not arrived. A call would wait for ever.
        let mut shards = fetches.iter().map(shard_of).filter(|shard| shard.direct_index().is_some());
        if let Some(shard) = shards.find(|shard| !self.view.map.pgs.contains_key(&self.view.map.pg_of_shard(*shard))) {
            return self.fail(job, Error::new(Reason::Unavailable, format!("no placement group stores {shard}")));
        }
        self.track(&mut job);
        self.fetches.request(job.id, fetches, &mut self.namespace);
        self.jobs.park(job, Cause::Fetch);
    }

    /// Sends the fetches of this turn.
    pub(in crate::subtree) fn start_fetches(&mut self) {
        if !self.fetches.has_unsent() {
            return;
        }
        let require_fence = |shard| self.commits.require_fence(shard);
        let has_room = |bytes| self.share.has_room(Kind::FetchBytes, bytes);
        let effects = self.fetches.flush(&self.namespace, require_fence, has_room);
        self.apply_fetch_effects(effects);
    }

    /// Installs fetched records, and resumes the operations that have all their records.
    pub(in crate::subtree) fn fetched(&mut self, results: Vec<FetchResult>) {
        for result in results {
            let effects = self.fetches.arrived(result, &mut self.namespace);
            self.apply_fetch_effects(effects);
        }
    }

    /// Reads names from an index, as soon as the pool has the range of their directory (R127).
    fn derive_names(&mut self, names: Box<Fetch>) {
        let read = self.namespace.read_of_derived(&names);
        let is_settled = names.dir_of_names().is_none_or(|dir| self.namespace.is_settled(dir));
        let unsettled = if is_settled { None } else { self.commits.unsettled() };
        let settling = self.pool_reads.settled(unsettled.map(|(_, newest)| newest));
        let deps = Rc::clone(&self.deps);
        self.tasks.spawn(async move {
            settling.await;
            let result = deps.indexes.read_names(read).await;
            Event::Fetched(vec![FetchResult { fetch: Fetch::Derived(names), result }])
        });
    }

    fn apply_fetch_effects(&mut self, effects: FetchEffects) {
        for effect in effects {
            match effect {
                FetchEffect::Get(shard, keys) => {
                    let bodies = keys.iter().map(|key| self.namespace.shared_body(key)).collect();
                    let getting = Rc::clone(&self.deps.indexes).get(self.deps.maps.clone(), shard, keys, bodies);
                    self.tasks.spawn(async move {
                        let (keys, values) = getting.await;
                        Event::Fetched(FetchResult::of_get(keys, values))
                    });
                }
                FetchEffect::Derive(names) => self.derive_names(names),
                FetchEffect::Scan { fetch, shard, start, end, limit } => {
                    let scanning = self.deps.backends.records.scan(shard, start, end, limit);
                    self.tasks.spawn(async move { Event::Fetched(vec![FetchResult::of_scan(fetch, scanning.await)]) });
                }
                FetchEffect::Resume(job) => {
                    if let Some(job) = self.jobs.resume(job) {
                        self.requeue(job);
                    }
                }
                FetchEffect::Fail(job, error) => {
                    if let Some(job) = self.jobs.resume(job) {
                        self.fail(job, error);
                    }
                }
            }
        }
    }
}
