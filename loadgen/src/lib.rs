//! Load generator for file systems: replays of recorded builds, small files, and limits of the machine.
//! `loadgen/README.md` describes the commands and the reports.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod cli;
pub mod clients;
pub mod compare;
pub mod content;
pub mod data;
mod figures;
pub mod floor;
pub mod inline_limit;
pub mod leftovers;
pub mod many_clients;
pub mod measure;
pub mod model;
mod network;
mod output;
pub mod progress;
mod random;
pub mod ranks;
pub mod replay;
pub mod report;
pub mod small_files;
pub mod state;
pub mod target;
pub mod torture;
pub mod trace;
pub mod two_mounts;
