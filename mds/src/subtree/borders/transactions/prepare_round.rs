//! Calls of a transaction to the other subtrees and to the map: prepare requests, proposals and decisions (R18).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Decision, TransactionId};
use pando_mds_core::cross_subtree::all_reparenting;
use pando_mon_client::MapWatch;
use pando_proto::mds::{
    Crossing, ExchangedInode, LinkChange, PrepareRequest, PrepareResponse, TransactionRecord, prepare_response,
};
use pando_proto::mon::{DecideTransactionRequest, ReparentSubtree, TransactionParticipant};
use pando_proto::{Epoch, Error, Reason, SubtreeId};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::backends::{Mons, Peers};
use crate::subtree::borders::raise_routes::raise;

/// Time for all participants to prepare, including repeated calls.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for one call.
const PREPARE_CALL_TIMEOUT: Duration = Duration::from_secs(2);
const PREPARE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// A prepared participant that gets no decision for so long proposes to abort.
const DECISION_TIMEOUT: Duration = Duration::from_secs(6);

/// The outcome of the prepare requests of a transaction.
pub(crate) enum RoundOutcome {
    /// All participants are prepared.
    Prepared(Prepared),
    /// The operation would change nothing.
    Unchanged(MaybePrepared),
    /// A participant refuses the operation.
    Refused(Error, MaybePrepared),
    /// A participant has met a lock or is about to be frozen, or a name or inode has got another owner.
    Busy(MaybePrepared),
    /// The path of the new name continues in another subtree.
    Elsewhere(Box<Crossing>, MaybePrepared),
    /// A participant did not answer in time.
    TimedOut(Error, MaybePrepared),
}

/// Participants that are prepared, or may be.
pub(crate) type MaybePrepared = SmallVec<SubtreeId, 2>;

/// The answers of all participants.
#[derive(Default)]
pub(crate) struct Prepared {
    /// Subtree epochs under which the participants are prepared.
    pub epochs: SmallVec<(SubtreeId, Epoch), 2>,
    /// Raised route versions of the subtrees whose roots get other names.
    pub routes: SmallVec<(SubtreeId, u64), 2>,
    /// The inode that another subtree gives in exchange.
    pub exchanged: Option<ExchangedInode>,
    /// Participants that did not answer one of the calls. They may be prepared, whatever they have answered to other
    /// calls.
    pub unanswered: MaybePrepared,
}

/// The subtrees above the two names of a rename, with their route versions, as one map has them. They decide whether a
/// directory would get below itself (R17).
#[derive(PartialEq)]
pub struct Ancestry {
    subtrees: [SubtreeId; 2],
    routes: Vec<(SubtreeId, Option<u64>)>,
}

impl Ancestry {
    pub fn new(map: &ClusterMap, subtrees: [SubtreeId; 2]) -> Self {
        let above = subtrees.into_iter().flat_map(|subtree| map.with_ancestors(subtree));
        Self { subtrees, routes: above.map(|id| (id, map.subtrees.get(&id).map(|subtree| subtree.route))).collect() }
    }
}

/// The prepare requests of one transaction.
pub struct PrepareRound {
    pub mons: Rc<dyn Mons>,
    pub peers: Rc<dyn Peers>,
    pub maps: MapWatch,
    /// Subtrees whose roots get other names, so that the routes to them change (R16).
    pub roots: SmallVec<SubtreeId, 2>,
    /// Request to the subtree of the other name, if there is one.
    pub request: Option<PrepareRequest>,
    /// Changes of inodes that belong to other subtrees.
    pub wanted: Vec<(SubtreeId, LinkChange)>,
    /// A prepare request without changes.
    pub template: PrepareRequest,
    /// The subtrees above both names in the map of the coordinator, if the operation may move a directory.
    pub ancestry: Option<Ancestry>,
}

/// The reason why a participant is not prepared.
enum PrepareFailure {
    Refused(Error),
    Busy,
    Unchanged,
    Elsewhere(Box<Crossing>),
    TimedOut(Error),
}

impl PrepareRound {
    /// Asks all participants to prepare.
    pub async fn run(mut self) -> RoundOutcome {
        let deadline = Instant::now() + PREPARE_TIMEOUT;
        let mut prepared = Prepared::default();
        let mut answer = self.prepare_all(deadline, &mut prepared).await;
        let is_refused_here = self.request.as_ref().is_some_and(|request| request.refused_errno != 0);
        if matches!(answer, Err(PrepareFailure::Refused(_))) || (answer.is_ok() && is_refused_here) {
            answer = self.confirm_ancestry().await.and(answer);
        }
        let failure = match answer {
            Ok(()) => return RoundOutcome::Prepared(prepared),
            Err(failure) => failure,
        };
        let mut maybe_prepared: MaybePrepared = prepared.epochs.iter().map(|(subtree, _)| *subtree).collect();
        maybe_prepared.extend(prepared.unanswered);
        match failure {
            PrepareFailure::Refused(error) => RoundOutcome::Refused(error, maybe_prepared),
            PrepareFailure::Busy => RoundOutcome::Busy(maybe_prepared),
            PrepareFailure::Unchanged => RoundOutcome::Unchanged(maybe_prepared),
            PrepareFailure::Elsewhere(crossing) => RoundOutcome::Elsewhere(crossing, maybe_prepared),
            PrepareFailure::TimedOut(error) => {
                maybe_prepared.extend(self.request.map(|request| SubtreeId(request.subtree)));
                maybe_prepared.extend(self.wanted.iter().map(|(subtree, _)| *subtree));
                RoundOutcome::TimedOut(error, maybe_prepared)
            }
        }
    }

