//! Open handles of a session, and for each subtree whether its owner knows them (R19).
//!
//! A *reclaim* registers the handles of one subtree with its owner. It consists of rounds. Each round sends all handles
//! that the session has in the subtree. An empty Reclaim request ends the reclaim.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::ReclaimedHandle;
use pando_proto::{Epoch, Errno, Error, Rank, Reason, SubtreeId};
use tokio::sync::{Notify, watch};

/// One process of a rank as the owner of a subtree under one epoch. When any of these values changes, the session
/// names its handles again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnerIncarnation {
    pub rank: Rank,
    pub incarnation: u64,
    pub epoch: Epoch,
}

enum HandleState {
    /// The handle is open.
    Open,
    /// The handle is being closed, and is not sent in a reclaim any more.
    Closing,
    /// The inode of the handle does not exist any more.
    Lost,
}

/// One open handle.
struct OpenHandle {
    /// The subtree that the handle's inode belongs to, as far as the client knows.
    subtree: SubtreeId,
    /// The handle as a reclaim sends it.
    record: ReclaimedHandle,
    state: HandleState,
    stored: Stored<kinds::Handle>,
}

/// State of the reclaims of one subtree.
#[derive(Default)]
struct ReclaimState {
    /// Number of the last round that has begun in this subtree.
    round: u64,
    /// Epoch of the map that the client had when the last round began.
    round_epoch: Epoch,
    /// `round_epoch` of the last round that reached the owner. 0 if the round has to be repeated.
    finished_round_epoch: Epoch,
    /// The owner that has received all handles which the client knows in this subtree.
    reclaimed_by: Option<OwnerIncarnation>,
    /// The owner that has received the last, empty Reclaim request.
    completed_for: Option<OwnerIncarnation>,
    /// True while a task runs the reclaim.
    is_running: bool,
    /// True while the requests of a round are under way.
    is_sending: bool,
    /// True if the running reclaim needs another round, because the handles of the subtree have changed.
    must_repeat: bool,
    /// Number of the last finished round. Operations by handle wait for it.
    finished_round: watch::Sender<u64>,
}

/// The next step of a reclaim after a round.
pub(super) enum NextStep {
    /// The client sends the last, empty Reclaim request.
    SendEnd,
    /// The owner has received the last request already.
    Done,
    /// The handles have changed, and the client sends them in another round.
    RepeatRound,
    /// The client waits for reclaims of other subtrees. The caller starts those that are in the list.
    WaitForOthers(Vec<SubtreeId>),
    /// The subtree has another owner now, which needs a new reclaim.
    OwnerChanged,
}

/// Answer to the question whether operations by handle may go to a subtree.
pub(super) enum Readiness {
    /// The owner knows the handles.
    Ready,
    /// The operation waits until a round is finished. If `start` is true, the caller starts the reclaim.
    Wait { finished_round: watch::Receiver<u64>, start: bool },
    /// The map does not have the subtree.
    Unknown,
}

/// The open handles of a session, and the state of their reclaims.
#[derive(Default)]
pub(super) struct Handles {
    /// The open handles by number.
    open: BTreeMap<u64, OpenHandle>,
    /// The handles in `open`, by subtree and number.
    by_subtree: BTreeSet<(SubtreeId, u64)>,
    /// The state of the reclaims by subtree.
    reclaims: BTreeMap<SubtreeId, ReclaimState>,
    /// Number of the last round that has begun in any subtree. The first round has the number 1.
    pub last_round: u64,
    /// The subtrees that wait for a reclaim, each with the map by which its rank has said so.
    asked: BTreeMap<SubtreeId, Epoch>,
    /// The incarnation in the last Welcome of each rank.
    incarnations: BTreeMap<Rank, u64>,
    /// The subtree epochs in which files may be open under shared leases, without handles (R33).
    pub leased_epochs: BTreeMap<SubtreeId, Epoch>,
    /// This signal wakes reclaims and closes that wait for a change of these fields.
    pub changed: Arc<Notify>,
    pub crash_records: CrashRecords,
    /// The open files of an earlier process have no handles yet, so no reclaim may end (R139).
    pub awaits_inheritance: bool,
    /// The handles for reads that this process may go on using, by their inodes.
    pub adoptable: BTreeMap<u64, u64>,
}

