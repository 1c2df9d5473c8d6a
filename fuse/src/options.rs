//! Options of a mount.

use pando_client::CacheOptions;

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
    /// Users whose numbers differ between this machine and the cluster.
    pub uids: IdMap,
    /// Groups whose numbers differ between this machine and the cluster.
    pub gids: IdMap,
    /// The memory of the mount, and whether changes may return before they are durable.
    pub cache: CacheOptions,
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
