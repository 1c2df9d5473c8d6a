//! The shell of the sweep. It does one read or one change at a time, so that clients work in between, and it may fail or
//! die at any point (R100, R108).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use pando_mds_core::check::inode_in;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::sweep::{Batch, PageWork, Progress, SnapshotPass, Stage, Step, TrashPass};
use pando_proto::mds::FileKind;
use pando_proto::mon::ForgetSnapshots;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{Error, Reason, ShardId};

use super::Forest;
use super::snapshots::change_of;
use crate::rig::{key_of, read_page, stored_key};

/// The rest of a range in all shards, and the steps for its last page.
#[derive(Default)]
struct Walk {
    ranges: VecDeque<(ShardId, Bytes, Bytes)>,
    work: Option<PageWork>,
    steps: VecDeque<Step>,
    has_failed: bool,
}

#[derive(Default)]
pub struct Sweep {
    progress: Progress,
    pass: Option<SnapshotPass>,
    snapshot_walk: Option<Walk>,
    trash_walk: Option<Walk>,
}

fn failure() -> Error {
    Error::new(Reason::Unavailable, "a shard does not answer")
}

impl Forest {
    fn begin_walk(&self, (start, end): (Bytes, Bytes), is_reversed: bool) -> Walk {
        let mut ranges =
            Vec::from_iter(self.cluster.used_shards().into_iter().map(|it| (it, start.clone(), end.clone())));
        if is_reversed {
            ranges.reverse();
        }
        Walk { ranges: ranges.into(), ..Walk::default() }
    }

    /// Reads the next page that has any record.
    fn next_page(&self, walk: &mut Walk) -> Option<(ShardId, Vec<(Bytes, Bytes)>)> {
        loop {
            let (shard, start, end) = walk.ranges.pop_front()?;
            let (page, next) = read_page(&self.store, shard, start, end.clone(), self.page);
            if let Some(next) = next {
                walk.ranges.push_front((shard, next, end));
            }
            if !page.is_empty() {
                return Some((shard, page));
            }
        }
    }

    pub(super) fn run_step(&mut self, step: Step) {
        match step {
            Step::Commit(Batch { shard, puts, deletes }) => {
                let stored =
                    |key: &Bytes| stored_key(&Key::decode(shard, key).filter(|key| key.shard() == shard).unwrap());
                self.store.extend(puts.into_iter().map(|record| (stored(&record.key), record.value)));
                deletes.iter().for_each(|key| drop(self.store.remove(&stored(key))));
            }
            Step::Purge(purges) => purges.iter().for_each(|(ino, record)| self.objects.purge(*ino, record)),
            Step::Thin(files) => files.iter().for_each(|it| self.objects.thin(it.ino, it.object_count, &it.request)),
        }
    }

    /// Lets the sweep of the trashes do one thing. Returns true at the end of a pass.
    pub fn sweep_trash_once(&mut self) -> bool {
        let mut walk = self.sweep.trash_walk.take().unwrap_or_else(|| self.begin_walk(Key::trash(), false));
        if let Some(step) = walk.steps.pop_front() {
            self.run_step(step);
        } else if let Some((shard, page)) = self.next_page(&mut walk) {
            walk.steps = TrashPass::default().sweep_page(&self.cluster, self.now, shard, page).into();
        } else {
            return true;
        }
        self.sweep.trash_walk = Some(walk);
        false
    }

    /// Lets the sweep of the snapshots do one thing. Returns true at the end of a pass.
    pub fn sweep_snapshots_once(&mut self) -> bool {
        if self.cluster.snapshots.is_none() {
            return true;
        }
        let mut pass =
            self.sweep.pass.take().unwrap_or_else(|| self.sweep.progress.begin_pass(Arc::clone(&self.cluster)));
        let mut result = Ok(());
        match pass.stage() {
            Some(Stage::Settle) => {
                self.deliver_map();
                self.flush_all();
            }
            Some(Stage::Sweep(start, end)) => {
                let walk = self.sweep.snapshot_walk.take();
                let mut walk = walk.unwrap_or_else(|| self.begin_walk((start, end), self.now % 2 == 0));
                if self.continue_walk(&mut pass, &mut walk) {
                    self.sweep.snapshot_walk = Some(walk);
                    self.sweep.pass = Some(pass);
                    return false;
                }
                if walk.has_failed {
                    result = Err(failure());
                }
            }
            Some(Stage::WalkShared) => {
                if !self.read_pool(&Arc::clone(pass.map()), |it| pass.walk_shared(it.excerpt)).unwrap() {
                    self.sweep.pass = Some(pass);
                    return false;
                }
            }
            Some(Stage::StoreHoldings(batch)) => self.run_step(Step::Commit(batch)),
            Some(Stage::AwaitNewestMap | Stage::NameKeepers(_)) => {}
            None => {
                drop(self.sweep.progress.end_pass(pass));
                self.forget_unused();
                self.sweep_indexes();
                return true;
            }
        }
        pass.end_stage(result, self.cluster.epoch);
        self.sweep.pass = Some(pass);
        false
    }

