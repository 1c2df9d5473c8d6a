//! The object storage daemon: placement groups of records and objects on a storage [`engine`], replicated by a primary.
//!
//! | file | content |
//! |---|---|
//! | `engine_io` | the commit queue and the read threads of an engine |
//! | `config`, `daemon` | configuration and life cycle of an OSD |
//! | `bucket` | the bucket of shared placement groups, and its checks |
//! | `space` | space of the disk, and when it is full |
//! | `pgs` | state that all parts of an OSD share, and the tasks of its placement groups |
//! | `pg` | the task that owns one placement group |
//! | `services` | gRPC services for clients and other OSDs |
//! | `activity`, `metrics` | counters of requests and commits; the page `/metrics` |
//! | `links` | streams to other OSDs |
//! | `wire` | conversion of messages between the core and protobuf |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod activity;
pub mod bucket;
mod config;
mod daemon;
mod disk_watchdog;
mod engine_io;
mod identity;
mod links;
mod metrics;
mod pg;
mod pgs;
pub mod program;
mod saved_map;
mod scrubber;
mod services;
mod space;
mod sync_pacer;
mod wire;

pub use config::{Config, Storage};
pub use daemon::{Handle, start};
pub use pando_osd_engine as engine;
