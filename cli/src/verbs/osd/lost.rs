//! `pando osd lost`. JSON, one line for each placement group: `pool`, `index`, `osd` (with the newest copy), `copy`
//! (`older`, `partial` or `none`), `down` (other OSDs that may have a newer copy), `is_accepted`.

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::{ClusterMap, Pg};
use pando_osd_core::Cursor;
use pando_proto::osd::CopyState;
use pando_proto::{Epoch, Error, OsdId, PgId, PoolId, Reason};
use serde_json::json;

use super::{known_osds, listed};
use crate::failure::Result;
use crate::output;
use crate::session::Session;

/// The copies of each placement group on the running OSDs.
type Copies = BTreeMap<PgId, Vec<(OsdId, CopyState)>>;

/// The copy with which a placement group goes on.
struct Choice {
    pg: PgId,
    osd: OsdId,
    /// `None` means that the placement group begins empty.
    state: Option<CopyState>,
    /// OSDs that may have a newer copy, and are down.
    down: BTreeSet<OsdId>,
}

impl Choice {
    fn kind(&self) -> &'static str {
        match self.state {
            Some(CopyState { is_incomplete: false, .. }) => "older",
            Some(_) => "partial",
            None => "none",
        }
    }
}

pub async fn run(session: &Session, osds: &[u32], accept_data_loss: bool) -> Result<()> {
    let map = session.mon()?.get_map(Epoch(0)).await?;
    let lost = known_osds(&map, osds)?;
    if let Some(running) = lost.iter().find(|osd| map.osds[osd].up) {
        let message = format!(
            "{running} runs, so its disk is not lost: stop it and wait until it is down, or use `pando osd drain`"
        );
        return Err(Error::new(Reason::InUse, message).into());
    }
    // While no member runs, an absent OSD may have the newest copy that is left.
    let is_lost = |id: PgId, pg: &Pg| {
        !pg.is_shared && map.primary(id).is_none() && pg.members.iter().chain(&pg.absent).any(|osd| lost.contains(osd))
    };
    let copies = list_all_copies(session, &map).await?;
    let groups = map.pgs.iter().filter(|(id, pg)| is_lost(**id, pg));
    let choices = groups.map(|(id, _)| choose(&map, &copies, &lost, *id)).collect::<Result<Vec<_>, _>>()?;
    if accept_data_loss {
        let down = other_down_osds(&choices);
        if !down.is_empty() {
            let message =
                format!("newer copies may be on {}: start these OSDs, or name them as lost too", listed(&down));
            return Err(Error::new(Reason::InUse, message).into());
        }
        let admin = session.admin()?;
        for choice in &choices {
            admin.override_pg(choice.pg, map.pgs[&choice.pg].config, choice.osd, true).await?;
        }
        for osd in &lost {
            admin.remove_osd(*osd).await?;
        }
    }
    if session.json { print_json(&choices, accept_data_loss) } else { print_text(&choices, &lost, accept_data_loss) }
}

/// Asks all running OSDs. One that does not answer may have the newest copy, so its error ends the command.
async fn list_all_copies(session: &Session, map: &ClusterMap) -> Result<Copies, Error> {
    let mut copies = Copies::new();
    for (id, osd) in map.osds.iter().filter(|(_, osd)| osd.up) {
        let call = pando_osd_client::list_copies(session.net()?, map, &osd.address);
        let answer = tokio::time::timeout(session.call_limit(), call).await;
        let found = answer.unwrap_or_else(|_| Err(Error::new(Reason::Timeout, "no answer"))).map_err(|error| {
            let message = format!("{id} does not list its copies: {}. Update or stop that OSD", error.message);
            Error { message, ..error }
        })?;
        for copy in found {
            copies.entry(PgId { pool: PoolId(copy.pool), index: copy.pg_index }).or_default().push((*id, copy));
        }
    }
    Ok(copies)
}

