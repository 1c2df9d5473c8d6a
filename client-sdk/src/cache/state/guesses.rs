//! Requests for the leases and records that a program will probably need (R69, R92).
//!
//! 1. A call misses a directory, a body, or the exclusive lease for a removal. If the recent calls look like a walk, the
//!    cache plans *steps* for the directories around the miss.
//! 2. The request of the call leaves, and with it a *round* of guesses, as far as the credit lasts.
//! 3. When the round has its answers, the next one goes on with the directories that these have shown.

use std::time::Duration;

use pando_mds_core::leases::{MAX_EXCLUSIVE_LEASES, MAX_MORE_BODY_BYTES, MAX_MORE_FILES};
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Acquire, WantedRecords};
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use super::parts::stream::{OpenAcquire, Stream};
use crate::cache::prefetch::suffixes::Suffix;
use crate::cache::prefetch::walks::{Goal, Step, VISIT_TIME, cost_of_body};

/// Guesses of one stream without an answer. A rank refuses more than 128 open requests.
const MAX_OPEN_GUESSES: usize = 64;
/// Each open guess of names may bring so many bytes of records into the copy.
const NAMES_GUESS_BYTES: usize = 256 << 10;
/// The size that a round expects for the answer to such a guess.
const USUAL_NAMES_BYTES: usize = 64 << 10;
/// Credit for a directory without entries, and for each entry, in bytes.
const DIRECTORY_COST: usize = 1024;
const ENTRY_COST: usize = 128;
/// A grant has at most so many names, and the inodes of their files.
const PAGE_ENTRIES: u64 = 1024;
/// Names of one directory among which the cache looks for directories, or for missing inodes. A mount lists a directory
/// of this size in the order of hashes.
const MAX_SEARCHED_NAMES: usize = 4096;
/// Names that one round examines, so that no call waits long for the lock.
const MAX_ROUND_NAMES: usize = 32 << 10;
/// A name counts so many times there if its directory has nothing to guess. Each miss would examine it again.
const UNWANTED_NAME_WEIGHT: usize = 8;
/// A large directory gets a page after one missed name for so many of its entries, within these bounds.
const ENTRIES_PER_NAME_MISS: u64 = 512;
const MIN_NAME_MISSES: u64 = 4;
const MAX_NAME_MISSES: u64 = 32;
/// The memory of an entry with its inode in the copy.
const ENTRY_BYTES: u64 = 1024;
/// Number of directories above a miss that count as a part of its walk.
const MAX_WALK_DEPTH: usize = 32;
/// Credit for each miss in a listed directory, so that `ls -l` needs no round trip for each directory in it.
const LISTED_MISS_BYTES: usize = MAX_OPEN_GUESSES * DIRECTORY_COST;
/// The trial for the second missed body in a row in one directory. Each further miss gets four times as much.
const FIRST_TRIAL_BYTES: usize = 256 << 10;
/// So many misses in a row show that a program goes through a listing.
const MISSES_OF_A_SCAN: u32 = 3;
/// A directory with so few entries gets that trial at its first miss.
const TINY_ENTRIES: u64 = 16;
/// A directory counts as popular when calls have missed so many bodies, and one in so many of its entries.
const POPULAR_MISSES: u64 = 6;
const POPULAR_DIVISOR: u64 = 25;
/// Credit for the further bodies of a popular directory, once for each lease.
const POPULAR_BYTES: usize = 2 << 20;
/// An exclusive lease that was guessed in vain is not guessed again for this time.
const REMOVAL_GUESS_PAUSE: Duration = Duration::from_secs(300);
/// A program that opens such a directory probably examines the whole tree beside it.
const REPOSITORY_NAMES: [&[u8]; 4] = [b".git", b".hg", b".jj", b".svn"];

/// The result of one step.
enum Taken {
    /// The step is done, or dropped. The number counts the names that it has examined.
    Done(usize),
    /// The step has to wait for the next round.
    RoundIsFull,
}

