//! [`Expirer`]: carries out the rule of one directory.
//!
//! A [`Pass`] chooses the files. The totals of the directory only start a pass, or stop one that others have overtaken. Files that
//! will be due later wait in a queue. The rank refuses to remove one that has changed, so the queue stays right until it runs
//! out. The state is in memory alone: another owner of the job begins with a pass.

use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, expiry};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{ExpiredFile, Expiry, GetExpiryRequest, RemovalManner, Remover, Target, UnlinkRequest};
use pando_proto::{Epoch, Errno, Error, Ino, Reason, SubtreeId};

use super::queue::{Order, Queue};
use super::tally::MARGIN_DIVISOR;
use super::{Candidate, Found, Pass, Results, Round};
use crate::Pacer;
use crate::features::sweep::Moment;

/// The files that are removed at the same time.
const PARALLEL_REMOVALS: usize = 64;
/// The files in the queues of all rules together (I8), and the bounds for the share of one rule.
const QUEUED_FILES: usize = 1 << 18;
const QUEUE_BOUNDS: (usize, usize) = (256, 1 << 16);
/// The passes that run at the same time. Each one takes a few MiB (I8).
const PARALLEL_PASSES: usize = 16;
/// The size of a directory is read so often. With many rules, each one adds the second time.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
const LOOK_INTERVAL_PER_RULE: Duration = Duration::from_millis(5);
/// The pause after a failure, and after a look that has found the tree unchanged. It is also the longest rest of a rule whose
/// files have exceeded its size.
const PAUSE: Duration = Duration::from_secs(1);
/// A file that was open or had changed is listed again after this time at the latest.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The name of the remover in a trash.
const PROGRAM: &[u8] = b"expiry";

/// The slots for the passes of all rules. Each running pass holds a weak reference, so its slot is free when it is dropped.
#[derive(Clone, Debug, Default)]
pub struct Slots(Rc<()>);

impl Slots {
    fn take(&self) -> Option<Weak<()>> {
        (Rc::weak_count(&self.0) < PARALLEL_PASSES).then(|| Rc::downgrade(&self.0))
    }
}

/// The round that is under way.
#[derive(Debug, Default)]
enum Sent {
    #[default]
    Nothing,
    /// The size of the directory.
    Look,
    /// That size, and the change marks of all subtrees that the rule enters.
    LookBeforePass,
    LookAfterWalk,
    Listings,
    Removals(Vec<Candidate>),
}

/// The knowledge from the last pass, or from the running one.
#[derive(Debug, Default)]
struct Listed {
    /// The running pass, with its start.
    pass: Option<(Pass, Duration)>,
    /// The files that go now, and those that go later.
    going: VecDeque<Candidate>,
    queue: Queue,
    /// The subtrees of the tree at the start of the pass, and the epoch of that map.
    shape: Shape,
    epoch: Epoch,
    was_reshaped: bool,
    /// The change marks at that start, unless a later pass has to look at some file again.
    marks: Option<Vec<u64>>,
    /// The size of the directory at that start, less the files that the rule has removed.
    expected_bytes: u64,
    /// The files have exceeded the size.
    was_over: bool,
    /// The time from which a file may be due that is not in the queue.
    expires_at: Duration,
}

/// Subtrees, each with its route, and whether it is spared.
type Shape = Vec<(SubtreeId, u64, bool)>;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Expirer {
    top: SubtreeId,
    root: Ino,
    rule: Arc<Expiry>,
    since: Epoch,
    slots: Slots,
    slot: Option<Weak<()>>,
    sent: Sent,
    listed: Listed,
    /// The totals at the last look. They include much that the rule cannot remove.
    total_bytes: u64,
    /// The earliest times for the next round, look and pass.
    next_round_at: Duration,
    next_look_at: Duration,
    next_pass_at: Duration,
}

fn rule_count(map: &ClusterMap) -> usize {
    map.subtrees.values().filter(|subtree| subtree.expiry.is_some()).count().max(1)
}

fn is_due(map: &ClusterMap, now: Moment, (due_at, arrived_at): Order) -> bool {
    map.history.times.has_surely_lasted(arrived_at..due_at, now.wall)
}

