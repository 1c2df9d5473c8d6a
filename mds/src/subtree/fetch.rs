//! Fetches of records that operations miss. Equal fetches are made once, and records of one shard are fetched in one
//! call.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_mds_core::api::{Fetch, Fetched};
use pando_mds_core::records::Key;
use pando_proto::{Error, ShardId};
use smallvec::SmallVec;

use super::actor::Subtree;
use super::errors::overloaded;
use super::fetches::FetchResult;
use super::job::Job;
use super::messages::Event;
use crate::backends::Page;
use crate::memory::Kind;
use crate::trace::Cause;

/// Keys in one call.
const MAX_KEYS_PER_CALL: usize = 256;
/// Expected bytes of the records in one call. An OSD refuses to answer with more than 8 MiB.
const MAX_BYTES_PER_CALL: usize = 4 << 20;
/// Position of the name in the key of a dentry or back link. Kind and inode number are before it.
const NAME_OFFSET: usize = 9;

impl Subtree {
    /// Parks a job until its records are in memory.
    pub(super) fn fetch(&mut self, mut job: Job, fetches: SmallVec<[Fetch; 2]>) {
        let pinned = self.namespace.usage().pinned_bytes;
        let is_pinned =
            job.fetch_rounds == 1 && self.memory.is_pinned(self.own.subtree, pinned) && !job.must_complete();
        if is_pinned || self.jobs.is_full(&job) {
            return self.fail(job, overloaded("too many operations wait for records"));
        }
        self.track(&mut job);
        let id = job.id;
        self.fetches.wait(id, fetches.len());
        for fetch in fetches {
            self.namespace.pin(id, &fetch);
            if !self.fetches.join(&fetch, id) {
                let token = self.namespace.begin_fetch(&fetch);
                self.fetches.begin(fetch, token, id);
            }
        }
        self.jobs.park(job, Cause::Fetch);
    }

    /// Sends the fetches of this turn.
    pub(super) fn start_fetches(&mut self) {
        let mut records: BTreeMap<ShardId, Vec<(Key, usize)>> = BTreeMap::new();
        for fetch in self.fetches.take_unsent() {
            let shard = shard_of(&fetch);
            if !self.commits.require_fence(shard) {
                // R3: the fence is raised first. The fetch is sent when the fence stands.
                self.fetches.postpone(fetch);
                continue;
            }
            match (self.namespace.expected_bytes(&fetch), fetch) {
                (0, Fetch::Record(key)) => records.entry(shard).or_default().push((key, 0)),
                (bytes, fetch) => self.fetches.add_large(fetch, bytes),
            }
        }
        // The other large fetches wait until results have arrived.
        while self.share.has_room(Kind::FetchBytes, self.fetches.bytes())
            && let Some((fetch, bytes)) = self.fetches.next_large()
        {
            match fetch {
                Fetch::Record(key) => records.entry(key.shard()).or_default().push((key, bytes)),
                page => self.start_scan(shard_of(&page), page),
            }
        }
        for (shard, keys) in records {
            let (mut call, mut call_bytes) = (Vec::new(), 0);
            for (key, bytes) in keys {
                if call.len() == MAX_KEYS_PER_CALL || call_bytes + bytes > MAX_BYTES_PER_CALL {
                    self.start_get(shard, std::mem::take(&mut call));
                    call_bytes = 0;
                }
                call.push(key);
                call_bytes += bytes;
            }
            self.start_get(shard, call);
        }
    }

    fn start_get(&mut self, shard: ShardId, keys: Vec<Key>) {
        let getting = self.backends.records.get(shard, keys.iter().map(Key::encode).collect());
        self.spawn(async move {
            let arrived = match getting.await {
                Ok(values) => keys.into_iter().zip(values).map(record_arrived).collect(),
                Err(error) => keys
                    .into_iter()
                    .map(|key| FetchResult { fetch: Fetch::Record(key), result: Err(error.clone()) })
                    .collect(),
            };
            Event::Fetched(arrived)
        });
    }

    fn start_scan(&mut self, shard: ShardId, fetch: Fetch) {
        let (start, end, limit) = match &fetch {
            Fetch::Dentries { dir, after, limit } => {
                let (start, end) = Key::dentries_after(*dir, after);
                (start, end, *limit)
            }
            Fetch::BackLinks { ino, after, limit } => {
                let (start, end) = Key::back_links_after(*ino, after);
                (start, end, *limit)
            }
            Fetch::Record(_) => return,
        };
        let scanning = self.backends.records.scan(shard, start, end, limit);
        self.spawn(async move {
            let result = scanning.await.map(|page| page_arrived(&fetch, page));
            Event::Fetched(vec![FetchResult { fetch, result }])
        });
    }

    /// Installs fetched records, and resumes the operations that have all their records.
    pub(super) fn fetched(&mut self, results: Vec<FetchResult>) {
        for FetchResult { fetch, result } in results {
            let Some(in_flight) = self.fetches.end(&fetch) else { continue };
            let error = match result {
                Ok(fetched) => self.namespace.install(in_flight.token, fetched).err(),
                Err(error) => {
                    self.namespace.abandon_fetch(in_flight.token);
                    Some(error)
                }
            };
            for waiter in in_flight.waiters {
                self.wake_waiter(waiter, error.as_ref());
            }
        }
    }

    /// Resumes a job that has all its records, or fails it if a fetch failed.
    fn wake_waiter(&mut self, waiter: u64, error: Option<&Error>) {
        if !self.fetches.has_result(waiter, error.is_some()) {
            return;
        }
        let Some(job) = self.jobs.resume(waiter) else { return };
        match error {
            Some(error) => self.fail(job, error.clone()),
            None => self.requeue(job),
        }
    }
}

fn shard_of(fetch: &Fetch) -> ShardId {
    match fetch {
        Fetch::Record(key) => key.shard(),
        Fetch::Dentries { dir, .. } => dir.shard(),
        Fetch::BackLinks { ino, .. } => ino.shard(),
    }
}

fn record_arrived((key, value): (Key, Option<Bytes>)) -> FetchResult {
    FetchResult { fetch: Fetch::Record(key.clone()), result: Ok(Fetched::Record(key, value)) }
}

fn page_arrived(fetch: &Fetch, (records, next): Page) -> Fetched {
    let end = next.is_none();
    let tail = |key: &Bytes| key.slice(NAME_OFFSET.min(key.len())..);
    match fetch {
        Fetch::Dentries { dir, after, .. } => {
            let entries = records.into_iter().map(|(key, value)| (tail(&key), value)).collect();
            Fetched::Dentries { dir: *dir, after: after.clone(), entries, end }
        }
        Fetch::BackLinks { ino, after, .. } => {
            let links = records.iter().map(|(key, _)| tail(key)).collect();
            Fetched::BackLinks { ino: *ino, after: after.clone(), links, end }
        }
        Fetch::Record(key) => Fetched::Record(key.clone(), None),
    }
}
