//! The pipeline, with one case for each rule.

use bytes::Bytes;
use pando_proto::mds::Completed;
use pando_proto::{Epoch, Ino, ShardId, SubtreeId};

use super::*;

mod crashes;

const SUBTREE: SubtreeId = SubtreeId(1);
const EPOCH: Epoch = Epoch(3);

fn own_key(shard: ShardId, op: u64) -> Key {
    Key::Inode(Ino::new(shard, 1000 + op).unwrap())
}

fn write(shard: u16, number: u64) -> Write {
    Write { key: own_key(ShardId(shard), number), value: Some(Bytes::from_static(b"v")) }
}

impl Pipeline {
    /// All commits that may be sent now.
    fn next_commits(&mut self) -> Vec<Commit> {
        let shards: Vec<_> = self.ready_shards().collect();
        shards.into_iter().filter_map(|shard| self.next_commit(shard)).collect()
    }
}

fn ready_pipeline() -> Pipeline {
    Pipeline::new(SUBTREE, EPOCH, ShardId(0), [ShardId(1), ShardId(2)], 1, Limits::default())
}

#[test]
fn changes_of_one_shard_share_the_open_batch_and_wait_for_the_one_in_flight() {
    let mut pipeline = ready_pipeline();
    let first = pipeline.admit(&[write(0, 1)], &[], None);
    assert_eq!(pipeline.admit(&[write(0, 2)], &[first], None), first);
    let commits = pipeline.next_commits();
    assert_eq!(commits.len(), 1);
    assert_eq!(commits[0].puts.len(), 2);
    let second = pipeline.admit(&[write(0, 3)], &[first], None);
    assert!(second > first && pipeline.next_commits().is_empty());
    let progress = pipeline.committed(ShardId(0), first);
    assert_eq!(progress, Progress { durable: Some(first), settled: Some(first) });
    assert_eq!(pipeline.next_commits()[0].batch, second);
}

#[test]
fn a_batch_takes_changes_until_it_is_sent() {
    let mut pipeline = ready_pipeline();
    let batch = pipeline.admit(&[write(1, 1)], &[], None);
    assert_eq!(pipeline.ready_shards().collect::<Vec<_>>(), [ShardId(1)]);
    assert_eq!(pipeline.admit(&[write(1, 2)], &[], None), batch);
    assert_eq!(pipeline.next_commit(ShardId(1)).unwrap().puts.len(), 2);
    assert_eq!(pipeline.ready_shards().count(), 0);
    assert_eq!(pipeline.next_commit(ShardId(1)), None);
}

#[test]
fn a_batch_waits_for_what_it_saw_in_another_shard() {
    let mut pipeline = ready_pipeline();
    let first = pipeline.admit(&[write(0, 1)], &[], None);
    let second = pipeline.admit(&[write(1, 2)], &[first], None);
    let commits = pipeline.next_commits();
    assert_eq!(commits.iter().map(|commit| commit.batch).collect::<Vec<_>>(), [first], "R6");
    pipeline.committed(ShardId(0), first);
    assert_eq!(pipeline.next_commits()[0].batch, second);
}

#[test]
fn r38_a_log_that_alternates_between_shards_stays_in_one_batch() {
    let mut pipeline = ready_pipeline();
    let batch = pipeline.admit_after(None, &[write(1, 0)], &[]);
    for number in 1..9 {
        assert_eq!(pipeline.admit_after(Some(batch), &[write(number % 3, number.into())], &[]), batch);
    }
    assert_eq!(pipeline.ready_shards().collect::<Vec<_>>(), [ShardId(1)]);
}

#[test]
fn r38_an_entry_waits_for_the_sent_batch_of_its_log_in_another_shard() {
    let mut pipeline = ready_pipeline();
    let first = pipeline.admit_after(None, &[write(0, 1)], &[]);
    pipeline.next_commits();
    let second = pipeline.admit_after(Some(first), &[write(1, 2)], &[]);
    assert_eq!(pipeline.next_commits(), []);
    pipeline.committed(ShardId(0), first);
    assert_eq!(pipeline.next_commits()[0].batch, second);
}

#[test]
fn r2_an_open_batch_does_not_grow_into_a_shard_that_has_a_later_batch() {
    let mut pipeline = ready_pipeline();
    let open = pipeline.admit_after(None, &[write(0, 1)], &[]);
    let later = pipeline.admit(&[write(1, 2)], &[], None);
    pipeline.next_commit(ShardId(1));
    pipeline.committed(ShardId(1), later);
    assert!(pipeline.admit_after(Some(open), &[write(1, 3)], &[]) > later);
}