/// Returns true for an error which shows that a file is not the listed one any more, or may not be removed now.
fn is_refusal(error: &Error) -> bool {
    let is_gone = matches!(error.errno, Errno::ENOENT | Errno::ENOTDIR | Errno::EISDIR | Errno::ELOOP);
    is_gone || matches!(error.errno, Errno::ECANCELED | Errno::EACCES | Errno::EPERM | Errno::ENAMETOOLONG)
}

impl Listed {
    fn add(&mut self, found: Found) {
        for (file, cause) in found {
            if cause.is_some() { self.going.push_back(file) } else { self.queue.add(file) }
        }
    }

    fn is_busy(&self) -> bool {
        self.pass.is_some() || !self.going.is_empty()
    }
}

impl Expirer {
    /// Returns the expirer for the rule of a subtree, if that has one.
    pub fn new(map: &ClusterMap, top: SubtreeId, slots: &Slots) -> Option<Self> {
        let subtree = map.subtrees.get(&top)?;
        Some(Self {
            top,
            root: subtree.root,
            rule: subtree.expiry.clone()?,
            since: subtree.expiry_since,
            slots: slots.clone(),
            // The totals may still be incomplete, and a dry run has not needed them either.
            total_bytes: u64::MAX,
            next_look_at: Duration::MAX,
            ..Self::default()
        })
    }

    /// Returns true while the map has this rule.
    pub fn is_in_force(&self, map: &ClusterMap) -> bool {
        map.subtrees.get(&self.top).is_some_and(|subtree| subtree.expiry_since == self.since)
    }

    /// Returns true during the pause after a failure.
    pub fn awaits_retry(&self, now: Moment) -> bool {
        now.boottime < self.next_round_at
    }

    fn shape(&self, map: &ClusterMap) -> Shape {
        let spared = expiry::spared_below(map, self.top);
        let describe = |id| Some((id, map.subtrees.get(&id)?.route, spared.contains(&id)));
        map.with_descendants([self.top]).into_iter().filter_map(describe).collect()
    }

    fn has_listed_shape(&self, map: &ClusterMap) -> bool {
        !self.listed.was_reshaped && self.listed.shape == self.shape(map)
    }

    /// Returns true if a directory has left the tree since the start of the pass, which the totals learn late. Such a rename
    /// makes it a subtree, unless it is one.
    fn has_lost_directory(&self, map: &ClusterMap) -> bool {
        let mut listed = BTreeSet::from_iter(self.listed.shape.iter().map(|(id, ..)| *id));
        for split in map.lineage.iter().filter(|it| !it.merged && it.epoch > self.listed.epoch) {
            if listed.contains(&split.parent) {
                listed.insert(split.child);
            }
        }
        listed.into_iter().any(|id| map.subtrees.contains_key(&id) && !map.with_ancestors(id).any(|it| it == self.top))
    }

    /// Returns the next operations. If there are none, the caller asks again after a moment.
    pub fn next_round(&mut self, map: &ClusterMap, now: Moment) -> Round {
        let is_gone = !map.subtrees.contains_key(&self.top);
        if is_gone || self.awaits_retry(now) || expiry::obstacle(map, self.top, &self.rule).is_some() {
            self.slot = None;
            return Round::new();
        }
        let has_size = self.rule.max_bytes > 0;
        let wants_look = has_size && now.boottime >= self.next_look_at;
        if wants_look && !self.listed.going.is_empty() {
            return self.look(map, Sent::Look);
        }
        let is_due = |order| is_due(map, now, order);
        let Listed { going, queue, .. } = &mut self.listed;
        let next = || going.pop_front().or_else(|| queue.pop_if(is_due));
        let files = Vec::from_iter(std::iter::from_fn(next).take(PARALLEL_REMOVALS));
        if !files.is_empty() {
            let round = files.iter().map(|file| self.removal_of(file)).collect();
            self.sent = Sent::Removals(files);
            return round;
        }
        if let Some((pass, _)) = &self.listed.pass {
            self.sent = Sent::Listings;
            let round = pass.next_round();
            return if round.is_empty() { self.look(map, Sent::LookAfterWalk) } else { round };
        }
        let has_age = self.rule.shortest_age_in(b"").is_some();
        let may_lack_due_file =
            has_age && now.boottime >= self.listed.expires_at || self.listed.queue.first_dropped.is_some_and(is_due);
        let may_be_over = has_size && self.total_bytes > self.rule.max_bytes;
        if (may_lack_due_file || may_be_over)
            && now.boottime >= self.next_pass_at
            && let Some(slot) = self.slots.take()
        {
            self.slot = Some(slot);
            return self.look(map, Sent::LookBeforePass);
        }
        if wants_look { self.look(map, Sent::Look) } else { Round::new() }
    }

