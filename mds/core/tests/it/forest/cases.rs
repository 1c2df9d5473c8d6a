//! Cases that the random histories do not reach: limited identities, very many versions, and lost records.

use std::rc::Rc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Limits;
use pando_mds_core::excerpt::Identity;
use pando_mds_core::records::Key;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::osd::ObjectToken;
use pando_proto::rights::{Right, Squash};
use pando_proto::{Epoch, Errno, Error, Ino, Reason, SubtreeId};

use super::random::{Step, planted};
use super::reads::Source;
use super::{Forest, ROOT_SUBTREE};
use crate::rig::{at, link, mv, read_file, readdir, stat, unlink};

/// An identity with the right to one subtree.
struct Team(SubtreeId);

impl Identity for Team {
    fn may_read_in(&self, subtree: SubtreeId) -> bool {
        subtree == self.0
    }

    fn has_own_right(&self, subtree: SubtreeId) -> bool {
        subtree == self.0
    }

    fn read_token(&self, _: &ClusterMap, epoch: Epoch, ino: Ino, _: &InodeRecord) -> Option<ObjectToken> {
        Some(ObjectToken { ino: ino.0, ..ObjectToken::unsigned(epoch) })
    }
}

/// Returns a forest with the subtrees `a` and `d`, and the first of them. `d/e` also has the name `a/g`.
fn teams() -> (Forest, SubtreeId) {
    let forest = planted(64 << 20).with_features(0b101);
    let team = forest.subtree_of(forest.model.find(0, "a", true).unwrap());
    (forest, team)
}

impl Forest {
    fn ask(&mut self, op: Op) -> Result<Reply, Error> {
        self.run(1, 0, op)
    }

    fn errno(&mut self, op: Op) -> Option<Errno> {
        self.ask(op).err().map(|error| error.errno)
    }

    /// Returns the names in a directory, each with whether it comes with its attributes.
    fn names(&mut self, path: &str) -> Vec<(String, bool)> {
        let request = ReaddirRequest { target: at(path), want_attrs: true, want_bodies: true, ..Default::default() };
        let Ok(Reply::Readdir(page)) = self.ask(Op::Readdir(request)) else { panic!("{path}") };
        page.entries.iter().map(|entry| (super::reads::text(&entry.name), entry.attr.is_some())).collect()
    }

    fn lose(&mut self, key: &Key) {
        self.flush_all();
        self.store.remove(&crate::rig::stored_key(key)).unwrap();
    }

    fn ino_of(&mut self, path: &str) -> Ino {
        Ino(self.stat(path).unwrap().attr.unwrap().ino)
    }
}

fn listed<const N: usize>(names: [(&str, bool); N]) -> Vec<(String, bool)> {
    names.map(|(name, has_attr)| (name.to_owned(), has_attr)).into()
}

#[test]
fn r122_a_further_name_in_a_snapshot_needs_the_right_to_the_first_one() {
    let (mut forest, team) = teams();
    forest.ask(link("a/b/c/e", "a/h")).unwrap();
    forest.take_snapshot(team, false);
    forest.snapshots.identity = Some(Rc::new(Team(team)));
    assert_eq!(forest.errno(read_file("a/.snapshots/s1/g")), Some(Errno::EACCES));
    assert_eq!(forest.names("a/.snapshots/s1"), listed([("b", true), ("e", true), ("g", false), ("h", true)]));
    // The first name of `h` was in the snapshot, wherever its directory is now.
    forest.model.link(0, 0, "a/b/c/e", "a/h").unwrap();
    forest.check(Step::default(), mv("a/b/c", "d/c"), |it| it.model.rename(0, 0, "a/b/c", "d/c", RenameMode::Replace));
    forest.flush_all();
    assert_eq!(forest.errno(read_file("a/.snapshots/s1/h")), None);
    assert_eq!(forest.errno(read_file("a/.snapshots/s1/g")), Some(Errno::EACCES));
}

