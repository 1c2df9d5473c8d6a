//! Random transactions, compared with the reference model, also after a restart.

use bytes::Bytes;
use pando_osd_engine::fjall::Tree;
use pando_osd_engine::format::BLOCK_BYTES;
use pando_osd_engine::{Change, Engine as _, EngineKind, ObjectKey, Transaction};
use pando_proto::{Ino, PgId, PoolId};
use pando_rpc::buffer::Buffer;
use pando_test_support::{half_noise, noise};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::model::Model;
use crate::store::{Store, options};

#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<Transaction>),
    /// The transaction waits with its prepared pages, also beyond a restart.
    Prepare(Transaction),
    /// Some of the waiting transactions are committed together, or else dropped.
    Finish(Vec<usize>, bool),
    Reopen,
    Crash,
    SwitchCompression,
}

fn key() -> impl Strategy<Value = Bytes> {
    vec(prop_oneof![Just(0u8), Just(b'a'), Just(b'b'), Just(0xff)], 0..4).prop_map(Bytes::from)
}

fn body_key() -> impl Strategy<Value = Bytes> {
    (0u64..6).prop_map(crate::bodies::body_key)
}

fn object() -> impl Strategy<Value = ObjectKey> {
    (1u64..3, 0u64..2).prop_map(|(ino, index)| ObjectKey { ino: Ino(ino), index })
}

/// Returns a random offset, often near the border of a page or a block, and sometimes beyond a span.
fn position() -> impl Strategy<Value = u64> {
    let block = BLOCK_BYTES as u64;
    prop_oneof![
        3 => 0..4 * block,
        3 => (0u64..17, 0u64..5).prop_map(move |(number, off)| (number * block / 4 + off).saturating_sub(2)),
        3 => Just(0),
        1 => 15 * block..20 * block,
    ]
}

fn change() -> impl Strategy<Value = Change> {
    let data = (position(), any::<u8>())
        .prop_map(|(length, seed)| (0..length).map(|at| seed.wrapping_add((at / 7) as u8)).collect::<Bytes>())
        .boxed();
    prop_oneof![
        3 => (key(), vec(any::<u8>(), 0..30)).prop_map(|(key, value)| Change::Put { key, value: value.into() }),
        3 => (body_key(), data.clone().prop_filter("a lost body", |body| !body.is_empty())).prop_map(|(key, value)| Change::Put { key, value }),
        2 => prop_oneof![key(), body_key()].prop_map(|key| Change::Delete { key }),
        1 => (key(), key()).prop_map(|(start, end)| Change::DeleteRange { start, end }),
        4 => (object(), position(), data).prop_map(|(object, offset, data)| Change::write(object, offset, data)),
        2 => (object(), position(), position())
            .prop_map(|(object, offset, length)| Change::Zero { object, offset, length }),
        2 => (object(), position()).prop_map(|(object, size)| Change::Truncate { object, size }),
        1 => (object(), 0u64..9, any::<bool>(), 0u64..9).prop_map(|(object, generation, deleted, sessions_before)| {
            Change::SetHeader { object, generation, deleted, sessions_before }
        }),
        1 => object().prop_map(|object| Change::Forget { object }),
    ]
}

fn transaction() -> impl Strategy<Value = Transaction> {
    let pg = prop_oneof![Just((1, 0)), Just((1, u32::MAX)), Just((2, 0))];
    // Some of these bodies share pages.
    let small_body = (body_key(), 1..3000usize, any::<u8>())
        .prop_map(|(key, length, seed)| Change::Put { key, value: half_noise(seed.into(), length).into() });
    (pg, prop_oneof![4 => vec(change(), 1..6), 1 => vec(small_body, 8..20)])
        .prop_map(|((pool, index), changes)| Transaction { pg: PgId { pool: PoolId(pool), index }, changes })
}