    fn look(&mut self, map: &ClusterMap, sent: Sent) -> Round {
        let mut subtrees = vec![self.top];
        if !matches!(sent, Sent::Look) {
            let spared = expiry::spared_below(map, self.top);
            let is_entered =
                |id: &SubtreeId| *id != self.top && !map.with_ancestors(*id).any(|it| spared.contains(&it));
            subtrees.extend(map.with_descendants([self.top]).into_iter().filter(is_entered));
        }
        self.sent = sent;
        let look = |subtree: SubtreeId| {
            let target = Target { base: map.subtrees.get(&subtree)?.root.0, path: Bytes::new() };
            Some((subtree, Op::GetExpiry(GetExpiryRequest { caller: None, target: Some(target) })))
        };
        subtrees.into_iter().filter_map(look).collect()
    }

    fn removal_of(&self, file: &Candidate) -> (SubtreeId, Op) {
        let Candidate { ino, version, nlink, path_time, base, .. } = *file;
        let target = base.target(&file.path);
        let expired = ExpiredFile {
            ino,
            version,
            nlink,
            path_time,
            subtree: base.subtree.0,
            route: base.route,
            rule_since: self.since.0,
        };
        let remover =
            Remover { process: 1, program: PROGRAM.into(), manner: RemovalManner::Listed.into(), ..Remover::default() };
        let request = UnlinkRequest {
            caller: Some(self.rule.caller()),
            parents: target.path.iter().filter(|byte| **byte == b'/').count() as u32,
            target: Some(target),
            remover: Some(remover),
            expired: Some(Box::new(expired)),
            ..UnlinkRequest::default()
        };
        (base.subtree, Op::Unlink(request))
    }

    /// Takes the results of the last round.
    ///
    /// # Errors
    /// A part of the round has failed. The expirer repeats that after a pause if the error may pass, and else goes on.
    pub fn take(&mut self, map: &ClusterMap, now: Moment, results: Results) -> Result<(), Error> {
        let outcome = match std::mem::take(&mut self.sent) {
            Sent::Nothing => Ok(()),
            Sent::Look => self.take_looks(map, now, results).map(drop),
            Sent::LookBeforePass => self.take_looks(map, now, results).map(|marks| self.begin_pass(map, now, marks)),
            Sent::LookAfterWalk => self.take_looks(map, now, results).map(|marks| self.settle_pass(now, marks)),
            Sent::Listings => self.take_listings(map, now, results),
            Sent::Removals(files) => self.take_removals(now.boottime, files, results),
        };
        if outcome.as_ref().is_err_and(Error::is_retryable) {
            self.next_round_at = now.boottime + PAUSE;
            // The paths begin at the roots of subtrees, so the same requests would fail again.
            if !self.has_listed_shape(map) {
                self.listed = Listed::default();
            }
        }
        if !self.listed.is_busy() {
            self.slot = None;
        }
        outcome
    }

    /// Notes the totals, and returns the change marks. Drops a pass whose tally has much that has left the directory since.
    fn take_looks(&mut self, map: &ClusterMap, now: Moment, results: Results) -> Result<Vec<u64>, Error> {
        let look_in = |result| match result {
            Ok(Reply::GetExpiry(look)) => Ok(look),
            Ok(_) => Err(Error::new(Reason::Unavailable, "a rank has sent the result of another operation")),
            Err(Error { message, .. }) => Err(Error::new(Reason::Unavailable, message)),
        };
        let looks = results.into_iter().map(look_in).collect::<Result<Vec<_>, _>>()?;
        self.next_look_at = now.boottime + LOOK_INTERVAL.max(LOOK_INTERVAL_PER_RULE * rule_count(map) as u32);
        let usage = looks[0].usage.unwrap_or_default();
        self.total_bytes = usage.bytes.saturating_add(usage.shared_bytes);
        let left_bytes = self.listed.expected_bytes.saturating_sub(self.total_bytes);
        let has_shrunk = usage.is_complete && left_bytes > self.rule.max_bytes / MARGIN_DIVISOR;
        if self.listed.is_busy() && (has_shrunk || self.has_lost_directory(map)) {
            self.listed = Listed::default();
        }
        Ok(looks.into_iter().flat_map(|look| look.change_mark).collect())
    }

