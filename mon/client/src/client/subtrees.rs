//! The calls by which ranks change subtrees: splits, merges, moves, routes, limits, trashes, snapshots and transactions.

use pando_cluster_map::{Decision, TransactionId};
use pando_proto::{Epoch, Error, Rank, Reason, SubtreeId, mon};

use super::{MonClient, service};

/// Outcome of a move (R12).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveOutcome {
    /// The subtree belongs to the destination, at the latest since the map of this epoch.
    Done(Epoch),
    /// The move was refused, and cannot happen any more.
    Refused(Error),
    /// No mon has answered. A linearizable read of the map, or another call, shows the outcome.
    Unknown(Error),
}

impl MonClient {
    /// Splits a directory off its subtree (R11). The rank must have drained the subtree. Idempotent for one parent,
    /// epoch and root. Returns the new subtree, and the epoch of a map that has it.
    ///
    /// Errors: `STALE_EPOCH` if the parent has another epoch or is moving; `INVALID_REQUEST` for the root of a subtree;
    /// `IN_USE` if the map is full. After other errors, the split may have happened, and the caller has to repeat the
    /// call. A refusal concerns only this call. An earlier call without an answer may still take effect: see
    /// `renew_subtree`.
    pub async fn split_subtree(&self, request: mon::SplitSubtreeRequest) -> Result<(SubtreeId, Epoch), Error> {
        let response = self.0.targets.call_with_open_refusals(self.0.limit, attempt!(split_subtree, request)).await?;
        Ok((SubtreeId(response.subtree), Epoch(response.map_epoch)))
    }

    /// Splits several directories off, as [`split_subtree`](Self::split_subtree) does with one. Returns the first new
    /// subtree; the others have the following ids.
    pub async fn deal_subtree(&self, request: mon::DealSubtreeRequest) -> Result<(SubtreeId, Epoch), Error> {
        let response = self.0.targets.call_with_open_refusals(self.0.limit, attempt!(deal_subtree, request)).await?;
        Ok((SubtreeId(response.subtree), Epoch(response.map_epoch)))
    }

    /// Merges a subtree into its parent (R11). The rank must have drained both. Idempotent. Returns the epoch of a map
    /// without the merged subtree.
    ///
    /// Errors: `STALE_EPOCH` if one of them has another epoch or is moving; `IN_USE` if the subtree has child subtrees
    /// or another owner than its parent; `INVALID_REQUEST` for the root subtree. After other errors, the merge may have
    /// happened. A refusal concerns only this call, as in `split_subtree`.
    pub async fn merge_subtree(&self, request: mon::MergeSubtreeRequest) -> Result<Epoch, Error> {
        let response = self.0.targets.call_with_open_refusals(self.0.limit, attempt!(merge_subtree, request)).await?;
        Ok(Epoch(response.map_epoch))
    }

    /// Ends an epoch of a subtree, so that its owner continues under a new one (R11). Idempotent. After success, no
    /// split, merge or move that names the old epoch can take effect any more. Returns the epoch of a map with the new
    /// subtree epoch.
    ///
    /// Errors: `UNKNOWN_ID` if the subtree was merged. After other errors, the outcome is unknown.
    pub async fn renew_subtree(&self, subtree: SubtreeId, epoch: Epoch) -> Result<Epoch, Error> {
        let request = mon::RenewSubtreeRequest { subtree: subtree.0, epoch: epoch.0 };
        Ok(Epoch(self.call(attempt!(renew_subtree, request)).await?.map_epoch))
    }

    /// Gives a subtree to the rank that it is moving to: a compare-and-set on owner, epoch and move id (R12). Repeats
    /// the call until the outcome is known or the time limit is reached.
    pub async fn commit_move(&self, subtree: SubtreeId, from: Rank, epoch: Epoch, move_id: u64) -> MoveOutcome {
        let request = mon::CommitMoveRequest { subtree: subtree.0, from: from.0, epoch: epoch.0, move_id };
        match self.call(attempt!(commit_move, request)).await {
            Ok(response) => MoveOutcome::Done(Epoch(response.map_epoch)),
            // Move ids are never reused. So a refusal is final, also for an earlier attempt that is still under way.
            Err(error) if matches!(error.reason, Reason::StaleEpoch | Reason::UnknownId) => MoveOutcome::Refused(error),
            Err(error) => MoveOutcome::Unknown(error),
        }
    }

