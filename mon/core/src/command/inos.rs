//! Command that allocates ranges of inode numbers.

/// See [`Command::AllocateInos`](super::Command::AllocateInos).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AllocateInos {
    /// Shard of the inode numbers.
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    /// Rank that gets the range.
    #[prost(uint32, tag = "2")]
    pub rank: u32,
    /// Process start of that rank. The command fails if the rank has another process now.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// Length of the range.
    #[prost(uint64, tag = "4")]
    pub count: u64,
    /// Random bytes that identify the call, so that a repeated command returns the same range.
    #[prost(bytes = "vec", tag = "5")]
    pub nonce: Vec<u8>,
}
