//! The interface for Pando's own programs: the mirror, the S3 gateway, the mount and the commands. It may change in any
//! release, and other programs must not use it.

pub mod expiry;
mod node;

use std::sync::Arc;

use pando_proto::mds::Xattr;
use tokio::sync::Semaphore;

pub use self::node::Node;
pub use crate::builder::parse_posix_user;
pub use crate::cache::{Author, Inheritance, InheritedFile, LostChanges, as_author};
pub use crate::error::NoneIf;
pub use crate::file::compare::{data_ranges, have_same_bytes};
pub use crate::identity::{SERVICE_UMASK, is_refusal_of_user, masked, process_user};
pub use crate::replace::abandoned_temporaries;
pub use crate::snapshots::{giving_way, guarding_links, promote_guarded};
pub use crate::trash::{RemovalPurpose, set as set_trash};
pub use crate::types::from_nanos;
use crate::{Client, File, FileKind, Metadata, PutOptions, Result, SnapshotCache, SnapshotPath};

/// The one way to copy a file (R155).
pub mod copy {
    pub use crate::copy::*;
}

/// Returns the user of a client's requests.
pub fn uid_of(client: &Client) -> u32 {
    client.caller().map_or(0, |caller| caller.uid)
}

/// Returns true for a snapshot that jobs have taken of their base.
pub fn is_for_jobs(snapshot: &crate::Snapshot) -> bool {
    snapshot.is_only_for_jobs()
}

/// Returns a client for the same session whose removals have this purpose.
pub fn removing_for(mut client: Client, purpose: RemovalPurpose) -> Client {
    client.removal_purpose = purpose;
    client
}

/// Returns options for a put that makes up to so many missing directories at the end of its path, as implicit ones (R149).
pub fn making_parents(mut options: PutOptions, count: usize) -> PutOptions {
    options.parents = count.try_into().unwrap_or(u32::MAX);
    options
}

/// Returns options for a put that fails with EMLINK instead of using a temporary file.
pub fn in_one_step(mut options: PutOptions) -> PutOptions {
    options.needs_one_step = true;
    options
}

/// Returns the place of a relative path below a directory in a snapshot, without a request.
pub fn place_below(dir: &SnapshotPath, path: &[u8]) -> SnapshotPath {
    path.split(|byte| *byte == b'/').fold(dir.clone(), |dir, name| dir.entry(name))
}

/// Returns disabled caches of snapshots, whose files read ahead within so many bytes together.
pub fn snapshot_caches<const N: usize>(read_ahead_bytes: u64) -> [Arc<SnapshotCache>; N] {
    let memory = Arc::new(Semaphore::new((read_ahead_bytes as usize).min(Semaphore::MAX_PERMITS)));
    [(); N].map(|()| SnapshotCache::with_memory(Arc::clone(&memory), false))
}

/// Tells a cache that a program will read the neighbours of a file too, so that its first miss fetches them.
pub fn expect_neighbours(cache: &SnapshotCache, client: &Client, file: &SnapshotPath) {
    cache.expect_neighbours(client, file);
}

/// Returns the extended attributes of a path that the user may see, if a listing has them.
pub fn listed_xattrs(cache: &SnapshotCache, client: &Client, path: &SnapshotPath) -> Option<Vec<Xattr>> {
    cache.cached_xattrs(client, path)
}

/// Converts the kind in a message. An unknown one becomes `None`.
pub fn file_kind_of(kind: pando_proto::mds::FileKind) -> Option<FileKind> {
    FileKind::from_proto(kind.into()).ok()
}

/// Converts a kind for a message.
pub fn kind_in_message(kind: FileKind) -> pando_proto::mds::FileKind {
    kind.to_proto()
}

/// Returns the mode of a change of an extended attribute, as messages have it.
pub fn xattr_mode_in_message(mode: crate::XattrMode) -> pando_proto::mds::XattrMode {
    match mode {
        crate::XattrMode::Set => pando_proto::mds::XattrMode::Set,
        crate::XattrMode::Create => pando_proto::mds::XattrMode::Create,
        crate::XattrMode::Replace => pando_proto::mds::XattrMode::Replace,
    }
}

/// Returns the attributes in the newest answer about a file, without a request.
pub fn last_metadata(file: &File) -> Result<Metadata> {
    file.last_metadata()
}

/// Returns the number of reads in snapshots that another rank than the owner has answered (R107).
pub fn reads_at_other_ranks(client: &Client) -> u64 {
    client.session().snapshot_routes.answers_of_others()
}
