//! The counting of usage in small steps, compared with a walk (R96), and the refusals of quotas (R97).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::Command;
use pando_mds_core::api::{BatchId, Write};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::usage::{StepOutcome, UsageRead, read_borders};
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::mon::{ReportQuotaRequest, SetQuotaRequest};
use pando_proto::{Errno, Ino, SubtreeId};

use super::{CLIENTS, Forest, Served};
use crate::model::{Id, ROOT};
use crate::random::caller;
use crate::rig::{key_of, mkdir, mv, unlink, write_file};

const WAITER: u64 = u64::MAX - 2;

impl Forest {
    pub fn set_quota(&mut self, subtree: SubtreeId, bytes: u64, files: u64, is_tracked: bool) {
        let (bytes, files, is_tracked) = (Some(bytes), Some(files), Some(is_tracked));
        self.command(&Command::SetQuota(SetQuotaRequest {
            subtree: subtree.0,
            bytes,
            files,
            is_tracked,
            ..Default::default()
        }));
    }

    pub fn has_quota(&self) -> bool {
        self.cluster.subtrees.values().any(|subtree| subtree.quota.is_set())
    }

    /// Asks for the usage of a directory, with all pages of its children.
    fn read_usage(&mut self, subtree: SubtreeId, dir: Ino, uid: u32) -> GetUsageResponse {
        let request = GetUsageRequest { caller: caller(uid), want_children: true, ..Default::default() };
        let mut read = UsageRead { request, dir, subtree, counted: self.at(subtree).ns.counted_usage() };
        let mut children = Vec::new();
        loop {
            let answer = self.read_pool(&Arc::clone(&self.cluster), |context| read.run(context)).unwrap();
            children.extend(answer.children.iter().cloned());
            if answer.next_after.is_empty() {
                return GetUsageResponse { children, ..answer };
            }
            read.request.after = answer.next_after;
        }
    }

    /// Gives a subtree the stored totals of its children.
    pub fn read_borders(&mut self, subtree: SubtreeId) {
        if self.at(subtree).ns.ledger().is_counting() {
            let map = Arc::clone(&self.cluster);
            let borders = self.read_pool(&map, |context| read_borders(context.excerpt, &map, subtree)).unwrap();
            self.at(subtree).ns.ledger_mut().set_borders(borders);
        }
    }

