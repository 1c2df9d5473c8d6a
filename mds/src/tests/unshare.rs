//! The copy of the objects that file 9 shares with vintage 3 of file 5. An object has 10 bytes.

use std::collections::BTreeSet;
use std::rc::Rc;

use pando_cluster_map::Pg;
use pando_proto::ids::DATA_POOL;
use pando_proto::mds::{PurgeRecord, SharedObjects};
use pando_proto::{Epoch, Ino, Reason};

use super::recorder::Fault::*;
use super::recorder::*;
use crate::snapshots::{Owner, unshare};

async fn copy(world: &Rc<Recorder>, max_size: u64) -> Result<(), Reason> {
    let owner = Owner { maps: world.maps.clone(), subtree: TEAM, epoch: Epoch(4) };
    let layout = PurgeRecord { pool: DATA_POOL.0, object_size: 10, max_size, generation: 8, ..PurgeRecord::default() };
    let shared = (SharedObjects { ino: 5, vintage: 3 }, 1);
    unshare(world.clone(), owner, shared, Ino(9), layout).await.map_err(|error| error.reason)
}

fn write(index: u64, token: u64) -> String {
    format!("write 9.{index}, generation 7, token {token}")
}

#[tokio::test(start_paused = true)]
async fn r106_a_small_file_is_read_up_to_its_end_and_its_holes_stay() {
    let world = Recorder::new();
    world.objects.replace([0, 2, 3].into());
    copy(&world, 21).await.unwrap();
    let read = |index, bytes| format!("read 5.{index}@3, {bytes} bytes, 1 losses");
    assert_eq!(world.calls(), [read(0, 10), write(0, 10), read(1, 10), read(2, 1), write(2, 10)]);
}

#[tokio::test(start_paused = true)]
async fn r106_each_object_before_the_end_of_a_file_is_copied_once() {
    for count in [0, 1, 63, 64, 65, 66, 100, 101] {
        for objects in [BTreeSet::from_iter(0..120), [0, 63, 64, 99, 100].into()] {
            let world = Recorder::new();
            let mut expected = Vec::from_iter(objects.range(..count).map(|index| write(*index, 10)));
            world.objects.replace(objects);
            copy(&world, count * 10).await.unwrap();
            let calls = world.calls();
            assert_eq!(calls.iter().any(|call| call.starts_with("list")), count > 64);
            assert!(calls.iter().filter(|call| call.starts_with("list")).all(|call| call.ends_with("@3")));
            let mut writes = Vec::from_iter(calls.into_iter().filter(|call| call.starts_with("write")));
            writes.sort();
            expected.sort();
            assert_eq!(writes, expected, "{count} objects");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn r55_each_write_has_a_new_token_until_the_subtree_has_another_epoch() {
    let world = Recorder::new();
    world.objects.replace([0].into());
    world.plan("read", After(|map| map.epoch = Epoch(11)));
    world.plan("write", Refused(Reason::StaleEpoch));
    world.plan("write", Refused(Reason::Unavailable));
    copy(&world, 10).await.unwrap();
    assert_eq!(world.calls_of(&["write"]), [11; 3].map(|token| write(0, token)));

    world.plan("read", After(|map| subtree_in(map, 2).epoch = Epoch(5)));
    assert!(copy(&world, 10).await.is_err());
    assert_eq!(world.calls_of(&["write"]), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn r106_the_failure_of_any_call_fails_the_copy() {
    for call in ["read 5.0@", "write 9.0,", "list", "read 5.70@", "write 9.70,"] {
        let world = Recorder::new();
        world.objects.replace([0, 70].into());
        world.plan(call, Refused(Reason::Corrupt));
        assert_eq!(copy(&world, 1000).await, Err(Reason::Corrupt), "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn r125_objects_that_no_list_has_are_read_if_a_later_loss_may_have_taken_them() {
    for (loss_number, index, expected) in
        [(1, 64, Ok(())), (2, 64, Err(Reason::Corrupt)), (2, 99, Err(Reason::Corrupt)), (2, 100, Ok(()))]
    {
        let world = Recorder::new();
        world.edit(|map| {
            let pg = map.pg_of_object(DATA_POOL, Ino(5), index);
            map.pgs.insert(pg, Pg { forgiven: 1, loss_number, ..Pg::default() });
        });
        world.plan(&format!("read 5.{index}@"), Refused(Reason::Corrupt));
        assert_eq!(copy(&world, 1000).await, expected, "object {index}");
    }
}