/// Chooses the newest copy. One that was catching up has all that it had before, and a part of the later writes.
fn choose(map: &ClusterMap, copies: &Copies, lost: &BTreeSet<OsdId>, id: PgId) -> Result<Choice, Error> {
    let pg = &map.pgs[&id];
    let down: BTreeSet<OsdId> =
        pg.members.iter().chain(&pg.absent).filter(|osd| !lost.contains(osd)).copied().collect();
    if let Some(member) = pg.members.iter().find(|osd| down.contains(osd)) {
        let message = format!("{member} has all writes of placement group {id}: start it, or name it as lost too");
        return Err(Error::new(Reason::InUse, message));
    }
    let rank = |(_, copy): &&(OsdId, CopyState)| {
        (copy.whole_config, copy.whole_sequence, copy.is_incomplete, copy.copied.clone().map(Cursor::from))
    };
    if let Some((osd, state)) = copies.get(&id).into_iter().flatten().max_by_key(rank) {
        return Ok(Choice { pg: id, osd: *osd, state: Some(state.clone()), down });
    }
    // The empty groups go to all suitable OSDs in turn.
    let kind = map.kind_of_pg(id);
    let mut running: Vec<OsdId> =
        map.osds.iter().filter(|(_, osd)| osd.up && osd.accepts(kind)).map(|(id, _)| *id).collect();
    if running.iter().any(|osd| map.osds[osd].takes(kind)) {
        running.retain(|osd| map.osds[osd].takes(kind));
    }
    let osd = pg.joining.first().or_else(|| running.get(id.index as usize % running.len().max(1)));
    let osd =
        *osd.ok_or_else(|| Error::new(Reason::InUse, format!("no OSD runs for the {kind} pool: start one first")))?;
    Ok(Choice { pg: id, osd, state: None, down })
}

fn other_down_osds(choices: &[Choice]) -> BTreeSet<OsdId> {
    choices.iter().flat_map(|choice| choice.down.iter().copied()).collect()
}

fn print_json(choices: &[Choice], is_accepted: bool) -> Result<()> {
    choices.iter().try_for_each(|choice| {
        output::object(json!({
            "pool": choice.pg.pool.0,
            "index": choice.pg.index,
            "osd": choice.osd.0,
            "copy": choice.kind(),
            "down": choice.down.iter().map(|osd| osd.0).collect::<Vec<_>>(),
            "is_accepted": is_accepted,
        }))
    })
}

fn print_text(choices: &[Choice], lost: &BTreeSet<OsdId>, is_accepted: bool) -> Result<()> {
    let lost = listed(lost);
    if choices.is_empty() {
        let next = if is_accepted { "Removed" } else { "Nothing was changed: `pando osd rm` removes" };
        return output::line(format!("No data are lost, because other OSDs have all writes. {next} {lost}."));
    }
    let row = |choice: &Choice| {
        let newest = if choice.state.is_some() { choice.osd.to_string() } else { "-".to_owned() };
        let loss = match choice.state {
            Some(CopyState { is_incomplete: false, .. }) => "the writes since that copy left the group",
            Some(CopyState { whole_sequence: 1.., .. }) => "some of the writes since that copy left the group",
            Some(_) => "all that was not copied yet",
            None => "all that it had, if anything",
        };
        vec![choice.pg.to_string(), newest, loss.to_owned()]
    };
    output::table(&["PG", "NEWEST COPY", "LOST"], &choices.iter().map(row).collect::<Vec<_>>())?;
    let count = choices.len();
    if is_accepted {
        return output::line(format!(
            "{count} placement groups continue with these copies. Removed {lost}. Start OSDs in their places. Then run \
             `pando fsck --repair`. Until a repair, reads that may meet lost parts of files fail. The cluster is not \
             healthy until `pando fsck` is clean."
        ));
    }
    let down = other_down_osds(choices);
    if !down.is_empty() {
        let down = listed(&down);
        return output::line(format!(
            "Nothing was changed. Newer copies may be on {down}: start these OSDs, or name them as lost too."
        ));
    }
    output::line(format!(
        "Nothing was changed. With --accept-data-loss, {count} placement groups continue with these copies, and the \
         cluster forgets {lost}."
    ))
}
