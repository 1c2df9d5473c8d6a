//! The fetches without an actor and without a pool: each test compares the effects of its steps.

use pando_mds_core::Config;
use pando_proto::{Ino, MAX_INLINE_BYTES, Reason};

use super::FetchEffect::{Fail, Get, Resume, Scan};
use super::*;

const SHARD: ShardId = ShardId(0);
const OTHER_SHARD: ShardId = ShardId(3);
/// Expected bytes of a body whose inode is not in memory.
const BODY_BYTES: usize = MAX_INLINE_BYTES as usize;

struct Rig {
    fetches: Fetches,
    namespace: Namespace,
}

impl Rig {
    fn new() -> Self {
        Self { fetches: Fetches::default(), namespace: Namespace::new(Config::default()) }
    }

    fn request(&mut self, job: u64, keys: &[Key]) {
        self.fetches.request(job, keys.iter().cloned().map(Fetch::Record).collect(), &mut self.namespace);
    }

    /// Ends a turn in which all shards are fenced, and memory is plenty.
    fn flush(&mut self) -> Vec<FetchEffect> {
        self.fetches.flush(&self.namespace, |_| true, |_| true).into_vec()
    }

    /// Answers a call for one key.
    fn answer(&mut self, key: Key, answer: Result<Option<Bytes>, Error>) -> Vec<FetchEffect> {
        let result = FetchResult::of_get(vec![key], answer.map(|value| vec![value])).remove(0);
        self.fetches.arrived(result, &mut self.namespace).into_vec()
    }
}

fn inode(number: u64) -> Key {
    Key::Inode(Ino(number))
}

fn body(number: u64) -> Key {
    Key::Body(Ino(number))
}

fn inode_of_other_shard() -> Key {
    Key::Inode(Ino::new(OTHER_SHARD, 1).unwrap())
}

fn timeout() -> Error {
    Error::new(Reason::Timeout, "no answer")
}

#[test]
fn equal_fetches_are_made_once_and_each_shard_gets_one_call() {
    let mut rig = Rig::new();
    rig.request(1, &[inode_of_other_shard(), inode(8)]);
    rig.request(2, &[inode(8), inode(7)]);
    assert_eq!(rig.flush(), [Get(SHARD, vec![inode(8), inode(7)]), Get(OTHER_SHARD, vec![inode_of_other_shard()])]);
    rig.request(3, &[inode(8)]);
    assert!(!rig.fetches.has_unsent());
    assert_eq!(rig.flush(), []);
}

#[test]
fn a_job_runs_again_after_its_last_result() {
    let mut rig = Rig::new();
    rig.request(3, &[inode(7), inode(8)]);
    rig.request(2, &[inode(8)]);
    rig.request(1, &[inode(7), inode(7)]);
    rig.flush();
    assert_eq!(rig.answer(inode(8), Ok(None)), [Resume(2)]);
    assert_eq!(rig.answer(inode(7), Ok(None)), [Resume(3), Resume(1)]);
    assert_eq!(rig.answer(inode(7), Ok(None)), [], "a result for which nobody waits");
}

#[test]
fn a_job_fails_at_its_first_error_and_ignores_its_later_results() {
    let mut rig = Rig::new();
    rig.request(1, &[inode(7), inode(8), inode(9)]);
    rig.request(2, &[inode(8)]);
    rig.flush();
    assert_eq!(rig.answer(inode(7), Err(timeout())), [Fail(1, timeout())]);
    assert_eq!(rig.answer(inode(8), Ok(None)), [Resume(2)]);
    assert_eq!(rig.answer(inode(9), Err(timeout())), []);
}

#[test]
fn a_fetch_that_has_failed_is_sent_again_for_the_next_job() {
    let mut rig = Rig::new();
    for job in [1, 2] {
        rig.request(job, &[body(7)]);
        assert_eq!(rig.flush(), [Get(SHARD, vec![body(7)])]);
        assert_eq!(rig.answer(body(7), Err(timeout())), [Fail(job, timeout())]);
        assert_eq!(rig.fetches.bytes(), 0);
    }
}

