//! The spills without an actor: each test sends events, and compares the effects.

use pando_mds_core::Config;
use pando_mds_core::api::{BatchId, Fetched};
use pando_mds_core::records::FORMAT;
use pando_proto::mds::{BodyRecord, DataHome, FileKind, InodeRecord};

use super::SpillEffect::{Abort, FailJobs, Finish, ResumeJobs, WakeInode};
use super::SpillEvent::{IntentDurable, Written};
use super::*;

const FILE: Ino = Ino(9000);
const BODY: Bytes = Bytes::from_static(b"0123456789");

fn install(namespace: &mut Namespace, key: Key, record: &impl prost::Message) {
    let value = [vec![FORMAT], record.encode_to_vec()].concat();
    let token = namespace.begin_fetch(&Fetch::Record(key.clone()));
    namespace.install(token, Fetched::Record(key, Some(value.into()))).unwrap();
}

/// Returns a namespace with objects of four bytes. The inode of the inline file is in memory, and its body is not.
fn namespace_without_body() -> Namespace {
    let mut namespace = Namespace::new(Config { object_size: 4, ..Config::default() });
    let inode = InodeRecord {
        kind: FileKind::File.into(),
        home: DataHome::Inline.into(),
        nlink: 1,
        size: BODY.len() as u64,
        generation: 6,
        ..InodeRecord::default()
    };
    install(&mut namespace, Key::Inode(FILE), &inode);
    namespace
}

fn namespace_with(data: Bytes) -> Namespace {
    let mut namespace = namespace_without_body();
    install(&mut namespace, Key::Body(FILE), &BodyRecord { inline_version: 0, data });
    namespace
}

/// Returns the spill that the file needs.
fn spill() -> Spill {
    let pool = Config::default().data_pool.0;
    Spill {
        layout: PurgeRecord { pool, object_size: 4, max_size: 10, from: 0, generation: 8, subtree: 0 },
        content: SpillContent::Body(BODY),
    }
}

fn decide(spills: &Spills, namespace: &mut Namespace) -> SpillDecision {
    spills.decide(FILE, namespace, &Context::default(), |_| false)
}

fn refusal(decision: SpillDecision) -> Error {
    let SpillDecision::Refuse(error) = decision else { panic!("{decision:?}") };
    error
}

/// Begins the spill of the file, and commits its intent.
fn begin(spills: &mut Spills, namespace: &mut Namespace) {
    let decision = decide(spills, namespace);
    let SpillDecision::Begin(begun, intent) = decision else { panic!("{decision:?}") };
    assert_eq!(begun, spill());
    spills.begin(FILE, begun);
    namespace.commit(*intent, BatchId(1));
}

#[test]
fn r24_the_objects_follow_the_intent_and_the_layout_follows_the_objects() {
    let mut spills = Spills::default();
    begin(&mut spills, &mut namespace_with(BODY));
    assert_eq!(spills.handle(IntentDurable(FILE)), [SpillEffect::Write(FILE, spill())]);
    assert_eq!(spills.handle(Written(FILE, Ok(()))), [Finish(FILE), ResumeJobs(FILE), WakeInode(FILE)]);
}

#[test]
fn r24_a_failed_write_keeps_the_file_inline_and_fails_the_operations() {
    let mut spills = Spills::default();
    spills.begin(FILE, spill());
    assert_eq!(
        spills.handle(Written(FILE, Err(Error::no_space()))),
        [Abort(FILE), FailJobs(FILE, Error::no_space()), WakeInode(FILE)]
    );
}

#[test]
fn events_for_a_spill_that_has_ended_have_no_effect() {
    let mut spills = Spills::default();
    spills.begin(FILE, spill());
    let _ = spills.handle(Written(FILE, Ok(())));
    assert_eq!(spills.handle(Written(FILE, Err(Error::no_space()))), []);
    assert_eq!(spills.handle(IntentDurable(FILE)), []);
}

