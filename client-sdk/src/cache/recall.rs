//! End of leases: by recall, by time, with a stream, or for lack of memory (R29, R31, R33, R40).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_mds_core::leases::MAX_EXCLUSIVE_LEASES;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LockKind, LockRequest, Operation, Recall};
use pando_proto::{Ino, SubtreeId};

use super::handle::Cache;
use super::losses::LossReason;
use super::state::{CHECK_INTERVAL, State};
use super::stream::Stream;
use super::types::NoSpace;

/// An exclusive lease becomes a shared lease after this time without a change (R35).
const EXCLUSIVE_IDLE_TIME: Duration = Duration::from_secs(5);
/// An exclusive lease becomes a shared lease after this time, once another session reads what the cache has written.
const READ_IDLE_TIME: Duration = Duration::from_secs(1);
/// A lease ends after this time without a use.
const SHARED_IDLE_TIME: Duration = Duration::from_secs(3600);
/// A stream without leases ends after this time without a use.
const STREAM_IDLE_TIME: Duration = Duration::from_secs(30);
/// Longest time for which another client waits for changes that wait for space (R61).
const RECALL_PATIENCE: Duration = Duration::from_secs(15);
/// Longest wait for the recall of the directories that the log has created during a recall of all leases (R32).
const NEXT_RECALL_WAIT: Duration = Duration::from_secs(1);
/// Leases that one request gives back (R27).
const LEASES_PER_REQUEST: usize = 512;
/// Memory of a lease, with the first node of its index.
const LEASE_BYTES: usize = 320;

/// A recall that the cache is working on.
struct RunningRecall {
    subtree: SubtreeId,
    /// The number of the stream on which the recall has arrived.
    stream: u64,
    recall: Recall,
    /// The directories of the recall on which the cache has leases.
    held: Vec<Ino>,
    /// Those of `held` whose leases are exclusive.
    exclusive: Vec<Ino>,
}

fn oldest_quarter(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 4).copied().unwrap_or_default()
}

impl State {
    fn inodes_in(&self, dirs: &[Ino]) -> impl Iterator<Item = Ino> {
        dirs.iter().flat_map(|dir| self.copy.covered_by(*dir))
    }

    /// Returns the stream of a recall, unless it has ended.
    fn stream_of(&self, running: &RunningRecall) -> Option<&Stream> {
        self.streams.get(&running.subtree).filter(|present| present.number == running.stream)
    }

    /// Returns the time for which the changes under the leases of a recall may wait for space (R61). A recall that the
    /// next owner repeats continues the time of the first one.
    fn patience_for(&mut self, running: &RunningRecall) -> Duration {
        let now = self.now();
        if running.may_be_declined() {
            return Duration::ZERO;
        }
        let forgotten = now.saturating_sub(2 * RECALL_PATIENCE);
        let begins = running.exclusive.iter().map(|dir| self.leases.note_needed(*dir, forgotten, now));
        RECALL_PATIENCE.saturating_sub(now - begins.min().unwrap_or(now))
    }

    /// Lets reads under these leases continue only for the time that the stream has now.
    fn limit_reads(&mut self, subtree: SubtreeId, dirs: impl Iterator<Item = Ino>) {
        let until = self.streams.get(&subtree).map_or(Duration::ZERO, |stream| stream.shared_until);
        for dir in dirs {
            self.leases.end_reads_at(dir, until);
        }
    }

    /// Ends or downgrades the leases of a recall, and answers it.
    fn finish_recall(&mut self, running: &RunningRecall) {
        let RunningRecall { subtree, recall, held, .. } = running;
        let stream = self.stream_of(running);
        let is_answered = stream.is_some();
        let now = self.now();
        if let Some(stream) = stream {
            stream.send(Request::Release(recall.id));
        }
        for dir in held {
            if !recall.keeps_shared {
                // Two recalls of one lease mean that it has ended by time in between, and the copy has missed changes.
                // The second one to finish finds no lease, and drops the copy.
                let may_keep = recall.keeps_copy && is_answered && !self.copy.has_pending_change(*dir);
                if may_keep && self.leases.suspend(*dir, (running.stream, recall.id), now) {
                    self.copy.suspend(*dir);
                } else {
                    self.leases.remove(*dir);
                    self.copy.forget(*dir);
                }
                self.hints.put(*dir, *subtree);
            } else if is_answered {
                // Otherwise a later stream has named the lease as an exclusive one, or will do so.
                self.leases.downgrade(*dir);
            }
        }
        if !is_answered
            && !recall.keeps_shared
            && let Some(later) = self.streams.get(subtree)
        {
            later.give_back(held, false);
        }
        self.forget_recall(running);
    }