    /// Checks that a refusal does not stem from an old map. The mons check only the operations that are to be committed.
    async fn confirm_ancestry(&self) -> Result<(), PrepareFailure> {
        let Some(ancestry) = &self.ancestry else { return Ok(()) };
        self.mons.await_newest_map().await.map_err(PrepareFailure::Refused)?;
        if Ancestry::new(&self.maps.current(), ancestry.subtrees) == *ancestry {
            Ok(())
        } else {
            Err(PrepareFailure::Busy)
        }
    }

    /// Sends the request for the other name first, because its answer may name further participants.
    async fn prepare_all(&mut self, deadline: Instant, prepared: &mut Prepared) -> Result<(), PrepareFailure> {
        // No client gets the routes to these subtrees meanwhile, because the names of their roots are locked.
        self.raise(&self.roots, prepared).await?;
        if let Some(request) = &mut self.request {
            let subtree = SubtreeId(request.subtree);
            let response = prepare_one(&self.peers, &self.maps, request, deadline, &mut prepared.unanswered).await?;
            prepared.epochs.push((subtree, response.epoch));
            self.wanted.extend(response.wanted);
            prepared.exchanged = response.exchanged;
            if let Some(root) = prepared.exchanged.as_ref().map(|exchanged| exchanged.root).filter(|root| *root != 0) {
                self.raise(&[SubtreeId(root)], prepared).await?;
            }
        }
        let mut owners: BTreeMap<SubtreeId, Vec<LinkChange>> = BTreeMap::new();
        for (subtree, change) in &self.wanted {
            owners.entry(*subtree).or_default().push(change.clone());
        }
        for (owner, links) in owners {
            let mut request = PrepareRequest { subtree: owner.0, ..self.template.clone() };
            let record = request.record.get_or_insert_default();
            record.links = links;
            for participant in
                self.wanted.iter().map(|(subtree, _)| subtree.0).chain(prepared.epochs.iter().map(|it| it.0.0))
            {
                if !record.participants.contains(&participant) {
                    record.participants.push(participant);
                }
            }
            let response =
                prepare_one(&self.peers, &self.maps, &mut request, deadline, &mut prepared.unanswered).await?;
            prepared.epochs.push((owner, response.epoch));
        }
        Ok(())
    }

    /// Raises the routes to subtrees whose roots get other names (R16).
    async fn raise(&self, roots: &[SubtreeId], prepared: &mut Prepared) -> Result<(), PrepareFailure> {
        if roots.is_empty() {
            return Ok(());
        }
        let raising =
            raise(Rc::clone(&self.mons), Rc::clone(&self.peers), self.maps.clone(), roots.iter().copied().collect());
        raising.await.map_err(PrepareFailure::Refused)?;
        let map = self.maps.current();
        let route = |root: &SubtreeId| map.subtrees.get(root).map_or(0, |subtree| subtree.route);
        prepared.routes.extend(roots.iter().map(|root| (*root, route(root))));
        Ok(())
    }
}

/// The answer of a prepared participant.
struct PreparedParticipant {
    epoch: Epoch,
    wanted: Vec<(SubtreeId, LinkChange)>,
    exchanged: Option<ExchangedInode>,
}

