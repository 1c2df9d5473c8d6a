//! Commands for subtrees: split, merge, move, route versions, pins and spreads.

/// See [`Command::SplitSubtree`](super::Command::SplitSubtree).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SplitSubtree {
    /// Subtree that contains the directory.
    #[prost(uint64, tag = "1")]
    pub parent: u64,
    /// Epoch of that subtree. The command fails if the epoch has changed.
    #[prost(uint64, tag = "2")]
    pub parent_epoch: u64,
    /// Directory that becomes the root of the new subtree.
    #[prost(uint64, tag = "3")]
    pub root: u64,
    /// Directory that contains the name of the new root.
    #[prost(uint64, tag = "4")]
    pub parent_dir: u64,
    /// Name of the new root in `parent_dir`.
    #[prost(bytes = "vec", tag = "5")]
    pub name: Vec<u8>,
    /// Path of the new root, for administrators. The map stores only the end of a long path.
    #[prost(bytes = "vec", tag = "6")]
    pub path_hint: Vec<u8>,
    /// Child subtrees of the parent that are below the new root. They become children of the new subtree.
    #[prost(uint64, repeated, tag = "7")]
    pub adopted: Vec<u64>,
    /// The balancer or a rename needs the subtree. The balancer may merge it again when it is idle.
    #[prost(bool, tag = "8")]
    pub automatic: bool,
}

/// See [`Command::MergeSubtree`](super::Command::MergeSubtree).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MergeSubtree {
    /// Subtree that becomes part of its parent.
    #[prost(uint64, tag = "1")]
    pub child: u64,
    /// Epoch of the child. The command fails if the epoch has changed.
    #[prost(uint64, tag = "2")]
    pub child_epoch: u64,
    /// Epoch of the parent. The command fails if the epoch has changed.
    #[prost(uint64, tag = "3")]
    pub parent_epoch: u64,
    /// Subtrees that were merged earlier, and have no records left in the pool.
    #[prost(uint64, repeated, tag = "4")]
    pub settled: Vec<u64>,
    /// The root of the child is empty, and has a version for all snapshots up to this number (R104).
    #[prost(uint32, tag = "5")]
    pub kept_through: u32,
}

/// See [`Command::StartMove`](super::Command::StartMove).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StartMove {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Rank that becomes the owner.
    #[prost(uint32, tag = "2")]
    pub to: u32,
    /// The subtree moves in order to be merged into its parent. The command removes a pin.
    #[prost(bool, tag = "3")]
    pub to_merge: bool,
}

/// See [`Command::CommitMove`](super::Command::CommitMove).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CommitMove {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Owner before the move. The command fails if the owner has changed.
    #[prost(uint32, tag = "2")]
    pub from: u32,
    /// Epoch before the move. The command fails if the epoch has changed.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Id of the move. The command fails if this move is not under way.
    #[prost(uint64, tag = "4")]
    pub move_id: u64,
}

/// See [`Command::CancelMove`](super::Command::CancelMove).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CancelMove {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Id of the move.
    #[prost(uint64, tag = "2")]
    pub move_id: u64,
}

/// See [`Command::RenewSubtree`](super::Command::RenewSubtree).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RenewSubtree {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Epoch to end. If it has ended already, nothing changes.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// See [`Command::RaiseRoutes`](super::Command::RaiseRoutes).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaiseRoutes {
    /// Subtrees whose route versions rise. The subtrees below them are included.
    #[prost(uint64, repeated, tag = "1")]
    pub subtrees: Vec<u64>,
}

/// See [`Command::PinSubtree`](super::Command::PinSubtree).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PinSubtree {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Rank to which the subtree is pinned. `None` removes the pin.
    #[prost(uint32, optional, tag = "2")]
    pub rank: Option<u32>,
}

/// See [`Command::SpreadSubtree`](super::Command::SpreadSubtree).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SpreadSubtree {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// True to spread the child directories, false to stop doing so.
    #[prost(bool, tag = "2")]
    pub spread: bool,
}

/// See [`Command::SetInheritedLimits`](super::Command::SetInheritedLimits).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetInheritedLimits {
    /// Parent subtree of all subtrees in `limits`.
    #[prost(uint64, tag = "1")]
    pub parent: u64,
    /// Epoch of the parent. The command fails if the epoch has changed, because the next owner checks all limits.
    #[prost(uint64, tag = "2")]
    pub parent_epoch: u64,
    /// Child subtrees with their limits.
    #[prost(message, repeated, tag = "3")]
    pub limits: Vec<InheritedLimit>,
}

/// Inline limit that the root of a subtree inherits.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct InheritedLimit {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// The limit in bytes. `None` if no directory above the subtree has a limit.
    #[prost(uint64, optional, tag = "2")]
    pub bytes: Option<u64>,
    /// Directory on which the limit was set.
    #[prost(uint64, tag = "3")]
    pub directory: u64,
    /// New value of [`Subtree::parent_dir_path`](crate::Subtree::parent_dir_path). `None` if it stays.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub parent_dir_path: Option<Vec<u8>>,
}
