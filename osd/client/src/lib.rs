//! Clients of the OSDs. Records use one stream per OSD, objects use unary calls. The cluster map names the OSD of each
//! call, and calls are repeated until their outcome is known.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod connections;
mod copies;
mod data_connections;
mod object_stream;
mod objects;
mod reachability;
mod records;
mod retry;
mod sequences;

pub use copies::list_copies;
pub use objects::ObjectClient;
pub use records::RecordClient;

#[cfg(test)]
mod tests;