    /// Returns the end of the pause of all changes in the subtree, if the recall causes such a pause (R32).
    fn pause_of(&mut self, running: &RunningRecall) -> Option<&mut Duration> {
        let stream = self.streams.get_mut(&running.subtree).filter(|present| present.number == running.stream)?;
        (running.recall.ends_all && !running.exclusive.is_empty()).then_some(&mut stream.ending_until)
    }

    fn forget_recall(&mut self, running: &RunningRecall) {
        let latest = self.now() + NEXT_RECALL_WAIT;
        if let Some(end) = self.pause_of(running) {
            *end = latest.min(*end);
        }
        for dir in &running.recall.dirs {
            self.leases.end_recall(Ino(*dir));
        }
    }

    fn has_too_many_leases(&self) -> bool {
        self.copy.index_bytes() + self.leases.len() * LEASE_BYTES > self.eighth_of_budget()
    }

    fn has_too_many_exclusive(&self) -> bool {
        self.leases.max_exclusive_count() > MAX_EXCLUSIVE_LEASES / 4
    }

    /// Returns true if the cache has too many leases, and none of them is ending.
    pub fn must_give_back_leases(&self) -> bool {
        !self.leases.has_recalls() && (self.has_too_many_leases() || self.has_too_many_exclusive())
    }

    /// Asks the ranks to recall idle leases, and the oldest ones if there are too many.
    pub fn give_back_leases(&mut self) {
        self.give_back_with(EXCLUSIVE_IDLE_TIME);
    }

    /// Downgrades all idle leases if another session reads a directory that the cache has finished. It probably walks
    /// the whole tree, and would wait for a recall in each directory (R35).
    fn make_way_for_reader(&mut self, dirs: &[Ino]) {
        let now = self.now();
        let is_idle = |dir: &Ino| self.leases.get(*dir).is_some_and(|lease| now >= lease.changed_at + READ_IDLE_TIME);
        if now >= self.made_way_at + READ_IDLE_TIME && dirs.iter().any(is_idle) {
            self.made_way_at = now;
            self.give_back_with(READ_IDLE_TIME);
        }
    }

    fn give_back_with(&mut self, exclusive_idle_time: Duration) {
        let now = self.now();
        self.drop_kept_copies(self.has_too_many_leases());
        let mut used = now.saturating_sub(SHARED_IDLE_TIME);
        if self.has_too_many_leases() {
            used = oldest_quarter(self.leases.iter().map(|(_, lease)| lease.used_at).collect());
        }
        let mut changed = now.saturating_sub(exclusive_idle_time);
        if self.has_too_many_exclusive() {
            let exclusive = self.leases.iter().filter(|(_, lease)| lease.grant.exclusive);
            changed = oldest_quarter(exclusive.map(|(_, lease)| lease.changed_at).collect());
        }
        let mut wishes = BTreeMap::<_, Vec<Ino>>::new();
        let mut leased = BTreeSet::new();
        for (dir, lease) in self.leases.iter() {
            leased.insert(lease.subtree);
            let keeps_shared = lease.used_at > used;
            let is_idle = !keeps_shared || lease.grant.exclusive && lease.changed_at <= changed;
            // R61: the recall could not end, and the changes would be lost.
            let is_needed = lease.grant.exclusive && self.buffers.waits_for_space_in(lease.subtree);
            if is_idle && !is_needed && !self.leases.is_recalled(dir) {
                wishes.entry((lease.subtree, keeps_shared)).or_default().push(dir);
            }
        }
        for ((subtree, keeps_shared), dirs) in wishes {
            let Some(stream) = self.streams.get(&subtree) else { continue };
            for dirs in dirs.chunks(LEASES_PER_REQUEST) {
                stream.give_back(dirs, keeps_shared);
            }
        }
        for (subtree, stream) in &mut self.streams {
            // R33: after a broken stream, the rank keeps removed files until the next one has begun.
            if stream.is_attached() && now > stream.used_at + STREAM_IDLE_TIME && !leased.contains(subtree) {
                stream.detach();
            }
        }
        self.leases.forget_old_denials(now);
    }

