//! Clones that derive their entries: large directories, leases, takers and totals (R126, R127).

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::Command;
use pando_mds_core::api::Outcome;
use pando_mds_core::leases::Offer;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::snapshots::{IndexedDir, Indexer};
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::mon::{ChangeSnapshotsRequest, WantedIndex, change_snapshots_request::Change};
use pando_proto::{ClientId, Errno, Ino};

use super::clones::{clone, snapshot_of};
use super::{Shell, chmod, numbered};
use crate::rig::{R, at, close, mkdir, open, stat, unlink, write_file};

impl Shell {
    fn change_index(&mut self, change: fn(WantedIndex) -> Change) {
        let wanted = WantedIndex { snapshot: self.map.last_cut(), dir: self.ino("source").0 };
        self.command(Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change(wanted)) }));
        self.ns.ledger_mut().set_wanted_indexes(self.map.wanted_indexes());
    }

    /// Indexes `source` in the last snapshot. Returns the number of rounds.
    fn index_source(&mut self) -> usize {
        self.index("source")
    }

    pub(super) fn index(&mut self, path: &str) -> usize {
        let dir = self.ino(path);
        self.index_dir(dir)
    }

    pub(super) fn index_dir(&mut self, dir: Ino) -> usize {
        let top = IndexedDir { snapshot: self.map.last_cut(), loss_number: 0, dir };
        let mut walk = Indexer::new(top, Indexer::PAGE_ENTRIES);
        let mut rounds = 0;
        while !walk.is_done() {
            let batches = self.read(|context| walk.run_round(context.excerpt, context.map)).unwrap();
            self.store
                .extend(batches.into_iter().flat_map(|batch| batch.puts).map(|record| (record.key, record.value)));
            rounds += 1;
        }
        rounds
    }

    /// Returns the records that a lease on a directory brings with its names.
    fn leased(&mut self, path: &str, exclusive: bool) -> Vec<InodeRecord> {
        let wanted = WantedRecords::Names.into();
        let request = Acquire { ino: self.ino(path).0, exclusive, wanted, ..Acquire::default() };
        loop {
            match self.ns.offer(&request, &self.context) {
                Offer::Missing(fetches) => self.fetch(&fetches),
                Offer::InUse(..) => panic!("no file is open"),
                Offer::Ready(grant, _) => {
                    let records = grant.inodes.iter().map(|inode| decode_record(&inode.record).unwrap());
                    return records.map(|inode| InodeRecord { stamp: 0, ..inode }).collect();
                }
            }
        }
    }

    fn empty_cache(&mut self) {
        let budget = self.ns.config().budget_bytes;
        self.ns.set_budget(0);
        while self.ns.evict(1000) {}
        self.ns.set_budget(budget);
    }
}

/// Returns a shell with an indexed clone `copy` of these paths.
fn indexed_clone(paths: impl IntoIterator<Item = impl AsRef<str>>) -> Shell {
    let mut shell = snapshot_of(paths);
    shell.index_source();
    shell.ok(clone(0, "@1/source", "copy", false));
    shell
}

fn discard(path: &str) -> Op {
    Op::Rmdir(RmdirRequest { target: at(path), discards_unfilled: true, ..Default::default() })
}

#[test]
fn r127_a_large_clone_is_read_with_one_commit_and_keeps_its_numbers_in_a_fill() {
    let names = numbered(1300);
    let paths = ["d/", "d/e/", "d/e/f"].map(String::from).into_iter().chain(names.iter().map(|it| format!("d/{it}")));
    let mut shell = indexed_clone(paths);
    let batches = shell.last_batch;
    let inodes = shell.keys(b'i').len();
    let numbers = |shell: &mut Shell| Vec::from_iter(names.iter().map(|name| shell.ino(&format!("copy/d/{name}"))));
    let derived = numbers(&mut shell);
    assert_eq!(shell.list("copy/d"), [&names[..], &["e".to_owned()]].concat());
    assert_eq!(shell.refusal(stat("copy/d/0256x")), Some(Errno::ENOENT));
    let deep = shell.stat("copy/d/e/f");
    assert_eq!((shell.last_batch - batches, shell.keys(b'i').len()), (1, inodes));

    // A number alone leads to its inode.
    shell.empty_cache();
    let by_number =
        Op::Stat(StatRequest { target: Some(Target { base: deep.ino, path: <_>::default() }), ..<_>::default() });
    assert!(matches!(shell.ok(by_number), operation_result::Result::Stat(found) if found.attr == Some(deep)));

    // A change stores the directories on its way, and no other one.
    shell.ok(write_file("copy/d/new", b""));
    assert_eq!(shell.keys(b'i').len(), inodes + 1 + 1301 + 1);
    shell.empty_cache();
    assert_eq!((numbers(&mut shell), shell.stat("copy/d/e/f")), (derived, deep));
}

