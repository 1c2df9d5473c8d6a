//! The actor that owns a subtree: its state, its mailbox, and its turn loop.
//!
//! Message handlers only queue. Turns do the work, so that requests of many connections run together and no turn holds
//! the rank's thread for longer than a slice (R27). Work that waits for something outside runs in a task, and its
//! result comes back as an [`Event`].
//!
//! | module | contents |
//! |---|---|
//! | `messages`, `tasks` | messages to the actor; its work outside the turns |
//! | `deps`, `map_view` | the services of the rank; the cluster map as the actor sees it |
//! | `job`, `jobs`, `run_queue` | an operation; all operations that can run or wait; their order |
//! | `scheduler` | the order in which the actors of a rank work on their backlogs |
//! | `turn`, `outcomes` | a turn; commits and replies after an operation |
//! | `clients`, `replies` | requests of sessions; replies that wait until their state is durable (I2) |
//! | `permits`, `user_limits` | the tokens in an answer (R76); the limits of a user (R88) |
//! | `load_report`, `errors`, `stop` | the load for the balancer; errors that ask for a retry; the end of the actor |

pub(super) mod clients;
pub(super) mod deps;
pub(super) mod errors;
pub(super) mod job;
pub(super) mod jobs;
pub(super) mod load_report;
pub(super) mod map_view;
pub(super) mod messages;
pub(super) mod outcomes;
pub(super) mod permits;
pub(super) mod replies;
pub(super) mod run_queue;
pub(super) mod scheduler;
pub(super) mod stop;
pub(super) mod tasks;
pub(super) mod turn;
pub(super) mod user_limits;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use actix::fut::ActorFuture;
use actix::{Actor, ActorContext as _, Addr, AsyncContext as _, Context, Handler, Message};
use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_proto::Error;
use pando_proto::mds::OpenFiles;
use tokio::sync::{mpsc, oneshot};

use self::jobs::Jobs;
use self::load_report::LoadReport;
use self::map_view::MapView;
use self::messages::{
    AttachHolder, Call, CheckBudget, CheckCounted, CheckKept, ChooseDeal, Event, Export, FindShortLived,
    FindSleepingWriter, Freeze, HolderRequest, KeptAlive, ListOpenFiles, MapChanged, Release, Repair, ResolveDirectory,
    Stop, Submit, Synchronize, Thaw,
};
use self::replies::Replies;
use self::scheduler::Registration;
use self::tasks::Tasks;
use super::ActorDeps;
use super::borders::cache_copy::CacheCopy;
use super::borders::freezer::{FreezeEvent, Freezer};
use super::borders::splitter::Splitter;
use super::borders::transactions::{Prepare, Transactions};
use super::features::counting::{Counting, check_merge};
use super::features::cut::{CutEvent, Cuts};
use super::features::fills::Fills;
use super::features::pool_reads::PoolReads;
use super::features::quotas::QuotaReports;
use super::features::writers::Writers;
use super::files::orphans::Orphans;
use super::files::purges::Purges;
use super::files::reclaims::Reclaims;
use super::inline::fill_shard::FillShard;
use super::inline::inherited_limits::LimitCheck;
use super::inline::relief::Relief;
use super::inline::spills::Spills;
use super::leases::Leases;
use super::store::commits::Commits;
use super::store::fetches::Fetches;
use super::store::inos::InoRequests;
use crate::background;
use crate::command::SubtreeCommand;
use crate::dedup::Dedup;
use crate::memory::Share;
use crate::ownership::Ownership;
use crate::session::{SessionSubscriptions, awaited};
use crate::takeover::Opened;

/// Messages that may wait in the mailbox. A client's stream waits when the mailbox is full.
const MAILBOX: usize = 1024;

