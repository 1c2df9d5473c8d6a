//! Commands for subtrees: the split, and the start of a move.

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

impl From<pando_proto::mon::SplitSubtreeRequest> for SplitSubtree {
    fn from(request: pando_proto::mon::SplitSubtreeRequest) -> Self {
        Self {
            parent: request.parent,
            parent_epoch: request.parent_epoch,
            root: request.root_ino,
            parent_dir: request.parent_dir,
            name: request.name.to_vec(),
            path_hint: request.path_hint.to_vec(),
            adopted: request.adopted,
            automatic: request.automatic,
        }
    }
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
