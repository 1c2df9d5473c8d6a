//! Compressed objects and bodies in the default engine (R144).

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use pando_osd_engine::commit::Limits;
use pando_osd_engine::{self as engine, Change, EngineError, EngineKind, GroupCommit, Transaction};
use pando_proto::PgId;
use pando_proto::random::splitmix;
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::DEADLINE;
use pando_test_support::{half_noise, noise};

use crate::bodies::body_key;
use crate::extents::{bytes_on_disk, wait_until_at_most};
use crate::full::{commit_when_possible, fill_up};
use crate::model::Model;
use crate::store::{PG, Store, object, options, put, transaction, write};

const PAGE: usize = 4096;
const FRAME: usize = 16 * PAGE;
const MIB: usize = 1 << 20;
/// The disk space that an allocator takes in advance, with the header and the blocks of the file system.
const AHEAD: u64 = 70 * PAGE as u64;

fn saved(store: &Store) -> usize {
    store.engine().breakdown().unwrap().saved_bytes as usize
}

fn in_segments(store: &Store) -> u64 {
    bytes_on_disk(&store.path().join("extents"))
}

#[test]
fn r144_the_saved_bytes_are_missing_on_the_disk_and_nowhere_else() {
    for (content, percent) in [(half_noise as fn(usize, usize) -> Vec<u8>, 50..60), (noise, 100..101)] {
        let [plain, packed] = [Store::new(EngineKind::Fjall), Store::compressing()].map(|mut store| {
            store.commit(vec![write(object(0), 0, &content(0, 4 * MIB))]);
            for number in 1..40 {
                let data = content(number as usize, 100_000);
                store.commit(vec![write(object(number), 0, &data), put(&body_key(number), &data[..32_000])]);
            }
            store.close();
            store.options.compression.set(false);
            store.reopen();
            store
        });
        let sizes = [in_segments(&plain), in_segments(&packed), saved(&packed) as u64];
        assert!(percent.contains(&((100 * sizes[1] + sizes[0] / 2) / sizes[0])), "{sizes:?}");
        assert!(sizes[0].abs_diff(sizes[1] + sizes[2]) < 2 * AHEAD, "{sizes:?}");
        let seen = [plain, packed].map(|store| {
            let objects = (0..40).map(|number| (store.stored(object(number)), store.read(object(number), 0, u64::MAX)));
            (objects.collect::<Vec<_>>(), store.engine().scan(PG, b"", b"", 100, MIB).unwrap())
        });
        assert!(seen[0] == seen[1], "a comparison of these copies would find a difference");
    }
}

#[test]
fn r183_a_page_of_a_frame_can_be_lost() {
    let store = Store::compressing();
    let content = half_noise(0, 4 * FRAME);
    store.commit(vec![write(object(0), 0, &content)]);
    store.commit(vec![Change::Lose { object: object(0), offset: PAGE as u64 }]);
    assert!(matches!(store.engine().read(PG, object(0), PAGE as u64, 1), Err(EngineError::Corrupt { .. })));
    assert_eq!(store.read(object(0), 2 * PAGE as u64, u64::MAX), content[2 * PAGE..]);
}

#[test]
fn r144_compressed_bodies_put_no_more_bytes_into_the_tree() {
    let [plain, packed] = [Store::new(EngineKind::Fjall), Store::compressing()].map(|mut store| {
        // The sizes range from 500 bytes to 60 KB. Small ones are more frequent, as in a source tree.
        let body =
            |number: i32| put(&body_key(number as u64), &half_noise(1, (500.0 * 1.008_f64.powi(number)) as usize));
        store.commit((0..600).map(body).collect());
        store.reopen();
        store.engine().held_bytes().unwrap() - in_segments(&store)
    });
    assert!(packed < plain * 11 / 10, "{packed} instead of {plain}");
}

#[test]
fn r144_random_changes_of_frames_keep_all_bytes_and_leak_no_page() {
    for seed in 0..4 {
        let mut state = seed;
        let mut dice = |count: usize| splitmix(&mut state) as usize % count;
        let mut store = Store::compressing();
        let mut model = Model::default();
        let mut packed_steps = 0;
        for step in 0..150 {
            let changes = (0..1 + dice(3)).map(|_| {
                let unit = [1, PAGE, FRAME][dice(3)];
                let offset = (dice(6 * FRAME) / unit * unit) as u64;
                let most = [PAGE, FRAME, 4 * FRAME][dice(3)];
                let length = dice(most).next_multiple_of(unit);
                match dice(9) {
                    0 => Change::Truncate { object: object(0), size: offset },
                    1 | 2 => Change::Zero { object: object(0), offset, length: length as u64 },
                    3 => put(&body_key(dice(2) as u64), &half_noise(step, length)),
                    4 => write(object(0), offset, &noise(step, length)),
                    5 => write(object(0), offset, &vec![dice(2) as u8; length]),
                    _ => write(object(0), offset, &half_noise(step, length)),
                }
            });
            let changes: Vec<Change> = changes.collect();
            model.apply(&transaction(changes.clone()));
            store.options.compression.set(dice(5) > 0);
            store.commit(changes);
            match dice(40) {
                0 => store.crash(),
                1 => store.reopen(),
                _ => {}
            }
            model.compare(&**store.engine());
            packed_steps += usize::from(saved(&store) > 0);
        }
        store.commit(vec![Change::Forget { object: object(0) }, crate::store::delete_range(b"", b"")]);
        store.reopen();
        assert!(packed_steps > 75 && saved(&store) == 0, "seed {seed}: {packed_steps}, {}", saved(&store));
        wait_until_at_most(&store.path().join("extents"), 2 * AHEAD);
    }
}