impl CacheState {
    /// Notes that a call has looked at the names of a directory.
    pub(super) fn note_entered(&mut self, dir: Ino, op: &Op) {
        // The call has just used the lease.
        let Some(now) = self.leases.get(dir).map(|lease| lease.used_at) else { return };
        match op {
            Op::Readdir(_) => self.walks.note_listing(dir, now),
            Op::Stat(request) if request.target.as_ref().is_some_and(|target| !target.path.is_empty()) => {}
            _ => return,
        }
        let Some(usage) = self.leases.usage_mut(dir).filter(|usage| usage.entered_until <= now) else { return };
        usage.entered_until = now + VISIT_TIME;
        let entries = self.entries_of(dir).min(PAGE_ENTRIES) as usize;
        self.walks.names.count_hit(DIRECTORY_COST + entries * ENTRY_COST);
    }

    fn entries_of(&self, dir: Ino) -> u64 {
        self.copy.peek_inode(dir).map_or(0, |inode| inode.entries)
    }

    pub(super) fn parent_of(&self, dir: Ino) -> Option<Ino> {
        self.copy.peek_inode(dir).map(|inode| Ino(inode.parent)).filter(|parent| *parent != dir)
    }

    /// Returns true if a program has listed a directory after its parent.
    fn is_descended_into(&self, dir: Ino, now: Duration) -> bool {
        let is_listed = |dir: Ino| self.walks.visit_of(dir, now).is_listed;
        is_listed(dir) && self.parent_of(dir).is_some_and(is_listed)
    }

    /// Returns steps for the directories above `dir`, as far as a program seems to walk through all their children.
    fn steps_above(&self, dir: Ino, goal: Goal, now: Duration) -> Vec<Step> {
        let is_walked = |dir: &Ino| {
            let visit = self.walks.visit_of(*dir, now);
            self.is_descended_into(*dir, now) || visit.has_missed_several && (visit.is_listed || goal == Goal::Names)
        };
        let above = std::iter::successors(self.parent_of(dir), |dir| self.parent_of(*dir));
        above.take(MAX_WALK_DEPTH).take_while(is_walked).filter_map(|dir| self.step_in(dir, goal)).collect()
    }

    fn step_in(&self, dir: Ino, goal: Goal) -> Option<Step> {
        Some(Step { dir, subtree: self.leases.get(dir)?.subtree, goal, has_asked: false })
    }

    /// Plans guesses, if an operation on `base` has missed records of a directory.
    pub(super) fn plan_after_missed_directory(&mut self, base: Ino, op: &Op, request: &Acquire) {
        let missed = Ino(request.ino);
        let (parent, name) = match op {
            Op::Stat(stat) if missed != base => {
                let name = stat.target.as_ref().map(|target| target.path.clone()).unwrap_or_default();
                (self.copy.child_dir(base, &name).map(|_| base), name)
            }
            Op::Stat(_) | Op::Readdir(_) if request.wanted() == WantedRecords::Names && request.name.is_empty() => {
                (self.parent_of(base), self.copy.peek_inode(base).map(|inode| inode.name.clone()).unwrap_or_default())
            }
            _ => return,
        };
        let Some(Step { dir: parent, subtree, .. }) = parent.and_then(|parent| self.step_in(parent, Goal::Names))
        else {
            return;
        };
        let now = self.now();
        // The call waits for an earlier request, or goes to the rank.
        if self.is_acquiring(subtree, request) || self.leases.is_denied(missed, false, now) {
            return;
        }
        let before = self.walks.note_missed_child(parent, missed, now);
        let visit = self.walks.visit_of(parent, now);
        // A program that only looks names up, such as `git status`, lists nothing that would show its walk.
        let is_descent = self.is_descended_into(parent, now) || REPOSITORY_NAMES.contains(&&name[..]);
        if !is_descent && !visit.has_missed_several {
            return;
        }
        // A program that has listed the parent and entered no child, such as `ls -l`, needs nothing below them.
        let is_entered = |child: Ino| self.leases.get(child).is_some_and(|lease| now < lease.usage.entered_until);
        let descends = is_descent || missed == base || !visit.is_listed || before.last_missed.is_some_and(is_entered);
        let goal = if descends { Goal::Names } else { Goal::Inode };
        // A large directory is listed in the order of its names.
        let after = if self.entries_of(parent) > MAX_SEARCHED_NAMES as u64 { &name[..] } else { &[] };
        let mut steps = Vec::new();
        if descends {
            steps.push(Step { dir: missed, subtree, goal, has_asked: false });
        }
        steps.extend(self.steps_below(Step { dir: parent, subtree, goal, has_asked: true }, after));
        if descends {
            steps.extend(self.steps_above(parent, goal, now));
        }
        self.walks.push_urgent(steps);
        self.walks.names.try_out(usize::MAX, now);
        if visit.is_listed {
            self.walks.names.add(LISTED_MISS_BYTES);
        }
    }

