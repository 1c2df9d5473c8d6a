//! Connections between the actor and its parts. The actor passes events to a part, and carries out the effects that the
//! part returns. The decisions are in the parts.
//!
//! | module | part |
//! |---|---|
//! | `commits` | [`Commits`](super::store::commits::Commits) |
//! | `cuts` | [`Cuts`](super::features::cut::Cuts) |
//! | `fetches` | [`Fetches`](super::store::fetches::Fetches) |
//! | `fills` | [`Fills`](super::features::fills::Fills) |
//! | `freezer` | [`Freezer`](super::borders::freezer::Freezer) |
//! | `leases`, `logs` | [`Leases`](super::leases::Leases) |
//! | `orphans` | [`Orphans`](super::files::orphans::Orphans) |
//! | `purges` | [`Purges`](super::files::purges::Purges) |
//! | `relief` | [`Relief`](super::inline::relief::Relief) |
//! | `spills` | [`Spills`](super::inline::spills::Spills) |
//! | `transactions`, `coordinator`, `participant` | [`Transactions`](super::borders::transactions::Transactions) |
//! | `usage` | [`Counting`](super::features::counting::Counting), [`QuotaReports`](super::features::quotas::QuotaReports) |

mod commits;
mod coordinator;
mod cuts;
mod fetches;
mod fills;
mod freezer;
mod leases;
mod logs;
mod orphans;
mod participant;
mod purges;
mod relief;
mod spills;
mod transactions;
mod usage;