#[test]
fn two_open_batches_never_depend_on_each_other() {
    let mut pipeline = ready_pipeline();
    let zero = pipeline.admit(&[write(0, 1)], &[], None);
    let one = pipeline.admit(&[write(1, 2)], &[zero], None);
    let closed = pipeline.admit(&[write(0, 3)], &[one], None);
    assert!(closed > one, "R6: the older batch was closed");
}

#[test]
fn a_batch_over_two_shards_is_durable_with_its_first_part_and_settled_with_its_last() {
    let mut pipeline = ready_pipeline();
    let both = pipeline.admit(&[write(0, 1), write(1, 2)], &[], None);
    let later = pipeline.admit(&[write(1, 3)], &[], None);
    assert_eq!(later, both, "a change of one of its shards joins");
    let first = pipeline.next_commits();
    assert_eq!(first.len(), 1, "R5: the first part goes alone");
    let next = pipeline.admit(&[write(1, 4)], &[], None);
    assert!(next > both);
    assert_eq!(pipeline.committed(ShardId(0), both), Progress { durable: Some(both), settled: None });
    let second = pipeline.next_commits();
    assert_eq!((second.len(), second[0].shard, second[0].batch), (1, ShardId(1), both), "R5: in order");
    assert!(second[0].uses_reserve, "R5: it cannot be refused for want of space any more");
    assert!(!first[0].uses_reserve, "I9: it only adds");
    assert_eq!(pipeline.committed(ShardId(1), both).settled, Some(both));
    assert_eq!(pipeline.next_commits()[0].batch, next);
    // The next batch of the first shard deletes r/.
    pipeline.admit(&[write(0, 5)], &[], None);
    assert_eq!(pipeline.next_commits()[0].deletes, [Key::Redo(ShardId(0), SUBTREE, EPOCH, both.0).encode()]);
}

#[test]
fn a_new_shard_is_listed_and_fenced_before_its_first_commit() {
    let mut pipeline = ready_pipeline();
    let batch = pipeline.admit(&[write(9, 1)], &[], None);
    assert_eq!(pipeline.take_missing_fences(), [ShardId(9)]);
    let listing = pipeline.next_commits();
    assert_eq!((listing.len(), listing[0].shard), (1, ShardId(0)), "R3: the list first");
    pipeline.committed(ShardId(0), listing[0].batch);
    assert!(pipeline.next_commits().is_empty(), "R3: not before the fence");
    pipeline.fence_raised(ShardId(9));
    assert_eq!(pipeline.next_commits()[0].batch, batch);
}

#[test]
fn a_record_of_completed_requests_goes_when_its_last_request_is_forgotten() {
    let mut pipeline = ready_pipeline();
    let completed = |request| Some(Completed { client_id: 7, request, result: Bytes::new() });
    let batch = pipeline.admit(&[write(0, 1)], &[], completed(1));
    pipeline.admit(&[write(0, 2)], &[], completed(2));
    pipeline.next_commits();
    pipeline.committed(ShardId(0), batch);
    let reference = CompletedRef { subtree: SUBTREE, epoch: EPOCH, batch };
    pipeline.forget(reference);
    pipeline.admit(&[write(0, 3)], &[], None);
    let kept = pipeline.next_commits();
    assert!(kept[0].deletes.is_empty(), "R9: request 2 may still be repeated");
    pipeline.committed(ShardId(0), kept[0].batch);
    pipeline.forget(reference);
    pipeline.admit(&[write(0, 4)], &[], None);
    assert_eq!(pipeline.next_commits()[0].deletes.len(), 1);
}

#[test]
fn what_merged_subtrees_left_is_trimmed_under_their_own_keys() {
    let mut pipeline = ready_pipeline();
    let child = SubtreeId(9);
    let reference = CompletedRef { subtree: child, epoch: Epoch(3), batch: BatchId(5) };
    let own = CompletedRef { subtree: SUBTREE, ..reference };
    pipeline.adopt_completed(ShardId(0), reference, 1);
    pipeline.adopt_completed(ShardId(0), own, 2);
    pipeline.adopt_redo(ShardId(0), child, Epoch(3), 4);
    pipeline.forget(reference);
    pipeline.forget(own);
    let batch = pipeline.admit(&[write(0, 1)], &[], None);
    let gone = pipeline.next_commits().remove(0).deletes;
    let key = |key: Key| key.encode();
    assert_eq!(
        gone,
        [key(Key::Redo(ShardId(0), child, Epoch(3), 4)), key(Key::Completed(ShardId(0), child, Epoch(3), 5))]
    );
    pipeline.committed(ShardId(0), batch);
    // The same holds in a shard where this subtree has written nothing yet.
    pipeline.adopt_completed(ShardId(7), CompletedRef { batch: BatchId(6), ..reference }, 0);
    assert_eq!(pipeline.take_missing_fences(), [ShardId(7)]);
    pipeline.fence_raised(ShardId(7));
    let batch = pipeline.admit(&[write(7, 2)], &[], None);
    let list = pipeline.next_commits().remove(0);
    pipeline.committed(list.shard, list.batch);
    let commit = pipeline.next_commits().remove(0);
    assert_eq!((commit.batch, commit.deletes), (batch, vec![key(Key::Completed(ShardId(7), child, Epoch(3), 6))]));
}