    /// Cancels a move (R12). Idempotent. After success, the move has not happened and cannot happen any more. The owner
    /// in the map of the returned epoch continues to serve the subtree.
    ///
    /// Errors: `STALE_EPOCH` if the move was committed. After other errors, the outcome is unknown.
    pub async fn cancel_move(&self, subtree: SubtreeId, move_id: u64) -> Result<Epoch, Error> {
        let request = mon::CancelMoveRequest { subtree: subtree.0, move_id };
        Ok(Epoch(self.call(attempt!(cancel_move, request)).await?.map_epoch))
    }

    /// Raises the route versions of these subtrees and of all subtrees below them (R16). Returns an epoch. All owners
    /// of these subtrees must have the map of that epoch before the directories above change.
    pub async fn raise_routes(&self, subtrees: Vec<SubtreeId>) -> Result<Epoch, Error> {
        let request = mon::RaiseRoutesRequest { subtrees: subtrees.into_iter().map(|id| id.0).collect() };
        Ok(Epoch(self.call(attempt!(raise_routes, request)).await?.map_epoch))
    }

    /// Stores the inline limits that the roots of child subtrees inherit. Returns the epoch of a map that contains them.
    pub async fn set_inherited_limits(&self, request: mon::SetInheritedLimitsRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.call(attempt!(set_inherited_limits, request)).await?.map_epoch))
    }

    /// Stores which limits of a quota are reached. Returns the epoch of a map that contains them.
    pub async fn report_quota(&self, request: mon::ReportQuotaRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.call(attempt!(report_quota, request)).await?.map_epoch))
    }

    /// Ends the oldest entries of all trashes. Returns the epoch of a map that says so.
    pub async fn drop_trash(&self, request: mon::DropTrashRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.call(attempt!(drop_trash, request)).await?.map_epoch))
    }

    /// Stores or removes the rule by which the files of a subtree expire (R164).
    pub async fn store_expiry(&self, request: mon::StoreExpiryRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.call(attempt!(store_expiry, request)).await?.map_epoch))
    }

    /// Changes the snapshots. Returns the epoch of a map that contains the change.
    pub async fn change_snapshots(&self, request: mon::ChangeSnapshotsRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.call(attempt!(change_snapshots, request)).await?.map_epoch))
    }

    /// Decides a transaction between subtrees (R18). If the transaction was decided before, that decision stands.
    /// Returns the decision, and the epoch of a map that has it. After an error, the outcome is unknown, and the caller
    /// has to repeat the call.
    ///
    /// Errors: `OVERLOADED` if the map has too many transactions; `INVALID_REQUEST`.
    pub async fn decide_transaction(&self, request: mon::DecideTransactionRequest) -> Result<(Decision, Epoch), Error> {
        let response = self.call(attempt!(decide_transaction, request)).await?;
        let nonsense = || Error::new(Reason::Internal, "the mon sent a decision that makes no sense");
        let decision = Decision::from_proto(response.decision()).ok_or_else(nonsense)?;
        Ok((decision, Epoch(response.map_epoch)))
    }

    /// Reports that a subtree has applied the decisions of these transactions durably (R18). The map ignores reports
    /// under an old subtree epoch. Idempotent.
    pub async fn finish_transactions(
        &self,
        subtree: SubtreeId,
        epoch: Epoch,
        transactions: impl IntoIterator<Item = TransactionId>,
    ) -> Result<Epoch, Error> {
        let transactions = transactions.into_iter().map(TransactionId::to_proto).collect();
        let request = mon::FinishTransactionsRequest { subtree: subtree.0, transactions, subtree_epoch: epoch.0 };
        Ok(Epoch(self.call(attempt!(finish_transactions, request)).await?.map_epoch))
    }
}
