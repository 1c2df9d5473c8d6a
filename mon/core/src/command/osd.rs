//! Commands for OSDs, and those that OSDs and ranks have in common.

/// See [`Command::RegisterOsd`](super::Command::RegisterOsd).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterOsd {
    /// Id of the data directory: 16 random bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub uuid: Vec<u8>,
    /// Random bytes that identify the process start.
    #[prost(bytes = "vec", tag = "2")]
    pub boot_id: Vec<u8>,
    /// `host:port` of the process.
    #[prost(string, tag = "3")]
    pub address: String,
    /// Failure domain: copies of a placement group are on different hosts if possible.
    #[prost(string, tag = "4")]
    pub host: String,
    /// Relative share of the data; 0 means the default of 1000.
    #[prost(uint32, tag = "5")]
    pub weight: u32,
    /// Capacity of the disk in bytes.
    #[prost(uint64, tag = "6")]
    pub total_bytes: u64,
    /// The weight is 0, not the default: the OSD gets no data.
    #[prost(bool, tag = "7")]
    pub weighs_nothing: bool,
    /// Absolute path of the data directory. Empty in logs of release 0.3.
    #[prost(string, tag = "8")]
    pub data_dir: String,
    /// Mount point of the file system that contains the data directory.
    #[prost(string, tag = "9")]
    pub mount_point: String,
    /// The pools for which the disk of a new OSD is meant. A known OSD keeps the value of the map.
    #[prost(enumeration = "pando_proto::mon::Holds", tag = "10")]
    pub holds: i32,
}

/// A process of an OSD or rank, for [`Command::OsdDown`](super::Command::OsdDown) and similar commands.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct DaemonState {
    /// OSD id or rank.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// Number of the process start. The command fails if there is another process now.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
}

/// See [`Command::RemoveOsd`](super::Command::RemoveOsd) and [`Command::RemoveRank`](super::Command::RemoveRank).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RemoveDaemon {
    /// OSD id or rank.
    #[prost(uint32, tag = "1")]
    pub id: u32,
}
