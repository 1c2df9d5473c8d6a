//! Behaviour that all engines share, with one test for each part.

use bytes::Bytes;
use pando_osd_engine::format::{BLOCK_BYTES, MAX_KEY_BYTES, MAX_OBJECT_BYTES, MAX_READ_BYTES};
use pando_osd_engine::memory::MemoryEngine;
use pando_osd_engine::{Change, Engine, EngineError, EngineKind, ObjectHeader, Place, Seal, Transaction};

use crate::store::{OTHER_PG, PG, Store, delete_range, object, put, transaction, write};

const BLOCK: u64 = BLOCK_BYTES as u64;

fn keys(store: &Store) -> Vec<Bytes> {
    store.engine().scan(PG, b"", b"", 1000, usize::MAX).unwrap().records.into_iter().map(|(key, _)| key).collect()
}

fn an_invalid_transaction_leaves_no_trace_of_its_commit(store: Store) {
    let too_long = vec![0; MAX_KEY_BYTES + 1];
    let invalid = [
        put(&too_long, b""),
        write(object(0), MAX_OBJECT_BYTES, b"x"),
        write(object(0), u64::MAX, b"x"),
        Change::Truncate { object: object(0), size: MAX_OBJECT_BYTES + 1 },
    ];
    for change in invalid {
        let commit = [transaction(vec![put(b"a", b"1")]), transaction(vec![put(b"b", b"2"), change])];
        assert!(matches!(store.engine().commit(&commit), Err(EngineError::Invalid(_))));
        assert_eq!(store.engine().pgs().unwrap(), []);
    }
    store.commit(vec![put(b"a", b"1")]);
    assert_eq!(keys(&store), ["a"]);
}

fn transactions_of_one_commit_see_each_other(mut store: Store) {
    let commit = [
        transaction(vec![put(b"a", b"1"), put(b"b", b"1"), write(object(0), 10, b"first")]),
        transaction(vec![delete_range(b"a", b"b"), put(b"b", b"2"), write(object(0), 13, b"second")]),
        transaction(vec![put(b"a", b"3"), Change::Zero { object: object(0), offset: 0, length: 11 }]),
        Transaction { pg: OTHER_PG, changes: vec![put(b"a", b"other")] },
    ];
    store.engine().commit(&commit).unwrap();
    for _ in 0..2 {
        assert_eq!(store.engine().get(PG, b"a").unwrap().unwrap(), "3");
        assert_eq!(store.engine().get(PG, b"b").unwrap().unwrap(), "2");
        assert_eq!(store.engine().get(OTHER_PG, b"a").unwrap().unwrap(), "other");
        assert_eq!(store.read(object(0), 0, 100), &b"\0\0\0\0\0\0\0\0\0\0\0irsecond"[..]);
        assert_eq!(store.engine().pgs().unwrap(), [OTHER_PG, PG]);
        store.reopen();
    }
}

fn scans_come_in_pages_in_key_order(store: Store) {
    store.commit(["d", "a", "c", "b", "\u{7f}"].iter().map(|key| put(key.as_bytes(), b"12345")).collect());
    let scan = |start: &[u8], end: &[u8], limit, bytes| store.engine().scan(PG, start, end, limit, bytes).unwrap();
    let page = scan(b"", b"", 2, usize::MAX);
    assert_eq!(page.records.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>(), [b"a", b"b"]);
    assert_eq!(page.next.unwrap(), "c");
    // Limit in bytes: the first record always fits, the second one does not.
    let page = scan(b"b", b"d", 10, 1);
    assert_eq!((page.records.len(), page.next.unwrap()), (1, Bytes::from("c")));
    let page = scan(b"b", b"d", 10, usize::MAX);
    assert_eq!((page.records.len(), page.next), (2, None), "the end is exclusive");
    let page = scan(b"b", b"d", 2, usize::MAX);
    assert_eq!((page.records.len(), page.next), (2, None), "no empty page follows");
    assert_eq!(scan(b"d", b"b", 10, 10), Default::default());
    assert_eq!(scan(b"x", b"x", 10, 10), Default::default());
}

