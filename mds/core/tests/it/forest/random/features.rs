//! The random steps for objects, ACLs, snapshots, clones, shared copies, trashes, usage, quotas and the sweep.

use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
use pando_mds_core::check::Finding;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::{Key, VersionKind};
use pando_proto::SubtreeId;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;

use super::{Step, existing, name_in_directory, path_of};
use crate::forest::reads::Source;
use crate::forest::trash::SECOND;
use crate::forest::{CLIENTS, Forest, ROOT_SUBTREE};
use crate::model::{Node, ROOT, acl};
use crate::random::{bytes_of, caller, findings};
use crate::rig::{C, R, W, at, key_of, link, rmdir, symlink, unlink};

/// The number of all kinds of steps.
pub const STEPS: u8 = 172;
/// The kinds of steps that belong together.
pub const THEMES: [&[RangeInclusive<u8>]; 15] = [
    // Names, hard links and renames.
    &[0..=0, 5..=5, 9..=17, 47..=48, 58..=59, 61..=61],
    // Contents, also of open files.
    &[0..=0, 23..=27, 50..=50, 53..=60],
    // Subtrees and caches.
    &[12..=13, 29..=38, 42..=42, 124..=124],
    // Permissions.
    &[0..=0, 5..=5, 21..=22, 62..=68, 125..=125],
    // Snapshots.
    &[53..=54, 69..=85, 93..=93, 145..=145],
    // Clones.
    &[53..=53, 69..=70, 74..=74, 86..=92, 94..=98, 126..=126],
    // Indexes.
    &[86..=88, 94..=98, 126..=126, 128..=137],
    // The ends of clones.
    &[12..=13, 86..=88, 137..=145],
    // Rollbacks and promotions.
    &[53..=53, 57..=58, 69..=70, 74..=74, 112..=112, 133..=133, 146..=151],
    // Puts and digests.
    &[0..=0, 15..=15, 23..=23, 53..=53, 152..=166],
    // Expiry.
    &[0..=0, 12..=13, 34..=34, 53..=53, 104..=104, 160..=160, 167..=171],
    // Shared copies.
    &[23..=23, 53..=53, 57..=58, 99..=101, 112..=112, 114..=114],
    // Trashes.
    &[11..=12, 57..=59, 102..=106],
    // The sweep.
    &[69..=69, 74..=74, 107..=115],
    // Usage and quotas.
    &[53..=53, 57..=57, 116..=123, 127..=127],
];
const MAX_OPEN_SNAPSHOTS: usize = 4;
/// No clone is made beyond so many nodes, because each one may double the tree.
const MAX_NODES: usize = 60;
/// The handle of a program that opens, writes and closes a file.
const PROGRAM: (u64, u64) = (1, 9);

fn is_file(node: &Node) -> bool {
    node.kind == FileKind::File
}

impl Forest {
    /// Begins with files of both layouts, hard links and subtrees, and with a random choice of the features.
    pub fn with_features(mut self, x: u16) -> Self {
        let has = |bit: u16| x >> bit & 1 == 1;
        for (at, path) in ["a/e", "a/b/e", "a/b/f", "a/b/c/e", "d/e", "d/a/f"].into_iter().enumerate() {
            self.write_as_program(path, 0, &vec![at as u8 + 1; [20, 100][at % 2]]);
        }
        for (existing, new) in [("a/b/e", "d/g"), ("d/e", "a/g")] {
            self.check(Step::default(), link(existing, new), |it| it.model.link(0, 0, existing, new));
        }
        if has(7) {
            for (at, (path, _)) in self.model.paths_below(ROOT).into_iter().enumerate() {
                self.give_to_user(&path, x.rotate_left(at as u32));
            }
        }
        for (bit, path) in ["a", "a/b", "d"].into_iter().enumerate() {
            if has(bit as u16) {
                self.split(path, true);
            }
        }
        if has(3) {
            self.set_trash(self.some_subtree(x / 256).unwrap(), Some(3), false);
        }
        if has(4) {
            self.set_quota(ROOT_SUBTREE, 0, 0, true);
        }
        if has(5) {
            self.take_snapshot(self.some_subtree(x / 1024).unwrap(), false);
        }
        self.indexes.page_entries = [1, 2, 3, 256][usize::from(x / 4096 % 4)];
        self.slice_inodes = if has(6) { 2 } else { 512 };
        self
    }

