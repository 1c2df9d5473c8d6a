//! The messages between a joining machine and the signer: one line of JSON in each direction, over TLS.
//!
//! A machine first sends a trial, which changes nothing, and then the same request in earnest.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pando_rpc::{BoxIo, Net as _, TcpNet, tls};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

/// The port of the signer.
pub const SIGNER_PORT: u16 = 7101;
/// The time for a connection, with its handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which a port has to accept a connection to count as reachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// The purpose of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, strum::EnumIter)]
#[serde(rename_all = "lowercase")]
pub enum Holder {
    Mon,
    Osd,
    Ranks,
    /// Commands that only look at the cluster.
    Viewer,
    Client,
}

impl Holder {
    pub fn is_daemon(self) -> bool {
        matches!(self, Self::Mon | Self::Osd | Self::Ranks)
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JoinRequest {
    /// The secret of the token, in hexadecimal digits.
    pub secret: String,
    pub is_trial: bool,
    /// The clock of the machine, in seconds since the Unix epoch.
    pub now: u64,
    pub feature_level: u32,
    pub name: String,
    /// Not set for a client.
    pub host: Option<HostRequest>,
    /// The public keys, in hexadecimal digits.
    pub keys: BTreeMap<Holder, String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct HostRequest {
    pub address: IpAddr,
    /// The machine listens on these ports, so that the signer can try them.
    pub ports: Vec<u16>,
    /// The machine is a host of this cluster already.
    pub is_member: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// The cause and the cure. Nothing has changed.
    Refused(String),
    /// The trial has passed. The machine has to reach these daemons.
    Passed(Vec<String>),
    Admitted(Welcome),
}

/// All that a machine needs besides its keys.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Welcome {
    /// In hexadecimal digits, as is `authority`.
    pub cluster_id: String,
    pub authority: String,
    /// The addresses of all mons, by their numbers.
    pub mons: BTreeMap<u64, String>,
    /// The number of the mon that this host runs.
    pub mon: Option<u64>,
    /// The directory that this client mounts.
    pub dir: Option<String>,
    pub certificates: BTreeMap<Holder, Certified>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Certified {
    pub name: String,
    pub serial: String,
    /// The certificate, and that of the authority.
    pub pem: String,
}

pub async fn send(io: &mut BoxIo, message: &impl Serialize) -> io::Result<()> {
    io.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await?;
    io.flush().await
}

pub async fn receive<T: DeserializeOwned>(io: &mut BoxIo) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(io.take(MAX_MESSAGE_BYTES)).read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}

/// Connects to the signer of an authority.
pub async fn connect(signer: SocketAddr, authority: tls::Fingerprint) -> io::Result<BoxIo> {
    let connecting = async { tls::connect_to_authority(TcpNet.connect(signer.to_string()).await?, authority).await };
    timeout(CONNECT_TIMEOUT, connecting).await?
}

/// Returns an address that accepts no connection from this machine, with the cause.
pub async fn find_unreachable(addresses: Vec<String>) -> Option<(String, io::Error)> {
    let probe = |address: String| async move {
        let outcome = async { timeout(PROBE_TIMEOUT, TcpNet.connect(address.clone())).await? }.await;
        outcome.err().map(|error| (address, error))
    };
    futures_util::future::join_all(addresses.into_iter().map(probe)).await.into_iter().flatten().next()
}