/// The actor that owns a subtree.
pub(crate) struct Subtree {
    pub(super) own: Ownership,
    /// The services of the rank.
    pub(super) deps: Rc<ActorDeps>,
    /// The cluster map, and what follows from it.
    pub(super) view: MapView,
    /// Share of the rank's limits for pending work.
    pub(super) share: Share,
    /// Slices of eviction in a row that freed nothing.
    pub(super) futile_evictions: u32,
    pub(super) load: LoadReport,
    /// The freeze for a split, merge or move (R11, R12).
    pub(super) freezer: Freezer,
    /// The copy of the cache for a move (R12).
    pub(super) cache_copy: CacheCopy,
    pub(super) splitter: Splitter,
    /// The choice of the shard for new records (R82).
    pub(super) fill_shard: FillShard,
    /// The walk that moves bodies away from overfull disks (R83).
    pub(super) relief: Relief,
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
    /// The reports about the quota of the root (R97).
    pub(super) quota_reports: QuotaReports,
    /// Answers that are read from the pool.
    pub(super) pool_reads: PoolReads,
    /// The cut that is under way (R105).
    pub(super) cuts: Cuts,
    /// The cloned directories that are being filled (R106).
    pub(super) fills: Fills,
    pub(super) ino_requests: InoRequests,
    /// Files whose inline bodies are being moved to objects (R24).
    pub(super) spills: Spills,
    /// Files whose objects are to be deleted (R23).
    pub(super) purges: Purges,
    /// Unlinked inodes that are to be removed (R19).
    pub(super) orphans: Orphans,
    /// Sessions that have not registered their open files since the takeover (R19).
    pub(super) reclaims: Reclaims,
    /// Time of the last report of the cluster's space.
    pub(super) usage_known_at: Option<Duration>,
    /// Wall clock of this turn, in nanoseconds since the Unix epoch.
    pub(super) now: i64,
    pub(super) tasks: Tasks,
    /// Set when the actor can serve no longer. All waiting requests are answered with this error.
    pub(super) stop_reason: Option<Error>,
}

/// The state with which the actor of a subtree begins.
pub(crate) struct Launch {
    pub own: Ownership,
    /// The map with which the subtree was taken over.
    pub map: Arc<ClusterMap>,
    pub opened: Opened,
    /// The cache with which the subtree is opened.
    pub warm: Option<Namespace>,
    /// The open files that the previous owner has passed on. `None` after a failover (R19).
    pub open_files: Option<OpenFiles>,
    /// Commands to the supervisor of this subtree.
    pub control: mpsc::Sender<SubtreeCommand>,
}

impl Subtree {
    /// Starts the actor on this thread. The receiver gets a message when the actor has ended.
    pub fn launch(deps: Rc<ActorDeps>, launch: Launch) -> (Addr<Self>, oneshot::Receiver<()>) {
        let (ended, end) = oneshot::channel();
        let address = Self::create(|ctx| {
            ctx.set_mailbox_capacity(MAILBOX);
            ctx.spawn(TurnLoop { scheduler: deps.scheduler.register(), ended: Some(ended) });
            Self::new(deps, launch, ctx.address())
        });
        (address, end)
    }

    fn new(deps: Rc<ActorDeps>, launch: Launch, address: Addr<Self>) -> Self {
        let Launch { own, map, opened, warm, open_files, control } = launch;
        let budget = deps.memory.budget();
        let mut namespace = warm.unwrap_or_else(|| Namespace::new(own.namespace_config(&map, budget)));
        let is_own = (namespace.config().subtree, namespace.config().root) == (own.subtree, own.root);
        assert!(is_own, "R11: the cache of another subtree");
        namespace.set_budget(budget);
        namespace.age_traffic(deps.clock.wall_nanos());
        for record in &opened.transactions {
            namespace.lock(record);
        }
        let subscriptions = Rc::new(SessionSubscriptions::new(deps.sessions.clone(), own.subtree));
        let open_files = open_files.unwrap_or_else(|| OpenFiles {
            unknown_sessions: awaited(&map, own.subtree).map(|client| client.0).collect(),
            ..OpenFiles::default()
        });
        let reclaims = Reclaims::inherit(open_files, &mut namespace, Rc::clone(&subscriptions));
        let mut subtree = Self {
            own,
            share: deps.memory.share(),
            futile_evictions: 0,
            load: LoadReport::new(Arc::clone(&deps.loads), own.subtree),
            freezer: Freezer::new(own.subtree),
            cache_copy: CacheCopy::default(),
            splitter: Splitter { deps: Rc::clone(&deps), control },
            fill_shard: FillShard::default(),
            relief: Relief::new(own.root, deps.loads.jobs.add(background::Job::Relief, own.subtree)),
            namespace,
            dedup: opened.dedup,
            jobs: Jobs::new(Arc::clone(&deps.clock)),
            replies: Replies::new(Arc::clone(&deps.clock)),
            commits: Commits::new(own, opened.pipeline),
            fetches: Fetches::default(),
            transactions: Transactions::restore(own, Rc::clone(&deps.transaction_counter), opened.transactions),
            cuts: Cuts::new(Writers::after_takeover(&map, own.subtree, !opened.logs.is_empty())),
            leases: Leases::restore(own.subtree, opened.logs, deps.clock.boottime()),
            route_change: None,
            limit_check: LimitCheck::default(),
            counting: Counting::new(deps.loads.jobs.add(background::Job::Counting, own.subtree)),
            quota_reports: QuotaReports::default(),
            pool_reads: PoolReads::new(),
            fills: Fills::default(),
            ino_requests: InoRequests::default(),
            spills: Spills::default(),
            purges: Purges::new(budget),
            orphans: Orphans::restore(opened.orphans),
            reclaims,
            usage_known_at: None,
            now: 0,
            tasks: Tasks::new(address),
            stop_reason: None,
            view: MapView::new(own, deps.rank, deps.incarnation, map, deps.maps.clone()),
            deps,
        };
        subtree.dedup.listen(&subscriptions);
        // A warm cache may come from the time of an older map.
        subtree.pass_map_to_namespace();
        subtree.resume_purges(opened.purges);
        for (key, record) in opened.usage_changes {
            subtree.namespace.ledger_mut().recover(key, record);
        }
        subtree
    }
}