    /// Gives a path to one of the users, with a mode that lets the others do much.
    fn give_to_user(&mut self, path: &str, x: u16) {
        let owner = 1 + u32::from(x % 2);
        let mode = [0o777, 0o6777, 0o2777, 0o755, 0o777, 0o6767, 0o1777, 0o770][usize::from(x / 2 % 8)];
        let request = SetAttrRequest { target: at(path), follow: true, ..Default::default() };
        let chown = Op::SetAttr(SetAttrRequest { uid: Some(owner), ..request.clone() });
        self.check(Step::default(), chown, |it| it.model.chown(it.now, 0, path, owner).map(drop));
        let chmod = Op::SetAttr(SetAttrRequest { mode: Some(mode), ..request });
        self.check(Step::default(), chmod, |it| it.model.chmod(it.now, 0, path, mode).map(drop));
    }

    /// Opens or creates a file as root, writes to it, and closes it.
    pub fn write_as_program(&mut self, path: &str, offset: usize, data: &[u8]) {
        let (client, handle) = PROGRAM;
        let request = OpenRequest { target: at(path), handle, flags: R | W | C, mode: 0o644, ..Default::default() };
        if self.open_handle(client, 0, request).is_ok() {
            self.model.open(self.now, 0, PROGRAM, path, (true, true, true, false, false), 0o644).unwrap();
            self.write_at(PROGRAM, offset, data);
            self.close(client, handle).unwrap();
        }
    }

