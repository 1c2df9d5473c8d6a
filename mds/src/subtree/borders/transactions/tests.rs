//! The transactions without an actor: each test sends events, and compares the effects.

use pando_cluster_map::Decision;
use pando_mds_core::api::Reads;
use pando_mds_core::cross_subtree::{CrossSubtreeOp, PreparedChange};
use pando_proto::mds::prepare_response::Answer;
use pando_proto::mds::{Completed, LinkChange, PrepareRequest, PrepareResponse, RenameResponse, operation_result};
use pando_proto::{Epoch, Errno, Error, Ino, SubtreeId};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::TransactionEffect as Effect;
use super::TransactionEvent as Event;
use super::prepare_round::{Prepared, RoundOutcome};
use super::*;

const OWN: Ownership = Ownership { subtree: SubtreeId(1), epoch: Epoch(3), root: Ino::ROOT };
const OTHER: SubtreeId = SubtreeId(2);
const JOB: u64 = 17;
const BATCH: BatchId = BatchId(5);

type Awaited = oneshot::Receiver<Result<PrepareResponse, Error>>;

/// Checks that the effects match these patterns.
macro_rules! assert_effects {
    ($effects:expr, $pattern:pat $(if $guard:expr)?) => {
        let effects = $effects;
        assert!(matches!(&effects[..], $pattern $(if $guard)?), "{effects:?}");
    };
}

fn transactions(found: Vec<TransactionRecord>) -> Transactions {
    Transactions::restore(OWN, Rc::default(), found)
}

/// Begins a rename that waits for these batches.
fn begin(transactions: &mut Transactions, unsettled: &[BatchId]) -> (TransactionId, Vec<Effect>) {
    let reply = Some(operation_result::Result::Rename(RenameResponse {}));
    let op = CrossSubtreeOp { reply, unsettled: unsettled.into(), ..CrossSubtreeOp::default() };
    let record = transactions.new_record(&op, 0);
    (id_of(&record), transactions.begin(record, Some(JOB), Box::new(op), Reads::new()))
}

fn prepared(id: TransactionId, outcome: RoundOutcome) -> Event {
    Event::Prepared(id, Box::new(outcome))
}

fn request_of_other() -> ValidatedPrepare {
    let link = LinkChange { ino: 9, old_dir: 8, old_name: "name".into(), ..LinkChange::default() };
    let record = TransactionRecord {
        coordinator: OTHER.0,
        number: 1,
        participants: vec![OTHER.0, OWN.subtree.0],
        links: vec![link],
        ..TransactionRecord::default()
    };
    ValidatedPrepare::validate(PrepareRequest { record: Some(record), ..PrepareRequest::default() }, OWN.subtree)
        .unwrap()
}

fn ask(transactions: &mut Transactions, admission: Admission) -> (Option<PrepareReply>, Awaited) {
    let (reply, awaited) = oneshot::channel();
    (transactions.admit_prepare(&request_of_other(), reply, admission, &ClusterMap::default()), awaited)
}

fn answer(awaited: &mut Awaited) -> Option<Answer> {
    awaited.try_recv().ok()?.unwrap().answer
}

#[test]
fn r18_the_coordinator_stores_proposes_applies_answers_and_reports() {
    let mut all = transactions(Vec::new());
    let (id, effects) = begin(&mut all, &[]);
    assert_effects!(effects, [Effect::Lock(_), Effect::Prepare(_)]);
    let round = Prepared { epochs: SmallVec::from([(OTHER, Epoch(7))]), ..Prepared::default() };
    assert_effects!(all.handle(prepared(id, RoundOutcome::Prepared(round))), [Effect::Lock(_), Effect::Store(..)]);
    assert_effects!(
        all.handle(Event::Stored(id)),
        [Effect::Propose(_, request, awaited)]
            if request.commit && request.participants[1].epoch == 7 && awaited[..] == [OTHER]
    );
    assert_effects!(all.handle(Event::Decided(id, Decision::Committed)), [Effect::Apply(_)]);
    assert_effects!(all.handle(Event::Decided(id, Decision::Aborted)), []);
    assert_effects!(
        all.applied(id, BATCH, None),
        [Effect::Unlock(_, true), Effect::EndJob(JOB, Ending::Committed(_, BATCH, _), _)]
    );
    assert!(all.is_busy());
    assert_effects!(all.handle(Event::Settled(BATCH)), [Effect::FinishTransfer(_)]);
    assert!(!all.is_busy());
    assert_effects!(all.handle(Event::TurnEnded), [Effect::Report(ids)] if ids[..] == [id]);
    assert_effects!(all.handle(Event::Reported(vec![id])), []);
    assert_effects!(all.handle(Event::TurnEnded), []);
}