impl Handles {
    /// Adds an open handle. Returns the number of the last reclaim round.
    pub fn insert(&mut self, handle: ReclaimedHandle, subtree: SubtreeId) -> u64 {
        let ReclaimedHandle { ino, flags, .. } = handle;
        let stored = self.crash_records.add(&kinds::Handle { handle: handle.handle, ino, subtree: subtree.0, flags });
        self.remove(handle.handle);
        self.by_subtree.insert((subtree, handle.handle));
        self.open.insert(handle.handle, OpenHandle { subtree, record: handle, state: HandleState::Open, stored });
        self.last_round
    }

    pub fn contains(&self, handle: u64) -> bool {
        self.open.contains_key(&handle)
    }

    pub fn remove(&mut self, handle: u64) {
        if let Some(open) = self.open.remove(&handle) {
            self.by_subtree.remove(&(open.subtree, handle));
            self.changed.notify_waiters();
        }
    }

    /// Excludes a handle from later rounds. Otherwise a Reclaim that arrives after the Close would open it again.
    pub fn start_closing(&mut self, handle: u64) {
        if let Some(open) = self.open.get_mut(&handle)
            && matches!(open.state, HandleState::Open)
        {
            open.state = HandleState::Closing;
            open.stored.update(|stored| stored.flags = 0);
            self.changed.notify_waiters();
        }
    }

    pub fn mark_lost(&mut self, handle: u64) {
        if let Some(open) = self.open.get_mut(&handle) {
            open.state = HandleState::Lost;
            self.changed.notify_waiters();
        }
    }

    /// Records that a handle belongs to another subtree.
    pub fn transfer(&mut self, handle: u64, to: SubtreeId) {
        if let Some(open) = self.open.get_mut(&handle) {
            self.by_subtree.remove(&(open.subtree, handle));
            open.subtree = to;
            open.stored.update(|stored| stored.subtree = to.0);
            self.by_subtree.insert((to, handle));
        }
    }

    /// Returns the subtree that knows a handle.
    ///
    /// Errors: ESTALE if the inode of the handle was lost, EBADF if the handle is not open.
    pub fn subtree_of(&self, handle: u64) -> Result<SubtreeId, Error> {
        match self.open.get(&handle) {
            Some(OpenHandle { state: HandleState::Lost, .. }) => {
                let message = "the open file was lost: it was removed, and its MDS rank failed for too long".to_owned();
                Err(Error { message, ..Error::posix(Errno::ESTALE) })
            }
            Some(open) => Ok(open.subtree),
            None => Err(Error::posix(Errno::EBADF)),
        }
    }

    /// Records the incarnation in a Welcome. Returns true if it is new, so that the rank may not know our handles.
    pub fn welcome(&mut self, rank: Rank, incarnation: u64) -> bool {
        self.incarnations.insert(rank, incarnation) != Some(incarnation)
    }

    /// The present owner of a subtree. Its incarnation comes from the map or from a Welcome, whichever is newer.
    fn current_owner(&self, map: &ClusterMap, subtree: SubtreeId) -> Option<OwnerIncarnation> {
        let found = map.subtrees.get(&subtree)?;
        let of_map = map.ranks.get(&found.owner).map_or(0, |rank| rank.incarnation);
        let incarnation = self.incarnations.get(&found.owner).copied().unwrap_or(0).max(of_map);
        Some(OwnerIncarnation { rank: found.owner, incarnation, epoch: found.epoch })
    }

