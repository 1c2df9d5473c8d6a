//! The counting beyond the limits of one step, and the edges of sums and quotas (R96, R97, R119).

use std::sync::Arc;

use pando_mds_core::Namespace;
use pando_mds_core::api::{BatchId, Context, Outcome};
use pando_mds_core::usage::{Growth, Room, StepOutcome, UsageRead};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::usage::Limit;
use pando_proto::{Epoch, Ino};

use super::{MAX_ROUNDS, Shell, numbered, user};
use crate::rig::{W, link, mkdir, mv, open, resize, rmdir, unlink, write_file};

impl Shell {
    pub(super) fn begin_count(&mut self, since: u64) {
        Arc::make_mut(&mut self.map).subtrees.entry(ROOT_SUBTREE).and_modify(|it| it.counted_since = Epoch(since));
        self.ns.ledger_mut().set_since(Epoch(since));
        self.ns.ledger_mut().begin_walk(Ino::ROOT);
    }

    /// Makes a step with a slice of the walk. Returns true if the step has left work.
    fn count_once(&mut self) -> bool {
        for _ in 0..MAX_ROUNDS {
            let mut admitted = Vec::new();
            let batch = BatchId(self.last_batch + 1);
            match self.ns.count_usage(true, |writes, _| {
                admitted = writes.to_vec();
                batch
            }) {
                StepOutcome::Missing(fetches) => self.fetch(&fetches),
                StepOutcome::Failed(error) => panic!("{error}"),
                StepOutcome::Done { has_more, .. } => {
                    self.last_batch += 1;
                    self.store_last_batch(&admitted);
                    self.ns.ledger_mut().trim();
                    return has_more;
                }
            }
        }
        panic!("a step makes no progress");
    }

    /// Makes steps until one has left no work. Returns their number.
    pub(super) fn count_fully(&mut self) -> usize {
        let steps = (1..100).find(|_| !self.count_once()).expect("the counting ends");
        assert!(!self.ns.ledger().has_work() && !self.ns.ledger().is_walking());
        assert_eq!(self.keys(b'c'), [], "each record of changes is deleted");
        assert_eq!(self.ns.counted_usage(), self.usage_of(""));
        steps
    }

    fn read_usage(&mut self, path: &str, request: GetUsageRequest) -> GetUsageResponse {
        let read = UsageRead { request, dir: self.ino(path), subtree: ROOT_SUBTREE, counted: None };
        self.read(|context| read.run(context)).unwrap()
    }

    /// Returns the stored usage of a directory.
    pub(super) fn usage_of(&mut self, path: &str) -> Option<Usage> {
        self.read_usage(path, GetUsageRequest::default()).usage
    }
}

fn complete(bytes: u64, files: u64, directories: u64) -> Option<Usage> {
    Some(Usage { bytes, files, directories, is_complete: true, ..Usage::default() })
}

fn counted() -> Shell {
    let mut shell = Shell::new();
    shell.begin_count(1);
    shell.count_fully();
    shell
}

#[test]
fn r96_changes_before_at_and_after_the_end_of_a_page_of_the_walk_count_once() {
    let mut shell = Shell::new();
    for name in numbered(800) {
        shell.ok(write_file(&name, b"x"));
    }
    shell.begin_count(1);
    shell.ok(resize("0000", 2));
    assert!(shell.count_once());
    assert!(!shell.usage_of("").unwrap().is_complete, "a slice reads 768 names");
    // Each change adds another power of two, so no two mistakes cancel out.
    for (power, name) in ["0001", "0766", "0767", "0768", "0799"].into_iter().enumerate() {
        shell.ok(resize(name, 1 + (2 << power)));
    }
    shell.ok(write_file("0000-new", &[0; 64]));
    shell.ok(write_file("0767-new", &[0; 128]));
    shell.ok(mv("0002", "0900"));
    shell.ok(mv("0790", "0003-moved"));
    shell.ok(link("0004", "0901"));
    shell.ok(unlink("0005"));
    shell.count_fully();
    assert_eq!(shell.usage_of(""), complete(800 + 255 - 1, 801, 1));
}

#[test]
fn r96_changes_in_more_directories_than_one_step_takes_reach_the_root() {
    // A step takes 512 differences, and 512 names. Each difference causes two names here.
    for count in [255, 256, 511, 512, 513] {
        let mut shell = counted();
        let dirs = Vec::from_iter(numbered(count).into_iter().map(|name| format!("top/{name}")));
        shell.ok(mkdir("top"));
        for dir in &dirs {
            shell.ok(mkdir(dir));
            shell.ok(mkdir(&format!("{dir}/below")));
        }
        shell.count_fully();
        for dir in &dirs {
            shell.ok(write_file(&format!("{dir}/below/f"), b"abc"));
        }
        let count = count as u64;
        let expected = complete(3 * count, count, 2 * count + 2);
        shell.count_once();
        if count > 512 {
            assert_ne!(shell.usage_of(""), expected, "R27: a step is bounded");
        }
        shell.count_fully();
        assert_eq!(shell.usage_of(""), expected);
    }
}

#[test]
fn r96_more_records_than_one_step_takes_are_counted_and_shown_meanwhile() {
    let mut shell = counted();
    shell.ok(write_file("f", b""));
    for size in 1..=1024 {
        shell.ok(resize("f", size));
    }
    assert!(shell.count_once());
    assert_eq!([shell.usage_of(""), shell.ns.counted_usage()], [complete(1023, 1, 1), complete(1024, 1, 1)]);
    assert_eq!(shell.count_fully(), 1);
}

