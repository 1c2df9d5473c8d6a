//! The reads of many records: for the readers of the core, and for the jobs that visit all shards.

use std::cell::RefCell;
use std::time::Duration;

use pando_cluster_map::Subtree;
use pando_mds_core::records::Key;
use pando_mds_core::sweep::Page;
use pando_mds_core::usage::read_borders;
use pando_proto::mds::{SavedInodeRecord, UsageRecord};
use pando_proto::{Epoch, Ino, Reason, ShardId, SubtreeId};

use super::recorder::Fault::*;
use super::recorder::*;
use crate::background::{Job, for_each_page};
use crate::excerpts::read_pool;

/// Visits 513 saved inodes in shard 0, and one in each of the shards 1 to 5. Each full page takes a second. Returns the
/// result, the records that each shard has shown, and the seconds.
async fn visit_all(fault: Option<(&str, Fault)>, is_urgent: bool) -> (Result<(), Reason>, [usize; 6], i64) {
    let world = Recorder::new();
    for (shard, count) in (0..).map(ShardId).zip([513, 1, 1, 1, 1, 1]) {
        world.edit(|map| map.ino_cursors.extend([(shard, Default::default())]));
        for ino in (0..count).map(|number| Ino::new(shard, 100 + number).unwrap()) {
            world.put(&Key::SavedInode(ino), &SavedInodeRecord::default());
            world.put(&Key::Inode(ino), &SavedInodeRecord::default());
        }
    }
    fault.inspect(|(call, fault)| world.plan(call, *fault));
    let deps = world.deps();
    let status = deps.loads.jobs.add(Job::TrashSweep, TEAM);
    let seen = RefCell::new([0; 6]);
    let visit = async |shard: ShardId, page: Page| {
        seen.borrow_mut()[usize::from(shard.0)] += page.len();
        tokio::time::sleep(Duration::from_secs(page.len() as u64 / 256)).await;
        Ok(())
    };
    let result = for_each_page(&deps, &status, Key::trash(), || is_urgent, visit).await;
    assert_eq!(deps.loads.jobs.report()[0].last_error.is_empty(), result.is_ok());
    (result.map_err(|error| error.reason), seen.take(), world.seconds())
}

#[tokio::test(start_paused = true)]
async fn a_job_visits_each_record_once_and_rests_between_pages_unless_it_is_urgent() {
    assert_eq!(visit_all(None, false).await, (Ok(()), [513, 1, 1, 1, 1, 1], 4));
    assert_eq!(visit_all(None, true).await, (Ok(()), [513, 1, 1, 1, 1, 1], 2));
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_fails_or_hangs_fails_the_pass_and_does_not_stop_the_others() {
    let failed = visit_all(Some(("scan 1", Refused(Reason::Corrupt))), true).await;
    assert_eq!(failed, (Err(Reason::Corrupt), [513, 0, 1, 1, 1, 1], 2));
    let hung = visit_all(Some(("scan 0", Slow(121))), true).await;
    assert_eq!(hung, (Err(Reason::Unavailable), [0, 1, 1, 1, 1, 1], 120));
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_the_value_of_each_key_also_if_the_pool_wants_smaller_calls() {
    let world = Recorder::new();
    let roots = (1..=300).map(|number| Ino::new(ShardId((number / 290) as u16), 100 + number).unwrap());
    let parent = SubtreeId(3);
    for root in roots.clone() {
        let child = Subtree { root, parent: Some(parent), counted_since: Epoch(1), ..Subtree::default() };
        world.edit(|map| map.subtrees.extend([(SubtreeId(root.0), child)]));
        world.put(&Key::Usage(root), &UsageRecord { since: 1, unnamed_bytes: root.0, ..UsageRecord::default() });
    }
    let map = world.maps.current();
    let read = async || read_pool(&*world, |excerpt| read_borders(excerpt, &map, parent)).await;
    let expected = Vec::from_iter(roots.map(|root| root.0));
    let values = async || Vec::from_iter(read().await.unwrap().values().map(|border| border.unnamed_bytes));
    assert_eq!(values().await, expected);
    assert_eq!(world.calls(), ["get 256 of 0", "get 33 of 0", "get 11 of 1"]);
    world.max_records.set(64);
    assert_eq!(values().await, expected);
    world.plan("get", Refused(Reason::Corrupt));
    assert_eq!(read().await.err().map(|error| error.reason), Some(Reason::Corrupt));
}
