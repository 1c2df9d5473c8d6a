//! Metadata records in a PostgreSQL database, with the rules of the OSDs for commits and fences (R2, R7, R50).
//!
//! | file | content |
//! |---|---|
//! | `database` | [`Database`]: calls that are repeated until their outcome is definite, and the task that reconnects |
//! | `statements` | the statements for commits, fences and reads; keys and checksums |
//! | `server` | the connections to one server, and the checks of that server |
//! | `address` | the URL, passwords and TLS |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod address;
mod database;
mod server;
mod statements;

pub use database::{Database, Page};
pub use server::Owner;
