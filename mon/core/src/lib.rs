//! The cluster map: the members of the cluster, and the owners of subtrees.
//!
//! This crate is a core: it does no I/O, and gets the time as an argument. The mons apply [`Command`]s from the Raft
//! log to the [`ClusterMap`]. All other processes only read the map.
//!
//! | file | content |
//! |---|---|
//! | `map` | the map, with questions of its readers |
//! | `convert` | conversion between the map and its protobuf form |
//! | `table`, `difference` | the collections of the map, which its copies share; the changes from one map to another |
//! | `command`, `command/` | commands, their results, and the encoding of both |
//! | `apply/` | the effect of each command |
//! | `balancer/` | decisions to move, split and merge subtrees |
//! | `features` | feature levels, for updates of one daemon after the other |
//! | `history` | the check that a map continues an earlier one |
//! | `pgs`, `losses` | the table of the placement groups; those that have lost data since the last clean check |
//! | `mirrors` | the names of the snapshots of mirrors, and the status that follows from them |
//! | `recovery` | the saved copy of the map, and the map after the loss of the mons |
//! | `times` | the clock of the mons, which decides when snapshots, trashes and clones expire |
//! | `token_expiry` | the periods after which object tokens and tombstones expire |
//! | `access`, `rights` | the owners of sessions, and the maps of clients; the rights of users to subtrees |
//! | `holds` | the kinds of disks, and the pools that each takes |
//! | `hosts` | the daemons, grouped by their machines |
//! | `placement` | choice of the OSDs that store a placement group |
//! | `reachability` | choice of the member that leaves a placement group because others cannot reach it |
//! | `invariants` | conditions that hold after every command |
//! | `settings` | names, defaults and ranges of settings |
//! | `store` | URLs of external stores |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod access;
mod apply;
pub mod balancer;
mod command;
mod convert;
mod data_pools;
mod difference;
pub mod expiry;
mod features;
mod fixed;
mod history;
mod holds;
pub mod hosts;
pub mod invariants;
mod location;
mod losses;
mod map;
mod metadata_pool;
pub mod mirrors;
mod pgs;
pub mod placement;
mod quotas;
mod rank_hosts;
pub mod reachability;
mod recovery;
mod reduced;
mod rights;
mod schedules;
mod scrub;
mod session_changes;
pub mod settings;
mod snapshot_locks;
pub mod snapshots;
mod standing;
mod store;
pub mod subtree_limit;
mod table;
mod teams;
mod times;
mod token_expiry;
mod trash;

pub use access::hide_details;
pub use command::{
    AddDataPool, AllocateInos, Assignment, BeginEra, BeginTokenPeriod, CancelMove, Command, CommandError,
    CommandResult, CommandValue, CommitMove, ConfirmMember, CreateCluster, DaemonState, DecideTransaction, DrainOsd,
    DrainRank, EndSession, EndSessions, FenceSession, FinishTransactions, ForgetLongerLease, InheritedLimit,
    MergeSubtree, MonDirectory, NoteTime, OverridePg, Participant, PinSubtree, PoolSpec, RaiseFeatureLevel,
    RaiseRoutes, RankDown, RegisterClient, RegisterOsd, RegisterRank, RemoveDaemon, RenewSubtree, Reparent,
    ReplaceMember, RequireCredentials, ReserveRanks, Revoke, SetInheritedLimits, SetMon, SetOsds, SetReplicas,
    SetSetting, SplitSubtree, SpreadSubtree, StartMove, StartScrub, TransactionName,
};
pub use convert::MapError;
pub use data_pools::{MAX_PGS, data_pg_count};
pub use difference::Difference;
pub use features::{FEATURE_LEVEL, Feature, OLDEST_LEVEL};
pub use history::{History, MapVersion};
pub use holds::PoolKind;
pub use map::{
    ClusterMap, Decision, InoGrant, Lineage, Mon, Osd, Pg, PgState, Pool, PreviousLeaseLength, RankInfo, Session,
    Subtree, Transaction, TransactionId,
};
pub use pgs::Pgs;
pub use recovery::{MapRecords, SavedMap};
pub use schedules::ScheduleFailure;
pub use scrub::{MAX_LISTED_DAMAGE, add_scrub_report, scrub_rate, scrub_time};
pub use standing::Standing;
pub use store::Store;
pub use table::Table;
pub use teams::MovedDirectory;
pub use teams::shortage::snapshot_shortage;
pub use times::{MAX_STEP_NANOS, Times};
pub use token_expiry::{PeriodStart, TokenExpiry};
pub use trash::{LOW_SPACE_DIVISOR, MAX_TRASH_TIME, dropped_until};
