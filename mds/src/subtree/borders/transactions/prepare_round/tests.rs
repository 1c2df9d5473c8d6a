//! Tests of prepare rounds: the outcomes for answers, repetitions and missing answers.

use std::cell::Cell;
use std::sync::Arc;

use pando_cluster_map::{ClusterMap, RankInfo, Subtree};
use pando_proto::mds::{ImportFrame, ImportResponse};
use pando_proto::mon::{CommitMoveRequest, MergeSubtreeRequest, SplitSubtreeRequest};
use pando_proto::{ClientId, Ino, Rank, ShardId};
use tokio::sync::mpsc;

use super::*;
use crate::backends::Io;

const PARTICIPANT: SubtreeId = SubtreeId(2);

/// Peers that do not answer the first prepare request, and give this answer to all later ones.
struct SlowPeers {
    calls: Cell<u32>,
    answer: PrepareResponse,
}

impl SlowPeers {
    fn boxed(answer: prepare_response::Answer, crossing: Option<Crossing>) -> Rc<dyn Peers> {
        let answer = PrepareResponse { answer: Some(answer), crossing, ..PrepareResponse::default() };
        Rc::new(Self { calls: Cell::new(0), answer })
    }
}

impl Peers for SlowPeers {
    fn import(&self, _: String, _: mpsc::Receiver<ImportFrame>) -> Io<ImportResponse> {
        Box::pin(std::future::pending())
    }

    fn await_map(&self, _: String, _: Epoch) -> Io<()> {
        Box::pin(std::future::pending())
    }

    fn prepare(&self, _: String, _: PrepareRequest) -> Io<PrepareResponse> {
        self.calls.set(self.calls.get() + 1);
        if self.calls.get() == 1 {
            return Box::pin(std::future::pending());
        }
        let answer = self.answer.clone();
        Box::pin(async move { Ok(answer) })
    }
}

/// Mons that never answer.
struct SilentMons;

impl Mons for SilentMons {
    fn allocate_inos(&self, _: ShardId, _: u64) -> Io<(Ino, u64)> {
        Box::pin(std::future::pending())
    }

    fn usage(&self) -> Io<pando_proto::mon::GetStatusResponse> {
        Box::pin(std::future::pending())
    }

    fn evict(&self, _: Vec<ClientId>) -> Io<()> {
        Box::pin(std::future::pending())
    }

    fn split(&self, _: SplitSubtreeRequest) -> Io<(SubtreeId, Epoch)> {
        Box::pin(std::future::pending())
    }

    fn merge(&self, _: MergeSubtreeRequest) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }

    fn renew(&self, _: SubtreeId, _: Epoch) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }

    fn commit_move(&self, _: CommitMoveRequest) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }

    fn cancel_move(&self, _: SubtreeId, _: u64) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }

    fn raise_routes(&self, _: Vec<SubtreeId>) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }

    fn decide(&self, _: DecideTransactionRequest) -> Io<(Decision, Epoch)> {
        Box::pin(std::future::pending())
    }

    fn finish(&self, _: SubtreeId, _: Epoch, _: Vec<TransactionId>) -> Io<Epoch> {
        Box::pin(std::future::pending())
    }
}

fn map_with_participant() -> ClusterMap {
    let mut map = ClusterMap::default();
    let info = RankInfo { address: "participant:1".to_owned(), up: true, ..RankInfo::default() };
    map.ranks.insert(Rank(3), info);
    map.subtrees.insert(PARTICIPANT, Subtree { owner: Rank(3), ..Subtree::default() });
    map
}

/// Asks one participant to prepare. Returns the answer, and the participants that did not answer a call.
async fn ask_participant(map: ClusterMap) -> (Result<PreparedParticipant, PrepareFailure>, MaybePrepared) {
    let (maps, _sender) = MapWatch::fixed(Arc::new(map));
    let peers = SlowPeers::boxed(prepare_response::Answer::Busy(true), None);
    let mut request = PrepareRequest { subtree: PARTICIPANT.0, ..PrepareRequest::default() };
    let mut unanswered = MaybePrepared::new();
    let answer = prepare_one(&peers, &maps, &mut request, Instant::now() + PREPARE_TIMEOUT, &mut unanswered).await;
    (answer, unanswered)
}

#[tokio::test(start_paused = true)]
async fn r18_a_participant_that_missed_one_call_may_be_prepared() {
    let (answer, unanswered) = ask_participant(map_with_participant()).await;
    assert!(matches!(answer, Err(PrepareFailure::Busy)));
    assert_eq!(unanswered[..], [PARTICIPANT], "the abort must name it");
}

#[tokio::test(start_paused = true)]
async fn r18_a_removed_subtree_is_not_waited_for() {
    let began = Instant::now();
    let (answer, unanswered) = ask_participant(ClusterMap::default()).await;
    assert!(matches!(answer, Err(PrepareFailure::Busy)) && unanswered.is_empty());
    assert_eq!(Instant::now(), began, "the names stay locked while the coordinator waits");
}

#[tokio::test(start_paused = true)]
async fn r18_each_outcome_names_the_participants_that_may_be_prepared() {
    use prepare_response::Answer;
    let crossing = || Some(Crossing { subtree: 7, ..Crossing::default() });
    for (answer, crossing) in
        [(Answer::Unchanged(true), None), (Answer::Elsewhere(7), crossing()), (Answer::Elsewhere(0), None)]
    {
        let (maps, _sender) = MapWatch::fixed(Arc::new(map_with_participant()));
        let round = PrepareRound {
            mons: Rc::new(SilentMons),
            peers: SlowPeers::boxed(answer, crossing),
            maps,
            roots: SmallVec::new(),
            request: Some(PrepareRequest { subtree: PARTICIPANT.0, ..PrepareRequest::default() }),
            wanted: Vec::new(),
            template: PrepareRequest::default(),
            ancestry: None,
        };
        let maybe_prepared = match round.run().await {
            RoundOutcome::Unchanged(named) | RoundOutcome::Elsewhere(_, named) | RoundOutcome::Busy(named) => named,
            _ => panic!("the outcome does not match the answer"),
        };
        assert_eq!(
            maybe_prepared[..],
            [PARTICIPANT],
            "a late copy of the first call would hold locks until it times out"
        );
    }
}
