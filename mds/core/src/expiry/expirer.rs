//! [`Expirer`]: carries out the rule of one directory.
//!
//! A walk fills two queues: by the time at which files are due, and by their age. Files that arrive later come after all of
//! these, and the rank refuses to remove one that has changed. So the queues stay right until they run out, and only then
//! does the next walk follow. The state is in memory alone: another owner of the job begins with a walk.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, expiry};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    ExpiredFile, Expiry, GetExpiryRequest, GetExpiryResponse, RemovalManner, Remover, Target, UnlinkRequest, Usage,
};
use pando_proto::{Epoch, Errno, Error, Ino, Reason, SubtreeId};

use super::gauge::{Gauge, lag_of};
use super::queue::{Order, Queue};
use super::{Candidate, Results, Round, Walk};
use crate::Pacer;
use crate::sweep::Moment;

/// The files that are removed at the same time.
const PARALLEL_REMOVALS: usize = 64;
/// The files in one queue of each rule together (I8), and the bounds for the share of one rule.
const QUEUED_FILES: usize = 1 << 18;
const QUEUE_BOUNDS: (usize, usize) = (256, 1 << 16);
/// The size of a directory is read so often. With many rules, each one adds the second time.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
const LOOK_INTERVAL_PER_RULE: Duration = Duration::from_millis(5);
/// The pause after a failure, and after a look that has found the tree unchanged.
const PAUSE: Duration = Duration::from_secs(1);
/// A file that was open or had changed is listed again after this time at the latest.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The name of the remover in a trash.
const PROGRAM: &[u8] = b"expiry";

/// The round that is under way.
#[derive(Debug, Default)]
enum Sent {
    #[default]
    Nothing,
    /// The sizes of the directory, and of so many spared subtrees.
    Look(usize),
    /// These sizes, and then the change marks of the other subtrees.
    LookBeforeWalk(usize),
    Listings,
    Removals(Vec<Rc<Candidate>>),
}

