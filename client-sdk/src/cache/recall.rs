//! End of leases: by recall, by time, with a stream, or for lack of memory (R29, R31, R33, R40).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_mds_core::leases::MAX_EXCLUSIVE_LEASES;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LockKind, LockRequest, Operation, Recall};
use pando_proto::{Errno, Ino, SubtreeId};

use super::Cache;
use super::state::{Lease, State};

/// Time between two checks for leases that have ended by time.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two searches for leases that are not needed.
const GIVE_BACK_INTERVAL: Duration = Duration::from_secs(1);
/// An exclusive lease becomes a shared lease after this time without a change (R35).
const EXCLUSIVE_IDLE_TIME: Duration = Duration::from_secs(5);
/// A lease ends after this time without a use.
const SHARED_IDLE_TIME: Duration = Duration::from_secs(3600);
/// A stream without leases ends after this time without a use.
const STREAM_IDLE_TIME: Duration = Duration::from_secs(30);
/// Leases that one request gives back (R27).
const LEASES_PER_REQUEST: usize = 512;
/// Memory of a lease, with the first node of its index.
const LEASE_BYTES: usize = 320;

impl State {
    fn dirs_where(&self, is_wanted: impl Fn(&Lease) -> bool) -> Vec<Ino> {
        self.leases.iter().filter(|(_, lease)| is_wanted(lease)).map(|(dir, _)| *dir).collect()
    }

    fn inodes_in(&self, dirs: &[Ino]) -> impl Iterator<Item = Ino> {
        dirs.iter().flat_map(|dir| self.copy.covered_by(*dir))
    }

    /// Turns a lease into a shared one.
    fn downgrade(&mut self, dir: Ino) {
        if let Some(lease) = self.leases.get_mut(&dir).filter(|lease| lease.grant.exclusive) {
            lease.grant.exclusive = false;
            self.streams.entry(lease.subtree).and_modify(|stream| stream.exclusive_leases -= 1);
        }
    }

    /// Ends a recall. `stream` is the number of the stream on which it began.
    fn finish_recall(&mut self, subtree: SubtreeId, stream: u64, recall: &Recall, held: &[Ino]) {
        let present = self.streams.get(&subtree).filter(|present| present.number == stream);
        let is_answered = present.inspect(|present| present.send(Request::Release(recall.id))).is_some();
        for dir in held {
            // A later stream has named the lease as an exclusive one, or will do so.
            if is_answered || !recall.keeps_shared {
                self.downgrade(*dir);
            }
            if !recall.keeps_shared {
                self.leases.remove(dir);
                self.copy.forget(*dir);
                self.hints.put(*dir, subtree);
            }
        }
        if !is_answered && !recall.keeps_shared {
            self.streams.entry(subtree).and_modify(|present| present.give_back(held, false));
        }
        for dir in recall.dirs.iter().map(|dir| Ino(*dir)) {
            if let Some(count @ 2..) = self.recalls.remove(&dir) {
                self.recalls.insert(dir, count - 1);
            }
        }
    }

    fn has_too_many_leases(&self) -> bool {
        self.copy.index_bytes() + self.leases.len() * LEASE_BYTES > self.eighth_of_budget()
    }

    fn has_too_many_exclusive(&self) -> bool {
        self.streams.values().any(|stream| stream.exclusive_leases > MAX_EXCLUSIVE_LEASES / 4)
    }

    /// Asks the ranks to recall idle leases, and the oldest ones if there are too many.
    fn give_back_leases(&mut self) {
        let now = self.now();
        let oldest_quarter = |mut times: Vec<Duration>| {
            times.sort_unstable();
            times.get(times.len() / 4).copied().unwrap_or_default()
        };
        let (mut used, mut changed) = (now.saturating_sub(SHARED_IDLE_TIME), now.saturating_sub(EXCLUSIVE_IDLE_TIME));
        if self.has_too_many_leases() {
            used = oldest_quarter(self.leases.values().map(|lease| lease.used_at).collect());
        }
        if self.has_too_many_exclusive() {
            changed =
                oldest_quarter(self.leases.values().filter(|it| it.grant.exclusive).map(|it| it.changed_at).collect());
        }
        let (mut wishes, mut leased) = (BTreeMap::<_, Vec<Ino>>::new(), BTreeSet::new());
        for (dir, lease) in &self.leases {
            leased.insert(lease.subtree);
            let keeps_shared = lease.used_at > used;
            if (!keeps_shared || lease.grant.exclusive && lease.changed_at <= changed)
                && !self.recalls.contains_key(dir)
            {
                wishes.entry((lease.subtree, keeps_shared)).or_default().push(*dir);
            }
        }
        for ((subtree, keeps_shared), dirs) in wishes {
            let Some(stream) = self.streams.get(&subtree) else { continue };
            dirs.chunks(LEASES_PER_REQUEST).for_each(|dirs| stream.give_back(dirs, keeps_shared));
        }
        let idle = self.streams.iter_mut().filter(|(_, stream)| now > stream.used_at + STREAM_IDLE_TIME);
        idle.filter(|(subtree, _)| !leased.contains(subtree)).for_each(|(_, stream)| stream.detach());
        self.denials.retain(|_, until| now < *until);
    }

    /// Returns the directories whose shared time ends before the next check.
    fn take_expired(&mut self) -> Vec<Ino> {
        let (next_check, mut expired) = (self.now() + CHECK_INTERVAL, Vec::new());
        for (subtree, stream) in &mut self.streams {
            if !stream.shared_until.is_zero() && stream.shared_until <= next_check {
                stream.shared_until = Duration::ZERO;
                expired.push(*subtree);
            }
        }
        if expired.is_empty() { Vec::new() } else { self.dirs_where(|lease| expired.contains(&lease.subtree)) }
    }
}

