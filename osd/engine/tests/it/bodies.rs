//! Bodies of small files in the segment files of the default engine (R84).

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use pando_osd_core::keys;
use pando_osd_engine::{Change, EngineError, EngineKind, Transaction};
use pando_proto::ShardId;

use crate::extents::{bytes_on_disk, wait_until_at_most};
use crate::full::random_bytes;
use crate::store::{PG, Store, object, put, write};

const MIB: u64 = 1 << 20;
/// A body of this size takes four pages.
const BODY_BYTES: u64 = 16_000;
/// So many bodies go directly into the tree, without the log.
const LARGE_COMMIT: u64 = 64;

/// Returns the key of a body. Consecutive numbers are spread over shards.
pub fn body_key(number: u64) -> Bytes {
    keys::record(ShardId((number % 61) as u16), &[&[keys::BODY][..], &number.to_be_bytes()].concat())
}

fn put_bodies(numbers: impl Iterator<Item = u64>, version: u64) -> Vec<Change> {
    numbers.map(|number| put(&body_key(number), &random_bytes(number + version, BODY_BYTES))).collect()
}

fn first_segment(store: &Store) -> PathBuf {
    store.path().join("extents/800000000")
}

#[test]
fn r84_bodies_stay_out_of_the_tree_and_return_their_pages() {
    let mut store = Store::new(EngineKind::Fjall);
    let extents = |store: &Store| store.path().join("extents");
    // The first half comes through the log.
    (0..LARGE_COMMIT).for_each(|number| store.commit(put_bodies(number..number + 1, 0)));
    store.commit(put_bodies(LARGE_COMMIT..2 * LARGE_COMMIT, 0));
    store.reopen();
    assert!((2 * MIB..2 * MIB + MIB / 2).contains(&bytes_on_disk(&extents(&store))));
    assert!(bytes_on_disk(&store.path().join("fjall/keyspaces")) < MIB / 4);
    let held = store.engine().held_bytes().unwrap();

    store.commit(put_bodies(0..2 * LARGE_COMMIT, 1000));
    store.commit((0..2 * LARGE_COMMIT).step_by(2).map(|number| Change::Delete { key: body_key(number) }).collect());
    store.crash();
    wait_until_at_most(&extents(&store), MIB + MIB / 2);
    for number in 0..2 * LARGE_COMMIT {
        let expected = (number % 2 == 1).then(|| random_bytes(number + 1000, BODY_BYTES).into());
        assert!(store.engine().get(PG, &body_key(number)).unwrap() == expected, "body {number}");
    }
    assert!(store.engine().held_bytes().unwrap() < held);
}

#[test]
fn i10_a_body_with_damaged_pages_is_an_error_and_can_be_replaced() {
    type Damage = fn(PathBuf);
    let damages: [(&str, Damage); 2] = [
        ("is missing", |file| fs::remove_file(file).unwrap()),
        ("has a wrong checksum", |file| {
            File::options().write(true).open(file).unwrap().write_all_at(b"rot", 9000).unwrap()
        }),
    ];
    for (cause, damage) in damages {
        let mut store = Store::new(EngineKind::Fjall);
        store.commit(put_bodies(0..1, 0));
        store.reopen();
        damage(first_segment(&store));
        let engine = store.engine();
        for error in [engine.get(PG, &body_key(0)).unwrap_err(), engine.scan(PG, b"", b"", 9, 9).unwrap_err()] {
            let is_named = error.to_string().contains(&format!("extents/800000000 {cause}"));
            assert!(is_named && matches!(error, EngineError::Corrupt { .. }), "{error}");
        }
        let head = random_bytes(0, BODY_BYTES)[..keys::BODY_HEAD_BYTES].to_vec();
        assert_eq!(
            engine.scan_heads(PG, b"", b"", 9, 9).unwrap().records,
            [(body_key(0), head.into())],
            "no page is read"
        );
        store.commit(put_bodies(0..1, 0));
        store.reopen();
        assert!(store.engine().get(PG, &body_key(0)).unwrap().unwrap() == random_bytes(0, BODY_BYTES));
    }
}

#[test]
fn r84_a_read_never_meets_the_holes_of_a_replaced_body() {
    let store = Store::new(EngineKind::Fjall);
    let version =
        |number: u8| (0..LARGE_COMMIT).map(|body| put(&body_key(body), &[number; BODY_BYTES as usize])).collect();
    store.commit(version(1));
    let engine = store.engine();
    let transaction = |number| Transaction { pg: PG, changes: version(number) };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (2..120).for_each(|number| engine.commit(&[transaction(number)]).unwrap()));
        while !writer.is_finished() {
            let page = engine.scan(PG, b"", b"", usize::MAX, usize::MAX).unwrap();
            assert!(page.records.iter().all(|(_, value)| *value == page.records[0].1));
            assert_eq!(engine.get(PG, &body_key(7)).unwrap().unwrap().len() as u64, BODY_BYTES);
        }
    });
}