    pub(super) fn feature_step(&mut self, step: Step, path: &str) {
        let Step { a, b, x, uid, .. } = step;
        let now = self.now;
        let subtree = self.some_subtree(x / 16).unwrap();
        let file = &existing(&self.model, a, is_file);
        let cloned = &existing(&self.model, a, |node| node.is_cloned);
        let new_name = &name_in_directory(&self.model, b);
        match step.what {
            53..=56 => self.write_as_program(file, b, &bytes_of(x, 70)),
            57 => self.write_as_program(new_name, 0, &bytes_of(x, 150)),
            58 if x.is_multiple_of(3) => self.remove_tree(&existing(&self.model, a, |node| node.names.len() < 4)),
            58 | 59 => drop(self.check(Step::default(), unlink(file), |it| it.model.unlink(now, 0, file))),
            60 => self.move_body(file),
            152..=157 => self.put_step(step, [path, file, file, new_name][usize::from(step.what % 4)]),
            158 => self.put_dir_step(step, &existing(&self.model, a, |node| node.kind == FileKind::Directory)),
            159 => self.unlink_if_step(step, file),
            160..=162 => {
                self.put_with_parents_step(step, &existing(&self.model, a, |node| node.kind == FileKind::Directory))
            }
            163 | 164 => self.unlink_with_parents_step(
                step,
                &existing(&self.model, a, |node| is_file(node) && node.digest.is_some()),
            ),
            165 => self.unlink_with_parents_step(step, file),
            166 => self.put_moved_step(step, file, new_name),
            167 | 168 => self.set_expiry_step(step, subtree),
            169..=171 => self.expire_step(step),
            61 => {
                // The symlink leads to a neighbour or up, with or without a slash.
                let text = format!("{}{}", ["e", "f", "../e", "b", ".."][a % 5], ["", "/"][usize::from(x % 2)]);
                self.check(Step::default(), symlink(new_name, &text), |it| {
                    it.model.symlink(now, 0, new_name, &text).map(drop)
                });
            }
            62..=65 => {
                let name = [acl::ACCESS, acl::ACCESS, acl::DEFAULT][b % 3];
                let entries = acl::acl_of(x);
                let op = set_xattr(step, path, name, acl::encoded(&entries));
                self.check(step, op, |forest| forest.model.set_acl(now, uid, path, name, &entries));
                self.check_access(path);
            }
            66 => {
                let value = bytes_of(x, 9);
                let op = set_xattr(step, path, "user.0", value.clone());
                self.check(step, op, |forest| forest.model.set_xattr(now, uid, path, "user.0", &value));
            }
            67 | 68 => self.look_with_any_user(Source::Living, step, path),
            69..=73 if self.open_snapshots().len() < MAX_OPEN_SNAPSHOTS => {
                let number = self.take_snapshot(subtree, x.is_multiple_of(4));
                self.read_snapshot(number, step);
            }
            69..=92 => self.snapshot_step(step, new_name),
            93 => self.abort_cut(),
            94 | 95 => self.fill_once(&existing(&self.model, a, |node| node.is_cloned && !node.names.is_empty())),
            96 if x.is_multiple_of(2) => self.unshare(cloned),
            96 => self.discard(step, cloned),
            97 => self.look(Source::Living, step, cloned),
            98 => self.slice_inodes = [1, 2, 4, 512][usize::from(x % 4)],
            99 | 100 => {
                self.lend(step, &existing(&self.model, a, |node| node.data.len() > 64));
                self.borrow(step, new_name);
            }
            101 => self.borrow(step, new_name),
            102 => self.set_trash(subtree, Some(u64::from(x % 4)), false),
            103 if x.is_multiple_of(3) => self.set_trash(subtree, None, true),
            103 if x % 3 == 1 => self.drop_trash(now - a as i64),
            103 | 104 => self.now += SECOND,
            105 | 106 => {
                self.check_trash();
                (0..x % 6).for_each(|_| _ = self.sweep_trash_once());
                self.check_trash();
            }
            107..=111 => {
                (0..x % 12).for_each(|_| _ = self.sweep_snapshots_once());
                self.check_tokens();
            }
            112 | 113 => {
                self.check_trash();
                self.sweep_passes(1 + usize::from(x % 5));
                self.check_everything();
            }
            114 => self.begin_token_period(),
            115 if x.is_multiple_of(3) => self.restart_sweep(),
            115 => self.fail_sweep(),
            116 => {
                let bytes = [0, 0, 200, 400, 700][a % 5];
                self.set_quota(subtree, bytes, [0, 0, 6, 15, 30][b % 5], x.is_multiple_of(2));
            }
            117 => self.read_borders(subtree),
            118..=120 => self.count_once(subtree, !x.is_multiple_of(4)),
            121 => self.check_usage(),
            122 | 123 => self.probe_quota(&existing(&self.model, a, |node| node.kind == FileKind::Directory), x),
            124 => self.take_over(subtree),
            125 => self.give_to_user(path, x),
            126 => self.clone_twice(step, subtree, new_name),
            127 => self.recount_during_changes(step, subtree),
            128 => self.want_index(1 + a as u32 % self.cluster.last_cut().max(1)),
            129 => (0..x % 4).for_each(|round| self.index_once(x % 5 == round)),
            130 => self.index_fully(),
            131 if x.is_multiple_of(4) => self.void_indexes(),
            131 | 132 => self.by_ino(step, cloned, "e"),
            133 => self.open_step(step, &existing(&self.model, a, |node| node.is_cloned && is_file(node))),
            134 => self.remove_unfilled(step, cloned),
            135..=137 => self.clone_with_index(step, subtree, new_name),
            138..=140 => self.change_clone_end(step),
            141..=143 => self.end_clones(step),
            144 => self.check_clones(),
            145 => self.check_marks(),
            _ if self.model.nodes.len() < MAX_NODES => self.replace_tree(step, subtree),
            _ => {}
        }
    }

    /// Clones a subtree whose snapshot has an index, and reads the clone. That must store no entry.
    fn clone_with_index(&mut self, step: Step, subtree: SubtreeId, to: &str) {
        if self.model.nodes.len() > MAX_NODES || self.model.find(0, to, false).is_ok() {
            return;
        }
        let number = self.take_snapshot(subtree, false);
        self.want_index(number);
        self.index_fully();
        self.clone_tree(step, (number, ""), to, step.uid != 0);
        if step.b.is_multiple_of(2) || self.open_snapshots().len() > MAX_OPEN_SNAPSHOTS {
            self.remove_snapshot(number);
        }
        let Some(top) = self.model.find(0, to, false).ok().filter(|_| step.x.is_multiple_of(2)) else { return };
        let stored_inodes = |forest: &mut Self| {
            forest.flush_all();
            forest.store.keys().filter(|key| key[0] == b'i').count()
        };
        let before = stored_inodes(self);
        let paths = self.model.paths_below(top);
        // A clone by another user, also one in the snapshot, may leave entries out. Its directories are then filled.
        let is_exact = paths.iter().all(|(_, id)| self.model.node(*id).taker.is_none());
        for (below, id) in paths {
            if self.model.is_dir(id) || is_file(self.model.node(id)) {
                self.look(Source::Living, Step::default(), format!("{to}/{below}").trim_end_matches('/'));
            }
        }
        assert!(!is_exact || stored_inodes(self) == before, "R127: a read has stored entries");
    }

