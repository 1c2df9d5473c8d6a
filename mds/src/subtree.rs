//! A subtree is an actor: one task owns its namespace, and runs its operations in turns.
//!
//! A *part* is a type that owns some state, takes events and returns effects.
//!
//! | module | contents |
//! |---|---|
//! | `actor` | the state of the actor, its mailbox, its turns and its replies |
//! | `effects` | the events for all parts, and their effects |
//! | `store` | commits and fetches |
//! | `inline` | inline bodies that move |
//! | `files` | open files, orphans and purges |
//! | `leases` | a part: leases of clients, and their logs (R28 to R42) |
//! | `borders` | splits, merges, moves and transactions |
//! | `features` | snapshots, clones, usage and expiry |

mod actor;
mod borders;
mod effects;
mod features;
mod files;
mod inline;
mod leases;
mod store;

pub(crate) use actor::deps::ActorDeps;
pub(crate) use actor::messages::{
    AttachHolder, Call, CheckBudget, CheckCounted, CheckKept, ChooseDeal, DirectoryLocation, Export, ExportStep,
    FindShortLived, FindSleepingWriter, Freeze, FreezeToken, HolderRequest, KeptAlive, ListOpenFiles, MapChanged, Part,
    Release, Released, Repair, ResolveDirectory, SplitPoint, Stop, Submit, Synchronize, Thaw, ask,
};
pub(crate) use actor::scheduler::Scheduler;
pub(crate) use actor::{Launch, Subtree};
pub(crate) use borders::transactions::Prepare;
pub(crate) use files::purges::{Trim, trims};

#[cfg(test)]
mod tests;