impl Cache {
    /// Ends names and attributes in the outer cache, also those of answers that are on their way there.
    pub(super) async fn invalidate(&self, dirs: Vec<u64>, inodes: Vec<u64>) {
        self.lock().invalidations += 1;
        if let Some(outer) = &self.0.outer {
            Arc::clone(outer).invalidate(dirs, inodes).await;
        }
    }

    async fn invalidate_dirs(&self, dirs: &[Ino]) {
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
        let (stream, until) = state.streams.get(&subtree).map(|it| (it.number, it.shared_until)).unwrap_or_default();
        let (mut held, mut has_changes) = (Vec::new(), false);
        for dir in recall.dirs.iter().map(|dir| Ino(*dir)) {
            *state.recalls.entry(dir).or_default() += 1;
            let Some(lease) = state.leases.get_mut(&dir).filter(|lease| lease.subtree == subtree) else { continue };
            held.push(dir);
            has_changes |= lease.grant.exclusive;
            if !recall.keeps_shared {
                // Reads continue for a moment, because the outer cache may have to wait for them (R43).
                lease.ends_at.get_or_insert(until);
            }
        }
        let is_held = |ino: &Ino| state.copy.covering_dir(*ino).is_some_and(|dir| held.contains(&dir));
        let (dirty, cache) = (state.dirty.keys().copied().filter(is_held).collect::<Vec<_>>(), self.clone());
        async move {
            let open = if recall.keeps_shared { Vec::new() } else { cache.stop_reads(&held).await };
            if has_changes {
                cache.write_back(&dirty).await;
                cache.sync_logs(&[subtree]).await;
            }
            cache.register_open_files(subtree, open).await;
            cache.update(|state| state.finish_recall(subtree, stream, &recall, &held));
        }
    }

    /// Stops reads under these leases. Returns the open files that they have covered.
    async fn stop_reads(&self, dirs: &[Ino]) -> Vec<Ino> {
        self.invalidate_dirs(dirs).await;
        let mut state = self.lock();
        for dir in dirs {
            state.leases.entry(*dir).and_modify(|lease| lease.ends_at = Some(Duration::ZERO));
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
            let dirs = state.dirs_where(|lease| lease.subtree == subtree && !lease.grant.exclusive);
            let recall = Recall { dirs: dirs.iter().map(|dir| dir.0).collect(), ..Recall::default() };
            self.begin_recall(&mut state, subtree, recall)
        };
        ending.await;
    }

    /// Discards the changes that the rank will not accept, and stops all use of the subtree's leases (R42).
    pub(super) fn lose_log(&self, state: &mut State, subtree: SubtreeId, reason: &str) {
        state.disconnect(subtree);
        for dir in state.dirs_where(|lease| lease.subtree == subtree) {
            state.downgrade(dir);
            state.leases.entry(dir).and_modify(|lease| lease.ends_at = Some(Duration::ZERO));
        }
        let dirty = state.dirty.iter().filter(|(_, dirty)| dirty.subtree == subtree).map(|(ino, _)| *ino);
        dirty.collect::<Vec<_>>().into_iter().for_each(|ino| state.lose_data(ino, Errno::EIO));
        let log = state.streams.get_mut(&subtree).map(|stream| std::mem::take(&mut stream.log)).unwrap_or_default();
        if !log.entries.is_empty() {
            tracing::error!(%subtree, changes = log.entries.len(), reason, "changes that were not synced may be lost");
        }
        for (batch, entry) in log.entries {
            state.copy.discard(batch).into_iter().for_each(|ino| state.note_loss(ino, Errno::EIO));
            if let Some(Action::Operation(Operation { op: Some(Op::Lock(request)) })) = entry.action {
                self.lose_lock_request(state, request);
            }
        }
    }

    /// Repeats an unlock of a lost log, or notes that a lock was not taken (R49).
    fn lose_lock_request(&self, state: &mut State, request: LockRequest) {
        let ino = Ino(request.target.as_ref().map_or(0, |target| target.base));
        // The repeated unlock may also end a lock that the owner takes meanwhile.
        state.open.entry(ino).and_modify(|open| open.has_lost_locks = true);
        if request.lock.is_some_and(|lock| lock.kind() == LockKind::Unspecified) {
            let cache = self.clone();
            self.spawn(async move { drop(cache.run_at_rank(&[ino], Op::Lock(request)).await) });
        }
    }

    /// Does the periodic work of the cache, and ends all leases when the session ends.
    pub(super) async fn maintain(self) {
        let mut next_search = Duration::ZERO;
        while tokio::time::timeout(CHECK_INTERVAL, self.client().ended()).await.is_err() {
            let expired = self.update(|state| {
                self.seal_old_buffers(state);
                let is_urgent =
                    state.recalls.is_empty() && (state.has_too_many_leases() || state.has_too_many_exclusive());
                if is_urgent || state.now() >= next_search {
                    next_search = state.now() + GIVE_BACK_INTERVAL;
                    state.give_back_leases();
                }
                state.take_expired()
            });
            self.invalidate_dirs(&expired).await;
        }
        let dirs = self.update(|state| {
            state.is_closed = true;
            for subtree in state.streams.keys().copied().collect::<Vec<_>>() {
                self.lose_log(state, subtree, "the session has ended");
            }
            state.dirs_where(|_| true)
        });
        self.invalidate_dirs(&dirs).await;
        self.update(State::clear);
    }
}