fn a_range_is_deleted_up_to_its_end_and_within_its_pg(mut store: Store) {
    let all: [&[u8]; 5] = [b"a", b"b", b"b\0", b"c", b"\xff\xff"];
    store.commit(all.iter().map(|key| put(key, b"")).collect());
    store.engine().commit(&[Transaction { pg: OTHER_PG, changes: vec![put(b"b", b"")] }]).unwrap();
    store.commit(vec![delete_range(b"b", b"b\0")]);
    assert_eq!(keys(&store), [&b"a"[..], b"b\0", b"c", b"\xff\xff"]);
    store.commit(vec![delete_range(b"c", b"b")]);
    assert_eq!(keys(&store).len(), 4, "an inverted range is empty");
    store.commit(vec![delete_range(b"b", b"")]);
    store.reopen();
    assert_eq!(keys(&store), ["a"]);
    assert!(store.engine().get(OTHER_PG, b"b").unwrap().is_some(), "another pg is not touched");
}

fn holes_read_as_zeros_and_are_not_stored(mut store: Store) {
    store.commit(vec![write(object(0), 10 * BLOCK + 5, b"end")]);
    for _ in 0..2 {
        assert_eq!(store.size(object(0)), 10 * BLOCK + 8);
        assert_eq!(store.stored(object(0)), 8);
        let bytes = store.read(object(0), 0, u64::MAX);
        assert_eq!(bytes.len() as u64, 10 * BLOCK + 8);
        assert!(bytes[..bytes.len() - 3].iter().all(|byte| *byte == 0) && bytes.ends_with(b"end"));
        store.reopen();
    }
    assert_eq!(store.read(object(0), 10 * BLOCK + 8, 1), "");
    assert_eq!(store.read(object(0), u64::MAX, u64::MAX), "");
    assert_eq!(store.read(object(1), 0, 10), "");
}

fn an_overwrite_keeps_the_bytes_around_it(mut store: Store) {
    for (number, size) in [1, 2, 100, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK, 2 * BLOCK + 1].into_iter().enumerate() {
        for (edge, (from, to)) in [(0, size - 1), (1, size), (1, size - 1), (0, size)].into_iter().enumerate() {
            let object = object(number as u64 * 4 + edge as u64);
            store.commit(vec![write(object, 0, &vec![1; size as usize])]);
            if from < to {
                store.commit(vec![write(object, from, &vec![2; (to - from) as usize])]);
                let bytes = store.read(object, 0, u64::MAX);
                let expected = (0..size).map(|at| if (from..to).contains(&at) { 2 } else { 1 });
                assert!(bytes.iter().copied().eq(expected), "{from}..{to} of {size}");
            }
        }
    }
    store.reopen();
    assert_eq!(store.read(object(2 * 4 + 2), 98, 9), [2, 1][..]);
}

fn a_truncated_object_that_grows_again_reads_as_zeros(mut store: Store) {
    store.commit(vec![write(object(0), 0, &vec![7; 3 * BLOCK_BYTES])]);
    store.commit(vec![Change::Truncate { object: object(0), size: BLOCK + 10 }]);
    assert_eq!(store.stored(object(0)), BLOCK + 10);
    store.commit(vec![Change::Truncate { object: object(0), size: 4 * BLOCK }]);
    store.reopen();
    let bytes = store.read(object(0), 0, u64::MAX);
    assert_eq!(bytes.len() as u64, 4 * BLOCK);
    assert!(bytes[..BLOCK_BYTES + 10].iter().all(|byte| *byte == 7));
    assert!(bytes[BLOCK_BYTES + 10..].iter().all(|byte| *byte == 0));
    // The same changes within one commit have the same effect.
    store.commit(vec![
        write(object(0), 0, &vec![8; 2 * BLOCK_BYTES]),
        Change::Truncate { object: object(0), size: 1 },
        Change::Truncate { object: object(0), size: 3 },
        write(object(0), 4, b"x"),
    ]);
    assert_eq!(store.read(object(0), 0, u64::MAX), &b"\x08\0\0\0x"[..]);
}

