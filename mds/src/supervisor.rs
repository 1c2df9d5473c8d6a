//! Supervisors: one task for each subtree that the map gives to this rank. A supervisor takes the subtree over, sends
//! new maps to its actor, and runs its splits, merges and moves, one at a time.

mod context;
pub(crate) mod hints;
mod ownership_change;
pub(crate) mod spread;
mod takeover_limiter;
mod warm_caches;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use futures_util::future::{LocalBoxFuture, OptionFuture};
use pando_cluster_map::ClusterMap;
use pando_proto::{Error, Reason, SubtreeId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::command::SubtreeCommand;
use crate::deps::RankDeps;
use crate::full_pgs::{self, FullPgs, WatchedRecords};
use crate::memory::Memory;
use crate::ownership::{Ownership, ownership};
use crate::registry::{SubtreeHandle, SubtreeRegistry};
use crate::room::Room;
use crate::subtree::{ActorDeps, CheckBudget, Launch, MapChanged, Stop, Subtree};
use crate::sweep::Sweep;
use crate::takeover::take_over;
use crate::topology::TopologyCache;
use crate::wakeups::Wakeups;
use context::RankContext;
use ownership_change::{OwnershipChange, deal, merge, millis, move_subtree, split, wanted_move};
use takeover_limiter::{PERMIT_TIMEOUT, TakeoverLimiter};
use warm_caches::{WarmCache, WarmCaches};

/// Longest wait for the map that contains a change.
const MAP_WAIT: Duration = Duration::from_secs(10);
/// Delay before a failed takeover is repeated.
const TAKEOVER_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Bounds of the delay before a subtree is opened again after the pool refused a batch. The delay is short at first,
/// because a full cluster still deletes (I9).
const MIN_REOPEN_DELAY: Duration = Duration::from_millis(10);
const MAX_REOPEN_DELAY: Duration = Duration::from_millis(500);
/// An actor that ran for so long did not fail at once: the delay starts at its minimum again.
const STABLE_RUN_TIME: Duration = Duration::from_secs(1);
/// Shortest time between two requests to all actors to check their memory.
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Commands that may wait for one supervisor.
const MAX_PENDING_COMMANDS: usize = 16;

/// Runs a supervisor for each subtree that this process owns, until the rank stops.
pub(crate) async fn run_supervisors(
    registry: Arc<SubtreeRegistry>,
    mut deps: RankDeps,
    memory: Memory,
    root_owner: (u32, u32),
) {
    let full_pgs = Rc::<FullPgs>::default();
    let pool = Rc::clone(&deps.backends.records);
    let room = Rc::<Room>::default();
    let records = WatchedRecords::new(
        pool,
        Rc::clone(&full_pgs),
        Rc::clone(&room),
        deps.map.clone(),
        Arc::clone(&registry.clock),
    );
    deps.backends.records = Rc::new(records.clone());
    let watching_room = Rc::clone(&room).watch(Rc::clone(&deps.backends.mons), deps.map.clone(), Rc::clone(&full_pgs));
    let deps = Rc::new(deps);
    let indexes = Rc::new(crate::snapshots::Indexes::new(deps.backends.clone(), memory.budget()));
    let sweep = Sweep::new(Rc::clone(&deps), Arc::clone(&registry.clock), Rc::clone(&full_pgs));
    let watching_space = async {
        tokio::join!(biased; full_pgs::watch(records), watching_room, sweep.run(&indexes));
    };
    tokio::pin!(watching_space);
    let wakeups = Rc::new(Wakeups::new(deps.map.current()));
    // The task ends with this function.
    let mut waking = JoinSet::new();
    waking.spawn_local(Rc::clone(&wakeups).follow(deps.map.clone()));
    let actors = Rc::new(ActorDeps {
        rank: deps.rank,
        incarnation: deps.incarnation,
        backends: deps.backends.clone(),
        clock: Arc::clone(&registry.clock),
        lease: Arc::clone(&deps.lease),
        maps: deps.map.clone(),
        wakeups,
        indexes: Rc::clone(&indexes),
        memory,
        scheduler: crate::subtree::Scheduler::default(),
        topology: TopologyCache::default(),
        sessions: registry.sessions.clone(),
        loads: Arc::clone(&deps.loads),
        transaction_counter: Rc::default(),
        full_pgs: Rc::clone(&full_pgs),
        room,
        shown: Rc::default(),
    });
    waking.spawn_local(crate::snapshots::serve_routed_reads(Arc::clone(&registry), Rc::clone(&actors)));
    let shared = Arc::clone(&registry);
    let takeovers = TakeoverLimiter::new(move |subtree| shared.pending.len(subtree));
    let context = RankContext {
        registry,
        deps: Rc::clone(&deps),
        actors,
        takeovers,
        warm_caches: WarmCaches::default(),
        settled_merges: Rc::default(),
        deal_attempts: Rc::default(),
        root_owner,
    };
    let mut map = context.deps.map.clone();
    let mut supervisors = JoinSet::new();
    let mut owned = BTreeSet::new();
    // The map of the last round, if only a newer map has begun this one.
    let mut searched: Option<Arc<ClusterMap>> = None;
    loop {
        let current = map.current();
        // Another thread may ask for the stop at any time. With a second look below, nothing would wait for that request.
        let is_stopping = context.registry.shutdown.is_stopping();
        if !is_stopping {
            let ownership_of = |subtree: &SubtreeId| ownership(&current, *subtree, deps.rank, deps.incarnation);
            let searched = searched.take().filter(|searched| searched.ranks == current.ranks);
            let known = searched.map(|searched| searched.subtrees.clone()).unwrap_or_default();
            let changed = current.subtrees.changed_since(&known).map(|(subtree, _)| subtree);
            for Ownership { subtree, root, .. } in changed.filter_map(ownership_of) {
                if context.warm_caches.is_expected(root) || !owned.insert(subtree) {
                    continue;
                }
                let warm = context.warm_caches.take_split_off(subtree);
                let supervisor = SubtreeSupervisor {
                    context: context.clone(),
                    subtree,
                    last_served: None,
                    reopen_delay: Duration::ZERO,
                    warm,
                };
                supervisors.spawn_local(supervisor.run());
            }
            context.warm_caches.forget_missed(&current, &context.deps);
            context.registry.imports.forget_missed(&current, context.deps.rank);
            context.registry.dealt_files.forget_missed(&current, context.deps.rank);
        } else if supervisors.is_empty() {
            return;
        }
        tokio::select! {
            _ = map.changed() => searched = Some(current),
            () = context.warm_caches.changed() => {}
            () = &mut watching_space => {}
            Some(first) = supervisors.join_next() => {
                // Thousands may end at once, and each round of the outer loop reads all subtrees of the map.
                for ended in std::iter::successors(Some(first), |_| supervisors.try_join_next()) {
                    match ended {
                        Ok(subtree) => drop(owned.remove(&subtree)),
                        Err(error) => context.registry.fail(format!("the supervisor of a subtree has failed: {error}")),
                    }
                }
            }
            () = context.actors.memory.over_budget() => {
                for (_, handle) in context.registry.all_served() {
                    // An actor with a full mailbox checks its budget in its next turns anyway.
                    let _ = handle.address.try_send(CheckBudget);
                }
                tokio::time::sleep(BUDGET_CHECK_INTERVAL).await;
            }
            () = context.registry.shutdown.stopped(), if !is_stopping => {}
        }
    }
}

/// Supervisor of one subtree.
pub(crate) struct SubtreeSupervisor {
    pub context: RankContext,
    pub subtree: SubtreeId,
    /// The last ownership under which this process served the subtree.
    last_served: Option<Ownership>,
    /// Delay before the subtree is opened again. The delay grows while its actor keeps failing.
    reopen_delay: Duration,
    warm: Option<WarmCache>,
}

/// A split, merge or move that is running.
struct RunningChange {
    /// Returns the cache with which this rank opens the subtree again.
    future: LocalBoxFuture<'static, Option<WarmCache>>,
    /// The change was proposed to the map, or is about to be. Then its outcome is awaited, whatever the map says
    /// (R12).
    committing: Rc<Cell<bool>>,
}

impl SubtreeSupervisor {
    async fn run(mut self) -> SubtreeId {
        let mut map = self.context.deps.map.clone();
        let registry = Arc::clone(&self.context.registry);
        while !registry.shutdown.is_stopping() {
            let current = map.current();
            let Some(own) = self.ownership(&current) else { break };
            if !self.context.deps.lease.is_valid() {
                tokio::select! {
                    _ = map.changed() => {}
                    () = tokio::time::sleep(TAKEOVER_RETRY_DELAY) => {}
                    () = registry.shutdown.stopped() => {}
                }
                continue;
            }
            if self.last_served == Some(own) {
                self.renew_epoch(own).await;
                continue;
            }
            let began = Instant::now();
            self.open(own, current).await;
            if began.elapsed() >= STABLE_RUN_TIME {
                self.reopen_delay = Duration::ZERO;
            }
        }
        registry.refuse_pending(self.subtree);
        self.context.actors.memory.forget(self.subtree);
        self.context.deps.loads.forget(self.subtree);
        self.subtree
    }

    fn ownership(&self, map: &ClusterMap) -> Option<Ownership> {
        ownership(map, self.subtree, self.context.deps.rank, self.context.deps.incarnation)
    }

    /// Ends the epoch of a subtree whose actor ended because the pool refused a batch. The next actor needs an epoch
    /// of its own: it does not know which operations were in flight, which clients had registered their handles (R19),
    /// and which batch numbers were used (R2).
    async fn renew_epoch(&mut self, own: Ownership) {
        // The delay doubles, so that a subtree that keeps failing does not overload the mons.
        let reopen_delay = self.reopen_delay;
        self.reopen_delay = (reopen_delay * 2).clamp(MIN_REOPEN_DELAY, MAX_REOPEN_DELAY);
        let renewal = async {
            tokio::time::sleep(reopen_delay).await;
            let wait = match self.context.deps.backends.mons.renew(own.subtree, own.epoch).await {
                Ok(_) => MAP_WAIT,
                Err(error) => {
                    tracing::warn!(subtree = %own.subtree, %error, "the mons did not start a new epoch: retrying");
                    TAKEOVER_RETRY_DELAY
                }
            };
            tokio::time::sleep(wait).await;
        };
        tokio::select! {
            () = renewal => {}
            () = self.wait_until_superseded(own) => {}
            () = self.context.registry.shutdown.stopped() => {}
        }
    }

    /// Takes the subtree over, and serves it until its actor ends.
    async fn open(&mut self, own: Ownership, map: Arc<ClusterMap>) {
        let (registry, deps) = (Arc::clone(&self.context.registry), Rc::clone(&self.context.deps));
        // A merge into this subtree has left the joined cache.
        if let Some(joined) = self.context.warm_caches.take_merged(self.subtree) {
            self.warm = Some(joined);
        }
        let records = Rc::clone(&deps.backends.records);
        // A subtree that was served here a moment ago needs no permit: only subtrees of other ranks come in large
        // numbers.
        let is_new = self.last_served.is_none() && self.warm.is_none();
        let takeover = async {
            let permit = if is_new { Some(self.context.takeovers.acquire(self.subtree).await) } else { None };
            let takeover = take_over(records, own, &map, registry.clock.wall_nanos(), self.context.root_owner);
            tokio::pin!(takeover);
            if let Ok(opened) = tokio::time::timeout(PERMIT_TIMEOUT, &mut takeover).await {
                return opened;
            }
            // The takeover waits for a placement group that is down. Other takeovers need not wait for it.
            drop(permit);
            takeover.await
        };
        let opened = tokio::select! {
            opened = takeover => opened,
            () = self.wait_until_superseded(own) => return,
            () = registry.shutdown.stopped() => return,
        };
        let opened = match opened {
            Ok(opened) => opened,
            Err(error) => {
                tracing::warn!(subtree = %own.subtree, epoch = %own.epoch, %error, "a takeover failed: retrying");
                return tokio::time::sleep(TAKEOVER_RETRY_DELAY).await;
            }
        };
        self.context.settled_merges.borrow_mut().extend(&opened.settled);
        let imported = registry.imports.take(own.subtree, &map);
        let own_cache = self.warm.take().filter(|warm| warm.epoch == own.epoch);
        let (warm, open_files) = own_cache.map(|warm| (warm.namespace, Some(warm.open_files))).or(imported).unzip();
        let dealt_files = || registry.dealt_files.take(map.subtrees.get(&own.subtree)?, deps.rank);
        let open_files = open_files.flatten().or_else(dealt_files);
        tracing::info!(
            subtree = %own.subtree, epoch = %own.epoch, shards = opened.shards, warm = warm.is_some(),
            fences_ms = millis(opened.timings.fences), reading_ms = millis(opened.timings.reading),
            installing_ms = millis(opened.timings.installing), "a subtree is served"
        );
        let (control, commands) = mpsc::channel(MAX_PENDING_COMMANDS);
        // The takeover knew the sessions of this map (R19). Newer maps follow at once, and this one is freed then.
        let launch = Launch { own, map, opened, warm, open_files, control: control.clone() };
        let (address, ended) = Subtree::launch(Rc::clone(&self.context.actors), launch);
        registry.serve(own.subtree, Some(SubtreeHandle { address: address.clone(), control }));
        let ended = self.supervise(own, &address, ended, commands).await;
        registry.serve(own.subtree, None);
        self.context.actors.memory.forget(own.subtree);
        match ended {
            Ok(()) => self.last_served = Some(own),
            // Nobody knows which commits were in flight, and whether shared state in this process is damaged.
            // Only another incarnation may open the subtree (R48).
            Err(_) => registry.fail(format!("the actor of {} has panicked", own.subtree)),
        }
    }

    /// Waits until the map gives the subtree to another process, or a new epoch to this one.
    async fn wait_until_superseded(&self, own: Ownership) {
        let mut map = self.context.deps.map.clone();
        while self.ownership(&map.current()) == Some(own) {
            map.changed().await;
        }
    }

    /// Sends the actor the maps that concern it, and runs changes of ownership, until the actor ends. An error means that the actor
    /// has panicked.
    async fn supervise(
        &mut self,
        own: Ownership,
        address: &Addr<Subtree>,
        mut ended: oneshot::Receiver<()>,
        mut commands: mpsc::Receiver<SubtreeCommand>,
    ) -> Result<(), oneshot::error::RecvError> {
        let map = self.context.deps.map.clone();
        let alarm = self.context.actors.wakeups.subscribe(own.subtree);
        let mut running: Option<RunningChange> = None;
        let mut tried_move = 0;
        loop {
            let current = map.current();
            if let Some(reason) = self.reason_to_stop(&current, own) {
                self.finish_change(running).await;
                // With the newer map, the actor redirects the requests that wait.
                let _ = address.send(MapChanged(map.current())).await;
                let _ = address.send(Stop(reason)).await;
                return ended.await;
            }
            if running.is_none()
                && let Some(wanted) = wanted_move(&current, own, tried_move)
            {
                tried_move = wanted.move_id;
                running = Some(self.begin_change(own, address, |change| move_subtree(change, wanted)));
            }
            let _ = address.send(MapChanged(current)).await;
            tokio::select! {
                () = alarm.rings() => self.context.deps.loads.activity.lock().map_wakeups.inc(),
                () = self.context.registry.shutdown.stopped() => {}
                result = &mut ended => {
                    self.finish_change(running).await;
                    return result;
                }
                Some(warm) = OptionFuture::from(running.as_mut().map(|running| &mut running.future)) => {
                    running = None;
                    self.warm = warm;
                }
                Some(command) = commands.recv() => match command {
                    SubtreeCommand::Split { reply, .. } | SubtreeCommand::Deal(_, reply) | SubtreeCommand::Merge { reply, .. }
                        if running.is_some() =>
                    {
                        let _ = reply.send(Err(busy(self.subtree)));
                    }
                    SubtreeCommand::Split { target, automatic, reply } => {
                        let split = |change| split(change, target, automatic, reply);
                        running = Some(self.begin_change(own, address, split));
                    }
                    SubtreeCommand::Deal(directories, reply) => {
                        running = Some(self.begin_change(own, address, |change| deal(change, directories, reply)));
                    }
                    SubtreeCommand::Merge { can_wait, reply } => {
                        running = Some(self.begin_change(own, address, |change| merge(change, can_wait, reply)));
                    }
                },
            }
        }
    }

    fn begin_change<F: Future<Output = Option<WarmCache>> + 'static>(
        &self,
        own: Ownership,
        address: &Addr<Subtree>,
        start: impl FnOnce(OwnershipChange) -> F,
    ) -> RunningChange {
        let committing = Rc::new(Cell::new(false));
        let change = OwnershipChange {
            context: self.context.clone(),
            own,
            address: address.clone(),
            committing: Rc::clone(&committing),
        };
        RunningChange { future: Box::pin(start(change)), committing }
    }

    /// Waits for a change that was proposed, because the change decides what happens to the cache. Then waits for a
    /// merge of a child into this subtree.
    async fn finish_change(&mut self, running: Option<RunningChange>) {
        let shutdown = self.context.registry.shutdown.clone();
        if let Some(running) = running.filter(|running| running.committing.get()) {
            tokio::select! {
                warm = running.future => self.warm = warm,
                () = shutdown.stopped() => {}
            }
        }
        shutdown.run_until_stopped(self.context.warm_caches.wait_until_unlocked(self.subtree)).await;
    }

    fn reason_to_stop(&self, map: &ClusterMap, own: Ownership) -> Option<Error> {
        if self.context.registry.shutdown.is_stopping() {
            return Some(Error::new(Reason::Unavailable, "this rank is stopping"));
        }
        if self.ownership(map) == Some(own) {
            return None;
        }
        let message = "the subtree has another owner or epoch";
        Some(Error::new(Reason::Unavailable, message).with_epoch(own.epoch.0).retry_after(Duration::from_millis(1)))
    }
}

fn busy(subtree: SubtreeId) -> Error {
    Error::new(Reason::InUse, format!("{subtree} is being split, merged or moved: try again later"))
}
