//! Transport layer of all parts of Pando.
//!
//! | module | contents |
//! |---|---|
//! | [`net`] | sockets behind a trait, so that a simulation can replace them |
//! | [`tls`] | credentials, their authority, and connections that prove them |
//! | [`resolver`] | connections to host names |
//! | [`hold_open`] | connections of clients that stay open when the server is silent |
//! | [`clock`] | clocks behind a trait, and leases |
//! | [`server`], [`mod@channel`] | servers and client connections with common limits; the port for metrics and the console |
//! | [`pipe`], [`queue`] | many requests on one stream |
//! | [`bulk`], [`DataThreads`] | calls whose data are not copied; the threads that carry them |
//! | [`buffer`] | the pool of memory for large data |
//! | [`directory`] | data directories that survive a power failure |
//! | [`awaited`] | what a slow call waits for |
//! | [`spawn`], [`spawn_on`] | tasks that cost little time to compile |
//! | [`Retry`], [`Backoff`] | the repetition of a call; growing pauses between attempts |
//! | [`ParallelWalk`] | a limited number of calls at a time, for the walks through trees |
//! | [`procfs`] | processes and mounts of this machine |
//! | [`log`] | log output of programs |
//! | [`signals`] | signals that stop a daemon |
//!
//! [`server`], [`log`] and the authority need the feature `server`.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

pub mod audit;
pub mod awaited;
mod backoff;
pub mod buffer;
pub mod bulk;
pub mod channel;
pub mod clock;
mod data_threads;
pub mod directory;
pub mod hold_open;
#[cfg(feature = "server")]
pub mod log;
pub mod net;
mod parallel_walk;
pub mod pipe;
pub mod print;
pub mod procfs;
pub mod queue;
mod rate_limited_log;
pub mod resolver;
mod retry;
mod rough_duration;
#[cfg(feature = "server")]
pub mod server;
mod shutdown;
pub mod signals;
mod tasks;
pub mod tls;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use pando_proto::Error;

pub use awaited::waiting_for;
pub use backoff::Backoff;
pub use channel::{Keepalive, answers, channel, channel_with};
pub use clock::{Clock, Lease, SystemClock, TokioClock};
pub use data_threads::{DataThreads, Seat};
pub use hold_open::HoldOpenNet;
#[cfg(feature = "server")]
pub use log::log_to_stderr;
pub use net::{BoxIo, Listener, Net, TcpNet};
pub use parallel_walk::ParallelWalk;
pub use rate_limited_log::RateLimitedLog;
pub use retry::Retry;
pub use rough_duration::rough_duration;
#[cfg(feature = "server")]
pub use server::{
    AnswerMemory, HeldMemory, HttpCaller, HttpPort, HttpRefusal, Peer, QueuedBytes, StreamBudget, StreamMemory, bind,
    serve, serve_guarded, serve_with_threads, standard_routes,
};
pub use shutdown::Shutdown;
pub use signals::{StopSignals, limit_stop_time};
pub use tasks::{spawn, spawn_on};

/// The environment of a daemon.
#[derive(Clone)]
pub struct Env {
    /// The network.
    pub net: Arc<dyn Net>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// The signal that stops the daemon.
    pub shutdown: Shutdown,
}

impl Env {
    /// The network and clocks of this machine.
    pub fn system() -> Self {
        Self { net: Arc::new(TcpNet), clock: Arc::new(SystemClock), shutdown: Shutdown::default() }
    }

    /// The environment of a daemon with this name, such as `mon.1`. `osd.NAME` stands for the name of any OSD.
    ///
    /// Errors: the credential is invalid, or belongs to somebody else.
    pub fn of_daemon(name: &str, credential: Option<&Path>, listen: SocketAddr) -> Result<Self, Error> {
        let Some(path) = credential else {
            if !listen.ip().is_loopback() {
                tracing::warn!(
                    %listen,
                    "this daemon has no credential, so whoever reaches it is root on all files: see `pando secure --help`"
                );
            }
            return Ok(Self::system());
        };
        let net = tls::TlsNet::open(Arc::new(TcpNet), path)?;
        net.check_daemon(name)?;
        Ok(Self { net: Arc::new(net), ..Self::system() })
    }
}
