//! Load generator for file systems: replays of recorded builds, small files, and limits of the machine.
//! `loadgen/README.md` describes the commands and the reports.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod cli;
pub mod cold;
pub mod compare;
pub mod data;
pub mod delay;
mod figures;
pub mod floor;
pub mod grow;
pub mod inline_limit;
mod lab;
pub mod many_clients;
mod mismatches;
pub mod model;
pub mod posts;
pub mod progress;
pub mod ranks;
pub mod replay;
pub mod small_files;
pub mod state;
pub mod trace;
pub mod two_mounts;

use loadgen_harness::{clients, network, output};
pub use loadgen_harness::{content, leftovers, measure, random, report, target};