    /// Makes one step of the counting, if there is work, and reports the reached limits.
    pub fn count_once(&mut self, subtree: SubtreeId, may_walk: bool) {
        // A step begins when the last one is settled.
        let is_unsettled = |it: &Served| it.pending.front().is_some_and(|(batch, ..)| Some(*batch) <= it.counted_in);
        while is_unsettled(self.at(subtree)) {
            self.durable(subtree);
        }
        let root = self.map[&subtree].root;
        let ns = &mut self.at(subtree).ns;
        ns.note_unnamed_files();
        if may_walk && !ns.ledger().is_walking() && ns.ledger().totals().is_some_and(|totals| totals.needs_walk()) {
            ns.ledger_mut().begin_walk(root);
        }
        while self.at(subtree).ns.ledger().has_work() || may_walk && self.at(subtree).ns.ledger().is_walking() {
            let Served { ns, pending, next_batch, counted_in, .. } = self.at(subtree);
            let admit = |writes: &[Write], _: &[BatchId]| {
                let batch = BatchId(*next_batch);
                *next_batch += 1;
                pending.push_back((batch, writes.to_vec(), Vec::new()));
                batch
            };
            match ns.count_usage(may_walk, admit) {
                StepOutcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(WAITER)),
                StepOutcome::Failed(error) => panic!("{error}"),
                StepOutcome::Done { batch, .. } => {
                    *counted_in = batch;
                    break;
                }
            }
        }
        self.at(subtree).ns.unpin(WAITER);
        if let Some(reached) = self.served[&subtree].ns.unreported_limits(&self.cluster) {
            let epoch = self.cluster.subtrees[&subtree].epoch.0;
            self.command(&Command::ReportQuota(ReportQuotaRequest {
                subtree: subtree.0,
                epoch,
                reached: Some(reached),
            }));
        }
    }

    /// Applies all changes of a subtree, as before a freeze.
    pub(super) fn drain(&mut self, subtree: SubtreeId) {
        self.flush(subtree);
        self.read_borders(subtree);
        while self.at(subtree).ns.ledger().has_work() {
            self.count_once(subtree, false);
            self.flush(subtree);
        }
    }

    /// Counts until the totals of a subtree are complete. Those of its children must be.
    pub(super) fn count_fully(&mut self, subtree: SubtreeId) {
        for _ in 0..500 {
            self.at(subtree).ns.note_unnamed_files();
            self.drain(subtree);
            let ledger = self.at(subtree).ns.ledger();
            if !ledger.is_walking() && ledger.totals().is_none_or(|totals| totals.uncounted == 0) {
                return self.count_once(subtree, false);
            }
            self.count_once(subtree, true);
        }
        panic!("R96: the totals of {subtree} stay incomplete");
    }

    pub(super) fn recover_usage_changes(&mut self, subtree: SubtreeId) {
        let ledger = self.served.get_mut(&subtree).unwrap().ns.ledger_mut();
        for (key, value) in self.store.range(Bytes::from_static(b"c")..Bytes::from_static(b"d")) {
            if matches!(key_of(key), Key::UsageChanges(_, of, ..) if of == subtree) {
                ledger.recover(key_of(key), decode_record(value).unwrap());
            }
        }
    }

    /// Returns the usage of each directory by a walk over the stored inodes. A file counts at its primary name.
    fn walked_usage(&self) -> BTreeMap<Ino, Usage> {
        let mut inodes = BTreeMap::<Ino, InodeRecord>::new();
        for (key, value) in self.store.range(Bytes::from_static(b"i")..Bytes::from_static(b"j")) {
            inodes.insert(crate::rig::ino_of(key), decode_record(value).unwrap());
        }
        let mut found = BTreeMap::<Ino, Usage>::new();
        for (ino, inode) in &inodes {
            let is_dir = inode.kind() == FileKind::Directory;
            // A content in a snapshot counts for that snapshot, and a lent one counts whole for each file.
            let bytes = match inode.origin.as_deref() {
                _ if is_dir => 0,
                Some(origin) if origin.is_counted => inode.size.max(origin.lent_bytes),
                Some(origin) => origin.lent_bytes,
                None => inode.size,
            };
            // The directed tests compare these totals with the index. Here they have to reach the directories above.
            let record = self.store.get(&Key::Usage(*ino).encode()).filter(|_| is_dir && inode.origin.is_some());
            let in_origin =
                record.and_then(|it| decode_record::<UsageRecord>(it).unwrap().in_origin).unwrap_or_default();
            let mut dir = match inode.dead {
                true => self.map[&self.heir(SubtreeId(inode.orphan_of))].root,
                false if is_dir => *ino,
                false => Ino(inode.parent),
            };
            loop {
                let usage = found.entry(dir).or_insert(Usage { is_complete: true, ..Usage::default() });
                if inode.dead {
                    usage.unnamed_bytes += bytes;
                } else {
                    usage.bytes += bytes + in_origin.bytes.cast_unsigned();
                    usage.files += in_origin.files.cast_unsigned();
                    usage.directories += in_origin.directories.cast_unsigned();
                    usage.shared_bytes += if is_dir { 0 } else { inode.size.saturating_sub(bytes) };
                    usage.shared_bytes += in_origin.shared_bytes.cast_unsigned();
                    usage.unfilled_inodes += in_origin.unfilled_inodes.cast_unsigned();
                    *if is_dir { &mut usage.directories } else { &mut usage.files } += 1;
                }
                if dir == Ino::ROOT {
                    break;
                }
                dir = Ino(inodes[&dir].parent);
            }
        }
        found
    }

    /// Lets all subtrees finish their counting, and compares the totals of each counted directory with a walk.
    pub fn check_usage(&mut self) {
        CLIENTS.iter().for_each(|client| self.come_back(*client, true));
        let mut subtrees = self.subtrees();
        subtrees.sort_by_key(|subtree| std::cmp::Reverse(self.cluster.with_ancestors(*subtree).count()));
        self.flush_all();
        subtrees.iter().for_each(|subtree| self.count_fully(*subtree));
        self.flush_all();
        assert!(!self.store.keys().any(|key| key[0] == b'c'), "R96: each change is applied");
        let walked = self.walked_usage();
        self.check_directory(&walked, super::ROOT_SUBTREE, Ino::ROOT, ROOT);
    }

    /// Compares the answers about a directory, and about those below it that have an inode, with the walk.
    fn check_directory(&mut self, walked: &BTreeMap<Ino, Usage>, mut subtree: SubtreeId, dir: Ino, id: Id) {
        let as_root = self.map.iter().find(|(_, entry)| entry.root == dir).map(|(subtree, _)| *subtree);
        subtree = as_root.unwrap_or(subtree);
        let named = |dir: Ino| Usage { unnamed_bytes: 0, ..walked[&dir] };
        let uid = (dir.0 + self.serial) as u32 % 3;
        let answer = self.read_usage(subtree, dir, uid);

        let with_quota = self.cluster.with_ancestors(subtree).filter(|id| self.cluster.subtrees[id].quota.is_set());
        let quotas = Vec::from_iter(with_quota.map(|id| (id.0, Some(walked[&self.map[&id].root]))));
        assert_eq!(Vec::from_iter(answer.quotas.iter().map(|it| (it.subtree, it.usage))), quotas, "R96: {subtree}");

        let mut children = Vec::new();
        for (name, child) in self.model.node(id).names.iter().filter(|(_, child)| self.model.is_dir(**child)) {
            let stored = self.store.get(&Key::Dentry(dir, name.clone().into()).encode());
            let ino = stored.map(|value| Ino(decode_record::<DentryRecord>(value).unwrap().ino));
            children.extend(ino.map(|ino| (name.clone(), ino, *child)));
        }
        if self.cluster.with_ancestors(subtree).any(|id| self.cluster.subtrees[&id].needs_counting()) {
            assert_eq!(answer.usage, Some(if as_root.is_some() { walked[&dir] } else { named(dir) }), "R96: {dir}");
            let readable = children.iter().filter(|(.., child)| self.model.may(uid, *child, 5));
            let expected =
                readable.map(|(name, ino, _)| ChildUsage { name: name.clone().into(), usage: Some(named(*ino)) });
            assert_eq!(answer.children, Vec::from_iter(expected), "R96: {dir} for {uid}");
        } else {
            assert_eq!(answer.usage, None);
        }
        for (_, ino, child) in children {
            self.check_directory(walked, subtree, ino, child);
        }
    }

    /// Returns true if a quota refuses so many further bytes and inodes in a subtree, whose totals are exact. Of a quota
    /// above, a subtree knows only whether it is reached.
    fn lacks_room(&self, subtree: SubtreeId, bytes: u64, inodes: u64) -> bool {
        let walked = self.walked_usage();
        self.cluster.with_ancestors(subtree).any(|id| {
            let (quota, usage) = (self.cluster.subtrees[&id].quota, walked[&self.map[&id].root]);
            let passes = |limit: u64, used: u64, more: u64| {
                limit > 0 && more > 0 && used + if id == subtree { more } else { 1 } > limit
            };
            passes(quota.bytes, usage.bytes, bytes) || passes(quota.files, usage.files + usage.directories - 1, inodes)
        })
    }

    /// Checks the exact answer of the quotas to a change in a directory.
    pub fn probe_quota(&mut self, dir: &str, x: u16) {
        self.serial += 1;
        let name = format!("q{}", self.serial);
        let path = if dir.is_empty() { name.clone() } else { format!("{dir}/{name}") };
        // The fills of the directories on the way count too, so they come first.
        self.unshare(dir);
        assert!(self.stat(&path).is_none());
        let now = self.now;
        let data = vec![7; usize::from(x / 4 % 60)];
        let how = (true, false, true);
        let comes_from_root = x % 4 == 3 && !dir.is_empty();
        if comes_from_root {
            let create = |it: &mut Self| it.model.write_file(now, 0, &name, how, &data, 0o644, |_| false).map(drop);
            if self.check(Default::default(), write_file(&name, &data), create).is_none() {
                return;
            }
        }
        self.check_usage();
        let subtree = self.subtree_of(self.model.find(0, dir, true).unwrap());
        let (op, is_refused): (Op, bool) = if comes_from_root {
            let is_reached = |id: &SubtreeId| {
                let (quota, usage) = (self.cluster.subtrees[id].quota, self.walked_usage()[&self.map[id].root]);
                (1..=usage.bytes).contains(&quota.bytes) || (1..usage.files + usage.directories).contains(&quota.files)
            };
            let mut entered = self.cluster.with_ancestors(subtree).filter(|id| *id != super::ROOT_SUBTREE);
            (mv(&name, &path), entered.any(|id| is_reached(&id)))
        } else if x % 4 == 2 {
            (mkdir(&path), self.lacks_room(subtree, 0, 1))
        } else {
            (write_file(&path, &data), self.lacks_room(subtree, data.len() as u64, 1))
        };
        let result = self.run(1, 0, op.clone()).map(drop).map_err(|error| error.errno);
        assert_eq!(result, if is_refused { Err(Errno::EDQUOT) } else { Ok(()) }, "R97: {op:?}");
        match op {
            // A delete always works.
            Op::Rename(_) if is_refused => {
                self.run(1, 0, unlink(&name)).unwrap();
                self.model.unlink(now, 0, &name).unwrap();
            }
            _ if is_refused => {}
            Op::Rename(_) => self.model.rename(now, 0, &name, &path, RenameMode::Replace).unwrap(),
            Op::Mkdir(_) => drop(self.model.mkdir(now, 0, &path, 0o755).unwrap()),
            _ => drop(self.model.write_file(now, 0, &path, how, &data, 0o644, |_| false).unwrap()),
        }
    }
}