    /// Begins a pass, unless it would find what the last one has found.
    fn begin_pass(&mut self, map: &ClusterMap, now: Moment, marks: Vec<u64>) {
        let marks = Some(marks);
        let expires_at = now.boottime.saturating_add(self.rule.shortest_age_in(b"").unwrap_or_default());
        if self.listed.queue.first_dropped.is_none() && self.listed.marks == marks && self.has_listed_shape(map) {
            self.listed.expires_at = expires_at;
            self.next_pass_at = now.boottime + PAUSE;
            return;
        }
        let shape = self.shape(map);
        let spared = Vec::from_iter(shape.iter().filter(|(.., is_spared)| *is_spared).map(|(id, ..)| id.0));
        let pass = Pass::new(map, Arc::clone(&self.rule), (self.top, self.root), &spared, now.wall);
        let pass = Some((pass, now.boottime));
        self.listed = Listed {
            pass,
            shape,
            epoch: map.epoch,
            marks,
            expected_bytes: self.total_bytes,
            expires_at,
            ..Listed::default()
        };
    }

    fn take_listings(&mut self, map: &ClusterMap, now: Moment, results: Results) -> Result<(), Error> {
        // The files of this round may lie in a subtree that is gone again when the shape is compared.
        self.listed.was_reshaped = !self.has_listed_shape(map);
        let Some((pass, _)) = &mut self.listed.pass else { return Ok(()) };
        let found = pass.take(map, results, |span, now| map.history.times.has_surely_lasted(span, now))?;
        let damage = pass.take_damage();
        self.listed.add(found);
        self.listed.queue.trim((QUEUED_FILES / rule_count(map)).clamp(QUEUE_BOUNDS.0, QUEUE_BOUNDS.1));
        self.end_finished_pass(now);
        if damage.is_some() {
            self.listed.marks = None;
        }
        damage.map_or(Ok(()), Err)
    }

    fn settle_pass(&mut self, now: Moment, marks: Vec<u64>) {
        let Some((pass, _)) = &mut self.listed.pass else { return };
        let is_unchanged = self.listed.marks == Some(marks);
        if let Some((tally, _)) = &pass.tally {
            self.listed.was_over = tally.may_exceed();
            if tally.needs_another_pass() {
                self.listed.marks = None;
            }
        }
        let found = pass.settle(is_unchanged);
        self.listed.add(found);
        self.end_finished_pass(now);
    }

    fn end_finished_pass(&mut self, now: Moment) {
        let is_finished = |(pass, _): &mut (Pass, _)| pass.tally.is_none() && pass.next_round().is_empty();
        if let Some((_, began)) = self.listed.pass.take_if(is_finished) {
            let rest = Pacer::EXPIRY.rest_after(now.boottime.saturating_sub(began));
            self.next_pass_at = now.boottime + if self.listed.was_over { rest.min(PAUSE) } else { rest };
        }
    }

    fn take_removals(&mut self, now: Duration, files: Vec<Candidate>, results: Results) -> Result<(), Error> {
        self.total_bytes = 0;
        self.next_look_at = Duration::ZERO;
        let mut failure: Option<Error> = None;
        for (file, result) in files.into_iter().zip(results) {
            // After a failure, the file may be gone too.
            self.listed.expected_bytes = self.listed.expected_bytes.saturating_sub(file.size);
            let Err(error) = result else { continue };
            // A file that was only open leaves no change mark.
            self.listed.marks = None;
            self.listed.expires_at = self.listed.expires_at.min(now + RECHECK_INTERVAL);
            if error.is_retryable() {
                self.listed.going.push_back(file);
                failure = Some(error);
            } else if !is_refusal(&error) {
                failure.get_or_insert(error);
            }
        }
        failure.map_or(Ok(()), Err)
    }
}