impl Actor for Subtree {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Self::Context) {
        self.resume();
    }
}

/// Runs a turn whenever messages came in, after their handlers.
struct TurnLoop {
    scheduler: Registration,
    /// Receives the end of the actor.
    ended: Option<oneshot::Sender<()>>,
}

impl ActorFuture<Subtree> for TurnLoop {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        subtree: &mut Subtree,
        ctx: &mut Context<Subtree>,
        task: &mut TaskContext<'_>,
    ) -> Poll<()> {
        let has_more = subtree.turn(self.scheduler.allowance());
        if subtree.can_end() {
            subtree.end();
            if let Some(ended) = self.ended.take() {
                let _ = ended.send(());
            }
            ctx.terminate();
            return Poll::Ready(());
        }
        self.scheduler.end_turn(subtree.has_backlog(), task.waker());
        if has_more {
            // The other tasks of this thread run first (R27).
            task.waker().wake_by_ref();
        } else {
            subtree.sleep_if_idle();
        }
        Poll::Pending
    }
}

/// Makes each type a message of the actor, with its handler.
macro_rules! handlers {
    ($subtree:ident, $($message:ident: $pattern:pat => $body:expr,)*) => { $(
        impl Message for $message {
            type Result = ();
        }

        impl Handler<$message> for Subtree {
            type Result = ();

            fn handle(&mut self, $pattern: $message, _: &mut Self::Context) {
                let $subtree = self;
                $subtree.wake_up();
                let _ = $body;
            }
        }
    )* };
}
handlers!(subtree,
    Submit: submit => subtree.submit(submit),
    AttachHolder: attach => subtree.attach_holder(attach),
    HolderRequest: request => subtree.receive_holder_request(request),
    KeptAlive: KeptAlive(client) => subtree.process_keep_alive(client),
    Call: call => subtree.call(call),
    Repair: repair => subtree.repair(repair),
    MapChanged: MapChanged(map) => subtree.receive_map(map),
    Stop: Stop(reason) => subtree.stop(reason),
    Freeze: freeze => subtree.drive_freezer(FreezeEvent::Freeze(freeze)),
    Thaw: Thaw(token) => subtree.drive_freezer(FreezeEvent::Thaw(token)),
    FindSleepingWriter: FindSleepingWriter(reply) => reply.send(subtree.leases.sleeping_writer(subtree.deps.clock.boottime())),
    ListOpenFiles: ListOpenFiles(reply) => reply.send(subtree.open_files()),
    Release: release => subtree.release_cache(release),
    ResolveDirectory: search => subtree.resolve_directory(search),
    ChooseDeal: ChooseDeal(shares, reply) => reply.send(subtree.choose_deal(&shares)),
    FindShortLived: FindShortLived(dirs, reply) => {
        subtree.namespace.age_traffic(subtree.deps.clock.wall_nanos());
        reply.send(subtree.namespace.short_lived(&dirs))
    },
    Export: Export(step, reply) => reply.send(subtree.cache_copy.next_part(step, &mut subtree.namespace)),
    // The turn that follows each message evicts what is over budget.
    CheckBudget: _ => subtree,
    CheckCounted: CheckCounted(reply) => reply.send(check_merge(&subtree.namespace, &subtree.view.map)),
    CheckKept: CheckKept(reply) => reply.send(subtree.namespace.stamp_of_empty_root().unwrap_or(0)),
    Synchronize: request => subtree.drive_cuts(CutEvent::Request(request)),
    Prepare: prepare => subtree.receive_prepare(prepare),
    Event: event => subtree.tasks.events.push_back(event),
);