#[test]
fn r127_a_shared_lease_brings_the_records_that_an_exclusive_one_stores() {
    let mut shell = indexed_clone(["a/", "a/b/", "a/b/f", "a/g", "h"]);
    let inodes = shell.keys(b'i').len();
    let shared = shell.leased("copy/a", false);
    assert_eq!((shared.len(), &shared[0].origin, shell.keys(b'i').len()), (2, &None, inodes));
    assert_eq!(shell.leased("copy/a", true), shared);
    assert_eq!(shell.keys(b'i').len(), inodes + 4);
}

#[test]
fn r127_a_discard_recalls_the_leases_below_and_spares_open_files() {
    let mut shell = indexed_clone(["a/", "a/b/", "a/b/f"]);
    let deep = shell.ino("copy/a/b");
    let outcome = shell.ns.apply(&Operation { op: Some(discard("copy")) }, &shell.context);
    assert!(matches!(outcome, Outcome::Done(_)));
    assert!(shell.ns.access(&outcome).discarded.is_some_and(|range| range.contains(deep)));

    shell.ok(open("copy/a/b/f", 1, R));
    assert_eq!(shell.refusal(discard("copy")), Some(Errno::ENOTEMPTY));
    shell.ok(close(1));
    shell.ok(discard("copy/a"));
    assert_eq!(shell.list("copy"), [""; 0]);
}

#[test]
fn r127_only_the_directories_above_a_file_that_the_taker_may_not_read_are_filled() {
    let mut shell = snapshot_of(["open/", "open/f", "mixed/", "mixed/f", "mixed/secret"]);
    shell.ok(chmod("source/mixed/secret", 0o600));
    shell.take_snapshot();
    shell.index_source();
    shell.ok(clone(7, "@2/source", "copy", true));
    let top = shell.ino("copy");
    shell.fill(top, 2);
    assert_eq!(shell.list("copy/mixed"), ["f"]);
    assert_eq!(shell.stat("copy/open/f").uid, 7);
    assert_eq!(["copy/mixed", "copy/open"].map(|dir| shell.stat(dir).is_unfilled), [false, true]);
}

#[test]
fn r126_a_second_walk_skips_what_is_indexed_and_a_deep_tree_is_unusable() {
    let mut shell = snapshot_of((1..=260).map(|depth| "d/".repeat(depth)));
    assert!(shell.index_source() > 260);
    assert_eq!(shell.index_source(), 1);
    shell.ok(clone(0, "@1/source", "copy", false));
    assert_eq!(shell.list(&format!("copy/{}", "d/".repeat(259))), ["d"]);
    assert!(!shell.stat("copy").is_unfilled);

    // The first walk has left no head that keeps a directory near the bottom from its own index.
    let near_bottom = format!("source/{}", "d/".repeat(250));
    shell.index(&near_bottom);
    shell.ok(clone(0, &format!("@1/{near_bottom}"), "small", false));
    assert_eq!(shell.list("small/d"), ["d"]);
    assert!(shell.stat("small").is_unfilled);
}