#[test]
fn r24_an_operation_joins_a_spill_but_waits_for_the_purge_after_an_abort() {
    let mut spills = Spills::default();
    let mut namespace = namespace_with(BODY);
    begin(&mut spills, &mut namespace);
    assert!(matches!(decide(&spills, &mut namespace), SpillDecision::Join));
    let _ = spills.handle(Written(FILE, Err(Error::no_space())));
    let abort = namespace.abort_spill(FILE).unwrap();
    namespace.commit(abort, BatchId(2));
    assert!(matches!(decide(&spills, &mut namespace), SpillDecision::AwaitInode));
}

#[test]
fn an_evicted_body_is_fetched() {
    let decision = decide(&Spills::default(), &mut namespace_without_body());
    let SpillDecision::Fetch(records) = decision else { panic!("{decision:?}") };
    assert_eq!(records[..], [Fetch::Record(Key::Body(FILE))]);
}

#[test]
fn i10_a_damaged_body_is_not_spilled() {
    let mut namespace = namespace_with(BODY.slice(1..));
    assert_eq!(refusal(decide(&Spills::default(), &mut namespace)).reason, Reason::Corrupt);
}

#[test]
fn i9_a_full_pool_refuses_the_intent_and_leaves_the_file_as_it_was() {
    let mut spills = Spills::default();
    let mut namespace = namespace_with(BODY);
    assert_eq!(refusal(spills.decide(FILE, &mut namespace, &Context::default(), |_| true)), Error::no_space());
    begin(&mut spills, &mut namespace);
}

#[test]
fn i8_the_number_and_the_bytes_of_spills_are_limited() {
    for (count, bytes) in [(MAX_SPILLS, 1), (16, MAX_SPILL_BYTES / 16)] {
        let mut spills = Spills::default();
        let mut namespace = namespace_with(BODY);
        let other = Spill { content: SpillContent::Body(vec![0; bytes].into()), ..spill() };
        for ino in 1..=count as u64 {
            spills.begin(Ino(ino), other.clone());
        }
        assert_eq!(refusal(decide(&spills, &mut namespace)), overloaded("too many files move to objects"));
        let _ = spills.handle(Written(Ino(1), Ok(())));
        begin(&mut spills, &mut namespace);
    }
}

#[test]
fn r106_long_copies_are_limited_and_hold_up_no_other_spill() {
    let mut spills = Spills::default();
    let layout = PurgeRecord { object_size: MAX_SPILL_BYTES as u64, max_size: 1 << 30, ..spill().layout };
    for ino in 1..=MAX_LONG_SPILLS as u64 {
        spills.begin(Ino(ino), Spill { layout, content: SpillContent::Objects(Default::default()) });
    }
    let mut clone = Namespace::new(Config::default());
    let shared = InodeRecord {
        kind: FileKind::File.into(),
        home: DataHome::Objects.into(),
        nlink: 1,
        size: 10,
        object_size: 4,
        origin: Some(Box::default()),
        ..InodeRecord::default()
    };
    install(&mut clone, Key::Inode(FILE), &shared);
    assert_eq!(refusal(decide(&spills, &mut clone)), overloaded("too many files move to objects"));
    assert!(matches!(decide(&spills, &mut namespace_with(BODY)), SpillDecision::Begin(..)));
    let _ = spills.handle(Written(Ino(1), Ok(())));
    assert!(matches!(decide(&spills, &mut clone), SpillDecision::Begin(..)));
}

#[test]
fn r22_the_body_is_cut_into_objects_below_the_generation_of_the_purge() {
    let spill = spill();
    let object =
        |index, data| (ObjectId { pool: spill.layout.pool, ino: FILE.0, index, vintage: None }, Bytes::from(data));
    assert_eq!(spill.objects(FILE).collect::<Vec<_>>(), [object(0, "0123"), object(1, "4567"), object(2, "89")]);
    assert_eq!(spill.generation(), 7);
}

#[test]
fn r55_a_write_is_repeated_after_a_timeout_but_not_with_an_expired_token() {
    let reasons = [Reason::Timeout, Reason::Unavailable, Reason::StaleEpoch, Reason::NoSpace];
    assert_eq!(reasons.map(|reason| is_write_repeated(&Error::new(reason, ""))), [true, true, false, false]);
}