    /// Returns the subtrees that need a reclaim, and marks their reclaims as running. These are the subtrees whose
    /// owners have asked, and those with handles that have a new owner. So no other subtree costs anything.
    pub fn take_due(&mut self, map: &ClusterMap) -> Vec<SubtreeId> {
        self.follow_merges(map);
        self.reclaims.retain(|subtree, reclaim| reclaim.is_running || map.subtrees.contains_key(subtree));
        let asked = self.asked.extract_if(.., |_, epoch| *epoch <= map.epoch).map(|(subtree, _)| subtree);
        let mut due: BTreeSet<SubtreeId> = asked.filter(|subtree| map.subtrees.contains_key(subtree)).collect();
        for subtree in Vec::from_iter(self.reclaims.keys().copied()) {
            let (current_owner, has_handles) =
                (self.current_owner(map, subtree), self.numbers(subtree).next().is_some());
            let reclaim = self.reclaims.entry(subtree).or_default();
            if reclaim.is_running || reclaim.reclaimed_by == current_owner {
                continue;
            }
            if has_handles {
                due.insert(subtree);
            } else {
                // An empty round needs no request. But an open that is under way has to know of it.
                reclaim.reclaimed_by = current_owner;
                self.last_round += 1;
            }
        }
        due.retain(|subtree| {
            let reclaim = self.reclaims.entry(*subtree).or_default();
            if reclaim.is_running {
                return false;
            }
            reclaim.repeat();
            reclaim.is_running = true;
            true
        });
        due.into_iter().collect()
    }

    /// Moves the handles of merged subtrees to the subtrees that these were merged into.
    pub fn follow_merges(&mut self, map: &ClusterMap) {
        let mut last = None;
        while let Some(subtree) = self.subtree_after(last) {
            last = Some(subtree);
            // The root subtree names the present subtree of each handle.
            let successor = if map.has_forgotten(subtree) { Some(ROOT_SUBTREE) } else { map.successor(subtree) };
            let Some(to) = successor.filter(|to| *to != subtree) else { continue };
            let moving: Vec<u64> = self.numbers(subtree).collect();
            moving.into_iter().for_each(|handle| self.transfer(handle, to));
        }
    }

    /// Returns the next subtree that has handles. A server may have named any number, also the highest one.
    fn subtree_after(&self, last: Option<SubtreeId>) -> Option<SubtreeId> {
        let start = last.map_or(Bound::Unbounded, |last| Bound::Excluded((last, u64::MAX)));
        self.by_subtree.range((start, Bound::Unbounded)).next().map(|(subtree, _)| *subtree)
    }

    fn numbers(&self, subtree: SubtreeId) -> impl Iterator<Item = u64> {
        self.by_subtree.range((subtree, 0)..=(subtree, u64::MAX)).map(|(_, handle)| *handle)
    }

    /// Notes the owner of a subtree before the first request about a handle, so that a later owner gets a reclaim. This
    /// owner needs none unless it asks. Returns the number of the last round.
    pub fn begin_use(&mut self, map: &ClusterMap, subtree: SubtreeId) -> u64 {
        if !self.reclaims.contains_key(&subtree) {
            let reclaimed_by = self.current_owner(map, subtree);
            self.reclaims.insert(subtree, ReclaimState { reclaimed_by, ..ReclaimState::default() });
        }
        self.last_round
    }

    /// Returns whether the present owner of a subtree knows our handles. If not, marks the reclaim as running.
    pub fn readiness(&mut self, map: &ClusterMap, subtree: SubtreeId) -> Readiness {
        let Some(current_owner) = self.current_owner(map, subtree) else { return Readiness::Unknown };
        self.begin_use(map, subtree);
        let reclaim = self.reclaims.entry(subtree).or_default();
        if reclaim.reclaimed_by == Some(current_owner) {
            return Readiness::Ready;
        }
        let start = !std::mem::replace(&mut reclaim.is_running, true);
        Readiness::Wait { finished_round: reclaim.finished_round.subscribe(), start }
    }

    /// Requires another round, because the owner did not know a handle. `reclaim_round` is the last round before the
    /// request was sent. A later round has already repeated the handles.
    pub fn invalidate(&mut self, subtree: SubtreeId, reclaim_round: u64) {
        if let Some(reclaim) = self.reclaims.get_mut(&subtree)
            && reclaim.round <= reclaim_round
        {
            reclaim.repeat();
            self.changed.notify_waiters();
        }
    }