    /// Returns the directories whose shared time ends before the next check.
    pub fn take_expired(&mut self) -> Vec<Ino> {
        let next_check = self.now() + CHECK_INTERVAL;
        let mut expired = Vec::new();
        for (subtree, stream) in &mut self.streams {
            if !stream.shared_until.is_zero() && stream.shared_until <= next_check {
                stream.shared_until = Duration::ZERO;
                expired.push(*subtree);
            }
        }
        if expired.is_empty() { Vec::new() } else { self.leases.dirs_where(|lease| expired.contains(&lease.subtree)) }
    }
}

impl Cache {
    pub(super) async fn invalidate_dirs(&self, dirs: &[Ino]) {
        if !dirs.is_empty() {
            let inodes = self.lock().inodes_in(dirs).map(|ino| ino.0).collect();
            self.invalidate(dirs.iter().map(|dir| dir.0).collect(), inodes).await;
        }
    }

    /// Stops changes under recalled leases. The returned future ends the leases, and answers the recall.
    pub(super) fn begin_recall(
        &self,
        state: &mut State,
        subtree: SubtreeId,
        recall: Recall,
    ) -> impl Future<Output = ()> + use<> {
        let stream = state.streams.get(&subtree).map_or(0, |stream| stream.number);
        let mut held = Vec::new();
        let mut exclusive = Vec::new();
        let mut shared = Vec::new();
        for dir in recall.dirs.iter().map(|dir| Ino(*dir)) {
            state.leases.begin_recall(dir);
            let Some(lease) = state.leases.get(dir).filter(|lease| lease.subtree == subtree) else { continue };
            held.push(dir);
            if lease.grant.exclusive { exclusive.push(dir) } else { shared.push(dir) }
        }
        if !recall.keeps_shared {
            // R31: later renewals do not extend these leases. Reads continue for a moment, because the outer cache may
            // have to wait for them (R43).
            state.limit_reads(subtree, shared.into_iter());
        } else if !recall.is_optional {
            state.make_way_for_reader(&exclusive);
        }
        let running = RunningRecall { subtree, stream, recall, held, exclusive };
        if let Some(end) = state.pause_of(&running) {
            *end = Duration::MAX;
        }
        self.clone().run_recall(running)
    }

    async fn run_recall(self, running: RunningRecall) {
        // Reads continue meanwhile, so that programs can find the files to delete if the data wait for space.
        if !running.exclusive.is_empty()
            && self.store_changes(&running).await.is_err()
            && self.update(|state| self.decline_or_lose(state, &running))
        {
            return;
        }
        if !running.recall.keeps_shared {
            self.lock().limit_reads(running.subtree, running.exclusive.iter().copied());
            let open = self.stop_reads(&running.held).await;
            self.register_open_files(running.subtree, open).await;
        }
        self.update(|state| state.finish_recall(&running));
    }

    /// Waits until the changes under the exclusive leases of a recall are durable, or lost (R39).
    async fn store_changes(&self, running: &RunningRecall) -> Result<(), NoSpace> {
        let RunningRecall { subtree, exclusive, .. } = running;
        let patience = self.lock().patience_for(running);
        let dirty = self.lock().dirty_files_in(exclusive);
        if self.write_back(&dirty, Duration::ZERO).await.is_ok() {
            let _ = self.sync_logs(&[*subtree], Duration::ZERO).await;
        }
        // R61: if data wait for space, only the changes in these directories count. They may include later deletes.
        self.wait_unless_full(patience, |state| {
            state.send_log(*subtree);
            state.progress_in(*subtree, !state.has_unstored_changes(exclusive))
        })
        .await
    }

