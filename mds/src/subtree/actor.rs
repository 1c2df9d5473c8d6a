//! The actor that owns a subtree: its state, its mailbox, and its turn loop.
//!
//! Message handlers only queue. Turns do the work, so that requests of many connections run together and no turn holds
//! the rank's thread for longer than a slice (R27). Work that waits for something outside runs in a task, and its
//! result comes back as an [`Event`].

use std::cell::Cell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use actix::fut::ActorFuture;
use actix::{Actor, ActorContext as _, Addr, AsyncContext as _, Context, Handler};
use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_mon_client::MapWatch;
use pando_proto::{Error, Rank};
use pando_rpc::{Clock, Lease};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::cache_copy::CacheCopy;
use super::commits::Commits;
use super::counting::Counting;
use super::cut::Cuts;
use super::fetches::Fetches;
use super::fill_shard::FillShard;
use super::fills::Fills;
use super::freezer::{FreezeEvent, Freezer};
use super::inherited_limits::LimitCheck;
use super::inos::InoRequests;
use super::jobs::Jobs;
use super::leases::Leases;
use super::load_report::LoadReport;
use super::messages::{
    AttachHolder, Call, CheckBudget, CheckCounted, CheckKept, Event, Export, Freeze, HolderRequest, KeptAlive,
    MapChanged, Release, Repair, ResolveDirectory, Stop, Submit, Synchronize, Thaw,
};
use super::orphans::Orphans;
use super::pool_reads::PoolReads;
use super::purges::Purges;
use super::reclaims::Reclaims;
use super::replies::Replies;
use super::spills::Spills;
use super::transactions::{Prepare, Transactions};
use super::trash::Trash;
use super::writers::Writers;
use crate::backends::Backends;
use crate::command::SubtreeCommand;
use crate::dedup::Dedup;
use crate::full_pgs::FullPgs;
use crate::load::Loads;
use crate::memory::{Memory, Share};
use crate::ownership::Ownership;
use crate::room::Room;
use crate::session::{SessionSubscriptions, Sessions, awaited};
use crate::snapshots::ShownCache;
use crate::takeover::Opened;
use crate::topology::{Topology, TopologyCache};

/// Messages that may wait in the mailbox. A client's stream waits when the mailbox is full.
const MAILBOX: usize = 1024;

/// Connections and shared state that the actor of a subtree needs.
pub(crate) struct ActorDeps {
    pub own: Ownership,
    pub rank: Rank,
    /// Incarnation of the process.
    pub incarnation: u64,
    pub backends: Backends,
    pub clock: Arc<dyn Clock>,
    pub lease: Arc<Lease>,
    /// The map with which the subtree was taken over.
    pub map: Arc<ClusterMap>,
    /// The newest map.
    pub maps: MapWatch,
    /// Memory budget of the rank.
    pub memory: Memory,
    pub topology_cache: TopologyCache,
    pub sessions: Sessions,
    /// Receives the load of the subtree.
    pub loads: Arc<Loads>,
    /// The cache with which the subtree is opened.
    pub warm: Option<Namespace>,
    /// Commands to the supervisor of this subtree.
    pub control: mpsc::Sender<SubtreeCommand>,
    /// Number of the last transaction of this process.
    pub transaction_counter: Rc<Cell<u64>>,
    pub full_pgs: Rc<FullPgs>,
    pub room: Rc<Room>,
    pub shown: Rc<ShownCache>,
}

