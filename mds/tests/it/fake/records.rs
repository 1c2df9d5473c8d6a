//! The metadata pool in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_mds::backends::{Io, Page, Records};
use pando_mds_core::records::Key;
use pando_proto::mds::InodeRecord;
use pando_proto::osd::{CommitOutcome, CommitRequest, CommitResponse, Fullness, RaiseFenceResponse};
use pando_proto::{Epoch, Error, Ino, Reason, ShardId, SubtreeId};
use prost::Message as _;
use tokio::sync::watch;

/// Commits that wait until the test opens the gate.
#[derive(Clone, Debug, Default)]
pub enum Gate {
    #[default]
    Open,
    /// All commits wait.
    Closed,
    /// Commits to these shards wait.
    Shards(BTreeSet<ShardId>),
}

impl Gate {
    fn lets_pass(&self, shard: ShardId) -> bool {
        match self {
            Self::Open => true,
            Self::Closed => false,
            Self::Shards(shards) => !shards.contains(&shard),
        }
    }
}

#[derive(Default)]
struct Store {
    records: BTreeMap<(ShardId, Bytes), Bytes>,
    /// (fence, applied epoch, applied batch) of each subtree in each shard.
    fences: BTreeMap<(ShardId, u64), (u64, u64, u64)>,
    refuse: Option<Error>,
    /// The next commit panics.
    panics: bool,
    /// The reported fullness. An exhausted pool refuses commits that only put records, as an OSD does.
    fullness: Fullness,
    /// (epoch, batch) of the refused commits.
    refused: BTreeSet<(u64, u64)>,
}

/// Bytes of the values in one answer, as in a real OSD.
const MAX_ANSWER_BYTES: usize = 8 << 20;

/// The metadata pool.
#[derive(Clone)]
pub struct FakeRecords {
    store: Rc<RefCell<Store>>,
    gate: Rc<watch::Sender<Gate>>,
    /// Commits that wait at the gate.
    waiting: Rc<watch::Sender<usize>>,
    commits: Rc<watch::Sender<usize>>,
    gets: Rc<watch::Sender<usize>>,
    read_delay: Duration,
    reads_wait: Rc<watch::Sender<bool>>,
    reads_to_fail: Rc<Cell<usize>>,
    /// Bytes of the values that are being read now, and the largest such number until now.
    read_bytes: Rc<Cell<(usize, usize)>>,
}

impl Default for FakeRecords {
    fn default() -> Self {
        Self {
            store: Rc::default(),
            gate: Rc::new(watch::channel(Gate::Open).0),
            waiting: Rc::new(watch::channel(0).0),
            commits: Rc::new(watch::channel(0).0),
            gets: Rc::new(watch::channel(0).0),
            read_delay: Duration::ZERO,
            reads_wait: Rc::new(watch::channel(false).0),
            reads_to_fail: Rc::default(),
            read_bytes: Rc::default(),
        }
    }
}

impl FakeRecords {
    pub fn set_gate(&self, gate: Gate) {
        self.gate.send_replace(gate);
    }

    pub fn with_read_delay(mut self, delay: Duration) -> Self {
        self.read_delay = delay;
        self
    }

    /// Lets reads wait, or ends the wait.
    pub fn hold_reads(&self, held: bool) {
        self.reads_wait.send_replace(held);
    }

    /// Lets the next reads fail.
    pub fn fail_reads(&self, count: usize) {
        self.reads_to_fail.set(count);
    }

    /// Returns the largest number of bytes that were read at the same time since the last call.
    pub fn take_most_read_bytes(&self) -> usize {
        let (now, most) = self.read_bytes.get();
        self.read_bytes.set((now, now));
        most
    }

    async fn may_read(&self) -> Result<(), Error> {
        tokio::time::sleep(self.read_delay).await;
        self.reads_wait.subscribe().wait_for(|held| !held).await.expect("never closed");
        let failing = self.reads_to_fail.get();
        self.reads_to_fail.set(failing.saturating_sub(1));
        let error = (failing > 0).then(|| Error::new(Reason::Timeout, "the placement group did not answer"));
        error.map_or(Ok(()), Err)
    }

    /// Refuses the next commit with this error.
    pub fn refuse_next(&self, error: Error) {
        self.store.borrow_mut().refuse = Some(error);
    }

    /// Lets the next commit panic.
    pub fn panic_at_next_commit(&self) {
        self.store.borrow_mut().panics = true;
    }

    /// Returns the number of refused batches.
    pub fn refusals(&self) -> usize {
        self.store.borrow().refused.len()
    }

    pub fn set_full(&self, full: bool) {
        self.set_fullness(if full { Fullness::Exhausted } else { Fullness::NotFull });
    }

    pub fn set_fullness(&self, fullness: Fullness) {
        self.store.borrow_mut().fullness = fullness;
    }

    /// Waits until so many commits are at the gate.
    pub async fn wait_for_commits(&self, count: usize) {
        let mut waiting = self.waiting.subscribe();
        waiting.wait_for(|waiting| *waiting >= count).await.unwrap();
    }

    /// Returns the number of commits that wait at the gate.
    pub fn waiting(&self) -> usize {
        *self.waiting.borrow()
    }

    pub fn commits(&self) -> usize {
        *self.commits.borrow()
    }

    pub fn gets(&self) -> usize {
        *self.gets.borrow()
    }

    pub fn raise(&self, shard: ShardId, subtree: SubtreeId, epoch: u64) {
        let mut store = self.store.borrow_mut();
        let fence = store.fences.entry((shard, subtree.0)).or_default();
        fence.0 = fence.0.max(epoch);
    }