/// A torn write into a frame would destroy its other pages.
#[test]
fn r144_a_small_write_leaves_the_stored_frame_as_it_is() {
    let mut store = Store::compressing();
    store.commit(vec![write(object(0), 0, &half_noise(1, FRAME))]);
    let stored = |store: &Store| fs::read(store.path().join("extents/00000000")).unwrap()[..10 * PAGE].to_vec();
    let before = stored(&store);
    assert_eq!(saved(&store), 7 * PAGE);
    store.commit(vec![write(object(0), 100, b"new")]);
    store.reopen();
    assert!(stored(&store) == before && saved(&store) == 6 * PAGE);
}

#[test]
fn r144_an_overwritten_object_takes_no_more_space_than_without_compression() {
    let mut store = Store::compressing();
    store.commit(vec![write(object(0), 0, &half_noise(1, 4 * MIB))]);
    for page in 1..16 {
        store.commit((0..64).map(|frame| write(object(0), (frame * FRAME + page * PAGE) as u64, &[1; PAGE])).collect());
    }
    store.reopen();
    wait_until_at_most(&store.path().join("extents"), 4 * MIB as u64 + AHEAD);
}

#[test]
fn r144_a_copy_that_arrives_in_other_portions_is_compressed_too() {
    let data = half_noise(1, MIB + 30_000);
    let saved_with = |portion: usize| {
        let store = Store::compressing();
        let writes = data.chunks(portion).enumerate().map(|(at, part)| write(object(0), (at * portion) as u64, part));
        store.commit(writes.collect());
        assert!(store.read(object(0), 0, u64::MAX) == data);
        saved(&store)
    };
    assert_eq!(saved_with(FRAME), saved_with(2 * MIB));
    assert!(saved_with(100_001) > saved_with(2 * MIB) * 3 / 4);
}

#[test]
fn i10_damaged_compressed_bytes_are_an_error_and_can_be_replaced() {
    let data = half_noise(1, FRAME);
    let changes = vec![write(object(0), 0, &data), put(&body_key(0), &data)];
    type Damage = fn(File);
    let damages: [(&str, Damage); 2] = [
        ("is too short", |file| file.set_len(3 * PAGE as u64).unwrap()),
        ("has a wrong checksum", |file| file.write_all_at(&[0xff; 9], PAGE as u64).unwrap()),
    ];
    for (cause, damage) in damages {
        let mut store = Store::compressing();
        store.commit(changes.clone());
        store.reopen();
        for file in crate::corruption::files(&store.path().join("extents")) {
            damage(File::options().write(true).open(file).unwrap());
        }
        // The frame would be dissolved now.
        store.commit(vec![Change::Truncate { object: object(0), size: PAGE as u64 }]);
        let engine = store.engine();
        for error in [engine.read(PG, object(0), 0, 1).unwrap_err(), engine.get(PG, &body_key(0)).unwrap_err()] {
            assert!(matches!(&error, EngineError::Corrupt { what } if what.contains(cause)), "{error}");
        }
        assert!(data.starts_with(&engine.scan_heads(PG, b"", b"", 9, 9).unwrap().records[0].1));
        store.commit(changes.clone());
        store.reopen();
        assert!(
            store.read(object(0), 0, u64::MAX) == data
                && store.engine().get(PG, &body_key(0)).unwrap().unwrap() == data
        );
    }
}

#[test]
fn i9_holes_and_truncations_in_frames_take_no_page_of_a_full_disk() {
    let Some(disk) = SmallDisk::mount(100) else { return };
    let (engine, _directory) = engine::open(EngineKind::Fjall, disk.path(), &options()).unwrap();
    engine.compression().unwrap().set(true);
    let mut data = half_noise(1, FRAME);
    let for_all =
        |change: &dyn Fn(u64) -> Change| commit_when_possible(&*engine, (0..500).map(change).collect(), "a change");
    for_all(&|index| write(object(index), 0, &data));
    let room = disk.path().join("room");
    fs::write(&room, noise(1, 6 * MIB)).unwrap();
    fill_up(&disk);
    fs::remove_file(room).unwrap();
    let length = || fs::metadata(disk.path().join("extents/00000000")).unwrap().len();
    let before = length();
    for_all(&|index| Change::Zero { object: object(index), offset: 100, length: 3 * PAGE as u64 - 100 });
    for_all(&|index| Change::Truncate { object: object(index), size: 30_000 });
    assert_eq!(length(), before);
    data[100..3 * PAGE].fill(0);
    assert!(engine.read(PG, object(7), 0, u64::MAX).unwrap() == data[..30_000]);
    for_all(&|index| Change::Forget { object: object(index) });
    wait_until_at_most(&disk.path().join("extents"), AHEAD);
}

#[tokio::test]
async fn r144_the_queue_keeps_the_order_of_each_pg_while_threads_compress() {
    let store = Store::compressing();
    let commits = GroupCommit::threaded(store.engine().clone(), Limits::default(), Default::default()).unwrap();
    let mut model = Model::default();
    let mut outcomes = Vec::new();
    for step in 0..120 {
        let changes = vec![write(object(step as u64 / 12), 0, &half_noise(step, [MIB, FRAME, 5000, 9][step % 4]))];
        let transaction = Transaction { pg: PgId { index: step as u32 % 3, ..PG }, changes };
        model.apply(&transaction);
        outcomes.push(commits.submit(transaction));
        tokio::task::yield_now().await;
    }
    tokio::time::timeout(DEADLINE, commits.close()).await.unwrap();
    futures_util::future::try_join_all(outcomes).await.unwrap();
    model.compare(&**store.engine());
    assert!(saved(&store) > 10 * MIB);
}
