//! The order of the reads of the pool, and their answers about the usage and the trash.

use bytes::Bytes;
use futures_util::FutureExt as _;
use pando_cluster_map::{ClusterMap, Subtree};
use pando_mds_core::api::Outcome;
use pando_mds_core::excerpt::{Excerpt, ReadContext};
use pando_mds_core::records::Key;
use pando_mds_core::trash::{Trash, TrashRead};
use pando_mds_core::usage::read_borders;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::mon::TrashHistory;
use pando_proto::{Epoch, Errno, Ino, SubtreeId};

use super::*;
use crate::excerpts::read_pool;
use crate::subtree::tests::rig::*;

const SECOND: i64 = 1_000_000_000;

fn user() -> Option<Caller> {
    Some(Caller { uid: 5, gid: 5, ..Caller::default() })
}

fn run<T>(
    tree: &Tree,
    map: &ClusterMap,
    mut read: impl FnMut(&mut ReadContext<'_>) -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let cache = &mut Default::default();
    let with_context =
        |excerpt: &mut Excerpt| read(&mut ReadContext { excerpt, map, cache, identity: None, token_epoch: map.epoch });
    read_pool(&tree.pool, with_context).now_or_never().unwrap()
}

#[test]
fn r5_a_read_waits_for_the_earlier_batches_and_for_its_place() {
    let mut reads = PoolReads::new();
    let mut waiting = [None, Some(4), Some(6)].map(|it| reads.after(it.map(BatchId), async {}).boxed_local().fuse());
    let mut ended = |oldest: Option<u64>| {
        reads.resume(oldest.map(BatchId));
        waiting.each_mut().map(|read| read.now_or_never().is_some())
    };
    assert_eq!(
        [Some(4), Some(6), None].map(&mut ended),
        [[true, false, false], [false, true, false], [false, false, true]]
    );

    let mut running: Vec<_> =
        (0..MAX_POOL_READS).map(|_| reads.limited(std::future::pending::<()>()).boxed_local()).collect();
    assert!(running.iter_mut().all(|read| read.now_or_never().is_none()));
    assert_eq!(reads.limited(async {}).now_or_never(), None);
    running.pop();
    assert_eq!(reads.limited(async {}).now_or_never(), Some(()));
}

fn usage(bytes: u64, files: u64, directories: u64) -> Option<Usage> {
    Some(Usage { bytes, files, directories, is_complete: true, ..Usage::default() })
}

/// Returns a counted tree with a directory that all may read and a private one, and its map with a quota.
fn counted() -> (Tree, ClusterMap) {
    let mut tree = Tree::new();
    for op in [mkdir("open", 0o755), mkdir("private", 0o700), write("open/f", b"12"), write("private/f", b"12345")] {
        tree.run(op);
    }
    tree.count_all();
    let mut map = map();
    own_in(&mut map).counted_since = Epoch(1);
    own_in(&mut map).quota.bytes = 100;
    (tree, map)
}

fn get_usage(tree: &mut Tree, map: &ClusterMap, request: GetUsageRequest) -> GetUsageResponse {
    let Outcome::Continue(task, _) = tree.decide(Op::GetUsage(request)) else { panic!("no task") };
    let Task::ReadUsage(read) = *task else { panic!("{task:?}") };
    run(tree, map, |context| read.run(context)).unwrap()
}

#[test]
fn r96_the_usage_comes_from_the_pool_and_that_of_the_own_quota_from_memory() {
    let (mut tree, mut map) = counted();
    tree.run(write("open/uncounted", b"123"));
    let quota = Some(map.subtrees[&OWN.subtree].quota);
    let path = map.path_of(OWN.subtree).into();
    let quotas = vec![QuotaUsage { subtree: OWN.subtree.0, path, quota, usage: usage(10, 3, 3), snapshots: None }];
    let only_quotas = GetUsageResponse { ino: tree.ino("open").0, quotas, ..GetUsageResponse::default() };
    let request = GetUsageRequest { target: at("open"), ..GetUsageRequest::default() };
    let whole = GetUsageResponse { usage: usage(2, 1, 1), ..only_quotas.clone() };
    assert_eq!(get_usage(&mut tree, &map, request.clone()), whole);
    assert_eq!(get_usage(&mut tree, &map, GetUsageRequest { only_quotas: true, ..request.clone() }), only_quotas);

    own_in(&mut map).counted_since = Epoch(2);
    tree.namespace.ledger_mut().set_since(Epoch(2));
    let void = get_usage(&mut tree, &map, request.clone());
    assert_eq!(
        [void.usage, void.quotas[0].usage],
        [Some(Usage { directories: 1, ..Usage::default() }); 2],
        "the records are of an earlier counting"
    );
    own_in(&mut map).counted_since = Epoch(0);
    assert_eq!(get_usage(&mut tree, &map, request).usage, None);
}

#[test]
fn r96_the_children_are_those_of_this_counting_that_the_caller_may_read() {
    let (mut tree, map) = counted();
    tree.pool.put(Key::ChildUsage(OWN.root, "void".into()), &ChildUsageRecord { since: 9, totals: None });
    let mut children = |caller, after: &'static str| {
        let request =
            GetUsageRequest { caller, target: at(""), want_children: true, after: after.into(), ..Default::default() };
        let answer = get_usage(&mut tree, &map, request);
        assert_eq!((answer.usage, answer.next_after), (usage(7, 2, 3), Bytes::new()));
        answer.children
    };
    let open = ChildUsage { name: "open".into(), usage: usage(2, 1, 1) };
    let private = ChildUsage { name: "private".into(), usage: usage(5, 1, 1) };
    assert_eq!(children(None, ""), [open.clone(), private.clone()]);
    assert_eq!(children(None, "open"), [private]);
    assert_eq!(children(user(), ""), [open]);
}