    /// Returns the fence of a subtree in a shard.
    pub fn fence(&self, shard: ShardId, subtree: SubtreeId) -> u64 {
        self.store.borrow().fences.get(&(shard, subtree.0)).map_or(0, |fence| fence.0)
    }

    /// Changes an inode record in the pool.
    pub fn change_inode(&self, ino: Ino, change: impl FnOnce(&mut InodeRecord)) {
        let key = Key::Inode(ino).encode();
        let mut store = self.store.borrow_mut();
        let value = store.records.get_mut(&(ino.shard(), key)).expect("an inode");
        let mut record = InodeRecord::decode(&value[1..]).unwrap();
        change(&mut record);
        *value = [&value[..1], &record.encode_to_vec()].concat().into();
    }

    /// Stores a record, as an earlier owner may have left it.
    pub fn put(&self, key: &Key, value: Bytes) {
        self.store.borrow_mut().records.insert((key.shard(), key.encode()), value);
    }

    pub fn value(&self, key: &Key) -> Option<Bytes> {
        self.store.borrow().records.get(&(key.shard(), key.encode())).cloned()
    }

    pub fn keys(&self, of: impl Fn(&Key) -> bool) -> Vec<Key> {
        let store = self.store.borrow();
        let keys = store.records.keys().filter_map(|(shard, key)| Key::decode(*shard, key));
        keys.filter(|key| of(key)).collect()
    }

    fn apply(&self, request: &CommitRequest) -> Result<CommitResponse, Error> {
        let mut store = self.store.borrow_mut();
        let number = (request.epoch, request.batch);
        assert!(!store.refused.contains(&number), "R4: a refused number is not used again");
        let fullness = store.fullness.into();
        let full = store.fullness == Fullness::Exhausted && !request.puts.is_empty() && !request.uses_reserve;
        let full = full.then(|| Error::new(Reason::NoSpace, "full"));
        if let Some(error) = store.refuse.take().or(full) {
            store.refused.insert(number);
            return Err(error);
        }
        let shard = ShardId(request.shard as u16);
        let fence = store.fences.entry((shard, request.subtree)).or_default();
        let fence_epoch = fence.0;
        let answer = |outcome: CommitOutcome| Ok(CommitResponse { outcome: outcome.into(), fence_epoch, fullness });
        if request.epoch < fence.0 {
            return answer(CommitOutcome::Fenced);
        }
        assert_eq!(request.epoch, fence.0, "R3: the fence of the epoch is raised before the first commit");
        if (request.epoch, request.batch) <= (fence.1, fence.2) {
            return answer(CommitOutcome::Done);
        }
        (fence.1, fence.2) = (request.epoch, request.batch);
        for put in &request.puts {
            store.records.insert((shard, put.key.clone()), put.value.clone());
        }
        for key in &request.deletes {
            store.records.remove(&(shard, key.clone()));
        }
        answer(CommitOutcome::Done)
    }
}

impl Records for FakeRecords {
    fn commit(&self, request: CommitRequest) -> Io<CommitResponse> {
        let this = self.clone();
        assert!(!std::mem::take(&mut this.store.borrow_mut().panics), "meant to be");
        Box::pin(async move {
            let shard = ShardId(request.shard as u16);
            let mut gate = this.gate.subscribe();
            this.waiting.send_modify(|waiting| *waiting += 1);
            let passed = gate.wait_for(|gate| gate.lets_pass(shard)).await.is_ok();
            this.waiting.send_modify(|waiting| *waiting -= 1);
            assert!(passed);
            this.commits.send_modify(|commits| *commits += 1);
            this.apply(&request)
        })
    }

    fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Io<RaiseFenceResponse> {
        self.raise(shard, subtree, epoch.0);
        let fence = self.store.borrow().fences[&(shard, subtree.0)];
        let fullness = self.store.borrow().fullness.into();
        let response =
            RaiseFenceResponse { fence_epoch: fence.0, applied_epoch: fence.1, applied_batch: fence.2, fullness };
        Box::pin(async move { Ok(response) })
    }

    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>> {
        let this = self.clone();
        Box::pin(async move {
            this.gets.send_modify(|gets| *gets += 1);
            let values = |keys: &[Bytes]| -> Vec<Option<Bytes>> {
                let store = this.store.borrow();
                keys.iter().map(|key| store.records.get(&(shard, key.clone())).cloned()).collect()
            };
            let bytes = values(&keys).iter().flatten().map(Bytes::len).sum::<usize>();
            if bytes > MAX_ANSWER_BYTES {
                return Err(Error::new(Reason::TooLarge, "the values do not fit into one answer"));
            }
            let (now, most) = this.read_bytes.get();
            this.read_bytes.set((now + bytes, most.max(now + bytes)));
            let may_read = this.may_read().await;
            let (now, most) = this.read_bytes.get();
            this.read_bytes.set((now - bytes, most));
            may_read.map(|()| values(&keys))
        })
    }

    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page> {
        let this = self.clone();
        Box::pin(async move {
            this.may_read().await?;
            let store = this.store.borrow();
            let inside = |key: &Bytes| end.is_empty() || *key < end;
            let from = store.records.range((shard, start)..);
            let mut found = from
                .take_while(|((of, key), _)| *of == shard && inside(key))
                .map(|((_, key), value)| (key.clone(), value.clone()));
            let limit = if limit == 0 { 1000 } else { limit as usize };
            let page: Vec<_> = found.by_ref().take(limit).collect();
            let next = found.next().map(|(key, _)| key);
            Ok((page, next))
        })
    }
}