fn zeroing_frees_whole_blocks_and_keeps_the_size(mut store: Store) {
    store.commit(vec![write(object(0), 0, &vec![9; 4 * BLOCK_BYTES])]);
    store.commit(vec![Change::Zero { object: object(0), offset: 100, length: 2 * BLOCK }]);
    store.reopen();
    assert_eq!(store.size(object(0)), 4 * BLOCK);
    assert_eq!(store.stored(object(0)), 100 + 2 * BLOCK);
    let bytes = store.read(object(0), 0, u64::MAX);
    let zeros = 100..100 + 2 * BLOCK_BYTES;
    assert!(bytes.iter().enumerate().all(|(at, byte)| *byte == if zeros.contains(&at) { 0 } else { 9 }));
    store.commit(vec![Change::Zero { object: object(0), offset: 0, length: u64::MAX }]);
    assert_eq!((store.size(object(0)), store.stored(object(0))), (4 * BLOCK, 0));
    store.commit(vec![Change::Zero { object: object(1), offset: 0, length: 5 }]);
    assert_eq!(store.engine().header(PG, object(1)).unwrap(), None, "zeroing makes no object");
}

fn an_object_can_be_created_without_bytes(store: Store) {
    store.commit(vec![write(object(0), 500, b""), Change::Truncate { object: object(1), size: 0 }]);
    let expected = vec![(object(0), ObjectHeader::default()), (object(1), ObjectHeader::default())];
    assert_eq!(store.engine().list_objects(PG, None, 10).unwrap(), expected);
}

fn a_tombstone_keeps_the_generation_and_nothing_else(mut store: Store) {
    store.commit(vec![write(object(0), 0, &vec![1; 2 * BLOCK_BYTES]), write(object(1), 0, b"stays")]);
    let tombstone = Change::SetHeader { object: object(0), generation: 4, deleted: true, sessions_before: 9 };
    store.commit(vec![tombstone]);
    store.reopen();
    let header = ObjectHeader { size: 0, generation: 4, deleted: true, sessions_before: 9 };
    assert_eq!(store.engine().header(PG, object(0)).unwrap(), Some(header));
    assert_eq!((store.read(object(0), 0, 10), store.stored(object(0))), (Bytes::new(), 0));
    assert_eq!(store.engine().list_objects(PG, None, 1).unwrap(), [(object(0), header)]);
    assert_eq!(store.engine().list_objects(PG, Some(object(0)), 10).unwrap().len(), 1);
    store.commit(vec![Change::Forget { object: object(0) }, Change::Forget { object: object(1) }]);
    store.reopen();
    assert_eq!(store.engine().header(PG, object(0)).unwrap(), None);
    assert_eq!(store.engine().pgs().unwrap(), []);
}

fn a_forgotten_object_keeps_no_old_bytes_when_it_is_created_again(mut store: Store) {
    store.commit(vec![write(object(0), 0, &vec![1; 3 * BLOCK_BYTES])]);
    store.commit(vec![Change::Forget { object: object(0) }, write(object(0), BLOCK, b"new")]);
    store.reopen();
    let bytes = store.read(object(0), 0, u64::MAX);
    assert!(bytes[..BLOCK_BYTES].iter().all(|byte| *byte == 0) && bytes.ends_with(b"new"));
    store.commit(vec![Change::Forget { object: object(0) }]);
    store.commit(vec![write(object(0), 2, b"newer")]);
    store.reopen();
    assert_eq!(store.read(object(0), 0, u64::MAX), &b"\0\0newer"[..]);
}

