//! Prepare requests of a coordinator to the other subtrees (R18).

use std::rc::Rc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::cross_subtree::{CrossSubtreeOp, Directory, Holders, InsertMode};
use pando_proto::mds::{self, PrepareRequest, TransactionRecord};
use pando_proto::{Ino, SubtreeId};

use super::handles::handle_to_proto;
use super::prepare_round::{Ancestry, PrepareRound};
use crate::subtree::ActorDeps;
use crate::subtree::actor::job::Job;

/// An operation between subtrees, with the record of its transaction.
pub struct Plan<'a> {
    pub op: &'a CrossSubtreeOp,
    pub record: &'a TransactionRecord,
}

impl Plan<'_> {
    /// Returns the inode that moves to another subtree, together with its open handles.
    pub fn transferred_inode(&self) -> Option<Ino> {
        self.op.removals.iter().find(|removal| removal.moves_inode).map(|removal| Ino(removal.ino))
    }

    /// Creates the prepare requests for the other subtrees. The requests do not contain the changes of this subtree.
    /// `map` is the one by which the actor works.
    pub fn round(&self, job: Option<&Job>, holders: &Holders, deps: &ActorDeps, map: &ClusterMap) -> PrepareRound {
        let Self { op, record } = self;
        let template = TransactionRecord {
            coordinator: record.coordinator,
            participants: record.participants.clone(),
            state: record.state,
            epoch: record.epoch,
            number: record.number,
            now: record.now,
            ..TransactionRecord::default()
        };
        let template = PrepareRequest { record: Some(template), ..PrepareRequest::default() };
        // Only the other subtree knows whether an exchange brings a directory here.
        let moves_dir = |mode| !matches!(op.directory, Directory::None) || mode == InsertMode::Exchange;
        let other = op.remote_name.as_ref().filter(|there| moves_dir(there.mode));
        PrepareRound {
            mons: Rc::clone(&deps.backends.mons),
            peers: Rc::clone(&deps.backends.peers),
            maps: deps.maps.clone(),
            ancestry: other.map(|there| Ancestry::new(map, [SubtreeId(record.coordinator), there.subtree])),
            roots: op.reparenting.iter().map(|root| SubtreeId(root.child)).collect(),
            request: insertion_request(op, &template, holders).map(|request| with_route(job, op, request)),
            wanted: op.remote_links.iter().map(|wanted| (wanted.subtree, wanted.change.clone())).collect(),
            template,
        }
    }

    /// Creates the request that only asks the subtree of the other name whether it would refuse the operation.
    pub fn probe(&self, job: &Job, deps: &ActorDeps, map: &ClusterMap) -> PrepareRound {
        let mut round = self.round(Some(job), &Holders::default(), deps, map);
        round.roots.clear();
        round.wanted.clear();
        if let Some(request) = &mut round.request {
            request.probe = true;
        }
        round
    }
}

/// Adds the route that the client used for the other name, so that the participant can check it (R16). If the client
/// did not name that path, there is no route.
fn with_route(job: Option<&Job>, op: &CrossSubtreeOp, request: PrepareRequest) -> PrepareRequest {
    let chosen = op.remote_name.as_ref().is_some_and(|there| there.mode != InsertMode::Adopt);
    let (route, subtree) = job.filter(|_| chosen).map_or((0, 0), |job| (job.route_versions[1], job.second_subtree.0));
    PrepareRequest { route, route_subtree: subtree, ..request }
}

/// Creates the request to the subtree of the other name.
fn insertion_request(op: &CrossSubtreeOp, template: &PrepareRequest, holders: &Holders) -> Option<PrepareRequest> {
    let there = op.remote_name.as_ref()?;
    let handles = holders.handles.iter().map(handle_to_proto);
    let mode = match there.mode {
        InsertMode::Exchange => mds::InsertMode::Exchange,
        InsertMode::Link => mds::InsertMode::Link,
        InsertMode::Replace | InsertMode::NoReplace | InsertMode::Adopt => mds::InsertMode::Replace,
    };
    let mut record = template.record.clone().unwrap_or_default();
    record.insertion = Some(there.insertion.clone());
    record.links = there.links.to_vec();
    let from = op.removals.first();
    Some(PrepareRequest {
        subtree: there.subtree.0,
        record: Some(record),
        no_replace: there.mode == InsertMode::NoReplace,
        caller: op.caller.clone(),
        slash: there.slash,
        refused_errno: op.refusal.map_or(0, |refusal| refusal.errno.0),
        refused_after: op.refusal.map_or(0, |refusal| refusal.after as u32),
        handles: handles.collect(),
        append_end: holders.append.0,
        appends_known: holders.append.1,
        silent_sessions: holders.silent.iter().map(|client| client.0).collect(),
        mode: mode.into(),
        from_dir: from.map_or(0, |removal| removal.dir),
        from_name: from.map(|removal| removal.name.clone()).unwrap_or_default(),
        ..PrepareRequest::default()
    })
}