#[test]
fn r122_the_clone_of_a_limited_identity_leaves_out_the_files_of_others() {
    let (mut forest, team) = teams();
    let number = forest.take_snapshot(team, false);
    let readable_roots = vec![forest.map[&team].root.0];
    forest.limits = Some(Limits { right: Right::Write, squash: Squash::None, readable_roots });
    let source = Some(forest.way_into(number, false, "").1);
    let clone = Op::CloneTree(CloneTreeRequest { target: at("a/k"), source, ..Default::default() });
    forest.snapshots.identity = Some(Rc::new(Team(ROOT_SUBTREE)));
    assert_eq!(forest.errno(clone.clone()), Some(Errno::EACCES), "the source needs a right too");
    forest.snapshots.identity = Some(Rc::new(Team(team)));
    forest.ask(clone).unwrap();
    // A snapshot of the clone has no more than its fill brings later.
    forest.take_snapshot(team, false);
    assert_eq!(forest.errno(read_file("a/.snapshots/s2/k/g")), Some(Errno::EACCES));
    forest.limits = None;
    assert_eq!(forest.names("a/k"), listed([("b", true), ("e", true)]));
}

#[test]
fn r122_the_rights_of_each_user_apply_in_the_clone_of_an_unfilled_clone() {
    for limited in [0, 1] {
        let (mut forest, team) = teams();
        for (turn, (from, to)) in [("", "a/k"), ("k", "a/l")].into_iter().enumerate() {
            let number = forest.take_snapshot(team, false);
            let readable_roots = vec![if turn == limited { forest.map[&team].root.0 } else { Ino::ROOT.0 }];
            forest.limits = Some(Limits { right: Right::Write, squash: Squash::None, readable_roots });
            let source = Some(forest.way_into(number, false, from).1);
            forest.ask(Op::CloneTree(CloneTreeRequest { target: at(to), source, ..Default::default() })).unwrap();
        }
        assert_eq!(forest.names("a/l"), listed([("b", true), ("e", true)]));
    }
}

#[test]
fn r107_a_file_in_a_snapshot_comes_with_a_token_of_the_present_epoch() {
    let (mut forest, team) = teams();
    forest.take_snapshot(team, false);
    forest.snapshots.identity = Some(Rc::new(Team(team)));
    let Ok(Reply::ReadFile(reply)) = forest.ask(read_file("a/.snapshots/s1/b/e")) else { panic!() };
    let placement = reply.placement.unwrap();
    assert_eq!(placement.token_epoch, forest.cluster.epoch.0);
    assert_eq!(placement.token.map(|token| token.ino), reply.attr.map(|attr| attr.ino));
    assert_eq!(placement.shared.map(|shared| Ino(shared.ino)), Some(forest.ino_of("a/b/e")));
}

#[test]
fn r107_nothing_below_the_name_of_the_snapshots_can_be_changed() {
    let (mut forest, team) = teams();
    assert_eq!(forest.errno(stat("a/.snapshots")), Some(Errno::ENOENT));
    let number = forest.take_snapshot(team, false);
    for path in ["a/.snapshots", "a/.snapshots/s1", "a/.snapshots/s1/e", "a/.snapshots/s1/new"] {
        for change in [crate::rig::write_file(path, b"x"), crate::rig::mkdir(path), unlink(path), mv("a/e", path)] {
            assert_eq!(forest.errno(change), Some(Errno::EROFS), "{path}");
        }
    }
    assert_eq!(forest.errno(stat("a/b/.snapshots")), Some(Errno::ENOENT));
    assert_eq!(forest.errno(stat("a/.snapshots/other")), Some(Errno::ENOENT));
    assert_eq!(forest.errno(stat("a/.snapshots/..")), Some(Errno::EXDEV));
    assert_eq!(forest.stat("a/.snapshots").unwrap().attr.unwrap().nlink, 3);
    // The number of a snapshot leads there only from its own directory.
    forest.take_snapshot(ROOT_SUBTREE, true);
    assert_eq!(forest.errno(stat(".snapshots/@1")), Some(Errno::ESTALE));
    forest.remove_snapshot(number);
    forest.deliver_map();
    assert_eq!(forest.errno(readdir("a/.snapshots/@1", "b", 0)), Some(Errno::ESTALE), "no listing seems to end");
}