fn large_reads_are_refused_and_large_objects_are_not(store: Store) {
    store.commit(vec![write(object(0), MAX_OBJECT_BYTES - 1, b"x")]);
    assert!(matches!(store.engine().read(PG, object(0), 0, u64::MAX), Err(EngineError::Invalid(_))));
    let tail = store.read(object(0), MAX_OBJECT_BYTES - MAX_READ_BYTES, u64::MAX);
    assert_eq!((tail.len() as u64, tail.last()), (MAX_READ_BYTES, Some(&b'x')));
    store.commit(vec![Change::Truncate { object: object(0), size: 1 }]);
    assert_eq!(store.stored(object(0)), 0);
}

fn many_objects_survive_a_restart(mut store: Store) {
    for round in 0..4u8 {
        store.commit((0..50).map(|index| write(object(index), 0, &[round; 9000])).collect());
    }
    store.commit((0..50).step_by(2).map(|index| Change::Forget { object: object(index) }).collect());
    store.reopen();
    assert_eq!(store.engine().list_objects(PG, None, 100).unwrap().len(), 25);
    assert!((1..50).step_by(2).all(|index| store.read(object(index), 0, u64::MAX) == [3; 9000][..]));
}

fn usage_includes_the_stored_bytes(store: Store) {
    let bytes = vec![0x5a; 64 * BLOCK_BYTES];
    store.commit(vec![write(object(0), 0, &bytes)]);
    let held = store.engine().held_bytes().unwrap();
    let usage = store.engine().usage().unwrap();
    assert!(held >= bytes.len() as u64, "{held}");
    assert!(usage.used_bytes >= bytes.len() as u64 && usage.used_bytes <= usage.total_bytes, "{usage:?}");
}

#[test]
fn a_full_memory_engine_refuses_writes_and_still_deletes() {
    let engine = MemoryEngine::new(1000);
    engine.commit(&[transaction(vec![write(object(0), 0, &[1; 2000])])]).unwrap();
    let usage = engine.usage().unwrap();
    assert_eq!(usage.used_bytes, usage.total_bytes);
    assert_eq!(engine.commit(&[transaction(vec![put(b"k", b"")])]), Err(EngineError::Full));
    engine.commit(&[transaction(vec![Change::Forget { object: object(0) }])]).unwrap();
    assert_eq!(engine.usage().unwrap().used_bytes, 0);
    engine.commit(&[transaction(vec![put(b"k", b"")])]).unwrap();
}

fn r183_a_lost_page_fails_until_all_of_it_is_replaced(mut store: Store) {
    let is_corrupt = |outcome: Result<(), EngineError>| matches!(outcome, Err(EngineError::Corrupt { .. }));
    let content = vec![7; 40 * BLOCK_BYTES];
    let lose = |block| Change::Lose { object: object(0), offset: block * BLOCK };
    store.commit(vec![write(object(0), 0, &content), lose(1), lose(40)]);
    store.commit(vec![lose(3), lose(39), Change::Truncate { object: object(0), size: 39 * BLOCK + 5 }]);
    store.commit(vec![Change::Zero { object: object(0), offset: 3 * BLOCK + 1, length: 2 }]);
    for _ in 0..2 {
        for block in [1, 3, 39] {
            let (engine, offset) = (store.engine(), block * BLOCK);
            assert!(is_corrupt(engine.read(PG, object(0), offset, 1).map(drop)));
            assert!(is_corrupt(engine.read_with_checksums(PG, object(0), offset - BLOCK, 2 * BLOCK).map(drop)));
            assert!(is_corrupt(engine.try_write(PG, object(0), offset + 1, &Bytes::from("x"))));
            assert!(is_corrupt(engine.commit(&[transaction(vec![write(object(0), offset + 1, b"x")])])));
            assert_eq!(store.read(object(0), offset - BLOCK, BLOCK), content[..BLOCK_BYTES]);
            engine.try_write(PG, object(0), offset - 1, &Bytes::from("x")).unwrap();
        }
        store.reopen();
    }
    store.commit([1, 3, 39].map(|block| write(object(0), block * BLOCK, &content[..BLOCK_BYTES])).into());
    assert_eq!(store.read(object(0), 0, 40 * BLOCK), content);
}

