//! Commands for sessions.

use super::osd::DaemonState;

/// See [`Command::RegisterClient`](super::Command::RegisterClient).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterClient {
    /// Random bytes that identify the session, so that a repeated command returns the same client id.
    #[prost(bytes = "vec", tag = "1")]
    pub nonce: Vec<u8>,
    /// Program, host and process id, for administrators.
    #[prost(string, tag = "2")]
    pub description: String,
    /// The session belongs to a client. In commands of old versions, neither this field nor `of_rank` is set, and the
    /// description shows whether it is a rank.
    #[prost(bool, tag = "3")]
    pub is_client: bool,
    /// Process of the rank to which the session belongs. The command fails if the rank has another process now.
    #[prost(message, optional, tag = "4")]
    pub of_rank: Option<DaemonState>,
    /// The client has not opened a file yet. Before its first open, it registers again without this flag (R19).
    #[prost(bool, tag = "5")]
    pub without_handles: bool,
    /// Address of the client's machine; empty if not known.
    #[prost(string, tag = "6")]
    pub address: String,
    /// Feature level of the client's program.
    #[prost(uint32, tag = "7")]
    pub feature_level: u32,
    /// Name in the credential of the caller; empty if there is none.
    #[prost(string, tag = "8")]
    pub identity: String,
    /// End of that credential, in seconds since the Unix epoch; 0 if there is none.
    #[prost(uint64, tag = "9")]
    pub credential_expires: u64,
    /// Time from which its renewal is overdue; 0 if that is not known.
    #[prost(uint64, tag = "10")]
    pub credential_due: u64,
    /// For a mount: the path of the directory that it shows.
    #[prost(bytes = "vec", tag = "11")]
    pub mounted_path: Vec<u8>,
}

/// See [`Command::BeginTokenPeriod`](super::Command::BeginTokenPeriod).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct BeginTokenPeriod {
    /// First epoch of the period that ends. The command has no effect if another period has begun.
    #[prost(uint64, tag = "1")]
    pub after: u64,
}

/// See [`Command::EndSessions`](super::Command::EndSessions).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EndSessions {
    /// Sessions to end.
    #[prost(uint64, repeated, tag = "1")]
    pub client_ids: Vec<u64>,
}

/// See [`Command::EndSession`](super::Command::EndSession).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct EndSession {
    /// Session to end.
    #[prost(uint64, tag = "1")]
    pub client_id: u64,
}
