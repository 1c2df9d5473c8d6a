//! The metadata server: one rank, one thread.
//!
//! | module | contents |
//! |---|---|
//! | [`rank`] | starts and stops everything; only `host` and `program` use it |
//! | [`host`] | several ranks in one process: their numbers, ports, memory and threads |
//! | `services` | the stream of a session, unary methods, methods for administrators and other ranks |
//! | `supervisor` | one task per subtree, which opens, splits, merges and moves it (R11, R12); hints of the balancer |
//! | `registry`, `pending_requests` | the actors that run, and requests that wait for one |
//! | `wakeups` | the choice of the actors that a new map wakes (R70) |
//! | `subtree` | the actor that owns a subtree |
//! | `background`, `sweep` | the driver and the status of background jobs; the jobs that free trashes and snapshots |
//! | `takeover` | reads the state of a subtree from the pool (R3, R5) |
//! | `imported_caches` | caches that other ranks send for a move |
//! | `ownership`, `command`, `results`, `deps` | shared definitions |
//! | `lease_time` | the time of a client's leases, which one call extends for all subtrees (R31) |
//! | `map_confirmations` | the wait until other ranks have a map (R16, R107) |
//! | `session`, `dedup` | sessions of clients; requests that have run (R9) |
//! | [`load`], `memory`, `topology` | load reports, the budget of all caches, which subtree is where |
//! | `room`, `full_pgs` | the free space of the disks, placement groups without space |
//! | `trace`, `activity` | the waits of one request; the counters of all, for metrics and heartbeats |
//! | [`backends`] | records, objects, mons and other ranks behind small traits |
//!
//! `pando-mds-core` decides what an operation does; this crate has no file-system semantics.
//!
//! A rank runs on one thread: [`start`] must be called inside a
//! [`LocalRuntime`](tokio::runtime::LocalRuntime), and everything of the rank
//! stays on that thread (a hop to another costs more than most operations). A
//! `LocalSet` on a current-thread runtime works too, but costs more CPU time: the
//! runtime looks for network events each time before the `LocalSet` runs.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod activity;
pub mod backends;
mod background;
mod command;
pub mod config;
mod dealt_files;
mod dedup;
mod deps;
mod excerpts;
mod full_pgs;
pub mod host;
mod imported_caches;
mod lease_time;
pub mod load;
mod make_room;
mod map_confirmations;
mod memory;
mod ownership;
mod pending_requests;
mod permit;
pub mod program;
mod purge;
pub mod rank;
mod registry;
mod results;
mod room;
mod services;
mod session;
mod snapshots;
mod subtree;
mod supervisor;
mod sweep;
mod takeover;
mod topology;
mod trace;
mod wakeups;

pub use config::Config;
pub use deps::RankDeps;
pub use rank::{Handle, serve, start};

#[cfg(test)]
mod tests;
