//! `pando osd set`. JSON: `osds`, `holds`, `map_epoch` (null with `--dry-run`), and `moves` (with `osd`, `pool`, `copies`
//! and an estimate of their `bytes`).

use std::collections::BTreeMap;

use pando_cluster_map::placement::{self, Arrivals};
use pando_cluster_map::{Command, PoolKind};
use pando_proto::{Epoch, Error, OsdId, Reason, mon};
use serde_json::json;

use super::{known_osds, listed};
use crate::failure::Result;
use crate::output::{self, bytes_text};
use crate::session::Session;

/// The copies that each OSD has after all moves, and their sizes.
pub struct Forecast {
    arrivals: BTreeMap<(OsdId, PoolKind), Arrivals>,
    /// The OSDs that have reported their space to the leader of the mons.
    reports: Vec<mon::Osd>,
    /// The mean size of a copy.
    copy_bytes: BTreeMap<PoolKind, u64>,
}

impl Forecast {
    pub fn new(arrivals: BTreeMap<(OsdId, PoolKind), Arrivals>, mut reports: Vec<mon::Osd>) -> Self {
        reports.retain(mon::Osd::has_reported_space);
        let mean_bytes = |kind| {
            let mut copies = 0;
            let mut bytes = 0;
            for osd in &reports {
                let Some(counts) = arrivals.get(&(OsdId(osd.id), kind)).filter(|it| it.present > 0) else { continue };
                copies += counts.present;
                // If the engine cannot tell the pools apart, each may have all bytes.
                bytes += match kind {
                    PoolKind::Data => osd.object_bytes.unwrap_or(osd.held_bytes),
                    _ => osd.held_bytes.saturating_sub(osd.object_bytes()),
                };
            }
            (kind, bytes / copies.max(1))
        };
        Self { copy_bytes: PoolKind::ON_DISKS.map(mean_bytes).into(), arrivals, reports }
    }

    /// Returns each OSD that gets copies, with their pool, number and bytes.
    fn moves(&self) -> impl Iterator<Item = (OsdId, PoolKind, u64, u64)> {
        let receivers = self.arrivals.iter().filter(|(_, counts)| counts.coming > 0);
        receivers.map(|((osd, kind), counts)| (*osd, *kind, counts.coming, counts.coming * self.copy_bytes[kind]))
    }

    pub fn check_space(&self) -> Result<(), Error> {
        if let Some((osd, ..)) = self.moves().find(|(osd, ..)| self.reports.iter().all(|report| report.id != osd.0)) {
            let message = format!("{osd} would get copies, and has not reported its space: try again, or use --force");
            return Err(Error::new(Reason::InUse, message));
        }
        for osd in &self.reports {
            let id = OsdId(osd.id);
            let bytes = |copies: fn(&Arrivals) -> u64| -> u64 {
                self.copy_bytes
                    .iter()
                    .map(|(kind, size)| size * self.arrivals.get(&(id, *kind)).map_or(0, copies))
                    .sum()
            };
            let needed = bytes(|counts| counts.coming);
            let room = osd.writable_bytes + bytes(|counts| counts.leaving);
            if needed > room {
                let message = format!(
                    "{id} would get about {}, and has room for {}: add a disk of its kind, or first move the other pool \
                     away from it. --force ignores this estimate",
                    bytes_text(needed),
                    bytes_text(room)
                );
                return Err(Error::new(Reason::NoSpace, message));
            }
        }
        Ok(())
    }
}

pub async fn run(session: &Session, request: mon::SetOsdsRequest, is_dry_run: bool, is_forced: bool) -> Result<()> {
    let admin = session.admin()?;
    let mut map = std::sync::Arc::unwrap_or_clone(session.mon()?.get_map(Epoch(0)).await?);
    let osds = known_osds(&map, &request.osd_ids)?;
    let holds = request.holds();
    let changes_any = osds.iter().any(|osd| map.osds[osd].holds != holds);
    // The command runs on a copy of the map first, with the checks of the mons.
    map.apply(&Command::SetOsds(request.clone())).map_err(Error::from)?;
    let forecast = Forecast::new(placement::arrivals(&map), admin.list_osds().await?);
    if changes_any && !is_forced {
        forecast.check_space()?;
    }
    let epoch = if is_dry_run { None } else { Some(admin.set_osds(request).await?.0) };
    if session.json {
        let moves = forecast.moves().map(
            |(osd, kind, copies, bytes)| json!({"osd": osd.0, "pool": kind.to_string(), "copies": copies, "bytes": bytes}),
        );
        return output::object(json!({
            "osds": osds.iter().map(|osd| osd.0).collect::<Vec<_>>(),
            "holds": holds.to_string(),
            "map_epoch": epoch,
            "moves": moves.collect::<Vec<_>>(),
        }));
    }
    let rows = forecast.moves().map(|(osd, kind, copies, bytes)| {
        vec![osd.to_string(), kind.to_string(), copies.to_string(), bytes_text(bytes)]
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        output::table(&["TO", "POOL", "COPIES", "ABOUT"], &rows)?;
    }
    let osds = listed(&osds);
    output::line(match (is_dry_run, rows.is_empty()) {
        (true, true) => "Nothing was changed. No copy would move now.".to_owned(),
        (true, false) => "Nothing was changed. These copies would move.".to_owned(),
        (false, true) => format!("Set {osds} to hold {holds}. No copy moves now."),
        (false, false) => {
            format!("Set {osds} to hold {holds}. These copies move, and `pando status` shows their progress.")
        }
    })
}
