//! Random commands for snapshots, schedules, locks, quotas and trashes, between splits, merges, renames and sessions.
//! The reference says whether each command is accepted, and follows its effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_proto::SubtreeId;
use pando_proto::access::Role;
use pando_proto::mds::{ReachedLimits, Retention, SnapshotSchedule};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    ChangeSnapshotsRequest, DropTrashRequest, FenceWriters, ForgetSnapshots, LockSnapshotsRequest, RemoveSnapshots,
    ReportQuotaRequest, SetQuotaRequest, SetSchedule, SetTrashRequest, Snapshot, TakeSnapshot,
};
use pando_proto::rights::{Right, User};

use super::reference::{Directory, Kept, ROOT, Reference, Schedule, USER};
use super::*;
use crate::{FEATURE_LEVEL, MAX_TRASH_TIME, settings};

/// A map, and the reference that has had the same commands. Each step takes one unit of time.
pub struct History {
    pub map: ClusterMap,
    pub reference: Reference,
    pub now: i64,
    dice: u64,
    /// The number of commands of each kind that were accepted, and of those that were refused.
    pub outcomes: BTreeMap<(&'static str, bool), u64>,
}

fn of_snapshots(change: Change) -> Command {
    Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) })
}

impl History {
    pub fn new(seed: u64) -> Self {
        let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..cluster(1, 1) };
        let max_subtrees = [6, 8, 12][seed as usize % 3];
        let limit = SetSetting { name: settings::MAX_SUBTREES.into(), value: max_subtrees.to_string() };
        // The first session never ends, so the map remembers all merges (R10).
        for command in [register_rank(0, 1), register_client(0, ""), Command::SetSetting(limit)] {
            step(&mut map, &command).unwrap();
        }
        let (directories, sessions) = ([(ROOT, Directory::default())].into(), [(1, false)].into());
        let reference = Reference { directories, sessions, max_subtrees, ..Reference::default() };
        Self { map, reference, now: 100, dice: seed, outcomes: BTreeMap::new() }
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        pando_proto::random::splitmix(&mut self.dice) % limit
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn choose<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let all = Vec::from_iter(all);
        let position = self.below(all.len().max(1) as u64);
        all.into_iter().nth(position as usize)
    }

    pub fn any_subtree(&mut self) -> u64 {
        self.choose(Vec::from_iter(self.reference.directories.keys().copied())).unwrap()
    }

    pub fn any_session(&mut self) -> u64 {
        self.choose(Vec::from_iter(self.reference.sessions.keys().copied())).unwrap()
    }

    /// Returns up to three numbers, most of them of snapshots in the map.
    fn any_numbers(&mut self) -> Vec<u32> {
        let known = Vec::from_iter(self.reference.snapshots.keys().copied().chain([self.reference.last_cut]));
        (0..=self.below(3)).filter_map(|_| self.choose(&known).copied()).collect()
    }

    fn directory(&mut self, id: u64) -> &mut Directory {
        self.reference.directories.get_mut(&id).unwrap()
    }

    fn epoch_of(&self, id: u64) -> u64 {
        self.map.subtrees[&SubtreeId(id)].epoch.0
    }

    /// Applies a command, and compares its outcome with the expected one. Returns `is_valid`.
    fn expect(&mut self, kind: &'static str, is_valid: bool, command: &Command) -> bool {
        let before = self.map.clone();
        let result = step(&mut self.map, &Command::from_bytes(&command.to_bytes()).unwrap());
        assert_eq!(result.is_ok(), is_valid, "{command:?} gives {result:?} in {:#?}", self.reference);
        assert!(self.map.epoch > before.epoch || self.map == before, "{command:?} has changed the map within an epoch");
        for (id, subtree) in self.map.subtrees.iter().filter(|(_, subtree)| subtree.needs_counting()) {
            let since = before.subtrees.get(id).map_or(Epoch(0), |earlier| earlier.counted_since);
            assert!(since == Epoch(0) || since == subtree.counted_since, "R96: {command:?} voids the totals of {id}");
        }
        *self.outcomes.entry((kind, is_valid)).or_default() += 1;
        is_valid
    }

    /// Applies a command with [`expect`](Self::expect), and checks that a second copy of it changes nothing.
    fn expect_twice(&mut self, kind: &'static str, is_valid: bool, command: &Command) -> bool {
        self.expect(kind, is_valid, command);
        let epoch = self.map.epoch;
        assert_eq!((self.map.apply(command).is_ok(), self.map.epoch), (is_valid, epoch), "repeated {command:?}");
        is_valid
    }

    pub fn step(&mut self) {
        self.now += 1;
        let id = self.any_subtree();
        match self.below(44) {
            0..=2 => self.split(id),
            3..=7 => self.merge(id),
            8..=9 => self.rename(id),
            10 => self.begin_session(),
            11 => self.end_session(),
            12 => self.grant(id),
            13 => self.begin_period(),
            14..=20 => self.take(id),
            21 => self.abort_and_fence(),
            22..=25 => {
                let numbers = self.any_numbers();
                self.remove(numbers);
            }
            26..=28 => self.forget(),
            29..=30 => self.set_schedule(id),
            31..=33 => self.set_locks(id),
            34..=35 => self.set_quota(id),
            36..=37 => self.report_quota(id),
            38..=39 => self.set_trash(id),
            40 if self.one_in(3) => self.drop_trash(),
            _ => self.delete_into_trash(id),
        }
    }

    fn split(&mut self, parent: u64) {
        let id = self.map.next_subtree_id;
        let children = Vec::from_iter(self.map.children(SubtreeId(parent)).map(|(child, _)| child.0));
        let adopted: Vec<u64> = children.into_iter().filter(|_| self.one_in(4)).collect();
        let is_automatic = !self.one_in(6);
        let split = SplitSubtree {
            parent,
            parent_epoch: self.epoch_of(parent),
            root: 100 + id,
            parent_dir: 99,
            name: b"dir".to_vec(),
            path_hint: Vec::new(),
            adopted: adopted.clone(),
            automatic: is_automatic,
        };
        let has_room = self.reference.directories.len() < self.reference.max_subtrees;
        if !self.expect_twice("split", has_room, &Command::SplitSubtree(split)) {
            return;
        }
        self.reference.directories.insert(id, Directory { parent: Some(parent), is_automatic, ..Directory::default() });
        for child in adopted {
            self.directory(child).parent = Some(id);
        }
        for kept in self.reference.snapshots.values_mut().filter(|kept| kept.covered.contains(&parent)) {
            kept.covered.insert(id);
        }
    }

    fn merge(&mut self, child: u64) {
        let Some(parent) = self.directory(child).parent else { return };
        if self.directory(child).trash_seconds > 0 && self.one_in(2) {
            // The entries of a merged trash belong to the next trash above.
            self.change_trash(SetTrashRequest { subtree: child, keep_seconds: Some(0), ..Default::default() });
        }
        if self.one_in(3) {
            self.remove(self.reference.open_of(child).map(|kept| kept.taken.number).collect());
        }
        let kept_through = self.reference.cover_lost(child, parent).saturating_sub(self.one_in(3).into());
        let reference = &self.reference;
        let is_valid = reference.at_or_below(child).len() == 1
            && !reference.has_settings(child)
            && reference.schedule(child).is_none()
            && reference.open_of(child).next().is_none()
            && reference.cover_lost(child, parent) <= kept_through;
        let (child_epoch, parent_epoch) = (self.epoch_of(child), self.epoch_of(parent));
        let merge = MergeSubtree { child, child_epoch, parent_epoch, settled: Vec::new(), kept_through };
        if self.expect_twice("merge", is_valid, &Command::MergeSubtree(merge)) {
            // R99: what its trash has lost by an emptying stays lost.
            let since = self.directory(child).trash_since.unwrap_or(0);
            let trashes = self.reference.merged.keys().copied().filter(|id| self.reference.successor(*id) == child);
            for trash in Vec::from_iter(trashes.chain([child])) {
                let emptied_at = self.reference.emptied.entry(trash).or_default();
                *emptied_at = since.max(*emptied_at);
            }
            self.reference.directories.remove(&child);
            self.reference.merged.insert(child, parent);
            // Chains of merges pass snapshots and entries on.
            if self.one_in(2) {
                self.merge(parent);
            }
        }
    }

    fn rename(&mut self, child: u64) {
        let (Some(from), parent) = (self.directory(child).parent, self.any_subtree()) else { return };
        let route = self.map.subtrees[&SubtreeId(child)].route;
        let epoch = self.epoch_of(from);
        let participant = |subtree| Participant { subtree, epoch: self.epoch_of(subtree) };
        let decide = DecideTransaction {
            id: Some(TransactionName { coordinator: from, epoch, number: self.now as u64 }),
            participants: BTreeSet::from([from, parent]).into_iter().map(participant).collect(),
            commit: true,
            reparent: Some(Reparent { child, route, from, parent, parent_dir: 98, name: b"moved".to_vec() }),
            more: Vec::new(),
        };
        self.expect("rename", true, &Command::DecideTransaction(decide));
        if !self.reference.line(parent).contains(&child) {
            self.directory(child).parent = Some(parent);
        }
    }

    fn begin_session(&mut self) {
        let is_of_user = self.one_in(2);
        self.reference.sessions.insert(self.map.next_client_id, is_of_user);
        let identity = if is_of_user { USER.to_owned() } else { String::new() };
        let nonce = self.now.to_be_bytes().to_vec();
        let register = RegisterClient { nonce, identity, is_client: true, ..RegisterClient::default() };
        self.expect("session", true, &Command::RegisterClient(register));
    }

    fn end_session(&mut self) {
        let client_id = self.any_session();
        if client_id > 1 {
            self.reference.sessions.remove(&client_id);
            self.expect("session", true, &Command::EndSession(EndSession { client_id }));
        }
    }

    /// Replaces the right of the user. The command for that needs a secured cluster.
    fn grant(&mut self, id: u64) {
        let right = if self.one_in(3) { Right::Read } else { Right::Write };
        self.reference.right = Some((id, right));
        let user = User { rights: [(SubtreeId(id), right)].into(), ..User::without_rights(Role::Client) };
        Arc::make_mut(&mut self.map.access).users.insert(USER.to_owned(), user.into());
    }

    fn begin_period(&mut self) {
        let after = self.reference.periods.last().copied().unwrap_or(0);
        self.expect_twice("period", true, &Command::BeginTokenPeriod(BeginTokenPeriod { after }));
        self.reference.periods.push(self.map.epoch.0);
    }

    fn take(&mut self, top: u64) {
        let is_scheduled = self.reference.schedule(top).is_some() && !self.one_in(4);
        let snapshot = Snapshot {
            number: self.reference.last_cut + 1,
            subtree: top,
            root: self.map.subtrees[&SubtreeId(top)].root.0,
            name: if self.one_in(8) { String::new() } else { format!("s{}", self.below(6)) },
            created: self.now,
            expires: if is_scheduled { self.now + 1 + self.below(10) as i64 } else { 0 },
            holder: if !is_scheduled && self.one_in(3) { self.any_session() } else { 0 },
            ..Snapshot::default()
        };
        let reference = &self.reference;
        let inside = reference.at_or_below(top);
        let has_good_name = match snapshot.name.as_str() {
            "" => snapshot.holder != 0,
            name => reference.open_of(top).all(|kept| kept.taken.name != name),
        };
        let is_reached =
            |id: &u64| (1..=reference.count_snapshots_below(*id)).contains(&reference.directories[id].quota.snapshots);
        let has_room = !reference.has_limits(&snapshot) || !reference.line(top).iter().any(is_reached);
        let is_valid = has_good_name && has_room && reference.check_snapshot_root(top, false).is_ok();

        let newest_change = self.map.subtrees.values().map(|subtree| subtree.since.0).max().unwrap();
        let take = TakeSnapshot {
            snapshot: Some(snapshot.clone()),
            map_epoch: newest_change,
            inside: inside.iter().copied().collect(),
        };
        self.refuse_a_flawed_copy(take.clone());
        if !self.expect_twice("take", is_valid, &of_snapshots(Change::Take(take))) {
            return;
        }
        if let Some(schedule) = self.directory(top).schedule.as_mut().filter(|_| is_scheduled) {
            schedule.last_made = Some(snapshot.created);
        }
        // The map has one number for each top, so the earlier snapshots of the top cover these subtrees too.
        for earlier in self.reference.snapshots.values_mut().filter(|kept| kept.taken.subtree == top) {
            earlier.covered.extend(&inside);
        }
        self.reference.last_cut = snapshot.number;
        let kept = Kept { taken: snapshot, is_removed: false, has_own_lock: false, covered: inside };
        self.reference.snapshots.insert(self.reference.last_cut, kept);
    }

    /// R105: the map takes no snapshot whose cut has missed another cut, a subtree, or a new epoch of a subtree.
    fn refuse_a_flawed_copy(&mut self, mut take: TakeSnapshot) {
        let snapshot = take.snapshot.as_mut().unwrap();
        match self.below(8) {
            0 => snapshot.number -= 1,
            1 => snapshot.number += 1,
            2 => snapshot.root += 1,
            3 => snapshot.is_removed = true,
            4 => snapshot.name = "@1".to_owned(),
            5 => drop(take.inside.pop()),
            6 if take.map_epoch > 0 => take.map_epoch -= 1,
            _ => take.inside.push(self.map.next_subtree_id),
        }
        self.expect("flawed take", false, &of_snapshots(Change::Take(take)));
    }

    fn abort_and_fence(&mut self) {
        let number = self.reference.last_cut + self.below(3) as u32;
        self.expect_twice("abort", true, &of_snapshots(Change::Abort(number)));
        if number == self.reference.last_cut + 1 {
            self.reference.last_cut = number;
        }
        let client_ids = vec![self.any_session(), self.any_session(), self.map.next_client_id];
        self.expect("fence", true, &of_snapshots(Change::Fence(FenceWriters { client_ids: client_ids.clone() })));
        assert!(self.map.snapshots.is_some(), "R109: a fence starts the sweep");
        for (id, session) in &self.map.sessions {
            assert_eq!(session.fenced_at == self.map.epoch, client_ids.contains(&id.0), "R54: the fence of {id}");
        }
    }

    fn remove(&mut self, numbers: Vec<u32>) {
        let is_expiry = self.one_in(3);
        let open: Vec<&Kept> = numbers.iter().filter_map(|number| self.reference.open(*number)).collect();
        let is_valid = is_expiry || !open.iter().any(|kept| self.reference.is_locked(kept));
        let removed: Vec<u32> = open.iter().filter(|kept| !kept.has_own_lock).map(|kept| kept.taken.number).collect();
        let request = self.now as u64;
        let remove = RemoveSnapshots { numbers, is_expiry, client_id: 1, request };
        if !self.expect_twice("remove", is_valid, &of_snapshots(Change::Remove(remove))) {
            return;
        }
        for number in removed {
            self.reference.snapshots.get_mut(&number).unwrap().is_removed = true;
            let remover = self.map.closed_snapshot(number).map(|snapshot| (snapshot.client_id, snapshot.request));
            assert_eq!(remover, Some((1, request)), "R9: a repeated request finds its removal");
        }
    }

    fn forget(&mut self) {
        let numbers = [self.any_numbers(), self.any_numbers()].concat();
        for number in &numbers {
            if self.reference.open(*number).is_none() {
                self.reference.snapshots.remove(number);
            }
        }
        self.expect_twice("forget", true, &of_snapshots(Change::Forget(ForgetSnapshots { numbers })));
    }

    fn set_schedule(&mut self, id: u64) {
        let longest = MAX_TRASH_TIME.as_secs();
        let good = [(2, 2), (2, 5), (2, 480), (longest, longest)];
        let bad = [(0, 2), (2, 1), (2, 481), (longest, longest + 1)];
        let is_good = !self.one_in(5);
        let (every_seconds, keep_seconds) = self.choose(if is_good { good } else { bad }).unwrap();
        let wanted = if self.one_in(2) { None } else { Some(SnapshotSchedule { every_seconds, keep_seconds }) };
        let is_of_user = self.one_in(2);
        let before = self.reference.schedule(id).cloned();
        let is_same = before.as_ref().map(|schedule| schedule.times) == wanted;
        let is_locked = before.as_ref().is_some_and(|schedule| schedule.is_locked);
        let is_allowed = wanted.is_none() || is_good && self.reference.check_snapshot_root(id, false).is_ok();
        let has_effect = !is_same || self.reference.schedule_rests(id);

        let author = if is_of_user { USER.to_owned() } else { String::new() };
        let set = SetSchedule { subtree: id, schedule: wanted, now: self.now, author };
        let is_valid = !has_effect || is_allowed && !is_locked;
        if self.expect("schedule", is_valid, &of_snapshots(Change::Schedule(set))) && has_effect {
            self.directory(id).schedule =
                wanted.map(|times| Schedule { times, is_of_user, ..before.unwrap_or_default() });
        }
    }

    fn set_locks(&mut self, id: u64) {
        let own = Vec::from_iter(self.reference.open_of(id).map(|kept| kept.taken.number));
        let numbers =
            if self.one_in(4) { self.any_numbers() } else { own.into_iter().filter(|_| self.one_in(2)).collect() };
        let (locks, includes_schedule) = (self.one_in(2), self.one_in(2));
        let may_change = |kept: &Kept| kept.taken.subtree == id && !(locks && kept.taken.holder != 0);
        let is_valid = numbers.iter().all(|number| self.reference.open(*number).is_some_and(may_change))
            && !(locks && includes_schedule && self.reference.schedule(id).is_none());
        let lock = LockSnapshotsRequest { subtree: id, locks, numbers: numbers.clone(), includes_schedule };
        if !self.expect_twice("lock", is_valid, &of_snapshots(Change::Lock(lock))) {
            return;
        }
        for number in numbers {
            self.reference.snapshots.get_mut(&number).unwrap().has_own_lock = locks;
        }
        if let Some(schedule) = self.directory(id).schedule.as_mut().filter(|_| includes_schedule) {
            schedule.is_locked = locks;
        }
    }

    fn set_quota(&mut self, id: u64) {
        let removes = self.one_in(3);
        let limits = [(); 6].map(|()| if removes { Some(0) } else { self.below(7).checked_sub(3) });
        let [bytes, files, snapshots, snapshot_bytes, unnamed_bytes, tracking] = limits;
        let is_tracked = tracking.map(|value| value == 1);
        let set = SetQuotaRequest { subtree: id, bytes, files, is_tracked, snapshots, snapshot_bytes, unnamed_bytes };
        self.expect_twice("quota", true, &Command::SetQuota(set));

        let directory = self.directory(id);
        directory.is_tracked = is_tracked.unwrap_or(directory.is_tracked);
        let Directory { quota, reached, .. } = directory;
        for (limit, is_reached, wanted) in [
            (&mut quota.bytes, &mut reached.bytes, bytes),
            (&mut quota.files, &mut reached.files, files),
            (&mut quota.unnamed_bytes, &mut reached.unnamed_bytes, unnamed_bytes),
            (&mut quota.snapshots, &mut false, snapshots),
            (&mut quota.snapshot_bytes, &mut false, snapshot_bytes),
        ] {
            let Some(wanted) = wanted else { continue };
            if wanted == 0 || wanted > *limit {
                *is_reached = false;
            }
            *limit = wanted;
        }
        clear_dependent_flags(reached);
    }

    fn report_quota(&mut self, id: u64) {
        let [bytes, files, unnamed_bytes, is_exceeded, files_doubled] = [(); 5].map(|()| self.one_in(2));
        let mut reached = ReachedLimits { bytes, files, unnamed_bytes, is_exceeded, files_doubled };
        let is_stale = self.one_in(5);
        let epoch = self.epoch_of(id) - u64::from(is_stale);
        let report = ReportQuotaRequest { subtree: id, epoch, reached: Some(reached) };
        if self.expect_twice("report", !is_stale, &Command::ReportQuota(report)) {
            let directory = self.directory(id);
            reached.bytes &= directory.quota.bytes > 0;
            reached.files &= directory.quota.files > 0;
            reached.unnamed_bytes &= directory.quota.unnamed_bytes > 0;
            clear_dependent_flags(&mut reached);
            directory.reached = reached;
        }
    }

    fn set_trash(&mut self, id: u64) {
        let longest = MAX_TRASH_TIME.as_secs();
        let keep_seconds = self.choose([None, Some(0), Some(0), Some(20), Some(longest), Some(longest + 1)]).unwrap();
        let empties = self.one_in(3);
        let expires_early = self.one_in(2);
        self.change_trash(SetTrashRequest { subtree: id, keep_seconds, empties, expires_early });
    }

    fn change_trash(&mut self, set: SetTrashRequest) {
        let SetTrashRequest { subtree: id, keep_seconds, empties, expires_early } = set;
        let before = self.map.trash.clone();
        if !self.expect("trash", keep_seconds <= Some(MAX_TRASH_TIME.as_secs()), &Command::SetTrash(set)) {
            return;
        }
        let directory = self.directory(id);
        let expires_early = if keep_seconds > Some(0) { expires_early } else { directory.trash_expires_early };
        let has_new_time = keep_seconds.is_some_and(|seconds| seconds != directory.trash_seconds)
            | (std::mem::replace(&mut directory.trash_expires_early, expires_early) != expires_early);
        directory.trash_seconds = keep_seconds.unwrap_or(directory.trash_seconds);
        let empties = empties && before.is_some();
        if has_new_time || empties {
            directory.trash_since.get_or_insert(0);
        }
        assert_eq!(self.map.trash != before, has_new_time || empties, "R100: a change starts a pass of the sweep");
        let emptied = if empties { self.reference.at_or_below(id) } else { BTreeSet::new() };
        let epoch = self.map.epoch.0;
        for id in emptied {
            if let Some(since) = &mut self.directory(id).trash_since {
                *since = epoch;
            }
        }
    }

    fn drop_trash(&mut self) {
        // The time is that of an entry, so that the limit itself is tested. A late command with an earlier time follows.
        let times = Vec::from_iter(self.reference.entries.iter().map(|(entry, _)| entry.removed_at));
        let until = self.choose(times).unwrap_or(0) - self.below(2) as i64;
        let changes = |map: &ClusterMap| map.trash.as_ref().map_or(0, |trash| trash.changes);
        let (epoch, changes_before) = (self.map.epoch, changes(&self.map));
        let spares_others = !self.one_in(3);
        self.expect_twice("drop", true, &Command::DropTrash(DropTrashRequest { until, now: self.now, spares_others }));
        assert_eq!(changes(&self.map) > changes_before, self.map.epoch > epoch, "R100: a drop starts a pass");
        self.expect(
            "drop",
            true,
            &Command::DropTrash(DropTrashRequest { until: until - 1, now: self.now, spares_others }),
        );
        for (entry, is_dropped) in &mut self.reference.entries {
            *is_dropped |= entry.removed_at <= until && !spares_others;
        }
        for directory in self.reference.directories.values_mut().filter(|it| it.trash_expires_early && spares_others) {
            directory.dropped_until = directory.dropped_until.max(until);
        }
    }

    fn delete_into_trash(&mut self, id: u64) {
        let Some(trash) = self.reference.trash_over(id) else { return };
        let expires = self.now + self.directory(trash).trash_seconds as i64;
        let entry = Retention { removed_at: self.now, expires, trash, map_epoch: self.map.epoch.0 };
        self.reference.entries.push((entry, false));
    }
}

fn clear_dependent_flags(reached: &mut ReachedLimits) {
    reached.is_exceeded &= reached.bytes || reached.unnamed_bytes;
    reached.files_doubled &= reached.files;
}
