//! Results of operations as clients get them: errors, redirects, and their encoded form.

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Crossings;
use pando_proto::mds::{Attr, Crossing, OpenResponse, OperationResult, Placement, Redirect, operation_result};
use pando_proto::{Error, Ino, Rank, Reason, SubtreeId};
use prost::Message as _;

/// Converts crossings for the client.
pub(crate) fn crossings_to_proto(map: &ClusterMap, crossings: &Crossings) -> Vec<Crossing> {
    let to_proto = |crossing: &pando_mds_core::api::Crossing| {
        let subtree = map.subtrees.get(&crossing.subtree);
        let (rank, address) = map.owner(crossing.subtree).unwrap_or((subtree.map_or(Rank(0), |s| s.owner), ""));
        Crossing {
            target: crossing.target,
            subtree: crossing.subtree.0,
            subtree_epoch: subtree.map_or(0, |subtree| subtree.epoch.0),
            rank: rank.0,
            address: address.to_owned(),
            base: crossing.base.0,
            path: crossing.path.clone(),
            consumed: crossing.consumed,
            path_time: crossing.path_time,
            route: subtree.map_or(0, |subtree| subtree.route),
        }
    };
    crossings.iter().map(to_proto).collect()
}

/// Returns the error of a request to a subtree that is not open, or whose actor has ended.
pub(crate) fn not_served() -> Error {
    Error::new(Reason::Unavailable, "this rank does not serve the subtree at the moment: try again")
}

/// Returns a redirect if the map names another rank as the owner (R14: the client fetches that map first). A merged
/// subtree is served as the subtree into which it was merged (R10).
pub(crate) fn redirect(map: &ClusterMap, subtree: SubtreeId, own: Rank) -> Option<OperationResult> {
    let served_as = map.successor(subtree).unwrap_or(subtree);
    let (rank, address) = map.owner(served_as).filter(|(rank, _)| *rank != own)?;
    let subtree_epoch = map.subtrees.get(&served_as).map_or(0, |subtree| subtree.epoch.0);
    let redirect = Redirect {
        subtree: subtree.0,
        subtree_epoch,
        rank: rank.0,
        address: address.to_owned(),
        map_epoch: map.epoch.0,
        ..Default::default()
    };
    Some(OperationResult { result: Some(operation_result::Result::Redirect(redirect)) })
}

/// Returns the error of a result that is no success.
pub(crate) fn error_of(result: OperationResult) -> Error {
    match result.result {
        Some(operation_result::Result::Error(status)) => Error::from_rpc_status(status),
        _ => Error::new(Reason::NotOwner, "the subtree has another owner by now: ask again"),
    }
}

pub(crate) fn error_result(error: &Error) -> OperationResult {
    OperationResult { result: Some(operation_result::Result::Error(error.to_rpc_status())) }
}

/// Returns the error after a placement group had a higher fence: another rank has taken the subtree over.
pub(crate) fn not_owner(fence_epoch: u64) -> Error {
    Error::new(Reason::NotOwner, "another rank has taken this subtree over").with_epoch(fence_epoch)
}

pub(crate) fn encode(result: &OperationResult) -> Bytes {
    result.encode_to_vec().into()
}

/// Encodes the result that is kept for a repeated request. The body of a file that came with an open is left out,
/// because it may be large (I8); a client without the body reads it.
pub(crate) fn encode_remembered(result: &OperationResult) -> Bytes {
    match &result.result {
        Some(operation_result::Result::Open(opened)) if opened.body.is_some() => {
            let opened = OpenResponse { body: None, ..opened.clone() };
            encode(&OperationResult { result: Some(operation_result::Result::Open(opened)) })
        }
        _ => encode(result),
    }
}

/// Passes each placement in a result to `visit`, with the number of its file.
pub(crate) fn for_each_placement(result: &mut OperationResult, mut visit: impl FnMut(Ino, &mut Placement)) {
    use operation_result::Result as Reply;
    let mut pass = |attr: &Option<Attr>, placement: &mut Option<Placement>| {
        if let (Some(attr), Some(placement)) = (attr, placement) {
            visit(Ino(attr.ino), placement);
        }
    };
    match &mut result.result {
        Some(Reply::Stat(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::SetAttr(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::Open(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::Close(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::ReadFile(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::Read(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::Write(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::GrantSize(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::ReportSize(reply)) => pass(&reply.attr, &mut reply.placement),
        Some(Reply::Readdir(reply)) => {
            for entry in &mut reply.entries {
                pass(&entry.attr, &mut entry.placement);
            }
        }
        _ => {}
    }
}

/// Returns true if a result is an error.
pub(crate) fn is_error(result: &OperationResult) -> bool {
    matches!(result.result, Some(operation_result::Result::Error(_)) | None)
}