    /// Clones a subtree, fills a part of the clone, and clones that for the next user.
    fn clone_twice(&mut self, step: Step, subtree: SubtreeId, first: &str) {
        if self.model.nodes.len() > MAX_NODES / 2 || self.model.find(0, first, false).is_ok() {
            return;
        }
        let number = self.take_snapshot(subtree, false);
        self.clone_tree(step, (number, ""), first, step.uid != 0);
        self.remove_snapshot(number);
        let slice_inodes = std::mem::replace(&mut self.slice_inodes, 1 + step.a % 2);
        (0..step.x % 3).for_each(|_| self.fill_once(first));
        self.slice_inodes = slice_inodes;
        self.now += 1;
        let number = self.take_snapshot(ROOT_SUBTREE, false);
        let next = Step { uid: (step.uid + u32::from(step.x / 4 % 2)) % 3, ..step };
        let second = format!("{first}2");
        if step.x.is_multiple_of(3) {
            self.want_index(number);
            self.index_fully();
        }
        self.clone_tree(next, (number, first), &second, next.uid != 0);
        self.remove_snapshot(number);
        if step.b.is_multiple_of(3) {
            self.discard(Step { uid: u32::from(step.x / 8 % 3), ..step }, &second);
        }
    }

    /// Counts a subtree anew from short pages, while its files grow between the steps.
    fn recount_during_changes(&mut self, step: Step, subtree: SubtreeId) {
        self.subtrees().into_iter().for_each(|subtree| self.set_quota(subtree, 0, 0, false));
        self.set_quota(subtree, 0, 0, true);
        let page = std::mem::replace(&mut self.page, 1 + step.a % 2);
        self.take_over(subtree);
        let mut files = self.model.paths_below(ROOT);
        files.retain(|(_, id)| is_file(self.model.node(*id)));
        for round in 0..usize::from(step.x % 6) {
            self.count_once(subtree, true);
            for (path, id) in files.iter().skip((step.b + round) % 2).step_by(2).take(6) {
                let size = self.model.node(*id).data.len();
                self.write_as_program(path, size, b"+");
            }
        }
        self.page = page;
        self.check_usage();
    }

    /// Removes a path and all below it, as `rm -r` does.
    fn remove_tree(&mut self, top: &str) {
        let Ok(id) = self.model.find(0, top, false) else { return };
        for (below, id) in self.model.paths_below(id).into_iter().rev().filter(|_| !top.is_empty()) {
            let path = &if below.is_empty() { top.to_owned() } else { format!("{top}/{below}") };
            self.now += 1;
            if self.model.is_dir(id) {
                self.check(Step::default(), rmdir(path), |it| it.model.rmdir(it.now, 0, path));
            } else {
                self.check(Step::default(), unlink(path), |it| it.model.unlink(it.now, 0, path));
            }
        }
    }

    /// Runs a step for one of the open snapshots.
    fn snapshot_step(&mut self, step: Step, new_name: &str) {
        let open = self.open_snapshots();
        let Some(&number) = open.get(usize::from(step.x / 8) % open.len().max(1)) else { return };
        let snapshot = Rc::clone(&self.snapshots.taken[&number].model);
        let path = &existing(&snapshot, step.a, |_| true);
        match step.what {
            69..=76 => self.remove_snapshot(number),
            77..=80 => self.read_snapshot(number, step),
            81 => self.check_snapshot(number),
            82 => self.look_by_number(number, path),
            83 => self.list_snapshots(self.some_subtree(step.x).unwrap(), step.a as u32 % 3),
            84 | 85 => self.begin_slow_read(number, path),
            _ if self.model.nodes.len() < MAX_NODES => {
                let is_dir = |node: &Node| node.kind == FileKind::Directory;
                let path = if step.x.is_multiple_of(2) { path } else { &existing(&snapshot, step.a / 8, is_dir) };
                self.clone_tree(step, (number, path), new_name, step.uid != 0 && step.x % 8 < 6 || step.x % 8 == 7);
                // `pando clone` removes the snapshot that it has made for the clone.
                if step.b.is_multiple_of(3) {
                    self.remove_snapshot(number);
                }
            }
            _ => {}
        }
    }

