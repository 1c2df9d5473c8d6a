//! Service for administrators and other ranks: splits, merges, imports of caches, transactions, and waits for maps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::subtree_service_server::{SubtreeService, SubtreeServiceServer};
use pando_proto::mds::{
    AwaitMapRequest, AwaitMapResponse, ImportFrame, ImportResponse, MergeRequest, MergeResponse, PrepareRequest,
    PrepareResponse, RepairRequest, RepairResponse, SplitRequest, SplitResponse, SynchronizeRequest,
    SynchronizeResponse, SynchronizedSubtree, Target, operation_result, prepare_response,
};
use pando_proto::{Epoch, Error, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use tonic::{Request, Response, Status, Streaming};

use crate::command::{SubtreeCommand, run_command};
use crate::registry::{SubtreeHandle, SubtreeRegistry};
use crate::subtree::{DirectoryLocation, MapChanged, Prepare, Repair, ResolveDirectory, Synchronize, ask};

/// Longest wait for a map that the caller has and this rank has not.
const MAP_WAIT: Duration = Duration::from_secs(5);
/// A subtree that is being opened is looked for so often, with this pause.
const OPENING_LOOKS: usize = 200;
const OPENING_PAUSE: Duration = Duration::from_millis(5);
/// Subtrees that a path may cross.
pub(crate) const MAX_CROSSINGS: usize = 64;

pub(crate) struct Subtrees(Arc<SubtreeRegistry>);

pub(crate) fn service(registry: &Arc<SubtreeRegistry>) -> SubtreeServiceServer<Subtrees> {
    SubtreeServiceServer::new(Subtrees(Arc::clone(registry)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Returns the subtree in which a target without a session begins: the subtree with this root, or else one of this rank.
pub(crate) fn subtree_of(registry: &SubtreeRegistry, target: &Target) -> SubtreeId {
    let map = registry.map.current();
    let subtree_with_root =
        |base: u64| map.subtrees.iter().find(|(_, subtree)| subtree.root.0 == base).map(|(id, _)| *id);
    // R15: each subtree finds the owner of an inode, but this rank can ask only its own.
    let any_served = || registry.all_served().into_iter().map(|(id, _)| id).min();
    match target.base {
        0 => ROOT_SUBTREE,
        base => subtree_with_root(base).or_else(any_served).unwrap_or(ROOT_SUBTREE),
    }
}

/// Returns an error that names the owner of a subtree.
pub(crate) fn not_here(registry: &SubtreeRegistry, subtree: SubtreeId, target: &Target) -> Error {
    let map = registry.map.current();
    let owner = match map.owner(subtree) {
        Some((rank, address)) => format!("{subtree} is served by {rank} at {address}"),
        None => format!("{subtree} is served by nobody at the moment"),
    };
    let path = String::from_utf8_lossy(&target.path);
    let message = format!("{owner}: ask there, with base {} and path `{}`", target.base, path.escape_debug());
    Error::new(Reason::NotOwner, message)
}

impl Subtrees {
    async fn split_off(&self, mut target: Target) -> Result<(SubtreeId, Epoch), Error> {
        let mut subtree = subtree_of(&self.0, &target);
        for _ in 0..MAX_CROSSINGS {
            let handle = self.0.served(subtree).ok_or_else(|| not_here(&self.0, subtree, &target))?;
            match ask(&handle.address, |reply| ResolveDirectory { target: target.clone(), others: None, reply })
                .await??
            {
                DirectoryLocation::Elsewhere(crossing) => {
                    subtree = SubtreeId(crossing.subtree);
                    target = Target { base: crossing.base, path: crossing.path };
                }
                DirectoryLocation::Here(_) => {
                    let command = |reply| SubtreeCommand::Split { target, automatic: false, reply };
                    return run_command(&handle.control, command).await;
                }
            }
        }
        Err(Error::posix(pando_proto::Errno::ELOOP))
    }

    async fn merge_into_parent(&self, subtree: SubtreeId) -> Result<(SubtreeId, Epoch), Error> {
        if !self.0.map.current().subtrees.contains_key(&subtree) {
            return Err(Error::new(Reason::UnknownId, format!("there is no {subtree}")));
        }
        let here = Target::default();
        let handle = self.0.served(subtree).ok_or_else(|| not_here(&self.0, subtree, &here))?;
        run_command(&handle.control, |reply| SubtreeCommand::Merge { can_wait: false, reply }).await
    }

    async fn take_import(&self, mut frames: Streaming<ImportFrame>) -> Result<u64, Error> {
        let (mut items, mut source) = (0, None);
        let taken = async {
            while let Some(frame) = frames.message().await.map_err(|status| Error::from_tonic(&status))? {
                let subtree = SubtreeId(frame.subtree);
                if let Some(root) = frame.dealt {
                    let is_meant = root.incarnation == self.0.incarnation;
                    is_meant.ok_or_else(|| {
                        Error::new(Reason::StaleEpoch, "the deal is for another process of this rank")
                    })?;
                    self.0.dealt_files.put(subtree, Epoch(frame.epoch), root, frame.open_files.unwrap_or_default());
                    items += 1;
                    continue;
                }
                source = Some((subtree, frame.move_id));
                let map = self.map_with_move(subtree, frame.move_id).await;
                items += frame.items.len() as u64;
                let last = self.0.imports.take_frame(frame, &map, self.0.rank, self.0.cache_bytes)?;
                if last {
                    return Ok(true);
                }
                // Other tasks of this thread run between two frames (R27).
                tokio::task::yield_now().await;
            }
            Ok(false)
        };
        let taken = taken.await;
        if taken.is_err()
            && let Some((subtree, move_id)) = source
        {
            self.0.imports.abandon(subtree, move_id);
        }
        taken.map(|_| items)
    }

    /// Returns a subtree of this rank, which may be about to be opened.
    async fn await_served(&self, subtree: SubtreeId) -> Result<SubtreeHandle, Error> {
        for _ in 0..OPENING_LOOKS {
            match self.0.served(subtree) {
                Some(handle) => return Ok(handle),
                None => tokio::time::sleep(OPENING_PAUSE).await,
            }
        }
        Err(Error::new(Reason::Unavailable, format!("{} does not serve {subtree}", self.0.rank)))
    }

    /// Returns a map that contains the move, if one arrives in time.
    async fn map_with_move(&self, subtree: SubtreeId, move_id: u64) -> Arc<pando_cluster_map::ClusterMap> {
        let map = self.0.map.current();
        if map.subtrees.get(&subtree).is_some_and(|found| found.move_id == move_id) {
            return map;
        }
        // The id of a move is the epoch of the map in which it began.
        self.0.map.wait_for(Epoch(move_id), MAP_WAIT).await.unwrap_or(map)
    }
}

#[tonic::async_trait]
impl SubtreeService for Subtrees {
    async fn split(&self, request: Request<SplitRequest>) -> Result<Response<SplitResponse>, Status> {
        let target = request.into_inner().target;
        let target = target.ok_or_else(|| Error::new(Reason::InvalidRequest, "the request names no directory"))?;
        let (subtree, epoch) = self.split_off(target).await?;
        Ok(Response::new(SplitResponse { subtree: subtree.0, map_epoch: epoch.0 }))
    }

    async fn merge(&self, request: Request<MergeRequest>) -> Result<Response<MergeResponse>, Status> {
        let (_, epoch) = self.merge_into_parent(SubtreeId(request.into_inner().subtree)).await?;
        Ok(Response::new(MergeResponse { map_epoch: epoch.0 }))
    }

    async fn repair(&self, request: Request<RepairRequest>) -> Result<Response<RepairResponse>, Status> {
        let RepairRequest { subtree, map_epoch, step } = request.into_inner();
        let step = Box::new(step.ok_or_else(|| Error::new(Reason::InvalidRequest, "the request has no step"))?);
        let map = self.0.map.wait_for(Epoch(map_epoch), MAP_WAIT).await?;
        let handle = self.await_served(SubtreeId(subtree)).await?;
        let _ = handle.address.send(MapChanged(map)).await;
        let response = match ask(&handle.address, |reply| Repair { step, reply }).await?.result {
            Some(operation_result::Result::Stat(stat)) => {
                RepairResponse { is_applied: stat.attr.is_some(), elsewhere: 0 }
            }
            Some(operation_result::Result::Redirect(redirect)) => {
                let elsewhere = redirect.crossings.first().map_or(redirect.subtree, |crossing| crossing.subtree);
                RepairResponse { is_applied: false, elsewhere }
            }
            Some(operation_result::Result::Error(status)) => return Err(Error::from_rpc_status(status).into()),
            _ => return Err(Error::new(Reason::Internal, "the actor sent the result of another operation").into()),
        };
        Ok(Response::new(response))
    }

    async fn import(&self, request: Request<Streaming<ImportFrame>>) -> Result<Response<ImportResponse>, Status> {
        let items = self.take_import(request.into_inner()).await?;
        Ok(Response::new(ImportResponse { items }))
    }

    async fn prepare(&self, request: Request<PrepareRequest>) -> Result<Response<PrepareResponse>, Status> {
        let request = request.into_inner();
        let subtree = SubtreeId(request.subtree);
        if request.subtree == 0 {
            return Err(Error::new(Reason::InvalidRequest, "the request names no subtree").into());
        }
        // R14: the coordinator found the subtree on this rank in that map.
        let map = self.0.map.wait_for(Epoch(request.map_epoch), MAP_WAIT).await?;
        let handle = self.0.served(subtree).ok_or_else(|| not_here(&self.0, subtree, &Target::default()))?;
        let _ = handle.address.send(MapChanged(map)).await;
        match ask(&handle.address, |reply| Prepare { request, reply }).await? {
            Ok(response) => Ok(Response::new(response)),
            Err(error) if error.is_retryable() => Err(error.into()),
            Err(error) => {
                let refused = prepare_response::Answer::Refused(error.to_rpc_status());
                Ok(Response::new(PrepareResponse { answer: Some(refused), ..Default::default() }))
            }
        }
    }

    async fn synchronize(&self, request: Request<SynchronizeRequest>) -> Result<Response<SynchronizeResponse>, Status> {
        let request = request.into_inner();
        let map = self.0.map.wait_for(Epoch(request.map_epoch), MAP_WAIT).await?;
        let step = request.step();
        let number = request.number;
        let map = &map;
        let synchronize = |part: SynchronizedSubtree| async move {
            let handle = self.await_served(SubtreeId(part.subtree)).await?;
            let _ = handle.address.send(MapChanged(Arc::clone(map))).await;
            ask(&handle.address, |reply| Synchronize { step, number, part, reply }).await?
        };
        let answers = try_join_all(request.subtrees.iter().copied().map(synchronize)).await?;
        let writers: BTreeSet<u64> = answers.into_iter().flatten().map(|client| client.0).collect();
        Ok(Response::new(SynchronizeResponse { writers: writers.into_iter().collect() }))
    }

    async fn await_map(&self, request: Request<AwaitMapRequest>) -> Result<Response<AwaitMapResponse>, Status> {
        // R16: the actors answer the clients, and each takes the newest map of the rank before it does anything (R70).
        self.0.map.wait_for(Epoch(request.into_inner().map_epoch), MAP_WAIT).await?;
        Ok(Response::new(AwaitMapResponse {}))
    }
}
