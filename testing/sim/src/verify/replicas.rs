//! Check that all members of a placement group have the same content.

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_osd::engine::Engine;
use pando_proto::{OsdId, PgId};

use crate::shared_state::SharedState;

/// First byte of the first key that all members must agree on.
const REPLICATED: u8 = 1;
const PAGE: usize = 1000;

pub(super) fn engine_of<'a>(shared: &'a SharedState, map: &ClusterMap, osd: OsdId) -> Option<&'a Arc<dyn Engine>> {
    let uuid = map.osds.get(&osd)?.uuid;
    shared.engines.get(usize::from(uuid[0]).checked_sub(1)?)
}

/// Returns all records from a key on.
pub(super) fn records(engine: &dyn Engine, pg: PgId, from: &[u8]) -> Result<Vec<(Bytes, Bytes)>, String> {
    let (mut found, mut start) = (Vec::new(), from.to_vec());
    loop {
        let page = engine.scan(pg, &start, &[], PAGE, usize::MAX).map_err(|error| error.to_string())?;
        found.extend(page.records);
        match page.next {
            Some(next) => start = next.to_vec(),
            None => return Ok(found),
        }
    }
}

/// Compares records and objects of two members.
///
/// # Errors
/// The first difference.
pub(super) fn compare(shared: &SharedState, map: &ClusterMap) -> Result<(), String> {
    for (id, pg) in &map.pgs {
        if pg.is_shared && shared.engines.iter().any(|disk| disk.pgs().is_ok_and(|pgs| pgs.contains(id))) {
            return Err(format!("R53: a disk still has a copy of the shared PG {id}"));
        }
        let mut members = pg.members.iter().filter_map(|osd| Some((osd, engine_of(shared, map, *osd)?)));
        let Some((first, primary)) = members.next() else { return Err(format!("{id} has no members")) };
        for (other, member) in members {
            let differ = differ(&**primary, &**member, *id)?;
            if let Some(what) = differ {
                return Err(format!("R25: in {id} {first} and {other} differ: {what}"));
            }
        }
    }
    Ok(())
}

fn differ(one: &dyn Engine, other: &dyn Engine, pg: PgId) -> Result<Option<String>, String> {
    let [mine, theirs] = [one, other].map(|engine| records(engine, pg, &[REPLICATED]));
    let (mine, theirs) = (mine?, theirs?);
    if mine != theirs {
        let found = mine.iter().find(|record| !theirs.contains(record));
        let found = found.or_else(|| theirs.iter().find(|record| !mine.contains(record)));
        return Ok(Some(format!("{found:?} of {} and {} records", mine.len(), theirs.len())));
    }
    let failed = |error: pando_osd::engine::EngineError| error.to_string();
    let [mine, theirs] = [one, other].map(|engine| engine.list_objects(pg, None, usize::MAX).map_err(failed));
    let (mine, theirs) = (mine?, theirs?);
    if mine != theirs {
        return Ok(Some(format!("objects {mine:?} and {theirs:?}")));
    }
    for (object, header) in mine {
        let [mine, theirs] = [one, other].map(|engine| engine.read(pg, object, 0, header.size).map_err(failed));
        if mine? != theirs? {
            return Ok(Some(format!("what is in {object:?}")));
        }
    }
    Ok(None)
}