    /// Guesses the page after a missed name, if calls have missed several ones in its directory. A program that lists
    /// nothing, such as `git status`, would wait for each name of a large directory.
    pub(super) fn guess_after_missed_name(&mut self, subtree: SubtreeId, request: &Acquire) {
        if request.wanted() != WantedRecords::Name {
            return;
        }
        let dir = Ino(request.ino);
        let entries = self.entries_of(dir);
        let now = self.now();
        // The copy would evict the pages of a larger directory before their use.
        let fits = entries <= self.options.bytes / 4 / ENTRY_BYTES;
        let has_room = |stream: &Stream| stream.takes_guesses(now) && stream.open_guesses() <= MAX_OPEN_GUESSES;
        let may_guess = self.streams.get(&subtree).is_some_and(has_room) && !self.buffers.waits_for_space();
        if !fits || !may_guess || self.leases.is_recalled(dir) {
            return;
        }
        let Some(usage) = self.leases.usage_mut(dir) else { return };
        usage.name_misses += 1;
        if u64::from(usage.name_misses) >= (entries / ENTRIES_PER_NAME_MISS).clamp(MIN_NAME_MISSES, MAX_NAME_MISSES) {
            usage.name_misses = 0;
            let wanted = WantedRecords::Names.into();
            let page = Acquire { ino: dir.0, wanted, name: request.name.clone(), ..Acquire::default() };
            self.guess(subtree, page, None, NAMES_GUESS_BYTES);
        }
    }

    /// Plans exclusive leases for a tree, if a program removes entries in a second listed directory of it.
    pub(super) fn plan_after_missed_removal(&mut self, op: &Op, request: &Acquire) {
        let dir = Ino(request.ino);
        if !matches!(op, Op::Unlink(_) | Op::Rmdir(_)) || self.walks.last_removal.first() == Some(&dir) {
            return;
        }
        let now = self.now();
        let upwards = std::iter::successors(Some(dir), |dir| self.parent_of(*dir)).take(MAX_WALK_DEPTH);
        let listed: Vec<Ino> = upwards.take_while(|dir| self.walks.visit_of(*dir, now).is_listed).collect();
        let common = listed.iter().find(|dir| self.walks.last_removal.contains(dir));
        if let Some(step) = common.and_then(|dir| self.step_in(*dir, Goal::Changes)) {
            self.walks.push_urgent(vec![step]);
            self.walks.names.try_out(usize::MAX, now);
        }
        self.walks.last_removal = listed;
    }

    /// Returns the files whose records are fetched together with those that a call about `base` asks for.
    pub(super) fn files_to_prefetch(&mut self, subtree: SubtreeId, base: Ino, request: &Acquire) -> Vec<u64> {
        let ino = Ino(request.ino);
        let is_listed = self.walks.visit_of(base, self.now()).is_listed;
        match request.wanted() {
            _ if self.awaits_comparison(ino) => self.copy.kept_files(ino),
            // The call has waited too long for a guess. Further ones would make a slow network slower.
            WantedRecords::Body if self.streams.get(&subtree).is_some_and(|it| it.awaits_body(ino)) => Vec::new(),
            WantedRecords::Body => self.plan_after_missed_body(subtree, ino),
            WantedRecords::Unspecified if ino == base => Vec::new(),
            // The program goes through the listing, in an order that the cache does not know.
            WantedRecords::Unspecified if is_listed && self.entries_of(base) <= MAX_SEARCHED_NAMES as u64 => {
                let missing = self.copy.missing_inodes(base, &[], MAX_SEARCHED_NAMES).filter(|other| *other != ino);
                missing.take(MAX_MORE_FILES).map(|other| other.0).collect()
            }
            WantedRecords::Unspecified => self.copy.missing_inodes_after(base, ino),
            _ => Vec::new(),
        }
    }