#[test]
fn r107_an_inode_has_one_lasting_number_in_all_snapshots_also_before_its_fill() {
    let (mut forest, team) = teams();
    let number = forest.take_snapshot(team, false);
    forest.clone_tree(Step::default(), (number, "b"), "a/k", false);
    forest.take_snapshot(team, false);
    forest.look(Source::Living, Step::default(), "a/k/c/e");
    forest.take_snapshot(team, false);
    let mut attr = |path: &str| forest.stat(path).unwrap().attr.unwrap();
    let [unfilled, filled] = ["a/.snapshots/s2/k/c/e", "a/.snapshots/s3/k/c/e"].map(&mut attr);
    assert!(unfilled.lasting_ino == filled.lasting_ino && unfilled.ino != filled.ino);
    assert_ne!(filled.lasting_ino, attr("a/.snapshots/s3/b/c/e").lasting_ino);
    assert_eq!(attr("a/.snapshots/s3/b/c/e").lasting_ino, attr("a/b/c/e").ino);
}

/// Each page of the listing ends among the versions of one name, or has only names that the snapshot lacks.
#[test]
fn r104_a_listing_passes_the_names_and_versions_of_other_snapshots() {
    let (mut forest, team) = teams();
    let mut numbers = Vec::new();
    for round in 0..6 {
        for name in ["a/b/c/e", "a/b/c/f", "a/b/c/g"] {
            forest.check(Step::default(), unlink(name), |it| it.model.unlink(it.now, 0, name));
            forest.write_as_program(name, 0, &[round]);
        }
        forest.write_as_program(&format!("a/b/c/a{round}"), 0, b"new");
        numbers.push(forest.take_snapshot(team, false));
    }
    for page in 1..5 {
        forest.page = page;
        numbers.iter().for_each(|number| forest.check_snapshot(*number));
    }
}

#[test]
fn r115_a_lost_record_of_a_snapshot_gives_errors_and_hides_no_neighbour() {
    let (mut forest, team) = teams();
    let number = forest.take_snapshot(team, false);
    let file = forest.ino_of("a/e");
    let dir = forest.ino_of("a/b/c");
    forest.lose(&Key::Body(file));
    forest.lose(&Key::Inode(dir));
    for op in [read_file("a/.snapshots/s1/e"), readdir("a/.snapshots/s1/b/c", "", 0), stat("a/.snapshots/s1/b/c/e")] {
        assert_eq!(forest.ask(op).unwrap_err().reason, Reason::Corrupt);
    }
    assert_eq!(forest.names("a/.snapshots/s1"), listed([("b", true), ("e", false), ("g", true)]));

    // In a clone, a file that gives errors stands for the lost directory, and another one for lost names.
    let emptied = forest.ino_of("d/a");
    forest.take_snapshot(ROOT_SUBTREE, false);
    forest.lose(&Key::Dentry(emptied, "f".into()));
    for (snapshot, from, to) in [(number, "b", "k"), (number + 1, "d/a", "l")] {
        let source = Some(forest.way_into(snapshot, false, from).1);
        forest.ask(Op::CloneTree(CloneTreeRequest { target: at(to), source, ..Default::default() })).unwrap();
    }
    for path in ["k/c", "l/lost-entries"] {
        assert_eq!(forest.errno(read_file(path)), Some(Errno::EIO), "{path}");
    }
}

/// A reader fails in this rig if it runs once for each of the directories.
#[test]
fn r122_the_way_up_from_a_deep_first_name_needs_few_runs_of_the_reader() {
    let (mut forest, team) = teams();
    let mut path = "a/b".to_owned();
    for _ in 0..300 {
        path += "/x";
        forest.ask(crate::rig::mkdir(&path)).unwrap();
    }
    forest.ask(crate::rig::write_file(&format!("{path}/f"), b"deep")).unwrap();
    forest.ask(link(&format!("{path}/f"), "a/h")).unwrap();
    forest.take_snapshot(team, false);
    forest.snapshots.identity = Some(Rc::new(Team(team)));
    assert_eq!(forest.errno(read_file("a/.snapshots/s1/h")), None);
}

#[test]
fn r15_a_slash_after_a_link_to_a_file_of_another_subtree_is_refused() {
    let (mut forest, _) = teams();
    for op in [crate::rig::open("a/g/", 7, crate::rig::R), stat("a/g/"), read_file("a/g/")] {
        assert_eq!(forest.errno(op.clone()), Some(Errno::ENOTDIR), "{op:?}");
    }
}
