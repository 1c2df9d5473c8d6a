//! Connections between the actor and its parts. The actor passes events to a part, and carries out the effects that the
//! part returns. The decisions are in the parts.
//!
//! | module | part |
//! |---|---|
//! | `commits` | [`Commits`](super::commits::Commits) |
//! | `fetches` | [`Fetches`](super::fetches::Fetches) |
//! | `freezer` | [`Freezer`](super::freezer::Freezer) |
//! | `leases`, `logs` | [`Leases`](super::leases::Leases) |
//! | `orphans` | [`Orphans`](super::orphans::Orphans) |
//! | `purges` | [`Purges`](super::purges::Purges) |
//! | `spills` | [`Spills`](super::spills::Spills) |
//! | `transactions`, `coordinator`, `participant` | [`Transactions`](super::transactions::Transactions) |

mod commits;
mod coordinator;
mod fetches;
mod freezer;
mod leases;
mod logs;
mod orphans;
mod participant;
mod purges;
mod spills;
mod transactions;

pub(super) use self::coordinator::split_directory;