    /// Plans guesses after a call has missed a body. Returns the files whose bodies come with it.
    fn plan_after_missed_body(&mut self, subtree: SubtreeId, ino: Ino) -> Vec<u64> {
        let Some(inode) = self.copy.inode(ino) else { return Vec::new() };
        let dir = Ino(inode.parent);
        let now = self.now();
        let Some(usage) = self.leases.usage_mut(dir) else { return Vec::new() };
        usage.read_until = now + VISIT_TIME;
        usage.last_missed_body = Some(ino);
        usage.body_misses = usage.body_misses.saturating_add(1);
        if u64::from(usage.body_misses) == POPULAR_MISSES.max(self.entries_of(dir) / POPULAR_DIVISOR) {
            self.walks.bodies.add(self.cost_of_missing_bodies(dir, ino).min(POPULAR_BYTES));
        }
        self.walks.suffixes.note_miss(Suffix::of(&inode.name), now);
        let in_a_row = self.walks.note_missed_body(dir, ino);
        let trial = match in_a_row {
            ..2 if self.entries_of(dir) <= TINY_ENTRIES => self.cost_of_missing_bodies(dir, ino).min(FIRST_TRIAL_BYTES),
            ..2 => 0,
            _ => FIRST_TRIAL_BYTES << (2 * (in_a_row - 2).min(3)),
        };
        self.walks.bodies.try_out(trial, now);

        let is_listed = self.walks.visit_of(dir, now).is_listed;
        // A program that misses one file of a listing after the other will read them all.
        if is_listed && in_a_row >= MISSES_OF_A_SCAN && self.entries_of(dir) <= MAX_SEARCHED_NAMES as u64 {
            self.walks.bodies.advance(self.cost_of_missing_bodies(dir, ino));
        }
        let goal = if is_listed { Goal::Bodies } else { Goal::OwnBodies };
        let mut steps = Vec::from_iter(self.step_in(dir, goal));
        if is_listed {
            steps.extend(self.steps_above(dir, goal, now));
        }
        self.walks.push_urgent(steps);
        self.take_bodies(subtree, dir, ino, MAX_MORE_BODY_BYTES).0
    }

    fn suffix_of(&self, ino: Ino) -> Suffix {
        self.copy.peek_inode(ino).map(|inode| Suffix::of(&inode.name)).unwrap_or_default()
    }

    /// Returns true if a directory has missing bodies, but none of a kind that the programs read.
    fn lacks_only_unwanted_bodies(&self, dir: Ino) -> bool {
        let mut missing = self.copy.missing_bodies(dir, dir).peekable();
        missing.peek().is_some() && !missing.any(|(ino, _)| self.walks.suffixes.is_worth_a_guess(self.suffix_of(ino)))
    }

    /// Returns the credit that the missing bodies beside a file would cost.
    fn cost_of_missing_bodies(&self, dir: Ino, ino: Ino) -> usize {
        self.copy.missing_bodies(dir, ino).map(|(_, size)| cost_of_body(size)).sum()
    }

    /// Chooses missing bodies of a directory for one request, from the file after `after` on, and pays for them. Returns
    /// the files and their bytes.
    fn take_bodies(&mut self, subtree: SubtreeId, dir: Ino, after: Ino, max_bytes: usize) -> (Vec<u64>, usize) {
        let mut files = Vec::new();
        let mut bytes = 0;
        let now = self.now();
        let Some(stream) = self.streams.get(&subtree) else { return (files, bytes) };
        // A rank sends only the bodies of one shard together.
        let mut shard = (after != dir).then(|| after.shard());
        for (ino, size) in self.copy.missing_bodies(dir, after) {
            let suffix = self.suffix_of(ino);
            let is_unwanted = !self.walks.suffixes.is_worth_a_guess(suffix);
            if is_unwanted || stream.awaits_body(ino) || *shard.get_or_insert(ino.shard()) != ino.shard() {
                continue;
            }
            let is_affordable = cost_of_body(size) <= self.walks.bodies.available();
            if files.len() == MAX_MORE_FILES || bytes + size > max_bytes || !is_affordable {
                break;
            }
            self.walks.note_guessed_body(ino, suffix, size, now);
            files.push(ino.0);
            bytes += size;
        }
        (files, bytes)
    }

