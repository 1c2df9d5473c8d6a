//! Contents of files on a local disk, which many processes share (R137).
//!
//! Each read checks the whole key and a checksum. So any race, crash or damage is a miss, and nothing is ever synced.
//!
//! | module | contents |
//! |---|---|
//! | `cache` | [`DiskCache`]: the threads, and the deadlines that keep a hanging disk from its callers |
//! | `reader`, `writer` | the steps that read a range, and that store a batch |
//! | `space` | the count of the used bytes, and the choice of the packs to delete |
//! | `pack` | the format of one file |
//! | `directory` | the checks of the directory |
//! | `content` | keys, and the trait that the simulator implements too |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod cache;
mod content;
mod directory;
mod pack;
mod reader;
mod space;
mod writer;

pub use cache::{Counters, DiskCache};
pub use content::{Content, ContentStore};
pub use directory::OpenError;
pub use space::MIN_BYTES;

#[cfg(test)]
mod tests;
