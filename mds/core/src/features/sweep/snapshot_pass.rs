//! One pass over the pins and the versions, as a sequence of stages (R108).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::{HoldingsRecord, VersionRecord};
use pando_proto::osd::Record;
use pando_proto::{Epoch, Error, Ino, ShardId};

use super::holdings::{self, UnnamedKeeper};
use super::pins::{PinUse, Pins};
use super::probe::{Finding, Probe};
use super::sharing::{Shared, Trace, hash_of};
use super::versions::{FileStates, ends_early, is_name_read, is_read, may_end_early, readers_of};
use super::{Batch, Page, Plan, Step};
use crate::features::excerpt::{Excerpt, for_shell};
use crate::features::snapshots::Places;
use crate::operation::interrupt::collect_all;
use crate::store::inode::{encode, is_file};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, VersionKind};

/// The work that a pass asks for. The caller reports its end with [`SnapshotPass::end_stage`].
#[derive(Clone, Debug, PartialEq)]
pub enum Stage {
    /// Raise the fence of the sweep in all shards. Then wait until all subtrees have the map of the pass, and their
    /// earlier batches are in the pool. From then on, only a fill adds a pin of a closed snapshot.
    Settle,
    /// Give each page of this range in all shards to [`SnapshotPass::examine`].
    Sweep(Bytes, Bytes),
    /// Wait for each map that the mons have committed.
    AwaitNewestMap,
    /// Call [`SnapshotPass::walk_shared`] until that returns true.
    WalkShared,
    /// Give these clones to [`SnapshotPass::name_keepers`].
    NameKeepers(Vec<UnnamedKeeper>),
    /// Commit the new holdings.
    StoreHoldings(Batch),
}

/// The stages in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Settle,
    Pins,
    SettleAgain,
    NewPins,
    AwaitNewestMap,
    WalkShared,
    Indexes,
    Versions,
    NameKeepers,
    StoreHoldings,
    End,
}

/// The work for one page. It goes to [`SnapshotPass::conclude`] when all probes know enough.
#[derive(Debug)]
pub struct PageWork {
    /// The probes, which may run at the same time.
    pub probes: Vec<Probe>,
    plan: Plan,
}

/// A pass that [`Progress::begin_pass`](super::Progress::begin_pass) has begun.
#[derive(Debug)]
pub struct SnapshotPass {
    /// The map from the beginning of the pass. All decisions use it.
    pub(super) map: Arc<ClusterMap>,
    pub(super) position: Position,
    /// The closed snapshots that are not known to be unused.
    pub(super) closed: Vec<u32>,
    /// The holdings in the pool, if they are known.
    pub(super) stored_holdings: Option<HoldingsRecord>,
    pub(super) pins: Pins,
    pub(super) found: Found,
    /// The search for what clones share, and the sum of the origins if the last search is still true for that (R131).
    pub(super) trace: Trace,
    pub(super) traced_origins: Option<u64>,
    /// The result of an earlier search, whose last readers have no tokens any more.
    pub(super) shared: Option<Shared>,
}

/// The versions that only the clones of closed snapshots keep (R131).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leftovers {
    /// These snapshots.
    pub snapshots: BTreeSet<u32>,
    /// A sum that changes with the versions.
    digest: u64,
}

/// The results of the stages so far.
#[derive(Debug, Default)]
pub(super) struct Found {
    is_settled: bool,
    /// The pass has seen the pins of all shards.
    pub has_all_pins: bool,
    /// An epoch after the last use of all that no pin needs. It is only set if the pass has settled and has all pins.
    pub unused_at: Option<Epoch>,
    /// The pass has seen the versions of all shards.
    pub has_all_versions: bool,
    /// Some content is lent.
    pub has_lent: bool,
    holdings: HoldingsRecord,
    /// The closed snapshots that the pins need.
    kept: BTreeSet<u32>,
    pub leftovers: Leftovers,
    /// No result of an earlier trace waits, and the map allows one.
    pub may_trace: bool,
    /// The sum of the origins, if it is not that of the last trace.
    pub origins: Option<u64>,
    /// The walk of the trace has reached its end.
    pub has_traced: bool,
    /// The first failure of a stage.
    pub error: Option<Error>,
}

impl Found {
    pub fn new(may_trace: bool) -> Self {
        Self { may_trace, ..Self::default() }
    }

    /// Notes a version that stays, if a trace could free it.
    fn note_leftover(&mut self, map: &ClusterMap, ino: Ino, until: u32, version: &VersionRecord) {
        let readers = || readers_of(map, until, version).map(|reader| reader.number);
        if may_end_early(version) && readers().all(|number| self.kept.contains(&number)) {
            for number in readers() {
                self.leftovers.snapshots.insert(number);
                self.leftovers.digest = self.leftovers.digest.wrapping_add(hash_of(number, ino));
            }
        }
    }
}