    /// Sends guesses for the planned steps, until the round is full or no step is left.
    pub(super) fn send_guesses(&mut self) {
        let mut examined = 0;
        while let Some(step) = self.walks.steps.pop_front() {
            // A tree that the cache has already must not be searched again at each miss.
            if examined > MAX_ROUND_NAMES || self.buffers.waits_for_space() {
                return self.walks.steps.clear();
            }
            match self.take_step(step) {
                Taken::Done(names) => examined += 1 + names,
                Taken::RoundIsFull => return self.walks.steps.push_front(step),
            }
        }
    }

    fn take_step(&mut self, mut step: Step) -> Taken {
        let dir = step.dir;
        let lease = self.leases.get(dir).copied();
        let known = lease.map(|lease| lease.subtree).or_else(|| self.subtree_of_kept(dir));
        let subtree = known.or(self.named_subtree(dir)).unwrap_or(step.subtree);
        step.subtree = subtree;
        let now = self.now();
        // Another session needs the directory, or has needed it a moment ago.
        let is_contended = self.leases.is_recalled(dir)
            || self.leases.suspended(dir).is_some_and(|suspended| suspended.recall.is_some())
            || self.leases.is_denied(dir, step.goal == Goal::Changes, now);
        let has_credit = match step.goal {
            Goal::OwnBodies | Goal::Bodies => self.may_guess_bodies(dir),
            Goal::Inode | Goal::Names => self.walks.names.available() > 0,
            Goal::Changes => self.leases.exclusive_count(subtree) < MAX_EXCLUSIVE_LEASES / 8,
        };
        let max_open = (self.eighth_of_budget() / NAMES_GUESS_BYTES).clamp(1, MAX_OPEN_GUESSES);
        let stream = self.streams.get_mut(&subtree).filter(|stream| stream.takes_guesses(now));
        let Some(stream) = stream.filter(|_| has_credit && !is_contended) else { return Taken::Done(0) };
        if stream.open_guesses() >= max_open || stream.pace.room() == 0 {
            return Taken::RoundIsFull;
        }

        let inode = self.copy.peek_inode(dir).filter(|_| lease.is_some());
        // The copy may have evicted inodes, and kept their names.
        let lacks_inodes = || self.copy.missing_inodes(dir, &[], MAX_SEARCHED_NAMES).next().is_some();
        let lacks_names = |entries: u64| entries <= PAGE_ENTRIES && (!self.copy.has_all_names(dir) || lacks_inodes());
        let has_asked = step.has_asked || lease.is_some_and(|lease| now < lease.usage.guessed_until);
        // Each miss of a walk passes the directories that were guessed before, so they must cost no search.
        let needs_names =
            !has_asked && step.goal >= Goal::Names && inode.is_none_or(|inode| lacks_names(inode.entries));
        if !has_asked && (inode.is_none() || needs_names) {
            // The step goes on when a request has its answer: an open one, or this guess.
            let later = Step { has_asked: true, ..step };
            if !stream.continue_after_answer(later) && self.walks.names.available() > 0 {
                let wanted = if needs_names { WantedRecords::Names } else { WantedRecords::Unspecified };
                self.walks.names.spend(DIRECTORY_COST);
                self.guess(
                    subtree,
                    Acquire { ino: dir.0, wanted: wanted.into(), ..Acquire::default() },
                    Some(later),
                    if needs_names { USUAL_NAMES_BYTES } else { 0 },
                );
            }
            return Taken::Done(0);
        }
        let Some((entries, has_children)) = inode.map(|inode| (inode.entries as usize, inode.nlink > 2)) else {
            return Taken::Done(0);
        };
        let upgrade = Acquire { ino: dir.0, exclusive: true, ..Acquire::default() };
        let may_upgrade = lease.is_some_and(|lease| !lease.grant.exclusive && lease.usage.awaits_removal_until <= now);
        let mut examined = entries.min(MAX_SEARCHED_NAMES);
        match step.goal {
            Goal::Changes if may_upgrade && !stream.is_acquiring(&upgrade, now) => {
                if let Some(usage) = self.leases.usage_mut(dir) {
                    usage.awaits_removal_until = now + REMOVAL_GUESS_PAUSE;
                }
                self.guess(subtree, upgrade, None, 0);
            }
            // No credit is spent in such a tree, so nothing else would end the search through it.
            Goal::Bodies if self.lacks_only_unwanted_bodies(dir) => examined *= UNWANTED_NAME_WEIGHT,
            Goal::OwnBodies | Goal::Bodies if !self.guess_bodies(subtree, dir, max_open) => return Taken::RoundIsFull,
            _ => {}
        }
        if step.goal >= Goal::Names && has_children {
            let below = self.steps_below(step, &[]);
            self.walks.push_urgent(below);
        }
        Taken::Done(examined)
    }