const SMALL_BODIES: u64 = 2000;

/// Returns a body of 300 to 3,700 bytes.
fn small_body(number: u64) -> Vec<u8> {
    random_bytes(number, 300 + number * 7919 % 3400)
}

/// Returns a store whose tree has 4 MB of small bodies.
fn with_small_bodies() -> Store {
    let mut store = Store::new(EngineKind::Fjall);
    for numbers in Vec::from_iter(0..SMALL_BODIES).chunks(100) {
        store.commit(numbers.iter().map(|number| put(&body_key(*number), &small_body(*number))).collect());
    }
    store.reopen();
    store
}

fn delete_bodies(numbers: impl Iterator<Item = u64>) -> Vec<Change> {
    numbers.map(|number| Change::Delete { key: body_key(number) }).collect()
}

#[test]
fn r162_small_bodies_share_pages_which_are_freed_when_some_of_them_go() {
    let mut store = with_small_bodies();
    let extents = store.path().join("extents");
    assert!((5 * MIB / 2..4 * MIB).contains(&bytes_on_disk(&extents)), "{}", bytes_on_disk(&extents));
    let tree_bytes = bytes_on_disk(&store.path().join("fjall/keyspaces"));
    assert!(tree_bytes < 3 * MIB / 2, "{tree_bytes}");

    let is_kept = |number: &u64| number.is_multiple_of(5);
    store.commit(delete_bodies((0..SMALL_BODIES).filter(|number| !is_kept(number))));
    store.crash();
    // Only pages without a deleted body stay, and the space for the next ones.
    wait_until_at_most(&store.path().join("extents"), MIB / 2);
    for number in 0..SMALL_BODIES {
        let expected = is_kept(&number).then(|| small_body(number).into());
        assert!(store.engine().get(PG, &body_key(number)).unwrap() == expected, "body {number}");
    }
}

#[test]
fn r162_a_shared_page_with_damaged_keys_keeps_its_other_bodies() {
    let mut store = with_small_bodies();
    let segment = File::options().write(true).open(first_segment(&store)).unwrap();
    // The first key of each of the first hundred pages begins there.
    (1..=100).for_each(|page| segment.write_all_at(b"rot", page * 4096 + 7).unwrap());
    store.commit(delete_bodies((0..SMALL_BODIES).filter(|number| !number.is_multiple_of(5))));
    store.reopen();
    wait_until_at_most(&store.path().join("extents"), MIB);
    for number in (0..SMALL_BODIES).step_by(5) {
        assert!(store.engine().get(PG, &body_key(number)).unwrap().unwrap() == small_body(number), "body {number}");
    }
}

#[test]
fn i10_a_damaged_piece_is_an_error_also_after_it_has_left_its_page() {
    let mut store = with_small_bodies();
    let segment = File::options().write(true).open(first_segment(&store)).unwrap();
    (1..=100).for_each(|page| segment.write_all_at(b"rot", page * 4096 + 2000).unwrap());
    let damaged = |store: &Store| {
        let is_damaged = |number: &u64| match store.engine().get(PG, &body_key(*number)) {
            Ok(body) => {
                assert!(body.is_none_or(|body| body == small_body(*number)), "body {number}");
                false
            }
            Err(error) => {
                assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
                true
            }
        };
        Vec::from_iter((0..SMALL_BODIES).filter(is_damaged))
    };
    let before = damaged(&store);
    assert!(before.len() >= 100, "{before:?}");
    store.commit(delete_bodies((0..SMALL_BODIES).filter(|number| !before.contains(number))));
    store.reopen();
    wait_until_at_most(&store.path().join("extents"), MIB / 2);
    assert_eq!(damaged(&store), before);
}

#[test]
fn r162_pages_that_cannot_be_read_for_a_while_are_freed_afterwards() {
    let mut store = with_small_bodies();
    let segment = first_segment(&store);
    let aside = store.path().join("aside");
    fs::rename(&segment, &aside).unwrap();
    // A link to itself gives ELOOP.
    std::os::unix::fs::symlink(&segment, &segment).unwrap();
    store.commit(delete_bodies(0..SMALL_BODIES));
    store.commit(vec![write(object(1), 0, &random_bytes(1, MIB))]);
    store.commit(vec![Change::Forget { object: object(1) }]);
    store.reopen();
    // The thread frees the object in the same round in which it meets the shared pages.
    wait_until_at_most(&store.path().join("extents"), MIB / 2);
    store.reopen();
    fs::rename(&aside, &segment).unwrap();
    wait_until_at_most(&store.path().join("extents"), MIB / 2);
}
