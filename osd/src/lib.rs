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
//! | `suspects` | the placement groups that have shown damage |
//! | `wire` | conversion of messages between the core and protobuf |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

#[allow(missing_docs, reason = "public only for tests")]
mod activity;
pub mod bucket;
mod config;
mod daemon;
mod disk_watchdog;
#[allow(missing_docs, reason = "public only for tests")]
mod engine_io;
mod identity;
#[allow(missing_docs, reason = "public only for tests")]
mod links;
mod metrics;
#[allow(missing_docs, reason = "public only for tests")]
mod pg;
mod pgs;
pub mod program;
mod saved_map;
mod scrubber;
mod services;
#[allow(missing_docs, reason = "public only for tests")]
mod space;
#[allow(missing_docs, reason = "public only for tests")]
mod suspects;
#[allow(missing_docs, reason = "public only for tests")]
mod sync_pacer;
#[allow(missing_docs, reason = "public only for tests")]
mod wire;

pub use config::{Config, Storage};
pub use daemon::{Handle, start};
pub use pando_osd_engine as engine;

/// The items that `tests/it` needs. Their modules stay private, so that the compiler still finds unused code there.
pub mod for_tests {
    pub use crate::activity::OsdActivity;
    #[cfg(feature = "s3")]
    pub use crate::bucket::environment::Environment;
    pub use crate::engine_io::EngineIo;
    pub use crate::links::{Links, Queue, encode, frames};
    pub use crate::pg::fetch::Fetch;
    pub use crate::pg::input::MapView;
    pub use crate::pgs::Osd;
    pub use crate::services::routes;
    pub use crate::space::bursts::Bursts;
    pub use crate::space::peers::Peers;
    pub use crate::space::{RECOVERY_MEASUREMENTS, Space};
    pub use crate::sync_pacer::{IDLE_TIME, MAX_PART_TIME, REST_FACTOR, SyncPacer};
    pub use crate::wire::{from_proto, to_proto};
}