    /// Returns the steps for the children of a directory that the program has not reached yet.
    fn steps_below(&self, step: Step, after: &[u8]) -> Vec<Step> {
        let now = self.now();
        // A long walk has left the children that it has used since it came to this directory.
        let unused_until = now.min(self.walks.visit_of(step.dir, now).began + VISIT_TIME);
        let is_ahead = |dir: &Ino| match (self.leases.get(*dir), step.goal) {
            (None, _) | (_, Goal::Changes) => true,
            (Some(_), Goal::Inode) => false,
            (Some(lease), Goal::Names) => lease.usage.entered_until <= unused_until,
            (Some(lease), Goal::OwnBodies | Goal::Bodies) => lease.usage.read_until <= unused_until,
        };
        let children = self.copy.child_dirs(step.dir, after, MAX_SEARCHED_NAMES).filter(is_ahead);
        children.map(|dir| Step { dir, has_asked: false, ..step }).collect()
    }

    /// Returns true if the credit allows a further guess of bodies in a directory.
    fn may_guess_bodies(&mut self, dir: Ino) -> bool {
        let now = self.now();
        self.walks.bodies.available() >= cost_of_body(0) && (self.is_being_read(dir) || self.walks.has_room_ahead(now))
    }

    fn is_being_read(&self, dir: Ino) -> bool {
        self.leases.get(dir).is_some_and(|lease| self.now() < lease.usage.read_until)
    }

    /// Asks for the missing bodies of a directory, as far as the credit lasts. Returns false if the round is full.
    fn guess_bodies(&mut self, subtree: SubtreeId, dir: Ino, max_open: usize) -> bool {
        // The program has probably read the files before its last miss.
        let mut after = self.leases.get(dir).and_then(|lease| lease.usage.last_missed_body).unwrap_or(dir);
        while self.may_guess_bodies(dir) {
            let has_room =
                self.streams.get(&subtree).is_some_and(|it| it.open_guesses() < max_open && it.pace.room() > 0);
            if !has_room {
                return false;
            }
            let (mut more_files, bytes) = self.take_bodies(subtree, dir, after, MAX_MORE_BODY_BYTES);
            let Some(last) = more_files.pop() else { return true };
            let request = Acquire { ino: last, wanted: WantedRecords::Body.into(), more_files, ..Acquire::default() };
            self.guess(subtree, request, None, bytes);
            after = Ino(last);
        }
        true
    }

    /// Sends a guess whose answer has about so many bytes. The cache takes the step `later` after the answer.
    fn guess(&mut self, subtree: SubtreeId, mut request: Acquire, later: Option<Step>, answer_bytes: usize) {
        let now = self.now();
        if self.awaits_comparison(Ino(request.ino)) {
            request.more_files = self.copy.kept_files(Ino(request.ino));
        }
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        stream.pace.count_request(answer_bytes, now);
        self.begin_acquire(subtree, Acquire { is_guess: true, ..request }, later);
    }

    /// Goes on after the answer to a request. `names` counts the names that it has brought.
    pub(super) fn continue_guesses(&mut self, subtree: SubtreeId, answered: &OpenAcquire, names: usize) {
        let now = self.now();
        // Missed names have paid for a later page already.
        if answered.request.is_guess
            && answered.request.wanted() == WantedRecords::Names
            && answered.request.name.is_empty()
        {
            self.walks.names.spend(names * ENTRY_COST);
            if let Some(usage) = self.leases.usage_mut(Ino(answered.request.ino)) {
                usage.guessed_until = now + VISIT_TIME;
            }
        }
        self.walks.push_urgent(Vec::from_iter(answered.later));
        // Each answer could start further guesses. Whole rounds need fewer frames, and show the speed of the network.
        if let Some(stream) = self.streams.get_mut(&subtree).filter(|stream| stream.open_guesses() == 0) {
            stream.pace.end_round(now);
            self.send_guesses();
        }
    }
}
