//! Client library for the mons: registration, heartbeats, the watch of the cluster map, administration.
//!
//! [`MonClient`] sends each call to the mon that answered last. If that mon names another leader, or does not answer,
//! the next attempt goes to another mon. [`MapWatch`] always has the newest map that any mon has sent.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

/// Returns the function that makes one attempt of a call: it sends a copy of the request over a channel. The function
/// `service` of the calling module creates the gRPC client.
macro_rules! attempt {
    ($method:ident, $request:expr) => {
        |channel| {
            let request = Clone::clone(&$request);
            async move { service(channel).$method(request).await }
        }
    };
}

mod admin;
mod client;
mod heartbeat;
mod links;
mod merge;
mod recovery;
mod space_refusals;
mod stamp;
mod targets;
mod waits;
mod watch;

pub use admin::AdminClient;
pub use client::{MonClient, MoveOutcome};
pub use heartbeat::{OsdReport, RankReport};
pub use links::OsdLinks;
pub use merge::request_merge;
pub use space_refusals::SpaceRefusals;
pub use stamp::ClusterStamp;
pub use waits::{Awaited, MAX_REPORTED_WAITS, MIN_REPORTED_WAIT, Waiting, Waits};
pub use watch::MapWatch;

/// The version of this program, as daemons and clients report it to the mons (R56).
pub fn version() -> pando_proto::mon::Version {
    let number = env!("CARGO_PKG_VERSION").to_owned();
    pando_proto::mon::Version { number, feature_level: pando_cluster_map::FEATURE_LEVEL, ..Default::default() }
}

/// The version of this program, with the state of the credential that it uses on a network.
pub fn version_on(net: &dyn pando_rpc::Net) -> pando_proto::mon::Version {
    let own = net.identity().unwrap_or_default();
    let credential_problem = net.credential_problem().unwrap_or_default();
    pando_proto::mon::Version {
        credential_expires: own.expires,
        credential_due: own.due,
        credential_problem,
        ..version()
    }
}

/// A daemon that holds a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub enum Daemon {
    /// An object storage daemon.
    Osd(pando_proto::OsdId),
    /// A metadata server.
    Rank(pando_proto::Rank),
}

/// gRPC metadata in which a mon that does not lead names the address of the leader.
pub const LEADER_HINT: &str = "pando-leader";

/// gRPC metadata in which a caller names its cluster. Mons and OSDs of another cluster refuse the call (R47).
pub const CLUSTER_HEADER: &str = "pando-cluster-bin";
