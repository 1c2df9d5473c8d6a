//! Pando's wire and disk messages, its id types and its errors.
//!
//! The generated modules mirror the proto packages: [`mon`], [`mds`], [`osd`].
//! [`ids`] holds the newtypes that the rest of Pando uses, [`error`] the one
//! error type that crosses process borders. [`access`] and [`methods`] say who may call what, and
//! [`rights`] and [`token`] who may use which files and objects.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod access;
pub mod acl;
pub mod activity;
pub mod checksum;
mod codec;
mod digest;
pub mod error;
mod expiry;
pub mod generation;
mod holds;
mod host;
pub mod ids;
pub mod methods;
mod name;
pub mod operation;
pub mod random;
pub mod removers;
pub mod rights;
pub mod snapshots;
mod sparse;
pub mod ticket;
pub mod token;
mod unary;
pub mod usage;

pub use error::{Errno, Error, Reason, Result};
pub use ids::{ClientId, Epoch, Ino, OsdId, PgId, PoolId, Rank, RequestId, ShardId, SubtreeId};
pub use name::{
    JOBS_PREFIX, MAX_NAME_BYTES, PREFETCH_PREFIX, UPLOADS_PREFIX, holds_uploads, is_file_name, shown, shown_end,
    without_escapes,
};

pub use packages::{mds::v1 as mds, mon::v1 as mon, osd::v1 as osd};
pub use sparse::SparseObjects;

/// The generated code, nested as the packages are, because they name each other by relative paths.
#[allow(missing_docs, clippy::all)]
mod packages {
    pub mod mon {
        /// Package `pando.mon.v1`.
        pub mod v1 {
            tonic::include_proto!("pando.mon.v1");
        }
    }

    pub mod mds {
        /// Package `pando.mds.v1`.
        pub mod v1 {
            tonic::include_proto!("pando.mds.v1");
        }
    }

    pub mod osd {
        /// Package `pando.osd.v1`.
        pub mod v1 {
            tonic::include_proto!("pando.osd.v1");
        }
    }
}

/// The encoded `FileDescriptorSet` of all packages, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pando.bin"));

/// Largest gRPC message any Pando server accepts, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Largest read or write in the stream of an OSD, in bytes.
pub const MAX_STREAMED_BYTES: u64 = (256 << 10) - 1;
/// The metadata in which an OSD names that limit when it accepts a stream.
pub const STREAMED_BYTES_HEADER: &str = "pando-streamed-bytes";
/// Largest number of requests in one frame of that stream.
pub const MAX_OBJECT_FRAME_REQUESTS: usize = 128;
/// Longest path in a request, in bytes (PATH_MAX without the NUL).
pub const MAX_PATH_BYTES: usize = 4095;
/// Longest path between two subtrees that the cluster map holds (R124).
pub const MAX_REPORTED_PATH_BYTES: usize = 512;
/// Largest inline limit: no file above this size is stored with its inode.
pub const MAX_INLINE_BYTES: u64 = 256 << 10;
/// Value in the place of an inline limit: the rank chooses the limit from the files that it sees.
pub const AUTOMATIC_INLINE_LIMIT: u64 = u64::MAX - 1;
/// The extended attribute with the inline limit that was set on a directory itself. No listing has this name.
pub const INLINE_LIMIT_XATTR: &str = "pando.inline_limit";
/// A second name of that attribute, which other file systems can store. Snapshots list it, so that their copies keep the limit.
pub const PORTABLE_INLINE_LIMIT_XATTR: &str = "user.pando.inline_limit";
/// The most extended attributes that an inode can get from one put.
pub const MAX_PUT_XATTRS: usize = 64;

#[cfg(test)]
mod compatibility;