impl SnapshotPass {
    /// Returns the map of the pass.
    pub fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// Returns the present stage, or `None` at the end of the pass.
    pub fn stage(&self) -> Option<Stage> {
        let sweep = |(start, end)| Stage::Sweep(start, end);
        Some(match self.position {
            Position::Settle | Position::SettleAgain => Stage::Settle,
            Position::Pins | Position::NewPins => sweep(Key::pins()),
            Position::AwaitNewestMap => Stage::AwaitNewestMap,
            Position::WalkShared => Stage::WalkShared,
            Position::Indexes => sweep(Key::indexes()),
            Position::Versions => sweep(Key::versions()),
            Position::NameKeepers => {
                Stage::NameKeepers(holdings::keepers_to_name(&self.found.holdings, &self.pins.clones))
            }
            Position::StoreHoldings => Stage::StoreHoldings(holdings::store(&self.found.holdings)),
            Position::End => return None,
        })
    }

    /// Takes the result of the present stage, and the epoch of the rank's map at its end.
    pub fn end_stage(&mut self, result: Result<(), Error>, epoch: Epoch) {
        let is_done = result.is_ok();
        if let Err(error) = result {
            self.found.error.get_or_insert(error);
        }
        self.position = match self.position {
            // The pass goes on after a failure of these two stages, because the unread versions depend on neither.
            Position::Settle => {
                self.found.is_settled = is_done;
                Position::Pins
            }
            Position::Pins => {
                self.found.has_all_pins = is_done;
                if is_done && self.found.is_settled { self.after_pins() } else { Position::Versions }
            }
            Position::SettleAgain if is_done => {
                self.trace.begin_search();
                Position::NewPins
            }
            Position::NewPins if is_done && self.trace.end_search() => Position::SettleAgain,
            Position::SettleAgain | Position::NewPins => {
                self.trace.retain(|_| is_done);
                Position::AwaitNewestMap
            }
            Position::WalkShared | Position::Indexes => {
                self.found.has_traced = self.position == Position::WalkShared && is_done;
                Position::Versions
            }
            _ if !is_done => Position::End,
            Position::AwaitNewestMap => {
                // No rank has issued a token for an unused content under a later map than this one.
                self.found.unused_at = Some(epoch);
                if !self.trace.is_empty() {
                    Position::WalkShared
                } else if self.shared.is_some() {
                    Position::Indexes
                } else {
                    Position::Versions
                }
            }
            Position::Versions => {
                self.found.has_all_versions = true;
                let (kept, _) = self.kept_and_unused();
                holdings::count_keepers(&mut self.found.holdings, kept, &self.pins.clones);
                if self.found.has_all_pins { Position::NameKeepers } else { Position::End }
            }
            Position::NameKeepers if self.stored_holdings.as_ref() != Some(&self.found.holdings) => {
                Position::StoreHoldings
            }
            Position::StoreHoldings => {
                self.stored_holdings = Some(std::mem::take(&mut self.found.holdings));
                Position::End
            }
            Position::NameKeepers | Position::End => Position::End,
        };
    }

    /// Goes on with the trace, unless the last one has had the same origins and versions.
    fn after_pins(&mut self) -> Position {
        let kept = BTreeSet::from_iter(self.kept_and_unused().0);
        let is_new = self.traced_origins != Some(self.trace.digest);
        self.found.origins = is_new.then_some(self.trace.digest);
        self.trace.retain(|number| is_new && kept.contains(&number));
        self.found.kept = kept;
        if self.trace.is_empty() { Position::AwaitNewestMap } else { Position::SettleAgain }
    }

    /// Makes a round of the walk through what clones share. Returns true at its end. This is a reader of an [`Excerpt`].
    ///
    /// Errors: a record cannot be read.
    pub fn walk_shared(&mut self, excerpt: &mut Excerpt) -> Result<Option<bool>, Error> {
        self.trace.walk(excerpt)
    }

    /// Returns the closed snapshots that the pins need, and the others.
    pub(super) fn kept_and_unused(&self) -> (Vec<u32>, Vec<u32>) {
        let open = self.map.all_snapshots().filter(|it| self.map.is_open(it)).map(|it| it.number);
        let needed = self.pins.census.needed(open);
        self.closed.iter().partition(|number| needed.contains(number))
    }

