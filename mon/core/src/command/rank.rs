//! Commands for ranks.

/// See [`Command::RegisterRank`](super::Command::RegisterRank).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterRank {
    /// Number of the rank.
    #[prost(uint32, tag = "1")]
    pub rank: u32,
    /// Random bytes that identify the process start.
    #[prost(bytes = "vec", tag = "2")]
    pub boot_id: Vec<u8>,
    /// `host:port` of the process.
    #[prost(string, tag = "3")]
    pub address: String,
}

/// See [`Command::ReserveRanks`](super::Command::ReserveRanks).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReserveRanks {
    /// Name of the host.
    #[prost(string, tag = "1")]
    pub host: String,
    /// Number of ranks that the host runs from now on.
    #[prost(uint32, tag = "2")]
    pub count: u32,
}

/// See [`Command::RankDown`](super::Command::RankDown).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RankDown {
    /// Number of the rank.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// Number of the process start. The command fails if there is another process now.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// New owners of the subtrees. If a subtree is not listed, or its new owner is not up, the rank with the fewest
    /// subtrees gets it.
    #[prost(message, repeated, tag = "3")]
    pub assignments: Vec<Assignment>,
}

/// New owner of a subtree.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Assignment {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Rank that becomes the owner.
    #[prost(uint32, tag = "2")]
    pub rank: u32,
}
