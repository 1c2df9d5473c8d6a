//! Options of a mount.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use pando_client::CacheOptions;
use pando_grammar::http::HttpOptions;

/// Options of a mount, with the names that other file systems use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MountOptions {
    /// Refuse all changes.
    pub read_only: bool,
    /// Let all users of the machine use the mount, and not only the one who has mounted it.
    pub allow_other: bool,
    /// Ignore setuid and setgid bits of programs.
    pub no_suid: bool,
    /// Refuse to run programs.
    pub no_exec: bool,
    /// Ignore device files.
    pub no_dev: bool,
    /// Always sleep between two requests of the kernel. That saves CPU time, and slows a single busy program down.
    pub no_spin: bool,
    /// The number of threads for large data, instead of the default.
    pub data_threads: Option<usize>,
    /// The bytes that one pass through a file leaves in the kernel's cache, instead of a quarter of the memory.
    pub stream_cache_bytes: Option<u64>,
    /// Users whose numbers differ between this machine and the cluster.
    pub uids: IdMap,
    /// Groups whose numbers differ between this machine and the cluster.
    pub gids: IdMap,
    /// Allow idmapped copies of the mount. The kernel then hides the user of most requests (R62).
    pub allows_idmap: bool,
    /// The time for which the start is repeated while the cluster cannot be reached.
    pub wait: Duration,
    /// The longest time for which an unmount waits until programs have left the mount. Their calls fail afterwards.
    pub stop_wait: Option<Duration>,
    /// Keep the directory below the mount immutable, also after the mount has ended.
    pub keeps_guard: bool,
    /// Let close(2) and rename(2) wait until their changes are durable.
    pub syncs_at_close: bool,
    /// Let copy_file_range(2) share the objects of a large file instead of copying them.
    pub shares_copies: bool,
    /// Let programs map a file for writing although another mount may have mapped it too (R168).
    pub shares_mappings: bool,
    /// Let statfs(2) count what clones share as used, below the nearest quota.
    pub counts_shared: bool,
    /// The source in the table of mounts, instead of `MONS:PATH`.
    pub shown_source: Option<String>,
    /// The file with the credential for a secured cluster. The path is absolute.
    pub credential: Option<PathBuf>,
    /// The port for metrics.
    pub http: Option<HttpOptions>,
    /// The memory of the mount, and whether changes may return before they are durable.
    pub cache: CacheOptions,
    /// The absolute path of the disk cache.
    pub cache_dir: Option<PathBuf>,
    /// The size of the disk cache, instead of the one that it has.
    pub cache_dir_bytes: Option<u64>,
    /// The directory that the mount shows around a snapshot. The mounted path has to be in one.
    pub frame: Option<Frame>,
    /// The user, the group and the supplementary groups of the cluster as which all programs read a mounted snapshot.
    pub reader: Option<(u32, u32, Vec<u32>)>,
    /// The time after which the log names a call that waits, instead of a second.
    pub slow_time: Option<Duration>,
    /// A program that calls [`serve_as_helper`](crate::serve_as_helper) at its start, if that of this process does not.
    pub helper: Option<PathBuf>,
}

/// A directory that has the mounted one as an entry. Programs that stay on one file system thus find both its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The name of the mounted directory.
    pub name: Vec<u8>,
    /// The name and the content of a file beside it.
    pub file: Option<(Vec<u8>, Bytes)>,
}

impl MountOptions {
    /// Returns the number of threads that carry large data.
    pub fn data_threads(&self) -> usize {
        self.data_threads.unwrap_or(pando_rpc::DataThreads::DEFAULT_COUNT)
    }

    /// Returns true if users or groups have other numbers in the cluster.
    pub fn maps_ids(&self) -> bool {
        !self.uids.0.is_empty() || !self.gids.0.is_empty()
    }
}

/// Pairs of a number on this machine and a number in the cluster. Other numbers are the same on both sides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdMap(pub Vec<(u32, u32)>);

impl IdMap {
    pub(crate) fn to_cluster(&self, id: u32) -> u32 {
        self.0.iter().find(|(local, _)| *local == id).map_or(id, |(_, cluster)| *cluster)
    }

    pub(crate) fn to_local(&self, id: u32) -> u32 {
        self.0.iter().find(|(_, cluster)| *cluster == id).map_or(id, |(local, _)| *local)
    }
}