    /// Returns false at the end of the range.
    fn continue_walk(&mut self, pass: &mut SnapshotPass, walk: &mut Walk) -> bool {
        if let Some(step) = walk.steps.pop_front() {
            self.run_step(step);
        } else if let Some(mut work) = walk.work.take() {
            if work.probes.iter().all(|probe| probe.next_scan().is_none()) {
                walk.steps = pass.conclude(work).into();
                return true;
            }
            for probe in &mut work.probes {
                let Some(read) = probe.next_scan() else { continue };
                let (page, next) =
                    read_page(&self.store, read.shard, read.start, read.end, self.page.min(read.limit as usize));
                probe.take(pass.map(), page, next).unwrap();
            }
            walk.work = Some(work);
        } else if let Some((shard, page)) = self.next_page(walk) {
            walk.work = Some(pass.examine(shard, page));
        } else {
            return false;
        }
        true
    }

    fn forget_unused(&mut self) {
        let numbers = self.sweep.progress.forgettable(&self.cluster);
        if !numbers.is_empty() {
            self.command(&change_of(Change::Forget(ForgetSnapshots { numbers: numbers.clone() })));
            self.sweep.progress.note_forgotten(&numbers);
        }
    }

    /// Lets the shard fail at which the sweep of the snapshots is, or else its wait for the subtrees.
    pub fn fail_sweep(&mut self) {
        if let Some(walk) = &mut self.sweep.snapshot_walk {
            walk.ranges.pop_front();
            *walk = Walk { ranges: std::mem::take(&mut walk.ranges), has_failed: true, ..Walk::default() };
        } else if self.sweep.pass.is_none() && self.cluster.snapshots.is_some() {
            let mut pass = self.sweep.progress.begin_pass(Arc::clone(&self.cluster));
            if pass.stage() == Some(Stage::Settle) {
                pass.end_stage(Err(failure()), self.cluster.epoch);
            }
            self.sweep.pass = Some(pass);
        }
    }

    /// Gives the sweep to another rank.
    pub fn restart_sweep(&mut self) {
        self.sweep = Sweep::default();
    }

    /// Makes whole passes, with a period of the tokens after each one.
    pub fn sweep_passes(&mut self, count: usize) {
        for _ in 0..count {
            while !self.sweep_trash_once() {}
            while !self.sweep_snapshots_once() {}
            self.check_tokens();
            self.begin_token_period();
        }
    }

    /// R131: when all snapshots are closed, each content that they keep is that of a cloned file.
    pub(super) fn sweep_until_only_shared(&mut self) {
        let has_content = |(key, value): &(&Bytes, &Bytes)| {
            let inode = inode_in(&key_of(key), value).unwrap().unwrap();
            let is_earlier = matches!(key_of(key), Key::Version(_, VersionKind::Until(_)));
            is_earlier && inode.kind() == FileKind::File && inode.origin.is_none()
        };
        // A trash keeps cloned files too, and a directory keeps the entries that its clone leaves out.
        let nodes = || self.model.nodes.values();
        if nodes().any(|node| node.lacks_entries) || self.store.keys().any(|key| key[0] == b'g') {
            return;
        }
        let cloned = nodes().filter(|node| node.is_cloned && node.kind == FileKind::File).count();
        for _ in 0..100 {
            let versions = self.store.range(Bytes::from_static(b"m")..Bytes::from_static(b"n"));
            if versions.filter(has_content).count() <= cloned {
                return;
            }
            self.sweep_passes(1);
        }
        panic!("R131: closed snapshots keep more than the {cloned} files of their clones");
    }

    /// Sweeps until the map has no snapshots. None of them may be open or needed.
    pub(super) fn sweep_until_done(&mut self) {
        // One pass may be under way, two find the pins spent, and the tokens last for two more.
        self.sweep_passes(6);
        assert_eq!(Vec::from_iter(self.cluster.all_snapshots().map(|it| it.number)), [0; 0], "R108: snapshots stay");
        // The versions go next. A lent content that one of them has kept needs the same time again.
        self.sweep_passes(5);
    }
}
