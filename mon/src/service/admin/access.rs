//! Warnings about credentials, and the check of a revocation (R72).

use std::net::SocketAddr;

use pando_cluster_map::ClusterMap;
use pando_proto::access::{ANONYMOUS, Identity, Role, parse_serial};
use pando_proto::{Error, Reason, mon};

/// Refuses to revoke the caller's own credential. The connection would end before the answer.
pub(super) fn check_revocation(caller: Option<&Identity>, request: &mon::RevokeRequest) -> Result<(), Error> {
    let serial = parse_serial(&request.serial).ok();
    if caller.is_some_and(|own| own.name == request.name || serial.as_ref() == Some(&own.serial)) {
        return Err(Error::new(Reason::InUse, "that is the credential of this call: revoke it with another one"));
    }
    Ok(())
}

/// Returns the warnings about a cluster that is open to everybody, and about credentials of daemons that end soon.
pub(super) fn warnings(map: &ClusterMap, versions: &[mon::DaemonVersion]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut has_credentials = map.access.is_secured;
    for daemon in versions {
        if let Some(version) = daemon.version.as_ref().filter(|version| version.credential_expires != 0) {
            has_credentials = true;
            warnings.extend(pando_rpc::tls::expiry_warning(&daemon.daemon, version.credential_expires));
        }
    }
    if !has_credentials && let Some(address) = addresses(map).find(|address| is_beyond_loopback(address)) {
        warnings.push(format!(
            "the cluster has no credentials, so whoever reaches {address} is root on all files: see `pando secure --help`"
        ));
    }
    if has_credentials && let Some(role) = map.access.users.get(ANONYMOUS) {
        let open = if *role == Role::Client { "all files are" } else { "the map and the state are" };
        warnings.push(format!(
            "{open} open to callers without a credential: run `pando user revoke {ANONYMOUS}` when all have one"
        ));
    }
    warnings
}

fn addresses(map: &ClusterMap) -> impl Iterator<Item = &str> {
    let mons = map.mons.values().map(|mon| &mon.address);
    let osds = map.osds.values().map(|osd| &osd.address);
    mons.chain(osds).chain(map.ranks.values().map(|rank| &rank.address)).map(String::as_str)
}

fn is_beyond_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => !address.ip().is_loopback(),
        Err(_) => !address.is_empty() && !address.starts_with("localhost:"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pando_cluster_map::Mon;

    use super::*;

    #[test]
    fn an_open_cluster_causes_a_warning_unless_it_is_on_loopback() {
        let mut map = ClusterMap::default();
        map.mons.extend([(1, Mon::legacy(1, "[::1]:1".into())), (2, Mon::legacy(2, "localhost:2".into()))]);
        assert!(warnings(&map, &[]).is_empty());
        map.mons.insert(3, Mon::legacy(3, "a.example:3".into()));
        assert!(warnings(&map, &[])[0].contains("whoever reaches a.example:3"));
        Arc::make_mut(&mut map.access).is_secured = true;
        assert!(warnings(&map, &[]).is_empty());
        Arc::make_mut(&mut map.access).users.insert(ANONYMOUS.into(), Role::Client);
        assert!(warnings(&map, &[])[0].contains("all files are open"));
    }
}