#[test]
fn r127_a_half_filled_directory_is_read_without_its_next_slice() {
    let names = numbered(9);
    let mut shell = indexed_clone(&names);
    let dir = shell.ino("copy");
    let derived = shell.stat("copy/0001");
    shell.fill(dir, 4);
    shell.empty_cache();
    let batches = shell.last_batch;
    assert_eq!((shell.list("copy"), shell.stat("copy/0001"), shell.last_batch), (names.clone(), derived, batches));

    // A later snapshot keeps the stored names, also those that the cache has derived again.
    shell.ok(write_file("copy/new", b""));
    shell.take_snapshot();
    shell.ok(unlink("copy/0001"));
    assert_eq!(shell.list(".snapshots/@2/copy")[..9], names);
}

#[test]
fn r127_no_kept_copy_goes_on_after_a_discard() {
    let mut shell = indexed_clone(["f"]);
    shell.list("copy");
    let dir = shell.ino("copy");
    shell.ns.journals().begin(ClientId(2), dir, 1, Duration::ZERO);
    shell.ok(Op::Unshare(UnshareRequest { caller: None, target: at("copy"), discards: true, ..Default::default() }));
    assert_eq!(shell.ns.journals().take(ClientId(2), dir), None);
}

#[test]
fn r128_the_removal_of_an_ended_clone_waits_for_the_end_of_a_grace_period() {
    let mut shell = indexed_clone(["a/", "a/f", "b/", "b/f"]);
    shell.ok(write_file("copy/new", b""));
    let within = shell.ino("copy").0;
    for discard in [
        Op::Unshare(UnshareRequest { target: at("copy/a"), discards: true, within, ..Default::default() }),
        Op::Rmdir(RmdirRequest { target: at("copy/b"), discards_unfilled: true, within, ..Default::default() }),
    ] {
        shell.ns.begin_grace();
        assert_eq!(shell.refusal(discard.clone()), Some(Errno::EAGAIN));
        shell.ns.end_grace();
        shell.ok(discard);
    }
    assert_eq!(shell.list("copy"), ["a", "new"]);
    assert!(shell.list("copy/a").is_empty());
}

#[test]
fn r127_a_loss_voids_the_derived_inodes_and_the_names_stay() {
    let mut shell = indexed_clone(["a/", "a/f"]);
    let base = shell.ino("copy/a/f").0;
    Arc::make_mut(&mut shell.map).pgs.values_mut().for_each(|pg| pg.loss_number = 1);
    shell.ns.set_last_loss(shell.map.last_loss());
    let target = Some(Target { base, ..Target::default() });
    assert_eq!(shell.refusal(Op::Stat(StatRequest { target, ..Default::default() })), Some(Errno::ESTALE));
    assert_ne!(shell.ino("copy/a/f"), Ino(base));
    assert!(shell.keys(b't').iter().all(|key| !matches!(key, pando_mds_core::records::Key::Range(_))));
}

#[test]
fn r126_the_usage_of_a_clone_has_all_that_it_shares_once_the_index_is_complete() {
    let mut shell = snapshot_of(["a/", "a/1", "a/2", "b/", "b/c/", "b/c/3", "4"]);
    shell.begin_count(1);
    shell.change_index(Change::Index);
    shell.ok(mkdir("jobs"));
    shell.ok(clone(0, "@1/source", "jobs/copy", false));
    let totals = |shell: &mut Shell| {
        shell.ns.ledger_mut().begin_walk(Ino::ROOT);
        shell.count_fully();
        let usage = shell.usage_of("jobs/copy").unwrap();
        assert!(usage.is_complete, "no quota waits for an index");
        (usage.bytes, usage.shared_bytes, usage.inodes() + usage.unfilled_inodes)
    };
    assert_eq!(totals(&mut shell), (0, 0, 0));
    shell.index_source();
    shell.change_index(Change::Indexed);
    assert_eq!(totals(&mut shell), (0, 16, 7));
    shell.ok(write_file("jobs/copy/a/1", b"longer"));
    shell.ok(unlink("jobs/copy/4"));
    assert_eq!(totals(&mut shell), (6, 8, 6));
    shell.ok(discard("jobs/copy/b"));
    assert_eq!(totals(&mut shell), (6, 4, 3));
}