    /// Sorts the records of a page of pins, of indexes or of versions.
    pub fn examine(&mut self, shard: ShardId, page: Page) -> PageWork {
        let mut work = PageWork { probes: Vec::new(), plan: Plan::new(shard) };
        let records = &mut work.plan.records;
        let mut files = BTreeMap::<Ino, FileStates>::new();
        let untraced = Shared::default();
        let shared = self.shared.as_ref().unwrap_or(&untraced);
        for (key, value) in page {
            match Key::decode(shard, &key) {
                Some(Key::Pin(pin)) => {
                    let wants_origins = self.trace.takes_pin(pin);
                    if wants_origins || self.position == Position::Pins {
                        work.probes.push(Probe::new(Finding::Pin(PinUse::new(pin, wants_origins))));
                    }
                }
                Some(Key::Index(source, _)) => {
                    // A walk that is under way relies on the heads that it has stored.
                    let is_written = self.map.wanted_indexes().iter().any(|it| it.snapshot == source.snapshot);
                    if !is_written && !shared.may_have(source.snapshot, source.dir) {
                        records.deletes.push(key);
                    }
                }
                Some(Key::NameVersion(dir, _, until)) => {
                    let Ok(version) = decode_record(&value) else { continue };
                    if !is_name_read(&self.map, shared, dir, until, version) {
                        records.deletes.push(key);
                    }
                }
                Some(Key::Version(ino, kind)) => {
                    let Ok(version) = decode_record::<VersionRecord>(&value) else { continue };
                    if !is_read(&self.map, kind, &version) || ends_early(&self.map, shared, ino, kind, &version) {
                        records.deletes.push(key);
                        if let Some(inode) = version.inode.filter(is_file) {
                            files.entry(ino).or_insert_with(|| FileStates::new(ino)).add_unread(kind, &inode);
                        }
                    } else if let VersionKind::Until(until) = kind {
                        holdings::count(&mut self.found.holdings, &self.map, until, &version);
                        self.found.note_leftover(&self.map, ino, until, &version);
                    } else if let VersionKind::Lent(vintage) = kind {
                        self.found.has_lent = true;
                        if let Some(epoch) = self.newly_unused(ino, vintage, &version) {
                            records
                                .puts
                                .push(Record { key, value: encode(&VersionRecord { unused_at: epoch.0, ..version }) });
                        }
                    }
                }
                _ => {}
            }
        }
        let with_content = files.into_values().filter(|states| states.has_content);
        work.probes.extend(with_content.map(|states| Probe::new(Finding::File(states))));
        work
    }

    /// Returns the epoch since which a lent content is unused, if that is news (R109).
    fn newly_unused(&self, ino: Ino, vintage: u32, version: &VersionRecord) -> Option<Epoch> {
        let may_be_borrowed = Epoch(version.lent_at) >= self.map.oldest_token();
        if version.unused_at > 0 || may_be_borrowed || self.pins.lent.contains(&(ino, vintage)) {
            return None;
        }
        self.found.unused_at
    }

    /// Returns the steps for a page.
    ///
    /// # Panics
    /// If a probe has not read all its records.
    pub fn conclude(&mut self, PageWork { probes, mut plan }: PageWork) -> Vec<Step> {
        for probe in probes {
            assert!(
                probe.next_scan().is_none(),
                "I7: the sweep has to know all states of an inode before it frees any"
            );
            match probe.finding {
                Finding::File(states) => states.free_contents(&mut plan),
                Finding::Pin(mut usage) => {
                    for (ino, is_dir) in usage.origins.take().into_iter().flatten() {
                        self.trace.add(usage.pin.snapshot, ino, is_dir);
                    }
                    if self.position == Position::NewPins {
                        continue;
                    }
                    if !usage.is_in_use {
                        plan.records.deletes.push(Key::Pin(usage.pin).encode());
                    }
                    self.pins.add(&self.map, usage);
                }
            }
        }
        plan.into_steps()
    }

    /// Finds the paths of clones that keep snapshots (R120). This is a reader of an [`Excerpt`].
    ///
    /// Errors: a record cannot be read.
    pub fn name_keepers(&mut self, excerpt: &mut Excerpt, keepers: &[UnnamedKeeper]) -> Result<Option<()>, Error> {
        let mut places = Places::new(&self.map);
        // A clone is named by its first inode. A member that has left the clone is named instead.
        let place_of = |keeper: &UnnamedKeeper| match places.place_of(excerpt, keeper.member)? {
            Some(place) if place.inos.contains(&keeper.first) => places.place_of(excerpt, keeper.first),
            place => Ok(place),
        };
        let Some(found) = for_shell(collect_all(keepers.iter().map(place_of)))? else { return Ok(None) };
        for (keeper, place) in keepers.iter().zip(found) {
            let named = &mut self.found.holdings.keepers.entry(keeper.snapshot).or_default().first;
            named.extend(place.map(|place| holdings::keeper(&place.path, place.subtree)));
        }
        Ok(Some(()))
    }
}