/// Returns a transaction with a write that can be prepared, and perhaps with other changes around it.
fn large_transaction() -> impl Strategy<Value = Transaction> {
    let length = prop_oneof![Just(256 << 10), 256usize << 10..400 << 10];
    let offset = prop_oneof![position(), (0..140u64).prop_map(|page| page * 4096)];
    (transaction(), (0..3usize, 0..3usize), object(), offset, length, 0..3usize).prop_map(
        |(mut transaction, (others, place), object, offset, length, seed)| {
            let bytes = if seed == 0 { noise(7, length) } else { half_noise(seed, length) };
            transaction.changes.truncate(others);
            let checksums = pando_proto::checksum::of_pages(offset, &bytes);
            let place = place.min(transaction.changes.len());
            transaction
                .changes
                .insert(place, Change::Write { object, offset, data: Buffer::copy_of(&bytes), checksums });
            transaction
        },
    )
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    vec(
        prop_oneof![
            4 => vec(transaction(), 1..4).prop_map(Step::Commit),
            4 => large_transaction().prop_map(Step::Prepare),
            2 => (vec(any::<usize>(), 1..4), prop::bool::weighted(0.8)).prop_map(|(picks, is_kept)| Step::Finish(picks, is_kept)),
            1 => Just(Step::Reopen),
            1 => Just(Step::Crash),
            2 => Just(Step::SwitchCompression),
        ],
        1..17,
    )
}

fn run(store: Store, steps: Vec<Step>) {
    run_from(store, Model::default(), steps);
}

/// Begins with object data in blocks of the tree, as the directory formats 1 and 2 have them.
fn run_on_blocks(old: &[Transaction], steps: Vec<Step>) {
    let mut store = Store::new(EngineKind::Fjall);
    let mut model = Model::default();
    store.close();
    Tree::open(&store.path().join("fjall"), &options()).unwrap().commit(old).unwrap();
    for transaction in old {
        model.apply(transaction);
    }
    store.reopen();
    model.compare(&**store.engine());
    run_from(store, model, steps);
}

fn run_from(mut store: Store, mut model: Model, steps: Vec<Step>) {
    let mut waiting = Vec::new();
    for step in steps {
        match step {
            Step::Prepare(transaction) => waiting.push((store.engine().prepare(&transaction), transaction)),
            Step::Finish(..) if waiting.is_empty() => continue,
            Step::Finish(picks, is_kept) => {
                let take = |pick: usize| Some(waiting.remove(pick.checked_rem(waiting.len())?));
                let (prepared, transactions): (Vec<_>, Vec<_>) = picks.into_iter().filter_map(take).unzip();
                if is_kept {
                    transactions.iter().for_each(|transaction| model.apply(transaction));
                    store.engine().commit_prepared(&transactions, &Vec::from_iter(&prepared)).unwrap();
                }
            }
            Step::Commit(transactions) => {
                store.engine().commit(&transactions).unwrap();
                for transaction in &transactions {
                    model.apply(transaction);
                }
            }
            Step::Reopen => store.reopen(),
            Step::Crash => store.crash(),
            Step::SwitchCompression => store.options.compression.set(!store.options.compression.is_on()),
        }
        model.compare(&**store.engine());
    }
    store.reopen();
    model.compare(&**store.engine());
    if store.path().join("extents").exists() {
        check_that_no_page_is_lost(store);
    }
}

fn check_that_no_page_is_lost(mut store: Store) {
    let engine = store.engine();
    engine.commit(&[]).unwrap();
    for pg in engine.pgs().unwrap() {
        let objects = engine.list_objects(pg, None, 100).unwrap().into_iter();
        engine
            .commit(&[Transaction { pg, changes: objects.map(|(object, _)| Change::Forget { object }).collect() }])
            .unwrap();
    }
    store.reopen();
    crate::large_writes::wait_for_space(store.path(), 0);
}

fn cases(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, failure_persistence: None, max_shrink_iters: 2000, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(cases(256))]
    #[test]
    fn memory_behaves_like_the_model(steps in steps()) {
        run(Store::new(EngineKind::Memory), steps);
    }
}

proptest! {
    #![proptest_config(cases(48))]
    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn fjall_behaves_like_the_model(steps in steps()) {
        run(Store::new(EngineKind::Fjall), steps);
    }

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn r63_blocks_of_older_formats_behave_like_the_model(old in vec(transaction(), 8..16), steps in steps()) {
        run_on_blocks(&old, steps);
    }

    #[cfg(feature = "s3")]
    #[test]
    fn slatedb_behaves_like_the_model(steps in steps()) {
        run(Store::in_bucket(), steps);
    }

    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn file_behaves_like_the_model(steps in steps()) {
        run(Store::new(EngineKind::File), steps);
    }
}