/// The actor that owns a subtree.
pub(crate) struct Subtree {
    pub(super) own: Ownership,
    pub(super) rank: Rank,
    /// Incarnation of the process.
    pub(super) incarnation: u64,
    pub(super) backends: Backends,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) lease: Arc<Lease>,
    /// The map by which the actor works. A newer one may be on its way in the mailbox.
    pub(super) map: Arc<ClusterMap>,
    /// The newest map that the rank has.
    pub(super) maps: MapWatch,
    /// Memory budget of the rank.
    pub(super) memory: Memory,
    /// Share of the rank's limits for pending work.
    pub(super) share: Share,
    /// Slices of eviction in a row that freed nothing.
    pub(super) futile_evictions: u32,
    pub(super) topology_cache: TopologyCache,
    /// The topology that the namespace knows.
    pub(super) topology: Option<Rc<Topology>>,
    /// Subscriptions to the keep-alives of sessions (R9).
    pub(super) subscriptions: Rc<SessionSubscriptions>,
    pub(super) load: LoadReport,
    /// The freeze for a split, merge or move (R11, R12).
    pub(super) freezer: Freezer,
    /// The copy of the cache for a move (R12).
    pub(super) cache_copy: CacheCopy,
    /// Commands to the supervisor of this subtree.
    pub(super) control: mpsc::Sender<SubtreeCommand>,
    /// Placement groups that have no space.
    pub(super) full_pgs: Rc<FullPgs>,
    /// The free space of the disks.
    pub(super) room: Rc<Room>,
    /// The choice of the shard for new records (R82).
    pub(super) fill_shard: FillShard,
    /// The file system: operations and their cache.
    pub(super) namespace: Namespace,
    /// Requests that have run, or are running (R9).
    pub(super) dedup: Dedup,
    /// Operations without an outcome.
    pub(super) jobs: Jobs,
    pub(super) replies: Replies,
    pub(super) commits: Commits,
    /// Records that operations miss (R8).
    pub(super) fetches: Fetches,
    pub(super) transactions: Transactions,
    /// Leases of clients on directories.
    pub(super) leases: Leases,
    /// Number of the job that changes routes, if one does (R16).
    pub(super) route_change: Option<u64>,
    /// Checks of the inline limits that child subtrees inherit.
    pub(super) limit_check: LimitCheck,
    /// The times of the counting of usage (R96).
    pub(super) counting: Counting,
    /// A report about the quota of the root, or the pause after it, is under way (R97).
    pub(super) is_reporting_quota: bool,
    /// Answers that are read from the pool.
    pub(super) pool_reads: PoolReads,
    /// The trash in force. `None` while no directory has ever had one (R99).
    pub(super) trash: Option<Trash>,
    /// The cut that is under way (R105).
    pub(super) cuts: Cuts,
    /// The sessions that may write objects.
    pub(super) writers: Writers,
    /// The cloned directories that are being filled (R106).
    pub(super) fills: Fills,
    /// The inodes of snapshots that the rank has read last (R107).
    pub(super) shown: Rc<ShownCache>,
    pub(super) ino_requests: InoRequests,
    /// Files whose inline bodies are being moved to objects (R24).
    pub(super) spills: Spills,
    /// Files whose objects are to be deleted (R23).
    pub(super) purges: Purges,
    /// Unlinked inodes that are to be removed (R19).
    pub(super) orphans: Orphans,
    /// Sessions that may have files open since before the takeover (R19).
    pub(super) reclaims: Reclaims,
    /// Time of the last report of the cluster's space.
    pub(super) usage_known_at: Option<Duration>,
    /// Wall clock of this turn, in nanoseconds since the Unix epoch.
    pub(super) now: i64,
    /// Results of tasks, to be handled in a turn.
    pub(super) events: VecDeque<Event>,
    /// Tasks whose results come back as events. They end with the actor.
    pub(super) tasks: JoinSet<()>,
    /// Set when the actor can serve no longer. All waiting requests are answered with this error.
    pub(super) stop_reason: Option<Error>,
    address: Option<Addr<Self>>,
    ended: Option<oneshot::Sender<()>>,
}

impl Subtree {
    /// Starts the actor on this thread. The receiver gets a message when the actor has ended.
    pub fn launch(deps: ActorDeps, opened: Opened) -> (Addr<Self>, oneshot::Receiver<()>) {
        let (ended, end) = oneshot::channel();
        let subtree = Self::new(deps, opened, ended);
        (subtree.start(), end)
    }

    fn new(deps: ActorDeps, opened: Opened, ended: oneshot::Sender<()>) -> Self {
        let ActorDeps { own, map, memory, .. } = deps;
        let config = own.namespace_config(&map, memory.budget());
        let mut namespace = match deps.warm {
            Some(mut warm) => {
                // The cache may come from the time of an older map.
                warm.set_budget(config.budget_bytes);
                warm.set_inline_limit(config.inline_limit);
                warm.set_spread_shards(config.spread_shards);
                warm.set_object_size(config.object_size);
                warm.set_last_loss(config.last_loss);
                warm
            }
            None => Namespace::new(config),
        };
        for record in &opened.transactions {
            namespace.lock(record);
        }
        let writers = Writers::after_takeover(&map, own.subtree, !opened.logs.is_empty());
        let purges = Purges::new(memory.budget());
        let mut subtree = Self {
            own,
            rank: deps.rank,
            incarnation: deps.incarnation,
            backends: deps.backends,
            leases: Leases::restore(own.subtree, opened.logs, deps.clock.boottime()),
            jobs: Jobs::new(Arc::clone(&deps.clock)),
            replies: Replies::new(Arc::clone(&deps.clock)),
            clock: deps.clock,
            lease: deps.lease,
            maps: deps.maps,
            share: memory.share(),
            memory,
            futile_evictions: 0,
            topology_cache: deps.topology_cache,
            topology: None,
            subscriptions: Rc::new(SessionSubscriptions::new(deps.sessions, own.subtree)),
            load: LoadReport::new(deps.loads, own.subtree),
            freezer: Freezer::new(own.subtree),
            cache_copy: CacheCopy::default(),
            control: deps.control,
            full_pgs: deps.full_pgs,
            room: deps.room,
            fill_shard: FillShard::default(),
            namespace,
            dedup: opened.dedup,
            commits: Commits::new(own, opened.pipeline),
            fetches: Fetches::default(),
            transactions: Transactions::restore(own, deps.transaction_counter, opened.transactions),
            route_change: None,
            limit_check: LimitCheck::default(),
            counting: Counting::default(),
            is_reporting_quota: false,
            pool_reads: PoolReads::default(),
            trash: Trash::of(&map, own.subtree),
            cuts: Cuts::default(),
            writers,
            fills: Fills::default(),
            shown: deps.shown,
            ino_requests: InoRequests::default(),
            spills: Spills::default(),
            purges,
            orphans: Orphans::restore(opened.orphans),
            reclaims: Reclaims::new(awaited(&map, own.subtree)),
            usage_known_at: None,
            now: 0,
            events: VecDeque::new(),
            tasks: JoinSet::new(),
            stop_reason: None,
            address: None,
            ended: Some(ended),
            map,
        };
        subtree.update_coverage();
        subtree.dedup.listen(&subtree.subscriptions);
        subtree.subscriptions.awaits(subtree.reclaims.clients());
        subtree.resume_purges(opened.purges);
        if !subtree.reclaims.is_empty() {
            subtree.namespace.begin_grace();
        }
        subtree.update_topology();
        subtree.update_counting();
        for (key, record) in opened.usage_changes {
            subtree.namespace.ledger_mut().recover(key, record);
        }
        subtree
    }