#[test]
fn r96_a_wide_tree_is_walked_and_listed_in_pages_of_1024_children() {
    let mut shell = Shell::new();
    let names = numbered(1026);
    for name in &names {
        shell.ok(mkdir(name));
        shell.ok(write_file(&format!("{name}/f"), b"ab"));
    }
    shell.give("0000", 0, 0, 0o774);
    shell.give("1023", 0, 0, 0o771);
    shell.begin_count(1);
    assert!(shell.count_fully() > 1026 / 64, "R27: a slice visits 64 directories");
    assert_eq!(shell.usage_of(""), complete(2 * 1026, 1026, 1027));
    for (uid, after, expected, next) in
        [(0, "", &names[..1024], "1023"), (1, "", &names[1..1023], "1023"), (1, "1023", &names[1024..], "")]
    {
        let request =
            GetUsageRequest { caller: user(uid), want_children: true, after: after.into(), ..Default::default() };
        let page = shell.read_usage("", request);
        let child = |name: &String| ChildUsage { name: name.clone().into(), usage: complete(2, 1, 1) };
        assert_eq!((page.children, page.next_after), (expected.iter().map(child).collect(), next.into()));
    }
}

#[test]
fn r96_a_new_count_ignores_the_records_and_changes_of_the_last_one() {
    let mut shell = counted();
    for dir in ["kept", "removed"] {
        shell.ok(mkdir(dir));
        shell.ok(write_file(&format!("{dir}/f"), b"abc"));
    }
    shell.count_fully();
    shell.ok(write_file("kept/waiting", b"abcd"));
    shell.ns.ledger_mut().set_since(Epoch(0));
    shell.ok(unlink("removed/f"));
    shell.ok(rmdir("removed"));
    shell.begin_count(2);
    shell.count_fully();
    let page = shell.read_usage("", GetUsageRequest { want_children: true, ..Default::default() });
    let kept = ChildUsage { name: "kept".into(), usage: complete(7, 2, 1) };
    assert_eq!((page.usage, page.children), (complete(7, 2, 2), vec![kept]));
}

#[test]
fn r96_a_sum_is_never_shown_below_zero_and_survives_huge_sparse_files() {
    let huge = Totals::of_file(i64::MAX as u64, 0);
    let small = Totals::of_file(5, 0);
    let bytes =
        [Totals::default() - small, huge + small, huge + huge + small - huge - huge].map(|it| it.to_usage().bytes);
    assert_eq!(bytes, [0, i64::MAX as u64 + 5, 5]);
}

#[test]
fn r119_all_of_a_file_without_a_name_has_to_fit_whenever_it_grows() {
    let mut shell = Shell::new();
    shell.ok(write_file("f", &[1; 100]));
    shell.ok(open("f", 1, W));
    let ino = shell.stat("f").ino;
    let to_size =
        |size| Op::SetAttr(SetAttrRequest { handle: 1, handle_ino: ino, size: Some(size), ..Default::default() });
    let growth_of = |shell: &mut Shell, op: Op| {
        let mut growth = Growth::default();
        let measure = |ns: &mut Namespace, context: &Context| {
            let mut outcome = ns.apply(&Operation { op: Some(op.clone()) }, context);
            // The change is dropped, so each operation finds the same file.
            if let Outcome::Done(done) = &mut outcome {
                growth = ns.growth(context.client, &op, done.change.take().as_ref());
            }
            outcome
        };
        shell.decide(measure).unwrap();
        (growth.bytes, growth.unnamed_bytes, growth.inodes)
    };
    let ops = [to_size(101), link("f", "g"), mv("f", "g"), mkdir("d"), write_file("g", b"abc")];
    assert_eq!(ops.map(|op| growth_of(&mut shell, op)), [(1, 0, 0), (0, 0, 0), (0, 0, 0), (0, 0, 1), (3, 0, 1)]);
    shell.ok(unlink("f"));
    let sizes = [101, 100, 99].map(|size| growth_of(&mut shell, to_size(size)));
    assert_eq!(sizes, [(101, 1, 0), (0, 0, 0), (0, 0, 0)]);
}

#[test]
fn r97_a_reported_limit_holds_until_the_usage_is_complete() {
    let quota = Quota { bytes: 10, files: 10, unnamed_bytes: 10, ..Quota::default() };
    let none = ReachedLimits::default();
    let growth = Growth { bytes: 1, inodes: 1, ..Growth::default() };
    for (reported, limit) in [
        (ReachedLimits { bytes: true, ..none }, Limit::Bytes),
        (ReachedLimits { bytes: true, is_exceeded: true, ..none }, Limit::Bytes),
        (ReachedLimits { files: true, ..none }, Limit::Files),
        (ReachedLimits { files: true, files_doubled: true, ..none }, Limit::Files),
        (ReachedLimits { unnamed_bytes: true, is_exceeded: true, ..none }, Limit::UnnamedBytes),
    ] {
        assert!(reported.is_any());
        let rooms = [(quota, Some(Usage::default())), (quota, complete(0, 0, 1)), (Quota::default(), None)];
        let found = rooms.map(|(quota, usage)| Room::under(&quota, usage, reported));
        let found = found.map(|room| (room.reached(), room.refusing(&growth)));
        assert_eq!(found, [(reported, Some(limit)), (none, None), (none, None)]);
    }
}
