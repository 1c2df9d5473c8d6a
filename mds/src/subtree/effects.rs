//! Connections between the actor and its parts. The actor passes events to a part, and carries out the effects that the
//! part returns. The decisions are in the parts.
//!
//! | module | part |
//! |---|---|
//! | `commits` | [`Commits`](super::commits::Commits) |
//! | `cuts` | [`Cuts`](super::cut::Cuts) |
//! | `fetches` | [`Fetches`](super::fetches::Fetches) |
//! | `fills` | [`Fills`](super::fills::Fills) |
//! | `freezer` | [`Freezer`](super::freezer::Freezer) |
//! | `leases`, `logs` | [`Leases`](super::leases::Leases) |
//! | `orphans` | [`Orphans`](super::orphans::Orphans) |
//! | `purges` | [`Purges`](super::purges::Purges) |
//! | `relief` | [`Relief`](super::relief::Relief) |
//! | `spills` | [`Spills`](super::spills::Spills) |
//! | `transactions`, `coordinator`, `participant` | [`Transactions`](super::transactions::Transactions) |
//! | `usage` | [`Counting`](super::counting::Counting), [`QuotaReports`](super::quotas::QuotaReports) |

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
