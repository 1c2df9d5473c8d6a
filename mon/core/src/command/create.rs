//! Command that creates the cluster.

use super::SetMon;

/// See [`Command::CreateCluster`](super::Command::CreateCluster).
#[derive(Clone, PartialEq, prost::Message)]
pub struct CreateCluster {
    /// Id of the cluster: 16 random bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub cluster_id: Vec<u8>,
    /// The placement groups get their first members when this number of OSDs is up.
    #[prost(uint32, tag = "2")]
    pub expected_osds: u32,
    /// Policy of the metadata pool.
    #[prost(message, optional, tag = "3")]
    pub metadata: Option<PoolSpec>,
    /// Policy of the data pool.
    #[prost(message, optional, tag = "4")]
    pub data: Option<PoolSpec>,
    /// All mons of the cluster.
    #[prost(message, repeated, tag = "5")]
    pub mons: Vec<SetMon>,
}

/// Policy of a new pool.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PoolSpec {
    /// Number of replicas: 1 to 3.
    #[prost(uint32, tag = "1")]
    pub size: u32,
    /// Smallest number of members with which a placement group accepts writes. 0 for the default: 2, or 1 if `size` is
    /// 1.
    #[prost(uint32, tag = "2")]
    pub min_size: u32,
    /// Number of placement groups.
    #[prost(uint32, tag = "3")]
    pub pg_count: u32,
}

impl PoolSpec {
    /// A pool with the default `min_size`.
    pub fn new(size: u32, pg_count: u32) -> Self {
        Self { size, min_size: 0, pg_count }
    }
}