    /// Handles a recall whose changes wait for space (R61). Returns true if the cache keeps the leases.
    fn decline_or_lose(&self, state: &mut State, running: &RunningRecall) -> bool {
        match state.stream_of(running) {
            Some(stream) if running.may_be_declined() => stream.send(Request::Keep(running.recall.id)),
            // The recall has ended with its stream. The next owner recalls the leases again if it needs them.
            None if running.exclusive.len() == running.held.len() => {}
            _ => {
                self.lose_log(state, running.subtree, &LossReason::RecalledWhileFull);
                return false;
            }
        }
        state.forget_recall(running);
        true
    }

    /// Stops reads under these leases. Returns the open files that they have covered.
    async fn stop_reads(&self, dirs: &[Ino]) -> Vec<Ino> {
        self.invalidate_dirs(dirs).await;
        let mut state = self.lock();
        for dir in dirs {
            state.leases.end_reads_at(*dir, Duration::ZERO);
        }
        state.inodes_in(dirs).filter(|ino| state.open.get(ino).is_some_and(|open| open.handle.is_none())).collect()
    }

    /// Registers handles for files that were opened under a lease (R33).
    pub(super) async fn register_open_files(&self, subtree: SubtreeId, inodes: Vec<Ino>) {
        let handles = self.client().session().open_read_handles(subtree, &inodes).await;
        for (ino, handle) in inodes.into_iter().zip(handles) {
            if let Some(open) = self.lock().open.get_mut(&ino) {
                open.handle.get_or_insert(handle);
            }
        }
    }

    /// Ends the shared leases of a stream that has ended.
    pub(super) async fn end_shared_leases(&self, subtree: SubtreeId) {
        let ending = {
            let mut state = self.lock();
            let dirs = state.leases.dirs_where(|lease| lease.subtree == subtree && !lease.grant.exclusive);
            let recall = Recall { dirs: dirs.iter().map(|dir| dir.0).collect(), ..Recall::default() };
            self.begin_recall(&mut state, subtree, recall)
        };
        ending.await;
    }

    /// Discards the changes that the rank will not get, and stops all use of the subtree's leases (R42).
    pub(super) fn lose_log(&self, state: &mut State, subtree: SubtreeId, reason: &LossReason) {
        state.disconnect(subtree);
        for dir in state.leases.dirs_where(|lease| lease.subtree == subtree) {
            state.leases.downgrade(dir);
            state.leases.end_reads_at(dir, Duration::ZERO);
        }
        let dirty = state.buffers.files().filter(|ino| state.buffers.subtree_of(*ino) == Some(subtree));
        for ino in dirty.collect::<Vec<_>>() {
            state.lose_data(ino, reason);
        }
        let Some(stream) = state.streams.get_mut(&subtree) else { return };
        stream.waiting = None;
        for (batch, entry) in std::mem::take(&mut stream.log).into_changes() {
            state.lose_change(batch, reason);
            if let Some(Action::Operation(Operation { op: Some(Op::Lock(request)) })) = entry.action {
                self.lose_lock_request(state, request);
            }
        }
    }

    /// Repeats an unlock of a lost log, or notes that a lock was not taken (R49).
    fn lose_lock_request(&self, state: &mut State, request: LockRequest) {
        if request.announces_close {
            return;
        }
        let ino = Ino(request.target.as_ref().map_or(0, |target| target.base));
        // The repeated unlock may also end a lock that the owner takes meanwhile.
        if let Some(open) = state.open.get_mut(&ino) {
            open.has_lost_locks = true;
        }
        if request.lock.is_some_and(|lock| lock.kind() == LockKind::Unspecified) {
            let cache = self.clone();
            self.spawn(async move { drop(cache.run_at_rank(&[ino], Op::Lock(request)).await) });
        }
    }
}

impl RunningRecall {
    /// Returns true if the cache may keep the leases. Reads under shared ones have begun to end.
    fn may_be_declined(&self) -> bool {
        self.recall.is_optional && self.exclusive.len() == self.held.len()
    }
}
