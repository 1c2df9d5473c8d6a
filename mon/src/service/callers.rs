//! Checks that a caller acts in its own name (R73).

use pando_cluster_map::ClusterMap;
use pando_mon_client::Daemon;
use pando_proto::access::{Principal, Role};
use pando_proto::{ClientId, Error};
use tonic::Request;

use crate::mon::Mon;

/// Refuses a request in the name of a daemon that is not its sender. One credential may serve several OSDs.
pub(super) fn check_daemon<T>(request: &Request<T>, daemon: Daemon) -> Result<(), Error> {
    match daemon {
        Daemon::Osd(_) if Principal::of(request).is_some_and(|caller| caller.role == Role::Osd) => Ok(()),
        Daemon::Osd(_) => Principal::check_sender(request, "an OSD"),
        Daemon::Rank(rank) => Principal::check_sender(request, rank),
    }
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