fn r183_a_lost_body_fails_until_it_is_replaced(mut store: Store) {
    let key = crate::bodies::body_key(1);
    store.commit(vec![put(&key, b"")]);
    for _ in 0..2 {
        assert!(matches!(store.engine().get(PG, &key), Err(EngineError::Corrupt { .. })));
        assert!(matches!(store.engine().scan(PG, b"", b"", 9, 999), Err(EngineError::Corrupt { .. })));
        assert_eq!(store.engine().record_keys(PG, b"", b"", 9).unwrap(), [&key]);
        store.reopen();
    }
    store.commit(vec![put(&key, b"new")]);
    assert_eq!(store.engine().get(PG, &key).unwrap().unwrap(), "new");
}

fn r183_only_content_with_the_same_seal_is_kept(mut store: Store) {
    let keys = [1, 2].map(crate::bodies::body_key);
    let content = crate::full::random_bytes(1, 40 * BLOCK);
    store.commit(vec![write(object(0), 0, &content), put(&keys[0], &content[..9000]), put(&keys[1], &content[..9000])]);
    store.reopen();
    let pages = [1, 2].map(|block| Place::Page(object(0), block * BLOCK));
    let keep = |place: Place| {
        Change::Keep(Seal { checksum: store.engine().stored_checksum(PG, &place).unwrap().unwrap(), place })
    };
    let keeps = Vec::from_iter(pages.into_iter().chain(keys.clone().map(Place::Body)).map(keep));
    store.commit(vec![write(object(0), 2 * BLOCK, b"other"), put(&keys[1], &content[1..9001])]);
    let mut changes =
        vec![Change::Forget { object: object(0) }, Change::Truncate { object: object(0), size: 9 * BLOCK }];
    changes.extend([1, 2].map(|block| Change::Lose { object: object(0), offset: block * BLOCK }));
    changes.extend([delete_range(b"", b""), put(&keys[0], b""), put(&keys[1], b"")]);
    store.commit([changes, keeps].concat());
    for _ in 0..2 {
        assert_eq!(store.read(object(0), BLOCK, 4096), content[BLOCK_BYTES..][..4096]);
        assert!(store.engine().read(PG, object(0), 2 * BLOCK, 1).is_err());
        assert_eq!(store.engine().get(PG, &keys[0]).unwrap().unwrap(), content[..9000]);
        assert!(store.engine().get(PG, &keys[1]).is_err());
        store.reopen();
    }
}

macro_rules! suite {
    ($($test:ident)*) => {
        mod memory { $(#[test] fn $test() { super::$test(super::Store::new(super::EngineKind::Memory)); })* }
        mod fjall { $(#[test] fn $test() { super::$test(super::Store::new(super::EngineKind::Fjall)); })* }
        #[cfg(feature = "s3")]
        mod slatedb { $(#[test] fn $test() { super::$test(super::Store::in_bucket()); })* }
        mod file { $(#[test] fn $test() { super::$test(super::Store::new(super::EngineKind::File)); })* }
    };
}

suite! {
    an_invalid_transaction_leaves_no_trace_of_its_commit
    transactions_of_one_commit_see_each_other
    scans_come_in_pages_in_key_order
    a_range_is_deleted_up_to_its_end_and_within_its_pg
    holes_read_as_zeros_and_are_not_stored
    an_overwrite_keeps_the_bytes_around_it
    a_truncated_object_that_grows_again_reads_as_zeros
    zeroing_frees_whole_blocks_and_keeps_the_size
    an_object_can_be_created_without_bytes
    a_tombstone_keeps_the_generation_and_nothing_else
    a_forgotten_object_keeps_no_old_bytes_when_it_is_created_again
    large_reads_are_refused_and_large_objects_are_not
    r183_a_lost_page_fails_until_all_of_it_is_replaced
    r183_a_lost_body_fails_until_it_is_replaced
    r183_only_content_with_the_same_seal_is_kept
    many_objects_survive_a_restart
    usage_includes_the_stored_bytes
}