/// The knowledge from the last walk, or from the running one.
#[derive(Debug, Default)]
struct Listed {
    by_due_time: Queue,
    by_age: Queue,
    /// The subtrees of the tree at the start of the walk, each with its route, and whether it was spared.
    shape: Vec<(SubtreeId, u64, bool)>,
    /// The change marks at the start of the walk, unless a later one has to look at some file again.
    marks: Option<Vec<u64>>,
    /// The time from which a file may be due that is in no queue.
    expires_at: Duration,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Expirer {
    top: SubtreeId,
    root: Ino,
    rule: Arc<Expiry>,
    since: Epoch,
    sent: Sent,
    /// The running walk, with its start.
    walk: Option<(Walk, Duration)>,
    listed: Listed,
    /// The bytes above the limit at the last look, if no removal has followed.
    excess: u64,
    gauge: Gauge,
    /// The earliest times for the next round, look and walk.
    next_round_at: Duration,
    next_look_at: Duration,
    next_walk_at: Duration,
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
    fn add(&mut self, rule: &Expiry, file: Rc<Candidate>) {
        if rule.max_bytes > 0 {
            self.by_age.add(file.age_order(), Rc::clone(&file));
        }
        if let Some(order) = file.due_order() {
            self.by_due_time.add(order, file);
        }
    }
}

impl Expirer {
    /// Returns the expirer for the rule of a subtree, if that has one.
    pub fn new(map: &ClusterMap, top: SubtreeId) -> Option<Self> {
        let subtree = map.subtrees.get(&top)?;
        Some(Self {
            top,
            root: subtree.root,
            rule: subtree.expiry.clone()?,
            since: subtree.expiry_since,
            sent: Sent::Nothing,
            walk: None,
            listed: Listed::default(),
            excess: 0,
            gauge: Gauge::default(),
            next_round_at: Duration::ZERO,
            next_look_at: Duration::ZERO,
            next_walk_at: Duration::ZERO,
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

    fn shape(&self, map: &ClusterMap) -> Vec<(SubtreeId, u64, bool)> {
        let spared = expiry::spared_below(map, self.top);
        let describe = |id| Some((id, map.subtrees.get(&id)?.route, spared.contains(&id)));
        map.with_descendants([self.top]).into_iter().filter_map(describe).collect()
    }

    /// Returns the next operations. If there are none, the caller asks again after a moment.
    pub fn next_round(&mut self, map: &ClusterMap, now: Moment) -> Round {
        let is_gone = !map.subtrees.contains_key(&self.top);
        if is_gone || self.awaits_retry(now) || expiry::obstacle(map, self.top, &self.rule).is_some() {
            return Round::new();
        }
        let is_due = |order| is_due(map, now, order);
        let files = self.next_files(is_due);
        if !files.is_empty() {
            let round = files.iter().map(|file| self.removal_of(file)).collect();
            self.sent = Sent::Removals(files);
            return round;
        }
        if let Some((walk, _)) = &self.walk {
            self.sent = Sent::Listings;
            return walk.next_round();
        }
        let has_age = self.rule.shortest_age_in(b"").is_some();
        let may_lack_due_file = has_age && now.boottime >= self.listed.expires_at
            || self.listed.by_due_time.first_dropped().is_some_and(is_due);
        let look = |subtree: SubtreeId| {
            let target = Target { base: map.subtrees.get(&subtree)?.root.0, path: Bytes::new() };
            Some((subtree, Op::GetExpiry(GetExpiryRequest { caller: None, target: Some(target) })))
        };
        let walks = (may_lack_due_file || self.excess > 0) && now.boottime >= self.next_walk_at;
        if !walks && (self.rule.max_bytes == 0 || now.boottime < self.next_look_at) {
            return Round::new();
        }
        let spared = expiry::spared_below(map, self.top);
        let is_entered = |id: &SubtreeId| map.with_ancestors(*id).all(|above| !spared.contains(&above));
        let is_topmost = |id: &&SubtreeId| map.with_ancestors(**id).nth(1).is_some_and(|parent| is_entered(&parent));
        let mut subtrees = Vec::from_iter([self.top].into_iter().chain(spared.iter().filter(is_topmost).copied()));
        self.sent = if walks { Sent::LookBeforeWalk } else { Sent::Look }(subtrees.len() - 1);
        if walks {
            subtrees
                .extend(map.with_descendants([self.top]).into_iter().filter(|id| *id != self.top && is_entered(id)));
        }
        subtrees.into_iter().filter_map(look).collect()
    }

    /// Takes the files that are due from the queues, or else the oldest ones that make up the excess.
    fn next_files(&mut self, is_due: impl Fn(Order) -> bool) -> Vec<Rc<Candidate>> {
        let Listed { by_due_time, by_age, .. } = &mut self.listed;
        let mut files = Vec::from_iter(std::iter::from_fn(|| by_due_time.pop_if(&is_due)).take(PARALLEL_REMOVALS));
        for file in &files {
            by_age.remove(file.age_order(), file);
        }
        // Only a whole walk knows the oldest files.
        if !files.is_empty() || self.walk.is_some() {
            return files;
        }
        while files.len() < PARALLEL_REMOVALS
            && let Some(file) = by_age.pop_if(|_| self.excess > 0)
        {
            self.excess = self.excess.saturating_sub(file.size);
            if let Some(order) = file.due_order() {
                by_due_time.remove(order, &file);
            }
            files.push(file);
        }
        files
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
            Sent::Look(spared) => self.take_looks(map, now.boottime, spared, results).map(drop),
            Sent::LookBeforeWalk(spared) => self
                .take_looks(map, now.boottime, spared, results)
                .map(|looks| self.begin_walk(map, now.boottime, &looks)),
            Sent::Listings => self.take_listings(map, now, results),
            Sent::Removals(files) => self.take_removals(now.boottime, files, results),
        };
        if outcome.as_ref().is_err_and(Error::is_retryable) {
            self.next_round_at = now.boottime + PAUSE;
            // The paths begin at the roots of subtrees, so the same requests would fail again.
            if self.listed.shape != self.shape(map) {
                self.walk = None;
                self.listed = Listed::default();
            }
        }
        outcome
    }

    /// Notes the bytes that the rule covers. Returns the answers of the subtrees that it enters.
    fn take_looks(
        &mut self,
        map: &ClusterMap,
        now: Duration,
        spared: usize,
        results: Results,
    ) -> Result<Vec<GetExpiryResponse>, Error> {
        self.excess = 0;
        self.next_look_at = now + LOOK_INTERVAL.max(LOOK_INTERVAL_PER_RULE * rule_count(map) as u32);
        let look_in = |result| match result {
            Ok(Reply::GetExpiry(look)) => Ok(look),
            Ok(_) => Err(Error::new(Reason::Unavailable, "a rank has sent the result of another operation")),
            Err(Error { message, .. }) => Err(Error::new(Reason::Unavailable, message)),
        };
        let mut looks = results.into_iter().map(look_in).collect::<Result<Vec<_>, _>>()?;
        if self.rule.max_bytes > 0 {
            let bytes_in = |usage: Usage| usage.bytes.saturating_add(usage.shared_bytes);
            let without = |size: u64, look: &GetExpiryResponse| {
                size.saturating_sub(look.usage.filter(|usage| usage.is_complete).map_or(u64::MAX, bytes_in))
            };
            let size = looks[1..=spared].iter().fold(looks[0].usage.map_or(0, bytes_in), without);
            self.excess = self.gauge.note_size(now, size, lag_of(map, self.top)).saturating_sub(self.rule.max_bytes);
        }
        looks.drain(1..=spared);
        Ok(looks)
    }

    /// Begins a walk, unless it would find what the last one has found.
    fn begin_walk(&mut self, map: &ClusterMap, now: Duration, looks: &[GetExpiryResponse]) {
        let marks = Some(Vec::from_iter(looks.iter().flat_map(|look| look.change_mark.iter().copied())));
        let shape = self.shape(map);
        let expires_at = now.saturating_add(self.rule.shortest_age_in(b"").unwrap_or_default());
        let has_all = self.listed.by_due_time.first_dropped().or(self.listed.by_age.first_dropped()).is_none();
        if has_all && self.listed.marks == marks && self.listed.shape == shape {
            self.listed.expires_at = expires_at;
            self.next_walk_at = now + PAUSE;
            return;
        }
        let spared = Vec::from_iter(shape.iter().filter(|(.., is_spared)| *is_spared).map(|(id, ..)| id.0));
        self.walk = Some((Walk::new(map, Arc::clone(&self.rule), (self.top, self.root), &spared), now));
        self.listed = Listed { shape, marks, expires_at, ..Listed::default() };
    }

    fn take_listings(&mut self, map: &ClusterMap, now: Moment, results: Results) -> Result<(), Error> {
        // The files of this round may lie in a subtree that is gone again when the shape is compared.
        if self.listed.shape != self.shape(map) {
            self.listed.shape.clear();
        }
        let Some((walk, began)) = &mut self.walk else { return Ok(()) };
        for file in walk.take(map, results)? {
            self.listed.add(&self.rule, Rc::new(file));
        }
        let limit = (QUEUED_FILES / rule_count(map)).clamp(QUEUE_BOUNDS.0, QUEUE_BOUNDS.1);
        self.listed.by_age.trim(limit, |_| true);
        self.listed.by_due_time.trim(limit, |order| !is_due(map, now, order));
        let damage = walk.take_damage();
        if walk.next_round().is_empty() {
            self.next_walk_at = now.boottime + Pacer::EXPIRY.rest_after(now.boottime.saturating_sub(*began));
            self.walk = None;
            self.look_next();
        }
        if damage.is_some() {
            self.listed.marks = None;
        }
        damage.map_or(Ok(()), Err)
    }

    fn take_removals(&mut self, now: Duration, files: Vec<Rc<Candidate>>, results: Results) -> Result<(), Error> {
        self.look_next();
        let mut failure: Option<Error> = None;
        let mut freed_below = 0_u64;
        for (file, result) in files.into_iter().zip(results) {
            // After a failure that may pass, the file may be gone too.
            if file.base.subtree != self.top && result.as_ref().err().is_none_or(Error::is_retryable) {
                freed_below = freed_below.saturating_add(file.size);
            }
            let Err(error) = result else { continue };
            // A file that was only open leaves no change mark.
            self.listed.marks = None;
            self.listed.expires_at = self.listed.expires_at.min(now + RECHECK_INTERVAL);
            if error.is_retryable() {
                self.listed.add(&self.rule, file);
                failure = Some(error);
            } else if !is_refusal(&error) {
                failure.get_or_insert(error);
            }
        }
        if freed_below > 0 && self.rule.max_bytes > 0 {
            self.gauge.note_freed_below(now, freed_below);
        }
        failure.map_or(Ok(()), Err)
    }

    /// Lets no further file go for its size before a new look.
    fn look_next(&mut self) {
        self.excess = 0;
        self.next_look_at = Duration::ZERO;
    }
}