    /// Runs all reads for some paths in a snapshot.
    fn read_snapshot(&mut self, number: u32, step: Step) {
        let snapshot = Rc::clone(&self.snapshots.taken[&number].model);
        let symlink = existing(&snapshot, step.b, |node| node.kind == FileKind::Symlink);
        let ending = ["", "/", "/.", "/..", "/e"][step.a % 5];
        for path in [path_of(&snapshot, step.a), format!("./{}{ending}", path_of(&snapshot, step.b)), symlink] {
            self.look_with_any_user(Source::Snapshot(number), step, &path);
        }
    }

    fn look_with_any_user(&mut self, source: Source, step: Step, path: &str) {
        let step = Step { uid: u32::from(step.x / 64 % 4), ..step };
        self.look(source, step, path);
        self.look_closer(source, step, path);
    }

    /// Checks all that can be read without a fill: snapshots, trashes, and the records as `fsck` sees them.
    fn check_everything(&mut self) {
        self.check_snapshots();
        self.check_trash();
        self.check_range_records();
        self.check_clones();
        // The sweep frees a content before the last version that names it. So `fsck` counts only versions with readers.
        let mut found = findings(&self.store);
        if found.iter().any(|finding| matches!(finding, Finding::LostContent(_))) {
            let mut needed = self.store.clone();
            needed.retain(|key, value| !self.is_unread_version(&key_of(key), value));
            let still_lost = findings(&needed);
            found.retain(|finding| !matches!(finding, Finding::LostContent(_)) || still_lost.contains(finding));
        }
        assert_eq!(found, []);
    }

    fn is_unread_version(&self, key: &Key, value: &Bytes) -> bool {
        match (key, &self.cluster.snapshots) {
            (Key::Version(_, VersionKind::Leftover(_)), _) => true,
            (Key::Version(_, VersionKind::Until(until)), Some(snapshots)) => {
                let VersionRecord { inode, readers, .. } = decode_record(value).unwrap();
                // R131: a closed snapshot keeps only what clones share, and the looks at these check that.
                let tops = readers.unwrap_or_default().tops;
                let mut readers = snapshots.readers(inode.unwrap_or_default().stamp, *until, &tops);
                !readers.any(|reader| self.cluster.is_open(reader))
            }
            _ => false,
        }
    }

    /// Checks all features for the last time. Then ends all that keeps earlier states.
    pub fn end_features(&mut self) {
        CLIENTS.iter().for_each(|client| self.come_back(*client, true));
        self.note_removed_names();
        self.index_fully();
        self.check_everything();
        self.check_usage();
        // The clones alone keep their snapshots.
        self.open_snapshots().into_iter().for_each(|number| self.remove_snapshot(number));
        for subtree in self.subtrees() {
            self.set_quota(subtree, 0, 0, self.cluster.subtrees[&subtree].needs_counting());
        }
        self.sweep_passes(if self.cluster.snapshots.is_some() { 6 } else { 0 });
        self.sweep_until_only_shared();
        self.check_everything();
        for (path, id) in self.model.paths_below(ROOT) {
            if self.model.is_dir(id) || is_file(self.model.node(id)) {
                self.look(Source::Living, Step::default(), &path);
            }
        }
        self.check_usage();
        // Half of the histories end with the files, and the others without them.
        let keeps_files = self.serial.is_multiple_of(2);
        for (path, id) in self.model.paths_below(ROOT).into_iter().filter(|(path, _)| !path.is_empty()) {
            if keeps_files || self.model.is_dir(id) {
                self.unshare(&path);
            } else {
                self.now += 1;
                self.check(Step::default(), unlink(&path), |it| it.model.unlink(it.now, 0, &path));
            }
        }
        self.check_everything();
        self.check_usage();
        self.now += 10 * SECOND;
    }
}

fn set_xattr(step: Step, path: &str, name: &'static str, value: Vec<u8>) -> Op {
    let caller = caller(step.uid);
    let target = at(path);
    let mode = XattrMode::Set as i32;
    Op::SetXattr(SetXattrRequest { caller, target, follow: true, name: name.into(), value: value.into(), mode })
}