    /// Requires a reclaim as soon as the client has the map of this epoch, because the owner waits for this session.
    pub fn ask(&mut self, subtree: SubtreeId, epoch: Epoch) {
        self.asked.entry(subtree).or_insert(epoch);
    }

    /// Begins a round, and returns the handles to send. A handle that is added later sees the new round number.
    ///
    /// The map must not be older than the epoch that the owner will get. The end of a reclaim concerns all handles of
    /// this epoch, including those of subtrees that were merged before.
    pub fn begin_round(&mut self, map: &ClusterMap, subtree: SubtreeId) -> Vec<ReclaimedHandle> {
        self.follow_merges(map);
        self.last_round += 1;
        let reclaim = self.reclaims.entry(subtree).or_default();
        reclaim.round = self.last_round;
        reclaim.round_epoch = map.epoch;
        (reclaim.must_repeat, reclaim.is_sending) = (false, true);
        let open = self.numbers(subtree).filter_map(|handle| self.open.get(&handle));
        open.filter(|open| matches!(open.state, HandleState::Open)).map(|open| open.record).collect()
    }

    /// Ends a round that has reached the owner. Returns false if another round is needed.
    pub fn finish_round(&mut self, subtree: SubtreeId, incarnation: OwnerIncarnation) -> bool {
        let Some(reclaim) = self.reclaims.get_mut(&subtree) else { return false };
        reclaim.is_sending = false;
        self.changed.notify_waiters();
        if reclaim.must_repeat {
            return false;
        }
        (reclaim.reclaimed_by, reclaim.finished_round_epoch) = (Some(incarnation), reclaim.round_epoch);
        // `send_replace` stores the number also if nobody waits.
        reclaim.finished_round.send_replace(reclaim.round);
        true
    }

    /// Returns whether the requests of a round are under way.
    pub fn is_sending(&self, subtree: SubtreeId) -> bool {
        self.reclaims.get(&subtree).is_some_and(|reclaim| reclaim.is_sending)
    }

    /// Decides how a reclaim continues after a round. `since_epoch` is the epoch of the map when the reclaim began.
    ///
    /// A rename by another client may have moved an open file into this subtree. The owner must know this handle before
    /// the client ends the reclaim. So the client first asks every other owner that should know one of its handles, in
    /// a round that began at `since_epoch` or later. An owner that has moved the file away answers with the new
    /// subtree. Later renames bring their handles along, because an owner that waits for sessions does not move files
    /// to other subtrees.
    pub fn next_step(
        &mut self,
        map: &ClusterMap,
        subtree: SubtreeId,
        incarnation: OwnerIncarnation,
        since_epoch: Epoch,
    ) -> NextStep {
        self.follow_merges(map);
        if self.current_owner(map, subtree) != Some(incarnation) {
            return NextStep::OwnerChanged;
        }
        let Some(reclaim) = self.reclaims.get(&subtree) else { return NextStep::OwnerChanged };
        if reclaim.must_repeat {
            return NextStep::RepeatRound;
        }
        if reclaim.completed_for == Some(incarnation) {
            return NextStep::Done;
        }
        let has_ended = |(id, epoch): (&SubtreeId, &Epoch)| map.subtrees.get(id).is_none_or(|now| now.epoch != *epoch);
        let mut waits = self.awaits_inheritance || self.leased_epochs.iter().any(has_ended);
        let mut start = Vec::new();
        for other in self.subtrees_with_handles().into_iter().filter(|other| *other != subtree) {
            let reclaim = self.reclaims.entry(other).or_default();
            if reclaim.finished_round_epoch >= since_epoch {
                continue;
            }
            waits = true;
            if !reclaim.is_running && map.subtrees.contains_key(&other) {
                reclaim.is_running = true;
                start.push(other);
            } else if reclaim.is_running && reclaim.round_epoch < since_epoch && !reclaim.must_repeat {
                reclaim.must_repeat = true;
                self.changed.notify_waiters();
            }
        }
        if waits { NextStep::WaitForOthers(start) } else { NextStep::SendEnd }
    }

