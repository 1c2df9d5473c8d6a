//! Mons whose answers a test chooses.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Command, Decision, TransactionId};
use pando_mds::backends::{Io, Mons};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    ChangeSnapshotsRequest, CommitMoveRequest, DecideTransactionRequest, MergeSubtreeRequest, ReportQuotaRequest,
    SplitSubtreeRequest,
};
use pando_proto::{ClientId, Epoch, Error, Ino, ShardId, SubtreeId};
use tokio::sync::watch;

use super::unexpected_call;
use crate::harness::change;

/// The mons.
#[derive(Clone, Default)]
pub struct FakeMons {
    cursors: Rc<RefCell<BTreeMap<ShardId, u64>>>,
    pub evicted: Rc<RefCell<Vec<ClientId>>>,
    /// Answer to a proposal to commit a move.
    pub move_answer: Rc<RefCell<Option<Error>>>,
    move_proposals: Rc<watch::Sender<usize>>,
    /// Decision of every transaction.
    pub decided: Rc<RefCell<Option<Decision>>>,
    /// Reports of finished transactions. They get no positive answer.
    pub finish_reports: Rc<watch::Sender<Vec<FinishReport>>>,
    /// Answers proposals to split.
    pub on_split: Rc<RefCell<Option<Splitting>>>,
    /// Answers proposals to merge.
    pub on_merge: Rc<RefCell<Option<Merging>>>,
    /// Answers requests for a new epoch of a subtree.
    pub on_renew: Rc<RefCell<Option<Renewing>>>,
    /// A change of the map that the rank gets only when it asks for the newest map.
    pub late_change: Rc<RefCell<Option<MapChange>>>,
    /// The map of the running rank.
    pub map: Rc<RefCell<Option<watch::Sender<Arc<ClusterMap>>>>>,
}

type MapChange = fn(&mut ClusterMap);
type FinishReport = (SubtreeId, Epoch, Vec<TransactionId>);
type Splitting = Box<dyn FnMut(SplitSubtreeRequest) -> Result<(SubtreeId, Epoch), Error>>;
type Renewing = Box<dyn FnMut(SubtreeId, Epoch) -> Result<Epoch, Error>>;
type Merging = Box<dyn FnMut(MergeSubtreeRequest) -> Result<Epoch, Error>>;

impl FakeMons {
    /// Returns the number of proposals to commit a move.
    pub fn move_proposals(&self) -> usize {
        *self.move_proposals.borrow()
    }

    /// Waits until so many commits of moves were proposed.
    pub async fn moves_proposed(&self, count: usize) {
        self.move_proposals.subscribe().wait_for(|move_proposals| *move_proposals >= count).await.unwrap();
    }
}

impl Mons for FakeMons {
    fn allocate_inos(&self, shard: ShardId, count: u64) -> Io<(Ino, u64)> {
        let mut cursors = self.cursors.borrow_mut();
        let next = cursors.entry(shard).or_insert(2);
        let first = Ino::new(shard, *next).unwrap();
        *next += count;
        Box::pin(async move { Ok((first, count)) })
    }

    fn usage(&self) -> Io<pando_proto::mon::GetStatusResponse> {
        Box::pin(async {
            Ok(pando_proto::mon::GetStatusResponse {
                used_bytes: 1 << 30,
                writable_bytes: 1 << 40,
                ..Default::default()
            })
        })
    }

    fn await_newest_map(&self) -> Io<()> {
        if let Some(late_change) = self.late_change.take() {
            crate::harness::change(self.map.borrow().as_ref().unwrap(), late_change);
        }
        Box::pin(async { Ok(()) })
    }

    fn change_snapshots(&self, change: Change) -> Io<()> {
        let command = Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) });
        self.map.borrow().as_ref().unwrap().send_modify(|map| {
            Arc::make_mut(map).apply(&command).unwrap();
        });
        Box::pin(async { Ok(()) })
    }

    fn report_quota(&self, request: ReportQuotaRequest) -> Io<Epoch> {
        let map = self.map.borrow().clone().unwrap();
        change(&map, |map| {
            let subtree = map.subtrees.get_mut(&SubtreeId(request.subtree)).unwrap();
            assert_eq!(subtree.epoch.0, request.epoch);
            subtree.reached = request.reached.unwrap();
        });
        Box::pin(async move { Ok(map.borrow().epoch) })
    }

    fn evict(&self, clients: Vec<ClientId>) -> Io<()> {
        self.evicted.borrow_mut().extend(clients);
        Box::pin(async { Ok(()) })
    }

    fn split(&self, request: SplitSubtreeRequest) -> Io<(SubtreeId, Epoch)> {
        match self.on_split.borrow_mut().as_mut() {
            Some(on_split) => {
                let answer = on_split(request);
                Box::pin(async move { answer })
            }
            None => unexpected_call(),
        }
    }

    fn renew(&self, subtree: SubtreeId, epoch: Epoch) -> Io<Epoch> {
        let answer = match (self.on_renew.borrow_mut().as_mut(), self.map.borrow().as_ref()) {
            (Some(on_renew), _) => on_renew(subtree, epoch),
            (None, Some(map)) => {
                change(map, |map| map.subtrees.get_mut(&subtree).unwrap().epoch.0 = epoch.0 + 1);
                Ok(map.borrow().epoch)
            }
            (None, None) => return unexpected_call(),
        };
        Box::pin(async move { answer })
    }

    fn merge(&self, request: MergeSubtreeRequest) -> Io<Epoch> {
        match self.on_merge.borrow_mut().as_mut() {
            Some(on_merge) => {
                let answer = on_merge(request);
                Box::pin(async move { answer })
            }
            None => unexpected_call(),
        }
    }

    fn commit_move(&self, _: CommitMoveRequest) -> Io<Epoch> {
        self.move_proposals.send_modify(|move_proposals| *move_proposals += 1);
        match self.move_answer.borrow().clone() {
            Some(error) => Box::pin(async move { Err(error) }),
            None => unexpected_call(),
        }
    }

    fn cancel_move(&self, _: SubtreeId, _: u64) -> Io<Epoch> {
        unexpected_call()
    }

    fn raise_routes(&self, _: Vec<SubtreeId>) -> Io<Epoch> {
        unexpected_call()
    }

    fn decide(&self, _: DecideTransactionRequest) -> Io<(Decision, Epoch)> {
        match *self.decided.borrow() {
            Some(decision) => Box::pin(async move { Ok((decision, Epoch(0))) }),
            None => unexpected_call(),
        }
    }

    fn finish(&self, subtree: SubtreeId, epoch: Epoch, transactions: Vec<TransactionId>) -> Io<Epoch> {
        self.finish_reports.send_modify(|reports| reports.push((subtree, epoch, transactions)));
        unexpected_call()
    }
}
