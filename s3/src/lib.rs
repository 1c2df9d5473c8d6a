//! The S3 gateway: a bucket is a directory, and a key is a path (R149, R150). docs/s3.md is its manual.
//!
//! This crate is internal to Pando. Its interface may change in any release.
//!
//! - `server` has the connections, and `users` a session for each key.
//! - `protocol` turns requests into calls of `store`. Only it names the types of the library `s3s`.
//! - `store` has the buckets, objects and uploads as files.

#![cfg(feature = "s3")]

mod error;
mod headers;
mod keys;
mod memory;
mod protocol;
mod server;
mod store;
mod users;

pub use keys::{Key, KeyDirectory};
pub use server::{Gateway, Options};
pub use users::Keys;
