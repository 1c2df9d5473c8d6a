//! Leases that the cache gives back because they are idle or too many (R35), and leases that end by time (R31).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_mds_core::leases::MAX_EXCLUSIVE_LEASES;
use pando_proto::Ino;

use super::{CHECK_INTERVAL, CacheState};

/// Time between two searches for leases that are not needed.
const GIVE_BACK_INTERVAL: Duration = Duration::from_secs(1);
/// An exclusive lease becomes a shared lease after this time without a change (R35).
pub(super) const EXCLUSIVE_IDLE_TIME: Duration = Duration::from_secs(5);
/// An exclusive lease becomes a shared lease after this time, once another session reads what the cache has written.
const READ_IDLE_TIME: Duration = Duration::from_secs(1);
/// A lease ends after this time without a use.
const SHARED_IDLE_TIME: Duration = Duration::from_secs(3600);
/// A lease on a file that is not open ends after this time without a use, so that the file can rejoin its directory (R28).
const CLOSED_FILE_TIME: Duration = Duration::from_secs(1);
/// A guessed lease ends after this time if no call has used it, because each change by another session needs a recall.
const UNUSED_GUESS_TIME: Duration = Duration::from_secs(30);
/// A stream without leases ends after this time without a use.
const STREAM_IDLE_TIME: Duration = Duration::from_secs(30);
/// Leases that one request gives back (R27).
const LEASES_PER_REQUEST: usize = 512;
/// Memory of a lease, with the first node of its index.
const LEASE_BYTES: usize = 320;

#[derive(Default)]
pub(super) struct GiveBackTimes {
    /// The time of the next search for leases that are not needed.
    next_search: Duration,
    /// The last time at which the cache has downgraded idle leases for a reader.
    downgraded_for_reader_at: Duration,
}

fn oldest_quarter(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 4).copied().unwrap_or_default()
}

impl CacheState {
    fn has_too_many_leases(&self) -> bool {
        self.copy.index_bytes() + self.leases.len() * LEASE_BYTES > self.eighth_of_budget()
    }

    fn has_too_many_exclusive(&self) -> bool {
        self.leases.max_exclusive_count() > MAX_EXCLUSIVE_LEASES / 4
    }

    /// Returns true if the cache has too many leases, and none of them is ending.
    fn must_give_back_leases(&self) -> bool {
        !self.leases.has_recalls() && (self.has_too_many_leases() || self.has_too_many_exclusive())
    }

    /// Asks the ranks to recall idle leases, and the oldest ones if there are too many.
    pub(super) fn give_back_if_due(&mut self) {
        if self.must_give_back_leases() || self.now() >= self.give_back.next_search {
            self.give_back.next_search = self.now() + GIVE_BACK_INTERVAL;
            self.give_back_with(EXCLUSIVE_IDLE_TIME, !self.has_too_many_exclusive());
        }
    }

    /// Downgrades all idle leases if another session reads a directory that the cache has finished. It probably walks
    /// the whole tree, and would wait for a recall in each directory (R35).
    pub(super) fn downgrade_for_reader(&mut self, dirs: &[Ino]) {
        let now = self.now();
        let is_idle = |dir: &Ino| self.leases.get(*dir).is_some_and(|lease| now >= lease.changed_at + READ_IDLE_TIME);
        if now >= self.give_back.downgraded_for_reader_at + READ_IDLE_TIME && dirs.iter().any(is_idle) {
            self.give_back.downgraded_for_reader_at = now;
            self.give_back_with(READ_IDLE_TIME, false);
        }
    }

    /// With `keeps_guesses`, the exclusive leases stay that a running removal will probably reach (R92).
    fn give_back_with(&mut self, exclusive_idle_time: Duration, keeps_guesses: bool) {
        let now = self.now();
        // Kept copies answer no call, so they go first if memory is short.
        self.drop_kept_copies(self.has_too_many_leases());
        // A lease ends if its last use was at this time or earlier.
        let mut used = now.saturating_sub(SHARED_IDLE_TIME);
        if self.has_too_many_leases() {
            used = oldest_quarter(self.leases.iter().map(|(_, lease)| lease.used_at).collect());
        }
        // An exclusive lease becomes a shared one if its last change was at this time or earlier.
        let mut changed = now.saturating_sub(exclusive_idle_time);
        if self.has_too_many_exclusive() {
            let exclusive = self.leases.iter().filter(|(_, lease)| lease.grant.exclusive);
            changed = oldest_quarter(exclusive.map(|(_, lease)| lease.changed_at).collect());
        }
        let mut wishes = BTreeMap::<_, Vec<Ino>>::new();
        let mut leased = BTreeSet::new();
        for (dir, lease) in self.leases.iter() {
            leased.insert(lease.subtree);
            let is_ahead = keeps_guesses && lease.grant.exclusive;
            let idle_since = if is_ahead { self.leases.idle_since(lease) } else { lease.changed_at };
            let is_wrong_guess = lease.usage.is_guessed
                && !lease.usage.is_used
                && now >= lease.used_at.max(idle_since) + UNUSED_GUESS_TIME;
            let is_closed_file =
                lease.grant.is_of_file && !self.open.contains_key(&dir) && now >= lease.used_at + CLOSED_FILE_TIME;
            let keeps_shared = lease.used_at > used && !is_wrong_guess && !is_closed_file;
            let is_idle = !keeps_shared || lease.grant.exclusive && idle_since <= changed;
            // R61: the recall could not end, and the changes would be lost.
            let is_needed = lease.grant.exclusive && self.buffers.waits_for_space_in(lease.subtree);
            if is_idle && !is_needed && !self.leases.is_recalled(dir) {
                wishes.entry((lease.subtree, keeps_shared)).or_default().push(dir);
            }
        }
        // R30: the cache only asks for recalls. The leases stay valid until these arrive.
        for ((subtree, keeps_shared), mut dirs) in wishes {
            dirs.sort_unstable();
            let Some(stream) = self.streams.get(&subtree) else { continue };
            for dirs in dirs.chunks(LEASES_PER_REQUEST) {
                stream.give_back(dirs, keeps_shared, &mut self.effects);
            }
        }
        for (subtree, stream) in &mut self.streams {
            // R33: after a broken stream, the rank keeps removed files until the next one has begun.
            if stream.is_attached() && now > stream.used_at + STREAM_IDLE_TIME && !leased.contains(subtree) {
                stream.detach(&mut self.effects);
            }
        }
        self.leases.forget_old_denials(now);
    }

    /// Returns the directories whose shared time ends before the next check.
    pub(super) fn take_expired(&mut self) -> Vec<Ino> {
        let next_check = self.now() + CHECK_INTERVAL;
        let mut expired = Vec::new();
        for (subtree, stream) in &mut self.streams {
            if !stream.shared_until.is_zero() && stream.shared_until <= next_check {
                // The leases and the copy stay for the next renewal. The zero makes each expiry count once.
                stream.shared_until = Duration::ZERO;
                expired.push(*subtree);
            }
        }
        if expired.is_empty() { Vec::new() } else { self.leases.dirs_where(|lease| expired.contains(&lease.subtree)) }
    }
}