    /// Returns the subtrees in which the session has open handles.
    pub fn subtrees_with_handles(&self) -> Vec<SubtreeId> {
        let (mut found, mut last) = (Vec::new(), None);
        while let Some(subtree) = self.subtree_after(last) {
            last = Some(subtree);
            let mut open = self.numbers(subtree).filter_map(|handle| self.open.get(&handle));
            if open.any(|open| matches!(open.state, HandleState::Open)) {
                found.push(subtree);
            }
        }
        found
    }

    /// Moves a handle to the subtree that a server has named, and requires a new reclaim there.
    pub fn move_and_reclaim(&mut self, handle: u64, subtree: SubtreeId) {
        self.transfer(handle, subtree);
        self.reclaims.entry(subtree).or_default().repeat();
        self.changed.notify_waiters();
    }

    /// Ends an attempt to reclaim. `reached` is the owner that received everything, or `None` after an error. Returns
    /// true if no other attempt is needed.
    pub fn finish_reclaim(&mut self, map: &ClusterMap, subtree: SubtreeId, reached: Option<OwnerIncarnation>) -> bool {
        let current_owner = self.current_owner(map, subtree);
        let Some(reclaim) = self.reclaims.get_mut(&subtree) else { return true };
        reclaim.is_sending = false;
        self.changed.notify_waiters();
        let is_finished = current_owner.is_none() || (reached == current_owner && !reclaim.must_repeat);
        if is_finished {
            reclaim.completed_for = reached;
            reclaim.is_running = false;
            reclaim.finished_round.send_replace(reclaim.round);
        }
        is_finished
    }
}

impl ReclaimState {
    /// Requires another round or, if no reclaim runs, a new reclaim.
    fn repeat(&mut self) {
        (self.reclaimed_by, self.finished_round_epoch) = (None, Epoch(0));
        if self.is_running {
            self.must_repeat = true;
        } else {
            self.completed_for = None;
        }
    }
}

/// The error for a subtree that the cluster map does not have yet.
pub(super) fn unknown_subtree_error(subtree: SubtreeId) -> Error {
    Error::new(Reason::Unavailable, format!("{subtree} is not in the cluster map yet"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtrees_with_handles_are_found_up_to_the_highest_number() {
        let mut handles = Handles::default();
        for (handle, subtree) in [(1, 7), (2, u64::MAX), (3, u64::MAX)] {
            handles.insert(ReclaimedHandle { handle, ..ReclaimedHandle::default() }, SubtreeId(subtree));
        }
        assert_eq!(handles.subtrees_with_handles(), [SubtreeId(7), SubtreeId(u64::MAX)]);
    }

    #[test]
    fn a_new_epoch_costs_a_reclaim_only_with_handles_or_if_the_owner_asks() {
        let map_of = |epoch| {
            let mut map = ClusterMap { epoch: Epoch(epoch), ..ClusterMap::default() };
            for subtree in 1..=100 {
                let found = pando_cluster_map::Subtree { epoch: Epoch(epoch), ..Default::default() };
                map.subtrees.insert(SubtreeId(subtree), found);
            }
            map
        };
        let mut handles = Handles::default();
        handles.insert(ReclaimedHandle { handle: 1, ..ReclaimedHandle::default() }, SubtreeId(7));
        for used in [7, 8] {
            assert!(matches!(handles.readiness(&map_of(1), SubtreeId(used)), Readiness::Ready));
        }
        handles.ask(SubtreeId(9), Epoch(2));
        assert_eq!(handles.take_due(&map_of(1)), [], "the map of the owner that has asked is not here yet");
        assert_eq!(handles.take_due(&map_of(2)), [SubtreeId(7), SubtreeId(9)]);
        handles.ask(SubtreeId(9), Epoch(2));
        assert_eq!(handles.take_due(&map_of(2)), [], "both reclaims are running");
    }
}
