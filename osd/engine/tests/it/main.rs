//! One test suite for all storage engines, and tests of the modules that use them.

mod bodies;
#[cfg(feature = "s3")]
mod bucket;
mod commit;
mod compression;
mod corruption;
mod crash;
mod damage;
mod directory;
mod extents;
mod file;
mod full;
mod large_writes;
mod last_space;
mod log;
mod model;
mod random;
mod read_pool;
mod reclaim;
mod semantics;
mod store;
mod torn;
