//! Commands for the members of placement groups.

/// See [`Command::ReplaceMember`](super::Command::ReplaceMember).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReplaceMember {
    /// Pool of the placement group.
    #[prost(uint32, tag = "1")]
    pub pool: u32,
    /// Number of the placement group in its pool.
    #[prost(uint32, tag = "2")]
    pub index: u32,
    /// Configuration for which the command was made. The command fails if the configuration has changed.
    #[prost(uint64, tag = "3")]
    pub config: u64,
    /// Member that leaves.
    #[prost(uint32, tag = "4")]
    pub leaving_osd: u32,
    /// OSD that takes its place.
    #[prost(uint32, tag = "5")]
    pub joining_osd: u32,
}

/// See [`Command::AddDataPool`](super::Command::AddDataPool).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AddDataPool {
    /// Number of placement groups. The command does nothing if the present data pool has at least so many.
    #[prost(uint32, tag = "1")]
    pub pg_count: u32,
}

/// See [`Command::StartScrub`](super::Command::StartScrub).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StartScrub {
    /// The present `scrub_round`. A late copy of the command has no effect, because it names an earlier one.
    #[prost(uint64, tag = "1")]
    pub after: u64,
}

/// See [`Command::GrowMetadataPool`](super::Command::GrowMetadataPool).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct GrowMetadataPool {
    /// Number of placement groups. The command does nothing if the pool has at least so many.
    #[prost(uint32, tag = "1")]
    pub pg_count: u32,
}
