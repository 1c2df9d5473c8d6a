//! `pando osd ok-to-stop`. JSON: `is_ok`, `osds`, and the placement groups `without_writes` and `without_reads`.

use std::collections::BTreeSet;

use pando_cluster_map::{ClusterMap, placement};
use pando_proto::{Epoch, Error, OsdId, PgId, Reason};
use serde_json::json;

use super::{known_osds, listed};
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// Exit code if placement groups would fail.
const NOT_OK: u8 = 1;

pub async fn run(session: &Session, osds: &[u32], hosts: &[String]) -> Result<()> {
    let map = session.mon()?.get_map(Epoch(0)).await?;
    // A script that waits for the answer must be able to tell a wrong name from "not OK".
    let usage = |error: Error| Failure::Usage(error.message.to_string());
    let mut stopped = known_osds(&map, osds).map_err(usage)?;
    for host in hosts {
        stopped.extend(osds_of_host(&map, host).map_err(usage)?);
    }
    let effect = placement::stop_effect(&map, &stopped);
    let is_ok = effect.without_writes.is_empty();
    output::line(if session.json {
        let names = |pgs: &[PgId]| pgs.iter().map(ToString::to_string).collect::<Vec<_>>();
        let fields = json!({
            "is_ok": is_ok,
            "osds": stopped.iter().map(|osd| osd.0).collect::<Vec<_>>(),
            "without_writes": names(&effect.without_writes),
            "without_reads": names(&effect.without_reads),
        });
        fields.to_string()
    } else if is_ok {
        format!("OK to stop {}: all placement groups keep enough copies for writes.", listed(&stopped))
    } else {
        let unreadable = match effect.without_reads.len() {
            0 => String::new(),
            count => format!(", and {count} of them could not be read"),
        };
        format!(
            "Not OK to stop {}: {} placement groups would take no writes{unreadable}. {}",
            listed(&stopped),
            effect.without_writes.len(),
            advice(&map, &effect.without_writes)
        )
    })?;
    if is_ok { Ok(()) } else { Err(Failure::Printed(NOT_OK)) }
}

fn osds_of_host(map: &ClusterMap, host: &str) -> Result<Vec<OsdId>, Error> {
    let found: Vec<OsdId> = map.osds.iter().filter(|(_, osd)| osd.host == host).map(|(id, _)| *id).collect();
    if found.is_empty() {
        let message = format!("no OSD is on host `{}`: `pando osd ls` shows the hosts", output::shown(host.as_bytes()));
        return Err(Error::new(Reason::UnknownId, message));
    }
    Ok(found)
}

fn advice(map: &ClusterMap, failing: &[PgId]) -> String {
    let pgs = || failing.iter().map(|id| &map.pgs[id]);
    let down: BTreeSet<OsdId> =
        pgs().flat_map(|pg| pg.absent.iter().chain(&pg.members)).copied().filter(|osd| !map.osds[osd].up).collect();
    if !down.is_empty() {
        format!("Start {} first.", listed(&down))
    } else if pgs().any(|pg| !pg.joining.is_empty()) {
        "Wait until the running copies are done.".to_owned()
    } else {
        "Stop fewer OSDs at a time, drain them first, or accept that clients wait.".to_owned()
    }
}