#[test]
fn i9_what_only_adds_does_not_use_the_reserve_whatever_is_trimmed_along_with_it() {
    let mut pipeline = ready_pipeline();
    let completed = Completed { client_id: 1, request: 1, result: "done".into() };
    let first = pipeline.admit(&[write(0, 1)], &[], Some(completed));
    assert!(!pipeline.next_commits()[0].uses_reserve);
    pipeline.committed(ShardId(0), first);
    pipeline.forget(CompletedRef { subtree: SUBTREE, epoch: EPOCH, batch: first });
    let second = pipeline.admit(&[write(0, 2)], &[], None);
    let commit = pipeline.next_commits().remove(0);
    assert_eq!((commit.deletes.len(), commit.uses_reserve), (1, false), "q/ goes with each commit");
    pipeline.committed(ShardId(0), second);
    // The link count is in one shard, and the name in another.
    pipeline.admit(&[write(0, 3), Write { value: None, ..write(1, 2) }], &[], None);
    let first = pipeline.next_commits().remove(0);
    assert!(first.uses_reserve && first.shard == ShardId(0), "something is removed");
}

#[test]
fn i9_a_delete_does_not_open_the_reserve_to_the_other_changes_of_its_batch() {
    let mut pipeline = ready_pipeline();
    let batch = pipeline.admit(&[write(0, 1)], &[], None);
    assert_eq!(pipeline.admit(&[Write { value: None, ..write(0, 2) }], &[], None), batch);
    assert!(!pipeline.next_commits()[0].uses_reserve);
}

/// Shard lists and records of transactions are written before deletes.
#[test]
fn i9_what_a_removal_needs_first_uses_the_reserve() {
    let mut pipeline = ready_pipeline();
    pipeline.admit(&[Write { value: None, ..write(3, 1) }], &[], None);
    pipeline.fence_raised(ShardId(3));
    let listing = pipeline.next_commits().remove(0);
    assert_eq!(listing.puts[0].key, Key::ShardList(ShardId(0), SUBTREE).encode());
    assert!(listing.uses_reserve && listing.deletes.is_empty());
    pipeline.committed(ShardId(0), listing.batch);
    let transaction = Key::Transaction(ShardId(0), SUBTREE, SubtreeId(2), EPOCH, 1);
    pipeline.admit(&[Write { key: transaction, value: Some("x".into()) }], &[], None);
    assert!(pipeline.next_commits().iter().all(|commit| commit.uses_reserve));
}

/// The shard of the later parts accepts nothing for some time.
#[test]
fn r5_what_one_shard_lacks_stays_small_enough_for_one_commit() {
    let mut pipeline = ready_pipeline();
    let big = |shard: u16, number: u64| Write { value: Some(vec![7; 300 << 10].into()), ..write(shard, number) };
    let later = ShardId(2);
    let (mut begun, mut held) = (Vec::new(), Vec::new());
    for round in 0..40 {
        let shard = round as u16 % 2;
        pipeline.admit(&[big(shard, 10 * round), big(2, 10 * round + 1)], &[], None);
        for commit in pipeline.next_commits() {
            if commit.shard == later {
                held.push(commit);
            } else {
                begun.push(commit.batch);
                pipeline.committed(commit.shard, commit.batch);
            }
        }
    }
    assert!((2..=5).contains(&begun.len()), "{begun:?}");
    assert!(
        pipeline.shards[&later].pending_redo_bytes <= MAX_REDO_BYTES + (2 << 20),
        "{}",
        pipeline.shards[&later].pending_redo_bytes
    );
    // The shard accepts commits again, and everything ends.
    while let Some(commit) = held.pop().or_else(|| pipeline.next_commits().pop()) {
        pipeline.committed(commit.shard, commit.batch);
        held.extend(pipeline.next_commits());
    }
    assert!(pipeline.is_idle());
    assert!(pipeline.shards.values().all(|shard| shard.pending_redo_bytes == 0));
}
