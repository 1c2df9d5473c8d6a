//! Fetches of records that operations miss (R8).
//!
//! 1. A job names the records that it misses. The records are pinned, and equal fetches are made once.
//! 2. The fetches leave at the end of the turn, so that the records of one shard share a call. A fetch waits for the
//!    fence of its shard (R3). A large fetch also waits for memory (I8).
//! 3. Each result is installed in the namespace. A job runs again after its last result, or fails at its first error.
//!
//! [`Fetches`] takes requests and results, and returns the effects that the actor has to carry out.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use pando_mds_core::Namespace;
use pando_mds_core::api::{Fetch, FetchToken, Fetched};
use pando_mds_core::records::Key;
use pando_proto::{Error, ShardId};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::backends::Page;

/// Keys in one call.
const MAX_KEYS_PER_CALL: usize = 256;
/// Expected bytes of the records in one call. An OSD refuses to answer with more than 8 MiB.
const MAX_BYTES_PER_CALL: usize = 4 << 20;
/// Position of the name in the key of a dentry or back link. Kind and inode number are before it.
const NAME_OFFSET: usize = 9;

/// The result of a fetch.
pub(crate) struct FetchResult {
    pub fetch: Fetch,
    pub result: Result<Fetched, Error>,
}

impl FetchResult {
    /// Converts the answer to a [`FetchEffect::Get`]. An error is the result for each key.
    pub(in crate::subtree) fn of_get(keys: Vec<Key>, answer: Result<Vec<Option<Bytes>>, Error>) -> Vec<Self> {
        match answer {
            Ok(values) => keys.into_iter().zip(values).map(record_arrived).collect(),
            Err(error) => {
                keys.into_iter().map(|key| Self { fetch: Fetch::Record(key), result: Err(error.clone()) }).collect()
            }
        }
    }

    /// Converts the answer to a [`FetchEffect::Scan`].
    pub(in crate::subtree) fn of_scan(fetch: Fetch, answer: Result<Page, Error>) -> Self {
        let result = answer.map(|page| page_arrived(&fetch, page));
        Self { fetch, result }
    }
}

/// Work of the actor that follows from a step of the fetches.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::subtree) enum FetchEffect {
    /// Read these records in one call, and pass each result to [`Fetches::arrived`].
    Get(ShardId, Vec<Key>),
    /// Read up to `limit` records from `start` to before `end`, and pass the result to [`Fetches::arrived`].
    Scan { fetch: Fetch, shard: ShardId, start: Bytes, end: Bytes, limit: u32 },
    /// Read these names from an index, and pass the result for [`Fetch::Derived`] to [`Fetches::arrived`].
    Derive(Box<Fetch>),
    /// Run the parked job with this number again.
    Resume(u64),
    /// Fail the parked job with this number.
    Fail(u64, Error),
}

/// The effects of one step, in the order in which they have to be carried out.
pub(in crate::subtree) type FetchEffects = SmallVec<FetchEffect, 1>;

/// A fetch that has no result yet.
struct InFlightFetch {
    /// The moment at which the fetch began. The namespace keeps records that have changed since.
    token: FetchToken,
    /// Numbers of the jobs that wait for the result.
    waiters: SmallVec<u64, 2>,
    /// Expected bytes of the result if the fetch is large and was sent, else 0.
    bytes: usize,
}

/// All fetches of a subtree that have no result yet.
#[derive(Default)]
pub(in crate::subtree) struct Fetches {
    /// All fetches, sent or not. The map is only used for lookups, so its order has no effect.
    in_flight: FxHashMap<Fetch, InFlightFetch>,
    /// Number of results that each waiting job still needs.
    missing: BTreeMap<u64, usize>,
    /// Fetches that were not sent yet.
    unsent: Vec<Fetch>,
    /// Large fetches that were not sent yet, with the expected bytes of their results.
    large: VecDeque<(Fetch, usize)>,
    /// Expected bytes of the results of all large fetches that were sent.
    bytes: usize,
}

impl Fetches {
    /// Queues the fetches of the job with this number, and pins their records for the job.
    pub fn request(&mut self, job: u64, fetches: SmallVec<Fetch, 2>, namespace: &mut Namespace) {
        self.missing.insert(job, fetches.len());
        for fetch in fetches {
            namespace.pin(job, &fetch);
            if let Some(in_flight) = self.in_flight.get_mut(&fetch) {
                in_flight.waiters.push(job);
                continue;
            }
            let token = namespace.begin_fetch(&fetch);
            self.in_flight.insert(fetch.clone(), InFlightFetch { token, waiters: SmallVec::from([job]), bytes: 0 });
            self.unsent.push(fetch);
        }
    }

    /// True if a fetch of a record `u/` has no result yet.
    pub fn has_usage_records(&self) -> bool {
        // All keys are checked, so their order does not matter.
        #[allow(clippy::disallowed_methods)]
        self.in_flight
            .keys()
            .any(|fetch| matches!(fetch, Fetch::Record(Key::Usage(_) | Key::ChildUsage(..) | Key::Index(..))))
    }

