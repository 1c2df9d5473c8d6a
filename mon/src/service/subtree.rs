//! Conversion of requests about subtrees to commands, and waiting for the end of a move.

use std::time::Duration;

use pando_cluster_map::{ClusterMap, Command, DecideTransaction, Reparent, balancer};
use pando_proto::{Epoch, Error, Rank, Reason, SubtreeId, mon};
use tonic::metadata::MetadataMap;

use crate::mon::Mon;

/// Longest time that a call waits for the end of a move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest number of subtrees in one request.
const MAX_SUBTREES_PER_REQUEST: usize = 4096;
/// Largest number of inline limits in one request. The command must fit into one entry of the Raft log.
const MAX_LIMITS_PER_REQUEST: usize = 1000;
/// Largest number of transactions in one request.
const MAX_TRANSACTIONS_PER_REQUEST: usize = 512;

fn check_count(verb: &str, count: usize, what: &str, most: usize) -> Result<(), Error> {
    let refusal = || Error::new(Reason::InvalidRequest, format!("the request {verb} {count} {what}: at most {most}"));
    (count <= most).ok_or_else(refusal)
}

pub(super) fn split(request: mon::SplitSubtreeRequest) -> Result<Command, Error> {
    check_count("names", request.adopted.len(), "subtrees", MAX_SUBTREES_PER_REQUEST)?;
    Ok(Command::SplitSubtree(request.into()))
}

pub(super) fn raise_routes(request: mon::RaiseRoutesRequest) -> Result<Command, Error> {
    check_count("names", request.subtrees.len(), "subtrees", MAX_SUBTREES_PER_REQUEST)?;
    Ok(Command::RaiseRoutes(request))
}

pub(super) fn set_inherited_limits(request: mon::SetInheritedLimitsRequest) -> Result<Command, Error> {
    check_count("has", request.limits.len(), "limits", MAX_LIMITS_PER_REQUEST)?;
    Ok(Command::SetInheritedLimits(request))
}

pub(super) fn decide(request: mon::DecideTransactionRequest) -> Command {
    let reparent = |it: mon::ReparentSubtree| Reparent {
        child: it.child,
        route: it.route,
        from: it.from,
        parent: it.parent,
        parent_dir: it.parent_dir,
        name: it.name.to_vec(),
    };
    Command::DecideTransaction(DecideTransaction {
        id: request.id,
        participants: request.participants,
        commit: request.commit,
        reparent: request.reparent.map(reparent),
        more: request.more.into_iter().map(reparent).collect(),
    })
}

pub(super) fn finish(request: mon::FinishTransactionsRequest) -> Result<Command, Error> {
    check_count("names", request.transactions.len(), "transactions", MAX_TRANSACTIONS_PER_REQUEST)?;
    Ok(Command::FinishTransactions(request))
}

/// Refuses a move that the balancer would undo, because the subtree is pinned to another usable rank.
pub(super) fn check_move(map: &ClusterMap, request: mon::MoveSubtreeRequest) -> Result<(), Error> {
    let (id, to) = (SubtreeId(request.subtree), Rank(request.to));
    let usable = |rank: &Rank| map.ranks.get(rank).is_some_and(|info| info.up && !info.draining);
    match balancer::pinned_to(map, id).filter(usable).filter(|_| !request.to_merge) {
        Some(pin) if pin != to && map.ranks.contains_key(&to) => {
            let message =
                format!("{id} is pinned to {pin}, itself or by a subtree above it: pin it to {to}, or unpin it first");
            Err(Error::new(Reason::InvalidRequest, message))
        }
        _ => Ok(()),
    }
}

/// A move that a caller waits for.
pub(super) struct AwaitedMove {
    pub(super) subtree: SubtreeId,
    pub(super) to: Rank,
    pub(super) move_id: u64,
    /// Epoch of the map in which the move began.
    pub(super) since: Epoch,
}

impl AwaitedMove {
    /// The result of the move in a map. `None` while the move is under way.
    fn outcome(&self, map: &ClusterMap) -> Option<Result<Epoch, Error>> {
        let Some(subtree) = map.subtrees.get(&self.subtree) else {
            let message = format!("the move was given up, and {} is part of its parent by now", self.subtree);
            return Some(Err(Error::new(Reason::UnknownId, message)));
        };
        if subtree.last_move == self.move_id || subtree.owner == self.to {
            return Some(Ok(map.epoch));
        }
        if subtree.move_id == self.move_id {
            return None;
        }
        let message = format!(
            "the move was given up: {} is at {}, whose log has the cause. If a mount that writes there does not answer, \
             wait until its session has ended",
            self.subtree, subtree.owner
        );
        Some(Err(Error::new(Reason::StaleEpoch, message).with_epoch(subtree.epoch.0)))
    }

    /// Waits for the end of the move, at most for `limit`.
    pub(super) async fn end(&self, mon: &Mon, wait_limit: Duration) -> Result<Epoch, Error> {
        let mut map = mon.map.clone();
        let waited = async {
            mon.map_at(self.since).await?;
            loop {
                if let Some(outcome) = self.outcome(&map.borrow_and_update()) {
                    return outcome;
                }
                map.changed().await.map_err(|_| Error::new(Reason::Unavailable, "this mon is stopping"))?;
            }
        };
        tokio::time::timeout(wait_limit, waited).await.unwrap_or_else(|_| {
            let message = format!("{} is still on its way to {}", self.subtree, self.to);
            Err(Error::new(Reason::Timeout, message))
        })
    }
}

/// Returns how long a call may wait: 90 % of the caller's gRPC deadline, so that the caller gets an answer, but not
/// more than [`MOVE_TIMEOUT`].
pub(super) fn wait_limit(metadata: &MetadataMap) -> Duration {
    let given = pando_rpc::server::timeout_of(metadata.as_ref());
    given.map_or(MOVE_TIMEOUT, |given| given.min(MOVE_TIMEOUT) * 9 / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_before_the_deadline_of_the_caller() {
        let limit_of = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            wait_limit(&metadata)
        };
        assert_eq!(limit_of("1500m"), Duration::from_millis(1350));
        assert_eq!(limit_of("2S"), Duration::from_millis(1800));
        assert_eq!(limit_of("99999999H"), MOVE_TIMEOUT * 9 / 10);
        for nonsense in ["123456789S", "", "S", "5", "-1S", "x"] {
            assert_eq!(limit_of(nonsense), MOVE_TIMEOUT, "{nonsense}");
        }
        assert_eq!(wait_limit(&MetadataMap::new()), MOVE_TIMEOUT);
    }
}