#[test]
fn r96_the_border_of_a_child_has_its_totals_of_its_own_counting() {
    let mut pool = Pool::default();
    let own = Some(Totals::of_file(8, 0));
    let record = UsageRecord { since: 4, own, is_counted: true, unnamed_bytes: 3, ..UsageRecord::default() };
    let child = |(root, since)| {
        pool.put(Key::Usage(Ino(root)), &record);
        let parent_dir = Some(Ino(root + 1));
        let parent = Some(OWN.subtree);
        (
            SubtreeId(root),
            Subtree { root: Ino(root), parent, parent_dir, counted_since: Epoch(since), ..Subtree::default() },
        )
    };
    let map = ClusterMap { subtrees: [(50, 4), (60, 5)].map(child).into(), ..ClusterMap::default() };
    let borders = read_pool(&pool, |excerpt| read_borders(excerpt, &map, OWN.subtree)).now_or_never().unwrap().unwrap();
    let found: Vec<_> =
        borders.iter().map(|(root, it)| (root.0, it.dir.0, it.totals.bytes, it.unnamed_bytes)).collect();
    assert_eq!(found, [(50, 51, 8, 3), (60, 61, 0, 0)]);
}

/// A tree with a trash that keeps deletions for 10 s. The time begins at 100 s.
struct Trashed {
    tree: Tree,
    map: ClusterMap,
    ways: RefCell<PassedWays>,
}

impl Trashed {
    fn after(ops: impl IntoIterator<Item = Op>) -> Self {
        let mut map = ClusterMap { trash: Some(TrashHistory::default()), ..map() };
        own_in(&mut map).trash_seconds = 10;
        let mut tree = Tree::new();
        tree.context.now = 100 * SECOND;
        tree.context.keeping = Trash::of(&map, OWN.subtree).map(|trash| trash.keeping(&map, tree.context.now, false));
        for op in ops {
            tree.run(op);
        }
        Self { tree, map, ways: RefCell::default() }
    }

    fn read(&self, request: ReadTrashRequest) -> Result<ReadTrashResponse, Errno> {
        let read = TrashRead { request, dir: OWN.root, subtree: OWN.subtree, now: self.tree.context.now, moved_at: 0 };
        run(&self.tree, &self.map, |context| read.run(context, &mut self.ways.borrow_mut()))
            .map_err(|error| error.errno)
    }

    fn keys(&self, request: ReadTrashRequest) -> Vec<TrashKey> {
        self.read(request).unwrap().entries.into_iter().flat_map(|entry| entry.key).collect()
    }
}

#[test]
fn r99_the_trash_shows_an_entry_with_its_content_until_it_expires_or_is_dropped() {
    let mut trash = Trashed::after([write("a", b"first"), write("b", b"second"), unlink("a"), unlink("b")]);
    let keys = trash.keys(ReadTrashRequest::default());
    assert_eq!(keys.iter().map(|key| &key.name).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(trash.keys(ReadTrashRequest { name: "a".into(), ..Default::default() }), keys[..1]);
    let shown = |trash: &Trashed| {
        let answer = trash.read(ReadTrashRequest { contents: keys.clone(), ..Default::default() }).unwrap();
        assert_eq!(trash.keys(ReadTrashRequest::default()).len(), answer.entries.len());
        (answer.entries.into_iter().flat_map(|entry| entry.body).collect::<Vec<_>>(), answer.complete_since / SECOND)
    };
    assert_eq!(shown(&trash), (vec!["first".into(), "second".into()], 90));
    trash.tree.context.now = 110 * SECOND;
    assert_eq!(shown(&trash), (vec![], 100));
    trash.tree.context.now = 105 * SECOND;
    trash.map.trash = Some(TrashHistory { dropped_until: 101 * SECOND, ..TrashHistory::default() });
    assert_eq!(shown(&trash), (vec![], 101));
}

#[test]
fn r99_the_pages_of_a_trash_have_each_entry_once() {
    let names: Vec<String> = (0..300).map(|number| format!("{number:03}")).collect();
    let trash = Trashed::after(names.iter().flat_map(|name| [write(name, b""), unlink(name)]));
    let first = trash.read(ReadTrashRequest::default()).unwrap();
    let second = trash.read(ReadTrashRequest { after: first.next_after, ..Default::default() }).unwrap();
    assert_eq!((first.entries.len(), second.next_after), (256, None));
    let found: Vec<_> = first.entries.into_iter().chain(second.entries).map(|it| it.key.unwrap().name).collect();
    assert_eq!(found, names);
}

#[test]
fn r99_a_removed_directory_keeps_its_permissions_for_each_caller() {
    let rmdir = |path| Op::Rmdir(RmdirRequest { target: at(path), ..Default::default() });
    let made = [mkdir("private", 0o700), mkdir("private/open", 0o755), write("private/open/f", b"x")];
    let mut trash =
        Trashed::after(made.into_iter().chain([unlink("private/open/f"), rmdir("private/open"), rmdir("private")]));
    let mut below = trash.keys(ReadTrashRequest::default());
    below.extend(trash.keys(ReadTrashRequest { below: below.clone(), ..Default::default() }));
    let listed = |trash: &Trashed, caller| {
        trash.read(ReadTrashRequest { caller, below: below.clone(), ..Default::default() }).map(|it| it.entries.len())
    };
    assert_eq!([None, user(), None].map(|caller| listed(&trash, caller)), [Ok(1), Err(Errno::EACCES), Ok(1)]);
    trash.tree.context.now = 110 * SECOND;
    assert_eq!(listed(&trash, None), Err(Errno::ENOENT));
}