#[test]
fn i10_a_record_that_does_not_decode_fails_all_its_jobs() {
    let mut rig = Rig::new();
    rig.request(1, &[inode(7)]);
    rig.request(2, &[inode(7)]);
    rig.flush();
    let effects = rig.answer(inode(7), Ok(Some(Bytes::new())));
    let [Fail(1, first), Fail(2, second)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!([first.reason, second.reason], [Reason::Corrupt; 2]);
}

#[test]
fn r3_a_fetch_waits_for_the_fence_of_its_shard() {
    let mut rig = Rig::new();
    rig.request(1, &[inode_of_other_shard(), inode(7)]);
    let effects = rig.fetches.flush(&rig.namespace, |shard| shard == SHARD, |_| true);
    assert_eq!(effects[..], [Get(SHARD, vec![inode(7)])]);
    assert!(rig.fetches.has_unsent());
    assert_eq!(rig.flush(), [Get(OTHER_SHARD, vec![inode_of_other_shard()])]);
}

#[test]
fn i8_large_fetches_wait_for_memory_and_small_ones_pass_them() {
    let flush = |rig: &mut Rig| rig.fetches.flush(&rig.namespace, |_| true, |bytes| bytes < BODY_BYTES).into_vec();
    let mut rig = Rig::new();
    rig.request(1, &[body(7)]);
    rig.request(2, &[body(8)]);
    assert_eq!(flush(&mut rig), [Get(SHARD, vec![body(7)])]);
    assert_eq!(rig.fetches.bytes(), BODY_BYTES);
    rig.request(3, &[body(9), inode(10)]);
    assert_eq!(flush(&mut rig), [Get(SHARD, vec![inode(10)])]);
    assert_eq!(rig.answer(body(7), Ok(None)), [Resume(1)]);
    assert!(rig.fetches.has_unsent());
    assert_eq!(flush(&mut rig), [Get(SHARD, vec![body(8)])]);
}

#[test]
fn a_call_has_a_limit_for_its_keys_and_one_for_its_bytes() {
    let inodes: Vec<Key> = (1..).map(inode).take(MAX_KEYS_PER_CALL + 1).collect();
    let bodies: Vec<Key> = (1..).map(body).take(MAX_BYTES_PER_CALL / BODY_BYTES + 1).collect();
    for keys in [inodes, bodies] {
        let mut rig = Rig::new();
        rig.request(1, &keys);
        let (first, second) = keys.split_at(keys.len() - 1);
        assert_eq!(rig.flush(), [Get(SHARD, first.to_vec()), Get(SHARD, second.to_vec())]);
    }
}

#[test]
fn each_page_is_a_scan_of_its_own() {
    let mut rig = Rig::new();
    let names = Fetch::Dentries { dir: Ino(7), after: "a".into(), limit: 5 };
    let links = Fetch::BackLinks { ino: Ino(8), after: Bytes::new(), limit: 6 };
    let scan = |fetch: &Fetch, (start, end), limit| Scan { fetch: fetch.clone(), shard: SHARD, start, end, limit };
    rig.request(1, &[inode(9)]);
    rig.fetches.request(2, SmallVec::from([names.clone(), links.clone()]), &mut rig.namespace);
    assert_eq!(
        rig.flush(),
        [
            scan(&names, Key::dentries_after(Ino(7), b"a"), 5),
            scan(&links, Key::back_links_after(Ino(8), b""), 6),
            Get(SHARD, vec![inode(9)])
        ]
    );
}

#[test]
fn a_page_has_names_without_prefix_and_says_whether_the_directory_ends() {
    let fetch = Fetch::Dentries { dir: Ino(7), after: "a".into(), limit: 1 };
    for next in [None, Some(Bytes::from("next"))] {
        let records = vec![(Key::Dentry(Ino(7), "b".into()).encode(), Bytes::from("record"))];
        let page = FetchResult::of_scan(fetch.clone(), Ok((records, next.clone()))).result;
        let Ok(Fetched::Dentries { dir, after, entries, end }) = page else { panic!("{page:?}") };
        assert_eq!((dir, after, end), (Ino(7), Bytes::from("a"), next.is_none()));
        assert_eq!(entries, [(Bytes::from("b"), Bytes::from("record"))]);
    }
}
