//! Checks that a caller acts in its own name (R73).

use pando_cluster_map::ClusterMap;
use pando_mon_client::Daemon;
use pando_proto::access::{Principal, Role, identity_of_host};
use pando_proto::{ClientId, Error, Rank, Reason};
use tonic::Request;

use crate::mon::Mon;

/// Refuses a request in the name of a daemon that is not its sender. One credential may serve several OSDs.
pub(super) async fn check_daemon<T: Sync>(mon: &Mon, request: &Request<T>, daemon: Daemon) -> Result<(), Error> {
    match daemon {
        Daemon::Osd(_) if Principal::of(request).is_some_and(|caller| caller.role == Role::Osd) => Ok(()),
        Daemon::Osd(_) => Principal::check_sender(request, "an OSD"),
        Daemon::Rank(rank) => check_rank(mon, request, rank).await,
    }
}

/// Refuses a request in the name of a rank unless it comes from `mds.NUMBER`, or, if a host has reserved the number,
/// from `mds.HOST`.
async fn check_rank<T: Sync>(mon: &Mon, request: &Request<T>, rank: Rank) -> Result<(), Error> {
    check_on_map(mon, |map| match host_of(map, rank) {
        "" => Principal::check_sender(request, rank),
        host => check_host(request, host),
    })
    .await
}

/// Refuses a request in the name of a host unless it comes from `mds.HOST`.
pub(super) fn check_host<T>(request: &Request<T>, host: &str) -> Result<(), Error> {
    let identity = identity_of_host(host).map_err(|cause| Error::new(Reason::InvalidRequest, cause))?;
    Principal::check_sender(request, identity)
}

/// Refuses a process that would take a number from its host, or has lost its reservation. This also protects clusters
/// without credentials.
pub(super) async fn check_reservation(mon: &Mon, rank: Rank, claimed_host: &str) -> Result<(), Error> {
    check_on_map(mon, |map| {
        let message = match host_of(map, rank) {
            host if host == claimed_host => return Ok(()),
            host if claimed_host.is_empty() => {
                format!("{rank} belongs to the host {host}: choose a --rank that `pando rank ls` does not list")
            }
            _ => format!("{rank} was removed while its process started: start it again"),
        };
        Err(Error::new(Reason::InvalidRequest, message))
    })
    .await
}

fn host_of(map: &ClusterMap, rank: Rank) -> &str {
    map.ranks.get(&rank).map_or("", |info| &info.host)
}

/// Runs a check on the map of this mon. That map may lack the latest reservation, so the newest map has to confirm a
/// refusal.
async fn check_on_map(mon: &Mon, check: impl Fn(&ClusterMap) -> Result<(), Error>) -> Result<(), Error> {
    if check(&mon.map.borrow()).is_ok() {
        return Ok(());
    }
    check(&*mon.read().await?)
}

/// Refuses a caller that names sessions of other identities. Only ranks may do that: they evict silent ones.
pub(super) async fn check_sessions(mon: &Mon, caller: Option<&Principal>, sessions: &[u64]) -> Result<(), Error> {
    let Some(caller) = caller.filter(|caller| caller.role != Role::Mds) else { return Ok(()) };
    let mut map = mon.map.borrow().clone();
    let is_too_new = |map: &ClusterMap| sessions.iter().any(|session| *session >= map.next_client_id);
    if is_too_new(&map) {
        map = mon.read().await?;
    }
    // Such a session could begin before the request takes effect.
    if is_too_new(&map) {
        return Err(Error::not_permitted(format!("the request names no session of {}", caller.name)));
    }
    sessions.iter().try_for_each(|session| map.check_owner(ClientId(*session), Some(caller)))
}
