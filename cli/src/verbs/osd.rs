//! `pando osd ls`. JSON: `id`, `state` (`up`, `down`), `draining`, `address`, `host`, `data_dir`, `weight`, `incarnation`,
//! `total_bytes` and `used_bytes` (of the disk, with other files), `held_bytes` (of the OSD's data), `writable_bytes`,
//! `saved_bytes` (by compression), `holds`.
//!
//! `pando osd rm|drain|undrain`. JSON: `id`, `map_epoch`. `drain` also has `pgs_left`, and prints a line whenever that
//! changes.

mod lost;
mod ok_to_stop;
pub(crate) mod set;

use std::collections::BTreeSet;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mon::{OsdState, SetOsdsRequest};
use pando_proto::{Epoch, Error, OsdId, Reason};
use serde_json::json;

use crate::args::{OsdArgs, OsdCommand};
use crate::failure::Result;
use crate::output::{self, bytes_text};
use crate::session::Session;

/// Time between two checks of an OSD that is being drained.
const PAUSE: Duration = Duration::from_millis(500);

pub async fn run(session: &Session, command: OsdCommand) -> Result<()> {
    match command {
        OsdCommand::Ls => ls(session).await,
        OsdCommand::Rm(OsdArgs { osd }) => done(session, osd, session.admin()?.remove_osd(OsdId(osd)).await?),
        OsdCommand::Undrain(OsdArgs { osd }) => {
            done(session, osd, session.admin()?.drain_osd(OsdId(osd), false).await?)
        }
        OsdCommand::Drain { osd: OsdArgs { osd }, no_wait } => drain(session, osd, !no_wait).await,
        OsdCommand::Set { osds, holds, dry_run, force } => {
            set::run(session, SetOsdsRequest { osd_ids: osds, holds: holds.into() }, dry_run, force).await
        }
        OsdCommand::OkToStop { osds, host } => ok_to_stop::run(session, &osds, &host).await,
        OsdCommand::Lost { osds, accept_data_loss } => lost::run(session, &osds, accept_data_loss).await,
    }
}

/// Returns the OSDs with these numbers, or an error for one that the map does not have.
fn known_osds(map: &ClusterMap, numbers: &[u32]) -> Result<BTreeSet<OsdId>, Error> {
    let osds: BTreeSet<OsdId> = numbers.iter().copied().map(OsdId).collect();
    match osds.iter().find(|osd| !map.osds.contains_key(osd)) {
        Some(unknown) => Err(Error::new(Reason::UnknownId, format!("there is no {unknown}: see `pando osd ls`"))),
        None => Ok(osds),
    }
}

fn listed(osds: &BTreeSet<OsdId>) -> String {
    osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn done(session: &Session, osd: u32, epoch: Epoch) -> Result<()> {
    session.confirm(json!({"id": osd, "map_epoch": epoch.0}))
}

async fn drain(session: &Session, osd: u32, waits: bool) -> Result<()> {
    let admin = session.admin()?;
    let epoch = admin.drain_osd(OsdId(osd), true).await?;
    let mut shown = None;
    loop {
        let pgs = admin.list_pgs(None).await?;
        let held: Vec<_> = pgs.iter().filter(|pg| pg.members.contains(&osd)).collect();
        let left = held.len();
        if shown.replace(left) != Some(left) {
            progress(session, osd, epoch, left)?;
        }
        if left == 0 || !waits {
            return Ok(());
        }
        if held.iter().all(|pg| pg.joining.is_empty() && pg.members.len() > 1)
            && !can_go_on(session, OsdId(osd)).await?
        {
            let message = format!(
                "no other OSD can take the data of {}: start more OSDs, and the drain continues by itself; `pando osd \
                 undrain {osd}` cancels it",
                OsdId(osd)
            );
            return Err(Error::new(Reason::NoSpace, message).into());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn progress(session: &Session, osd: u32, epoch: Epoch, left: usize) -> Result<()> {
    let name = OsdId(osd);
    let text = match left {
        0 => format!("{name} is empty: stop its pando-osd, and run `pando osd rm {osd}`"),
        left => format!("{name} still holds {left} placement groups"),
    };
    session.report(json!({"id": osd, "map_epoch": epoch.0, "pgs_left": left}), text)
}

/// Returns true if another OSD can take a placement group of this OSD, so that the drain makes progress.
async fn can_go_on(session: &Session, osd: OsdId) -> Result<bool> {
    let map = session.mon()?.get_map(Epoch(0)).await?;
    Ok(map.pgs.iter().filter(|(_, pg)| pg.members.contains(&osd)).any(|(id, pg)| {
        map.osds.iter().any(|(other, info)| info.up && info.accepts(map.kind_of_pg(*id)) && !pg.members.contains(other))
    }))
}

async fn ls(session: &Session) -> Result<()> {
    let osds = session.admin()?.list_osds().await?;
    let mut rows = Vec::new();
    for osd in osds {
        let state = if osd.state() == OsdState::Up { "up" } else { "down" };
        let shown = if osd.draining { format!("{state}, draining") } else { state.to_owned() };
        if session.json {
            output::object(json!({
                "id": osd.id,
                "state": state,
                "draining": osd.draining,
                "address": osd.address,
                "host": osd.host,
                "data_dir": osd.data_dir,
                "weight": osd.weight,
                "incarnation": osd.incarnation,
                "total_bytes": osd.total_bytes,
                "used_bytes": osd.used_bytes,
                "held_bytes": osd.held_bytes,
                "writable_bytes": osd.writable_bytes,
                "saved_bytes": osd.saved_bytes,
                "holds": osd.holds().to_string(),
            }))?;
            continue;
        }
        rows.push(vec![
            format!("osd.{}", osd.id),
            shown,
            osd.holds().to_string(),
            bytes_text(osd.held_bytes),
            bytes_text(osd.writable_bytes),
            bytes_text(osd.total_bytes),
            osd.weight.to_string(),
            output::shown(osd.host.as_bytes()),
            osd.address,
        ]);
    }
    let head = ["OSD", "STATE", "HOLDS", "STORED", "TAKES", "DISK", "WEIGHT", "HOST", "ADDRESS"];
    if session.json { Ok(()) } else { output::table(&head, &rows) }
}
