//! The end of snapshots, from one pass to the next (R108).
//!
//! 1. All subtrees get the map in which a snapshot is closed, and settle. From then on, only a fill adds a pin of it.
//! 2. The pass deletes the pins whose inodes have no origin any more. A snapshot that no pin needs is unused.
//! 3. When the tokens of that time have expired, the map forgets the snapshot.
//! 4. The next pass deletes the versions that no snapshot reads, with their contents.
//!
//! A snapshot that pins need loses what no clone shares in the same way: one pass traces that, and a later one deletes it
//! when the tokens have expired (R131).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::HoldingsRecord;
use pando_proto::{Epoch, Error};

use super::census::PinCensus;
use super::pins::Pins;
use super::sharing::{Shared, Trace};
use super::snapshot_pass::{Found, Leftovers, Position, SnapshotPass};
use crate::Pacer;

/// The state of the sweep of the snapshots between its passes. A new sweep finds it again.
#[derive(Debug, Default)]
pub struct Progress {
    /// The closed snapshots without pins, each with an epoch after its last use.
    unused: BTreeMap<u32, Epoch>,
    /// The holdings in the pool, if they are known.
    holdings: Option<HoldingsRecord>,
    /// The last pass has met contents that are lent.
    has_lent: bool,
    /// The next pass may free something: the last one has found pins newly spent, or the map has forgotten a snapshot.
    has_work: bool,
    /// The last pass has failed for a reason that may pass, such as a shard that does not answer.
    was_interrupted: bool,
    /// The pins of closed snapshots in the last pass.
    census: PinCensus,
    /// The versions that a trace could free, as the last pass has found them.
    leftovers: Leftovers,
    /// The leftovers at the last trace, and the sum of its origins unless it has to be repeated.
    traced: (Leftovers, Option<u64>),
    /// The result of the last trace until a pass has used it, with an epoch after the last use of all else.
    shared: Option<(Shared, Epoch)>,
}

fn closed_snapshots(map: &ClusterMap) -> impl Iterator<Item = u32> {
    map.all_snapshots().filter(|snapshot| !map.is_open(snapshot)).map(|snapshot| snapshot.number)
}

impl Progress {
    /// Begins a pass under the present map.
    pub fn begin_pass(&mut self, map: Arc<ClusterMap>) -> SnapshotPass {
        let closed: Vec<u32> = closed_snapshots(&map).filter(|number| !self.unused.contains_key(number)).collect();
        // Only a pass that may find something unused has to disturb the subtrees.
        let position = if closed.is_empty() && !self.has_lent { Position::Pins } else { Position::Settle };
        let pins = Pins { census: std::mem::take(&mut self.census).for_next_pass(), ..Pins::default() };
        // After a loss, a walk may miss names that a repair needs.
        let may_trace = self.shared.is_none() && !map.has_unchecked_loss();
        SnapshotPass {
            trace: if may_trace { Trace::new(&self.leftovers.snapshots) } else { Trace::default() },
            traced_origins: self.traced.1.filter(|_| self.traced.0 == self.leftovers),
            shared: self.shared.take_if(|(_, epoch)| *epoch < map.oldest_token()).map(|(shared, _)| shared),
            map,
            position,
            closed,
            stored_holdings: self.holdings.take(),
            pins,
            found: Found::new(may_trace),
        }
    }

    /// Takes the results of a pass. Returns its first failure.
    pub fn end_pass(&mut self, pass: SnapshotPass) -> Result<(), Error> {
        if let Some(epoch) = pass.found.unused_at {
            self.unused.extend(pass.kept_and_unused().1.into_iter().map(|number| (number, epoch)));
        }
        if pass.found.has_all_pins {
            self.census = pass.pins.census;
        }
        if pass.shared.is_some() && pass.found.error.is_some() {
            self.traced.1 = None;
        } else if pass.found.may_trace && pass.found.origins.is_some() {
            let is_whole = pass.found.error.is_none() && !pass.trace.lacks_snapshots;
            self.traced = (self.leftovers.clone(), pass.found.origins.filter(|_| is_whole));
        }
        if let Some(epoch) = pass.found.unused_at.filter(|_| pass.found.has_traced) {
            self.shared = Some((pass.trace.shared, epoch));
        }
        if pass.found.has_all_versions {
            self.has_lent = pass.found.has_lent;
            self.leftovers = pass.found.leftovers;
        }
        let has_new_leftovers = !self.leftovers.snapshots.is_subset(&self.traced.0.snapshots);
        self.has_work = self.census.is_provisional() || pass.found.may_trace && has_new_leftovers;
        self.was_interrupted = pass.found.error.as_ref().is_some_and(Error::is_retryable);
        self.holdings = pass.stored_holdings;
        pass.found.error.map_or(Ok(()), Err)
    }

    /// Returns the holdings that the sweep has stored last.
    pub fn holdings(&self) -> Option<&HoldingsRecord> {
        self.holdings.as_ref()
    }

    /// Returns the unused snapshots whose last tokens have expired. The map may forget them.
    pub fn forgettable(&self, map: &ClusterMap) -> Vec<u32> {
        self.unused.iter().filter(|(_, epoch)| **epoch < map.oldest_token()).map(|(number, _)| *number).collect()
    }

    /// Notes that the map has forgotten these snapshots.
    pub fn note_forgotten(&mut self, numbers: &[u32]) {
        self.unused.retain(|number, _| !numbers.contains(number));
        self.has_work = true;
    }

    /// Returns the rest after a pass under the map `before`. `is_full`: a placement group refuses writes.
    pub fn rest(&self, before: &ClusterMap, map: &ClusterMap, pass_time: Duration, is_full: bool) -> Duration {
        let is_newly_closed = |number: u32| number > before.last_cut() || before.open_snapshot(number).is_some();
        let may_free = self.shared.as_ref().is_some_and(|(_, epoch)| *epoch < map.oldest_token());
        if self.has_work || may_free || closed_snapshots(map).any(is_newly_closed) {
            return if is_full { Duration::ZERO } else { Pacer::SWEEP_WITH_WORK.rest_after(pass_time) };
        }
        // The time of such a pass is mostly that of its timeouts, so its repetition gets the shortest rest.
        Pacer::SWEEP.rest_after(if self.was_interrupted { Duration::ZERO } else { pass_time })
    }
}
