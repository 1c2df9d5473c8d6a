//! Steps of a recall (R29, R31, R33, R39). The shell waits between them.
//!
//! 1. `begin_recall` stops changes under the leases, and limits reads under the shared ones.
//! 2. The changes under the exclusive leases become durable. If they wait for space, `decline_recall` ends the recall
//!    instead.
//! 3. `limit_exclusive_reads` limits the remaining reads. The outer cache drops its answers.
//! 4. `stop_reads` ends all reads. The open files get handles.
//! 5. `finish_recall` answers the rank, and ends the leases.
//!
//! A downgrade omits the steps 3 and 4.

use std::time::Duration;

use pando_cluster_map::Feature;
use pando_proto::mds::Recall;
use pando_proto::mds::lease_request::Request;
use pando_proto::{Ino, SubtreeId};

use super::parts::running_recall::RunningRecall;
use super::{CacheState, Progress, store_claims_in};

/// Longest wait for the recall of the directories that the log has created during a recall of all leases (R32).
const NEXT_RECALL_WAIT: Duration = Duration::from_secs(1);

impl CacheState {
    /// Stops changes under recalled leases. The shell has to take the result through the further steps.
    pub(super) fn begin_recall(&mut self, subtree: SubtreeId, recall: Recall) -> RunningRecall {
        let stream = self.streams.get(&subtree).map_or(0, |stream| stream.number);
        let mut held = Vec::new();
        let mut exclusive = Vec::new();
        let mut shared = Vec::new();
        for dir in recall.dirs.iter().map(|dir| Ino(*dir)) {
            // The directory takes no grant until the recall ends, also if the cache has no lease on it.
            self.leases.begin_recall(dir);
            let Some(lease) = self.leases.get(dir).filter(|lease| lease.subtree == subtree) else { continue };
            held.push(dir);
            if lease.grant.exclusive { exclusive.push(dir) } else { shared.push(dir) }
        }
        if !exclusive.is_empty() {
            store_claims_in(self, |dir| exclusive.contains(&dir));
            if recall.keeps_copy {
                self.separate_written_files(&exclusive);
            }
        }
        if !recall.keeps_shared {
            // R31: later renewals do not extend these leases. Reads continue for a moment, because the outer cache may
            // have to wait for them (R43).
            self.limit_reads(subtree, &shared);
        } else if !recall.is_optional {
            self.downgrade_for_reader(&exclusive);
        }
        let running = RunningRecall { subtree, stream, recall, held, exclusive };
        // The pause gets its end when the recall ends.
        if let Some(end) = self.pause_of(&running) {
            *end = Duration::MAX;
        }
        running
    }

    /// Begins to end the shared leases of a stream that has ended, as a recall does (R30). The rank gets no answer.
    pub fn recall_shared_leases(&mut self, subtree: SubtreeId) -> RunningRecall {
        let dirs = self.leases.dirs_where(|lease| lease.subtree == subtree && !lease.grant.exclusive);
        let recall = Recall { dirs: dirs.iter().map(|dir| dir.0).collect(), ..Recall::default() };
        self.begin_recall(subtree, recall)
    }

    /// Returns true if the rank may close the log after a recall. Otherwise the later entries need only other leases, and
    /// the recall does not wait for them (R39).
    pub fn may_end_log(&self, running: &RunningRecall) -> bool {
        running.recall.ends_all || self.leases.exclusive_count(running.subtree) <= self.leases.recalled_count()
    }

    /// Sends the log, and returns the progress of the changes under the exclusive leases of a recall.
    pub fn progress_of_recall(&mut self, running: &RunningRecall) -> Progress {
        self.send_log(running.subtree);
        // R61: the changes in these directories may include later deletes.
        let progress = self.progress_in(running.subtree, !self.has_unstored_changes(&running.exclusive));
        // A rank of release 0.6 would discard the log of a client that declines, so the recall waits for space instead.
        let may_decline = running.recall.is_optional
            || self.map.current().supports(Feature::DeclinedRecalls)
            || !self.has_stream(running.subtree, running.stream);
        if progress == Progress::NeedsSpace && !may_decline { Progress::UnderWay } else { progress }
    }

    /// Keeps the leases of a recall whose changes wait for space. The requests that need these leases fail (R61).
    pub fn decline_recall(&mut self, running: &RunningRecall) {
        self.forget_recall(running);
        // Without its stream, the recall has ended already. The next owner recalls the leases again if it needs them.
        if self.has_stream(running.subtree, running.stream) {
            self.send(running.subtree, Request::Keep(running.recall.id));
            // The rank has recalled all these leases as exclusive ones, so none of them ends by time.
            for dir in &running.held {
                self.leases.resume_reads(*dir);
            }
        }
    }

    /// Limits reads under the exclusive leases of a recall, as those under the shared ones are since its arrival.
    pub fn limit_exclusive_reads(&mut self, running: &RunningRecall) {
        self.limit_reads(running.subtree, &running.exclusive);
    }