    /// Runs work outside the turns. Its result comes back as an event.
    pub(super) fn spawn(&mut self, work: impl Future<Output = Event> + 'static) {
        let Some(address) = self.address.clone() else { return };
        self.tasks.spawn_local(async move {
            let event = work.await;
            // Fails only if the actor has ended, and then nobody waits for the event.
            let _ = address.send(event).await;
        });
    }

    /// Handles an event after a delay.
    pub(super) fn spawn_timer(&mut self, delay: Duration, event: Event) {
        self.spawn(async move {
            tokio::time::sleep(delay).await;
            event
        });
    }

    /// Reports the end of the actor to its launcher.
    pub(super) fn report_end(&mut self) {
        if let Some(ended) = self.ended.take() {
            let _ = ended.send(());
        }
    }
}

impl Actor for Subtree {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX);
        self.address = Some(ctx.address());
        self.resume();
        ctx.spawn(TurnLoop);
    }
}

/// Runs a turn whenever messages came in, after their handlers.
struct TurnLoop;

impl ActorFuture<Subtree> for TurnLoop {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        subtree: &mut Subtree,
        ctx: &mut Context<Subtree>,
        task: &mut TaskContext<'_>,
    ) -> Poll<()> {
        let has_more = subtree.turn();
        if subtree.can_end() {
            subtree.end();
            ctx.terminate();
            return Poll::Ready(());
        }
        if has_more {
            // The other tasks of this thread run first (R27).
            task.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

macro_rules! handlers {
    ($($message:ident => $method:ident),* $(,)?) => { $(
        impl Handler<$message> for Subtree {
            type Result = ();
            fn handle(&mut self, message: $message, _: &mut Self::Context) {
                self.$method(message);
            }
        }
    )* };
}
handlers!(
    Submit => submit,
    AttachHolder => attach_holder,
    HolderRequest => receive_holder_request,
    KeptAlive => receive_keep_alive,
    Call => call,
    Repair => repair,
    MapChanged => receive_map,
    Stop => receive_stop,
    Freeze => receive_freeze,
    Thaw => receive_thaw,
    Release => release_cache,
    ResolveDirectory => resolve_directory,
    Export => receive_export,
    CheckBudget => check_budget,
    CheckCounted => check_counted,
    CheckKept => check_kept,
    Synchronize => synchronize,
    Prepare => receive_prepare,
    Event => receive_event,
);

impl Subtree {
    fn receive_map(&mut self, MapChanged(map): MapChanged) {
        self.update_map(map);
    }

    fn receive_keep_alive(&mut self, KeptAlive(client): KeptAlive) {
        self.process_keep_alive(client);
    }

    fn receive_stop(&mut self, Stop(reason): Stop) {
        self.stop(reason);
    }

    fn receive_freeze(&mut self, freeze: Freeze) {
        self.drive_freezer(FreezeEvent::Freeze(freeze));
    }

    fn receive_thaw(&mut self, Thaw(token): Thaw) {
        self.drive_freezer(FreezeEvent::Thaw(token));
    }

    fn receive_export(&mut self, Export(step, reply): Export) {
        let _ = reply.send(self.cache_copy.next_part(step, &mut self.namespace));
    }

    fn receive_event(&mut self, event: Event) {
        self.events.push_back(event);
    }

    /// The turn that follows each message evicts what is over budget.
    fn check_budget(&mut self, _: CheckBudget) {}
}