#[test]
fn r15_an_inode_is_offered_only_when_its_changes_are_in_the_pool() {
    let mut all = transactions(Vec::new());
    assert_effects!(begin(&mut all, &[BatchId(1), BatchId(2)]).1, [Effect::Lock(_)]);
    assert_effects!(all.handle(Event::Settled(BatchId(2))), []);
    assert_effects!(all.handle(Event::Settled(BatchId(1))), [Effect::Prepare(_)]);
}

#[test]
fn r18_a_refusal_needs_the_map_only_if_a_participant_may_be_prepared() {
    let mut all = transactions(Vec::new());
    let refusal = |maybe_prepared| RoundOutcome::Refused(Error::posix(Errno::EACCES), maybe_prepared);
    let (id, _) = begin(&mut all, &[]);
    assert_effects!(
        all.handle(prepared(id, refusal(SmallVec::new()))),
        [Effect::Unlock(_, false), Effect::EndJob(JOB, Ending::Refused(_), _)]
    );
    let (id, _) = begin(&mut all, &[]);
    assert_effects!(
        all.handle(prepared(id, refusal(SmallVec::from([OTHER])))),
        [Effect::Propose(_, request, _)] if !request.commit && request.participants.len() == 2
    );
    let _ = all.handle(Event::Decided(id, Decision::Aborted));
    assert_effects!(
        all.applied(id, BATCH, None),
        [Effect::Unlock(_, false), Effect::EndJob(JOB, Ending::Refused(error), _)] if error.errno == Errno::EACCES
    );
}

#[test]
fn r18_a_participant_that_does_not_answer_ends_the_tries() {
    let mut all = transactions(Vec::new());
    assert!(all.count_try(JOB).is_some());
    let (id, _) = begin(&mut all, &[]);
    let _ = all.handle(prepared(id, RoundOutcome::TimedOut(Error::posix(Errno::EIO), SmallVec::from([OTHER]))));
    assert_eq!(all.count_try(JOB), None);
}

#[test]
fn r18_a_participant_answers_each_copy_of_the_request_once_its_record_is_durable() {
    let mut all = transactions(Vec::new());
    assert_eq!(answer(&mut ask(&mut all, Admission::Draining).1), Some(Answer::Busy(true)));
    let (reply, mut first) = ask(&mut all, Admission::Open);
    let id = id_of(&request_of_other().record);
    let response = answer_of(Answer::PreparedEpoch(3));
    assert_effects!(
        all.prepare_participant(request_of_other(), PreparedChange::default(), response, reply.unwrap()),
        [Effect::Lock(_), Effect::Store(..)]
    );
    let (_, mut second) = ask(&mut all, Admission::Open);
    assert_eq!([answer(&mut first), answer(&mut second)], [None, None]);
    assert_effects!(all.handle(Event::Stored(id)), [Effect::AwaitDecision(_, abort)] if !abort.commit);
    assert_eq!([answer(&mut first), answer(&mut second)], [const { Some(Answer::PreparedEpoch(3)) }; 2]);

    let _ = all.handle(Event::Decided(id, Decision::Aborted));
    let _ = all.applied(id, BATCH, None);
    assert_effects!(all.handle(Event::Settled(BATCH)), []);
    assert_eq!(answer(&mut ask(&mut all, Admission::Open).1), Some(Answer::Busy(true)), "a late copy");
}

#[test]
fn r18_a_new_owner_ends_the_transactions_that_it_finds_and_keeps_their_results() {
    let record =
        TransactionRecord { coordinator: OWN.subtree.0, participants: vec![1, 2], ..TransactionRecord::default() };
    let id = id_of(&record);
    let mut all = transactions(vec![record]);
    assert_effects!(all.handle(Event::Resume), [Effect::Propose(_, request, _)] if !request.commit);
    let _ = all.handle(Event::Decided(id, Decision::Committed));
    assert!(all.is_recovering());
    assert_effects!(
        all.applied(id, BATCH, Some(Completed::default())),
        [Effect::Unlock(_, true), Effect::Adopt(_, BATCH)]
    );
    assert!(!all.is_recovering());
}
