//! The actor that owns a subtree.
//!
//! | module | contents |
//! |---|---|
//! | `actor` | the state of the actor, its mailbox and turn loop |
//! | `messages`, `tasks` | messages to the actor; its work outside the turns |
//! | `deps`, `map_view` | the services of the rank; the cluster map as the actor sees it |
//! | `job`, `jobs`, `run_queue` | an operation; all operations that can run or wait; their order |
//! | `turn`, `outcomes` | a turn; commits and replies after an operation |
//! | `clients`, `reclaims` | requests of sessions; sessions that register open files after a takeover (R19) |
//! | `permits`, `user_limits` | the tokens in an answer (R76); the limits of a user (R88) |
//! | `replies` | replies that wait until their state is durable (I2) |
//! | `commits`, `space` | a part: changes become batches and commits; the space of the pool |
//! | `transactions` | a part: operations that concern several subtrees (R18) |
//! | `leases` | a part: leases of clients, and their logs (R28 to R42) |
//! | `orphans` | a part: removal of unlinked inodes that nobody has open (R19) |
//! | `purges` | a part: deletion of the objects of unlinked and truncated files (R23) |
//! | `spills` | a part: inline bodies that move to objects (R24) |
//! | `fetches` | a part: records that operations miss (R8) |
//! | `freezer` | a part: the freeze for a split, merge or move (R11, R12) |
//! | `relief`, `fill_shard` | a part: bodies that leave overfull disks (R83); the shard for new records (R82) |
//! | `counting`, `quotas` | two parts: the usage of directories (R96), and the reports about its limits (R97) |
//! | `cut`, `writers` | a part: the subtree in the cut of a snapshot; the sessions that a cut fences (R105) |
//! | `fills` | a part: the entries of cloned directories (R106) |
//! | `effects` | events for these parts, and their effects |
//! | `pool_reads` | answers that come from the pool instead of the cache |
//! | `snapshot_jobs` | operations on snapshots |
//! | `stop` | the end of the actor |
//! | `resolve_directory`, `cache_copy` | the directory for a split; the copy of the cache for a move |
//! | `inos`, `merging`, `routes`, `splitter`, `statfs` | one task each that operations may wait for |

mod actor;
mod cache_copy;
mod clients;
mod commits;
mod counting;
mod cut;
mod deps;
mod effects;
mod errors;
mod expiry;
mod fetches;
mod fill_shard;
mod fills;
mod freezer;
mod inherited_limits;
mod inos;
mod job;
mod jobs;
mod leases;
mod load_report;
mod map_view;
mod merging;
mod messages;
mod orphans;
mod outcomes;
mod permits;
mod pool_reads;
mod purges;
mod quotas;
mod raise_routes;
mod reclaims;
mod relief;
mod replacements;
mod replies;
mod resolve_directory;
mod routes;
mod run_queue;
mod snapshot_jobs;
mod space;
mod spills;
mod splitter;
mod statfs;
mod stop;
mod tasks;
mod transactions;
mod turn;
mod user_limits;
mod writers;

pub(crate) use actor::{Launch, Subtree};
pub(crate) use deps::ActorDeps;
pub(crate) use messages::{
    AttachHolder, Call, CheckBudget, CheckCounted, CheckKept, DirectoryLocation, Export, ExportStep, Freeze,
    FreezeToken, HolderRequest, KeptAlive, MapChanged, Part, Release, Released, Repair, ResolveDirectory, SplitPoint,
    Stop, Submit, Synchronize, Thaw, ask,
};
pub(crate) use purges::{Trim, trims};
pub(crate) use transactions::Prepare;

#[cfg(test)]
mod tests;