    /// True if [`Self::flush`] may have something to send.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || !self.large.is_empty()
    }

    /// Ends a turn: returns the calls that may leave now.
    ///
    /// `require_fence` says whether a shard may be read. `has_room` says whether a further large fetch may leave while
    /// so many bytes are expected.
    #[must_use]
    pub fn flush(
        &mut self,
        namespace: &Namespace,
        mut require_fence: impl FnMut(ShardId) -> bool,
        has_room: impl Fn(usize) -> bool,
    ) -> FetchEffects {
        let mut effects = FetchEffects::new();
        // The keys that leave in this turn, each with the expected bytes of its record.
        let mut records: BTreeMap<ShardId, Vec<(Key, usize)>> = BTreeMap::new();

        // Small records leave at once. Bodies and pages queue behind the large fetches of earlier turns.
        for fetch in std::mem::take(&mut self.unsent) {
            let shard = shard_of(&fetch);
            if !require_fence(shard) {
                // R3: the fence is raised first. The fetch is sent when the fence stands.
                self.unsent.push(fetch);
                continue;
            }
            match (namespace.expected_bytes(&fetch), fetch) {
                (0, Fetch::Record(key)) => records.entry(shard).or_default().push((key, 0)),
                (_, Fetch::Derived(names)) => effects.push(FetchEffect::Derive(names)),
                (bytes, fetch) => self.large.push_back((fetch, bytes)),
            }
        }

        // Large fetches leave while there is room. The others wait until results have arrived.
        while has_room(self.bytes)
            && let Some((fetch, bytes)) = self.next_large()
        {
            let shard = shard_of(&fetch);
            let ((start, end), limit) = match fetch {
                Fetch::Record(key) => {
                    records.entry(shard).or_default().push((key, bytes));
                    continue;
                }
                Fetch::Fill(_) | Fetch::Derived(_) => unreachable!("R106: neither is a page in the pool"),
                Fetch::Dentries { dir, ref after, limit } => (Key::dentries_after(dir, after), limit),
                Fetch::BackLinks { ino, ref after, limit } => (Key::back_links_after(ino, after), limit),
            };
            effects.push(FetchEffect::Scan { fetch, shard, start, end, limit });
        }

        for (shard, keys) in records {
            add_gets(&mut effects, shard, keys);
        }
        effects
    }

    /// Takes the next large fetch, and counts its bytes as expected.
    fn next_large(&mut self) -> Option<(Fetch, usize)> {
        let (fetch, bytes) = self.large.pop_front()?;
        if let Some(in_flight) = self.in_flight.get_mut(&fetch) {
            in_flight.bytes = bytes;
            self.bytes += bytes;
        }
        Some((fetch, bytes))
    }

    /// Installs a result in the namespace, and returns the effects for the jobs that need not wait any more.
    #[must_use]
    pub fn arrived(&mut self, FetchResult { fetch, result }: FetchResult, namespace: &mut Namespace) -> FetchEffects {
        let mut effects = FetchEffects::new();
        let Some(ended) = self.in_flight.remove(&fetch) else { return effects };
        self.bytes -= ended.bytes;
        // A record that does not decode fails its jobs in the same way as a call that has failed.
        let outcome = match result {
            Ok(fetched) => namespace.install(ended.token, fetched),
            Err(error) => {
                namespace.abandon_fetch(ended.token);
                Err(error)
            }
        };
        for job in ended.waiters {
            // A job that has failed at another fetch is still among the waiters, but misses nothing.
            let Some(missing) = self.missing.get_mut(&job) else { continue };
            *missing -= 1;
            match &outcome {
                Ok(()) if *missing > 0 => continue,
                Ok(()) => effects.push(FetchEffect::Resume(job)),
                Err(error) => effects.push(FetchEffect::Fail(job, error.clone())),
            }
            self.missing.remove(&job);
        }
        effects
    }

    /// Expected bytes of the results of all large fetches that were sent.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Divides the keys of a shard into calls. Each key comes with the expected bytes of its record.
fn add_gets(effects: &mut FetchEffects, shard: ShardId, keys: Vec<(Key, usize)>) {
    let mut call = Vec::new();
    let mut call_bytes = 0;
    for (key, bytes) in keys {
        if call.len() == MAX_KEYS_PER_CALL || call_bytes + bytes > MAX_BYTES_PER_CALL {
            effects.push(FetchEffect::Get(shard, std::mem::take(&mut call)));
            call_bytes = 0;
        }
        call.push(key);
        call_bytes += bytes;
    }
    effects.push(FetchEffect::Get(shard, call));
}

pub(in crate::subtree) fn shard_of(fetch: &Fetch) -> ShardId {
    match fetch {
        Fetch::Record(key) => key.shard(),
        Fetch::Dentries { dir, .. } | Fetch::Fill(dir) => dir.shard(),
        Fetch::BackLinks { ino, .. } => ino.shard(),
        Fetch::Derived(names) => shard_of(names),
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
        Fetch::Fill(_) | Fetch::Derived(_) => unreachable!("R106: neither is a page in the pool"),
    }
}

#[cfg(test)]
mod tests;
