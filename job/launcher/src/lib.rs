//! The launcher: it starts a user's program on a mount, passes signals on, and stops what the program leaves behind.
//!
//! `pando backup` needs only a [`Program`]. A job of `pando run` has two processes. The one that the user starts is the
//! *front*. It starts a [`Server`], which mounts the job's tree in [`namespaces`] of its own. The front enters these, and runs
//! the program as a [`Job`]. The server has left the terminal, so Ctrl-C and Ctrl-Z do not reach the mount.
//!
//! The [`JobProcesses`] stop with the job. Known build servers get [`Addresses`] of their own, and [`isolation`] hides all others.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod addresses;
pub mod isolation;
mod job;
mod leftovers;
mod list_ahead;
pub mod namespaces;
mod processes;
mod program;
pub mod server;
mod signals;
mod ssh;
mod users;

pub use addresses::{Addresses, git_settings};
pub use job::{Job, OnLeftovers};
pub use leftovers::LEFTOVERS_CURE;
pub use list_ahead::list_ahead;
pub use processes::{JobProcesses, MountNamespace};
pub use program::{Ending, Program, Variables};
pub use server::Server;
pub use signals::Signals;
pub use users::{STEP_VARIABLE, Users, mark_of_step};
