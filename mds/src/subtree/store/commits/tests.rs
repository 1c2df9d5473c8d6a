//! The commits without an actor and without a pool.

use bytes::Bytes;
use pando_mds_core::pipeline::Limits;
use pando_mds_core::records::Key;
use pando_proto::{Epoch, SubtreeId};

use super::*;

const OWN: Ownership = Ownership { subtree: SubtreeId(1), epoch: Epoch(3), root: Ino::ROOT };

/// Returns commits whose shards 0 to 2 are fenced.
fn commits() -> Commits {
    let pipeline = Pipeline::new(OWN.subtree, OWN.epoch, ShardId(0), (0..3).map(ShardId), 1, Limits::default());
    Commits::new(OWN, pipeline)
}

fn put(commits: &mut Commits, shard: u16) -> BatchId {
    let key = Key::Body(Ino(u64::from(shard) << 48 | 9));
    commits.admit(&[Write { key, value: Some(Bytes::from("value")) }], &[], None)
}

fn flush(commits: &mut Commits) -> CommitEffects {
    commits.flush(&ClusterMap::default(), || Duration::ZERO)
}

fn send_all(commits: &mut Commits) -> Vec<SentCommit> {
    let sent = |effect| match effect {
        CommitEffect::Send(sent, _) => sent,
        other => panic!("{other:?}"),
    };
    flush(commits).into_iter().map(sent).collect()
}

fn answer(outcome: CommitOutcome) -> Result<CommitResponse, Error> {
    Ok(CommitResponse { outcome: outcome.into(), ..CommitResponse::default() })
}

#[test]
fn i2_the_steps_of_a_batch_follow_its_commit() {
    let mut commits = commits();
    let batch = put(&mut commits, 0);
    commits.when_durable(batch, OnDurable::Spill(Ino(9)));
    let sent = send_all(&mut commits);
    assert!(!commits.are_durable(&[batch]) && !commits.are_drained());
    let effects = commits.committed(sent[0], answer(CommitOutcome::Done));
    let [CommitEffect::Settled(settled), CommitEffect::Durable(durable, steps)] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!((*settled, *durable, &steps[..]), (batch, batch, &[OnDurable::Spill(Ino(9))][..]));
    assert!(commits.are_durable(&[batch]) && commits.are_drained());
}

#[test]
fn r2_a_shard_has_one_commit_in_flight() {
    let mut commits = commits();
    put(&mut commits, 0);
    let first = send_all(&mut commits);
    let later = put(&mut commits, 0);
    assert_eq!(send_all(&mut commits), []);
    let _ = commits.committed(first[0], answer(CommitOutcome::Done));
    assert_eq!(send_all(&mut commits)[0].batch, later);
}

#[test]
fn a_held_commit_gets_one_timer() {
    let mut commits = commits();
    put(&mut commits, 0);
    put(&mut commits, 1);
    assert_eq!(send_all(&mut commits).len(), 2);
    put(&mut commits, 2);
    assert!(matches!(flush(&mut commits)[..], [CommitEffect::Hold(MAX_HOLD_TIME)]));
    put(&mut commits, 2);
    assert!(flush(&mut commits).is_empty());
    commits.hold_time_over();
    assert!(matches!(commits.flush(&ClusterMap::default(), || MAX_HOLD_TIME)[..], [CommitEffect::Send(..)]));
}

#[test]
fn r7_a_refusal_opens_the_subtree_again_and_a_fence_ends_it() {
    let mut commits = commits();
    let refused = put(&mut commits, 0);
    put(&mut commits, 1);
    let sent = send_all(&mut commits);
    assert!(matches!(commits.committed(sent[0], Err(Error::no_space()))[..], [CommitEffect::Reload(_)]));
    assert_eq!(commits.refused(), &BTreeSet::from([refused]));
    assert!(matches!(commits.committed(sent[1], answer(CommitOutcome::Fenced))[..], [CommitEffect::Stop(_)]));
}

#[test]
fn r3_a_shard_is_read_only_after_its_fence_is_raised() {
    let mut commits = commits();
    let shard = ShardId(5);
    assert!(!commits.require_fence(shard));
    assert!(flush(&mut commits).iter().any(|effect| matches!(effect, CommitEffect::RaiseFence(ShardId(5)))));
    assert!(matches!(commits.fence_raised(shard, Ok(OWN.epoch.0 + 1)), Some(CommitEffect::Stop(_))));
    assert!(commits.fence_raised(shard, Ok(OWN.epoch.0)).is_none());
    assert!(commits.require_fence(shard));
}