/// Repeats a prepare request until the participant has answered, or the deadline is over.
async fn prepare_one(
    peers: &Rc<dyn Peers>,
    maps: &MapWatch,
    request: &mut PrepareRequest,
    deadline: Instant,
    unanswered: &mut MaybePrepared,
) -> Result<PreparedParticipant, PrepareFailure> {
    let subtree = SubtreeId(request.subtree);
    loop {
        let map = maps.current();
        if !map.subtrees.contains_key(&subtree) {
            // The subtree was merged since the name was found, or is newer than this map. The operation is tried again,
            // and finds the owner of the name.
            return Err(PrepareFailure::Busy);
        }
        request.map_epoch = map.epoch.0;
        let error = match call_prepare(peers, maps, subtree, request).await {
            Ok(response) => match response.answer {
                Some(prepare_response::Answer::PreparedEpoch(epoch)) => {
                    let wanted = response.wanted.into_iter();
                    let wanted = wanted.filter_map(|it| Some((SubtreeId(it.subtree), it.change?))).collect();
                    return Ok(PreparedParticipant { epoch: Epoch(epoch), wanted, exchanged: response.exchanged });
                }
                Some(prepare_response::Answer::Refused(status)) => {
                    return Err(PrepareFailure::Refused(Error::from_rpc_status(status)));
                }
                Some(prepare_response::Answer::Busy(_)) => return Err(PrepareFailure::Busy),
                Some(prepare_response::Answer::Elsewhere(_)) => {
                    let crossing = response.crossing.map(Box::new);
                    return Err(crossing.map_or(PrepareFailure::Busy, PrepareFailure::Elsewhere));
                }
                Some(prepare_response::Answer::Unchanged(_)) => return Err(PrepareFailure::Unchanged),
                None => Error::new(Reason::Unavailable, "the other rank gave an unknown answer"),
            },
            Err(error) if !error.is_retryable() => return Err(PrepareFailure::Refused(error)),
            Err(error) => {
                if !unanswered.contains(&subtree) {
                    unanswered.push(subtree);
                }
                error
            }
        };
        if Instant::now() >= deadline {
            let message = format!("{subtree} cannot prepare the operation: {}", error.message);
            return Err(PrepareFailure::TimedOut(
                Error::new(Reason::Unavailable, message).retry_after(PREPARE_RETRY_DELAY),
            ));
        }
        tokio::time::sleep(PREPARE_RETRY_DELAY).await;
    }
}

/// Sends a prepare request once to the owner of a subtree.
async fn call_prepare(
    peers: &Rc<dyn Peers>,
    maps: &MapWatch,
    subtree: SubtreeId,
    request: &PrepareRequest,
) -> Result<PrepareResponse, Error> {
    let map = maps.current();
    let Some((_, address)) = map.owner(subtree) else {
        return Err(Error::new(Reason::Unavailable, format!("no rank serves {subtree} at the moment")));
    };
    let call = peers.prepare(address.to_owned(), request.clone());
    let answer = tokio::time::timeout(PREPARE_CALL_TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(Error::new(Reason::Unavailable, "the other rank does not answer")))
}

/// Creates the proposal to commit or abort a transaction.
pub(super) fn proposal(
    record: &TransactionRecord,
    commit: bool,
    epoch: impl Fn(SubtreeId) -> u64,
) -> DecideTransactionRequest {
    let participant = |id: &u64| TransactionParticipant { subtree: *id, epoch: epoch(SubtreeId(*id)) };
    let mut reparents = all_reparenting(record).map(|it| ReparentSubtree {
        child: it.child,
        route: it.route,
        from: it.from,
        parent: it.parent,
        parent_dir: it.parent_dir,
        name: it.name.clone(),
    });
    DecideTransactionRequest {
        id: Some(super::handles::id_of(record).to_proto()),
        participants: record.participants.iter().map(participant).collect(),
        commit,
        reparent: reparents.next(),
        more: reparents.collect(),
    }
}

/// Sends a proposal until the map has decided.
pub async fn decide(mons: &Rc<dyn Mons>, mut request: DecideTransactionRequest) -> (Decision, Epoch) {
    loop {
        match mons.decide(request.clone()).await {
            Ok(decided) => return decided,
            Err(error) => {
                // The map may have too many open transactions for another commit. It accepts aborts beyond that limit.
                if error.reason == Reason::Overloaded {
                    request.commit = false;
                }
                tracing::debug!(%error, "a decision is proposed again");
                tokio::time::sleep(error.retry_after.unwrap_or(PREPARE_RETRY_DELAY)).await;
            }
        }
    }
}

/// Waits until this rank has a map of `epoch` or later, and these participants have applied the decision durably.
pub async fn await_finished(mut maps: MapWatch, id: TransactionId, participants: &[SubtreeId], epoch: Epoch) {
    loop {
        let map = maps.current();
        if map.epoch >= epoch && !participants.iter().any(|subtree| map.is_unfinished(id, *subtree)) {
            return;
        }
        maps.changed().await;
    }
}

/// Waits for the decision about a transaction in which this subtree is a prepared participant.
///
/// If no decision comes, the participant proposes to abort. It does so at once if the coordinator is gone or has
/// another epoch: then nobody proposes to commit any more.
pub async fn await_decision(
    mons: Rc<dyn Mons>,
    mut maps: MapWatch,
    id: TransactionId,
    abort: DecideTransactionRequest,
) -> Decision {
    let timeout = tokio::time::sleep(DECISION_TIMEOUT);
    tokio::pin!(timeout);
    let existed = maps.current().subtrees.contains_key(&id.coordinator);
    loop {
        let map = maps.current();
        if let Some(known) = map.transactions.get(&id) {
            return known.decision;
        }
        if map.subtrees.get(&id.coordinator).map_or(existed, |coordinator| coordinator.epoch > id.epoch) {
            break;
        }
        tokio::select! {
            _ = maps.changed() => {}
            () = &mut timeout => break,
        }
    }
    let (decision, epoch) = decide(&mons, abort).await;
    await_finished(maps, id, &[], epoch).await;
    decision
}

#[cfg(test)]
mod tests;