    /// Stops reads under the leases of a recall. Returns the open files that need handles now (R33).
    pub fn stop_reads(&mut self, running: &RunningRecall) -> Vec<Ino> {
        for dir in &running.held {
            self.leases.end_reads_at(*dir, Duration::ZERO);
        }
        unregistered_files_in(self, &running.held)
    }

    /// Returns true if an open file has neither a handle nor a lease with time, so that no rank may know of it (R33).
    pub fn has_unprotected_files(&self) -> bool {
        let now = self.now();
        let mut leases =
            self.open.iter().filter(|(_, open)| !open.has_handle).filter_map(|(ino, _)| self.lease_of(*ino));
        leases.any(|lease| {
            let Some(stream) = self.streams.get(&lease.subtree) else { return false };
            let until = if lease.grant.exclusive { stream.exclusive_until } else { stream.shared_until };
            now >= lease.ends_at.map_or(until, |end| end.min(until))
        })
    }

    /// Ends or downgrades the leases of a recall, and answers it.
    pub fn finish_recall(&mut self, running: &RunningRecall) {
        let RunningRecall { subtree, recall, held, .. } = running;
        // The id of a recall is valid only on the stream that has brought it.
        let is_answered = self.has_stream(*subtree, running.stream);
        let now = self.now();
        if is_answered {
            self.send(*subtree, Request::Release(recall.id));
        }
        for dir in held {
            if !recall.keeps_shared {
                // Two recalls of one lease mean that it has ended by time in between, and the copy has missed changes.
                // The second one to finish finds no lease, and drops the copy.
                let is_of_file = self.has_file_lease(*dir);
                let is_needed_again = recall.keeps_copy || recall.ends_all && !is_of_file;
                let may_keep = is_needed_again && is_answered && !self.copy.has_pending_change(*dir);
                let journal = recall.keeps_copy.then_some((running.stream, recall.id));
                if may_keep && self.leases.suspend(*dir, journal, now) {
                    // The file may rejoin its directory, so only the history of its lease is kept, for the next turn.
                    if is_of_file { self.copy.forget(*dir) } else { self.copy.suspend(*dir) }
                } else {
                    self.leases.remove(*dir);
                    self.copy.forget(*dir);
                }
                // The next request for this lease goes to the same subtree.
                self.note_subtree(*dir, *subtree);
            } else if is_answered {
                // Otherwise a later stream has named the lease as an exclusive one, or will do so.
                self.leases.downgrade(*dir);
            }
        }
        // A later stream may have named these leases as exclusive ones (R36), so its rank has to learn of their end.
        if !is_answered
            && !recall.keeps_shared
            && let Some(later) = self.streams.get(subtree)
        {
            later.give_back(held, false, &mut self.effects);
        }
        self.forget_recall(running);
    }

    /// Returns the end of the pause of all changes in the subtree, if the recall causes such a pause (R32).
    fn pause_of(&mut self, running: &RunningRecall) -> Option<&mut Duration> {
        let stream = self.streams.get_mut(&running.subtree).filter(|present| present.number == running.stream)?;
        running.pauses_changes().then_some(&mut stream.ending_until)
    }

    /// Lets the directories of a recall take grants and changes again.
    fn forget_recall(&mut self, running: &RunningRecall) {
        // R32: the pause lasts a moment longer, because the log may have created directories that the rank recalls
        // next.
        let latest = self.now() + NEXT_RECALL_WAIT;
        if let Some(end) = self.pause_of(running) {
            *end = latest.min(*end);
        }
        for dir in &running.recall.dirs {
            self.leases.end_recall(Ino(*dir));
        }
    }

    /// Lets reads under these leases continue only for the time that the stream has now.
    fn limit_reads(&mut self, subtree: SubtreeId, dirs: &[Ino]) {
        let until = self.streams.get(&subtree).map_or(Duration::ZERO, |stream| stream.shared_until);
        for dir in dirs {
            self.leases.end_reads_at(*dir, until);
        }
    }
}

fn unregistered_files_in(state: &CacheState, dirs: &[Ino]) -> Vec<Ino> {
    state.inodes_in(dirs).filter(|ino| state.open.get(ino).is_some_and(|open| !open.has_handle)).collect()
}

/// Returns the open files that need handles at a downgrade. The reader may be a rule with a size, which must not count a file that
/// still grows (R164).
pub fn files_to_show(state: &CacheState, running: &RunningRecall) -> Vec<Ino> {
    let map = state.map.current();
    let mut rules = map.with_ancestors(running.subtree).filter_map(|id| map.subtrees.get(&id)?.expiry.as_ref());
    if rules.any(|rule| rule.max_bytes > 0) { unregistered_files_in(state, &running.exclusive) } else { Vec::new() }
}
