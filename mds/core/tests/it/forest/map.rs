//! The cluster map of the forest. It changes only by the commands of the mons.

use std::sync::Arc;

use pando_cluster_map::*;
use pando_mds_core::snapshots::Coverage;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{ReaddirRequest, SetAttrRequest, Target, TransactionRecord};
use pando_proto::{Ino, ShardId, SubtreeId};

use super::{CLIENTS, Forest};
use crate::model::Id;

pub fn new_cluster() -> Arc<ClusterMap> {
    let pool = Some(PoolSpec::new(1, 1));
    let mons = vec![SetMon { id: 1, address: "mon:1".into() }];
    let creation = CreateCluster { cluster_id: vec![1; 16], expected_osds: 1, metadata: pool, data: pool, mons };
    let mut map = ClusterMap::default();
    map.apply(&Command::CreateCluster(creation)).unwrap();
    map.apply(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL })).unwrap();
    map.apply(&Command::RegisterRank(RegisterRank { rank: 0, boot_id: vec![1], address: "mds:1".into() })).unwrap();
    for client in CLIENTS {
        let nonce = vec![client as u8];
        let session = RegisterClient { nonce, is_client: true, feature_level: FEATURE_LEVEL, ..Default::default() };
        map.apply(&Command::RegisterClient(session)).unwrap();
    }
    Arc::new(map)
}

impl Forest {
    /// Changes the map at the mons. The subtrees keep their older maps.
    pub fn propose(&mut self, command: &Command) -> Result<CommandValue, CommandError> {
        Arc::make_mut(&mut self.cluster).apply(command).map(|result| result.value)
    }

    /// Changes the map, and gives it to all subtrees.
    pub fn command(&mut self, command: &Command) -> CommandValue {
        let value = self.propose(command).unwrap_or_else(|error| panic!("{command:?}: {error}"));
        self.deliver_map();
        value
    }

    pub fn deliver_map(&mut self) {
        for (subtree, served) in &mut self.served {
            served.map = Arc::clone(&self.cluster);
            served.ns.set_coverage(Coverage::of(&self.cluster, *subtree));
            served.ns.set_old_trees(&self.cluster);
            served.ns.set_last_loss(self.cluster.last_loss());
            served.ns.ledger_mut().set_wanted_indexes(self.cluster.wanted_indexes());
            served.ns.ledger_mut().set_since(self.cluster.subtrees[subtree].counted_since);
        }
    }

    pub(super) fn add_inos(&mut self, subtree: SubtreeId, shard: ShardId) {
        self.serial += 1;
        let nonce = self.serial.to_be_bytes().into();
        let request = AllocateInos { shard: shard.0.into(), rank: 0, incarnation: 1, count: 100, nonce };
        let Ok(CommandValue::Inos(first, count)) = self.propose(&Command::AllocateInos(request)) else { panic!() };
        self.at(subtree).ns.add_inos(first, count);
    }

    /// Begins the next period of the tokens. Those from before the last period expire (R55).
    pub fn begin_token_period(&mut self) {
        let after = self.cluster.token_expiry.current.epoch.0;
        self.command(&Command::BeginTokenPeriod(BeginTokenPeriod { after }));
    }

    pub(super) fn split_in_map(
        &mut self,
        parent: SubtreeId,
        (dir, root): (Ino, Ino),
        id: Id,
        adopted: &[SubtreeId],
    ) -> SubtreeId {
        let above = self.model.node(self.model.node(id).parent);
        let (name, _) = above.names.iter().find(|(_, named)| **named == id).unwrap();
        let split = SplitSubtree {
            parent: parent.0,
            parent_epoch: self.cluster.subtrees[&parent].epoch.0,
            root: root.0,
            parent_dir: dir.0,
            name: name.clone().into_bytes(),
            adopted: adopted.iter().map(|child| child.0).collect(),
            ..SplitSubtree::default()
        };
        let Ok(CommandValue::Subtree(child)) = self.propose(&Command::SplitSubtree(split)) else { panic!() };
        child
    }

    /// Freezes both subtrees as their shells do, and proposes the merge. Returns false if it is refused.
    pub(super) fn merge_in_map(&mut self, child: SubtreeId, parent: SubtreeId) -> bool {
        let id = self.map[&child].id;
        // R104: an empty root may lose its cover once it has its version.
        if self.cluster.cover_lost_by_merge(child) > 0 && self.model.node(id).names.is_empty() {
            let target = Some(Target { base: self.map[&child].root.0, ..Target::default() });
            let listing = ReaddirRequest { target: target.clone(), ..Default::default() };
            self.follow(1, 0, Op::Readdir(listing), child, Vec::new()).unwrap();
            let touch = SetAttrRequest { target, atime_now: true, ..Default::default() };
            self.follow(1, 0, Op::SetAttr(touch), child, Vec::new()).unwrap();
            let node = self.model.edit(id);
            if node.atime != self.now {
                node.atime = self.now;
                node.ctime = self.now;
            }
        }
        // R96: the records of a child that has begun to count later would be valid in the parent.
        if self.cluster.subtrees[&child].counted_since != self.cluster.subtrees[&parent].counted_since {
            self.count_fully(child);
        }
        self.drain(child);
        self.drain(parent);
        let merge = MergeSubtree {
            child: child.0,
            child_epoch: self.cluster.subtrees[&child].epoch.0,
            parent_epoch: self.cluster.subtrees[&parent].epoch.0,
            settled: Vec::new(),
            kept_through: self.at(child).ns.stamp_of_empty_root().unwrap_or(0),
        };
        self.propose(&Command::MergeSubtree(merge)).is_ok()
    }

    /// Gives the roots that a transaction renames their new places.
    pub(super) fn reparent_in_map(&mut self, record: &TransactionRecord, subtrees: &[SubtreeId]) {
        let mut reparents = record.more_reparenting.iter().map(|moved| Reparent {
            child: moved.child,
            route: self.cluster.subtrees[&SubtreeId(moved.child)].route,
            from: moved.from,
            parent: moved.parent,
            parent_dir: moved.parent_dir,
            name: moved.name.to_vec(),
        });
        let Some(first) = reparents.next() else { return };
        let participant = |id: &SubtreeId| Participant { subtree: id.0, epoch: self.cluster.subtrees[id].epoch.0 };
        let decision = DecideTransaction {
            id: Some(TransactionName { coordinator: record.coordinator, epoch: 1, number: self.cluster.epoch.0 }),
            participants: subtrees.iter().map(participant).collect(),
            commit: true,
            reparent: Some(first),
            more: reparents.collect(),
        };
        let decided = self.propose(&Command::DecideTransaction(decision));
        assert_eq!(decided, Ok(CommandValue::Decided(Decision::Committed)));
    }
}
