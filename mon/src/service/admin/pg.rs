//! Override of a placement group that has lost its newest copy (R26).

use pando_cluster_map::ClusterMap;
use pando_proto::{Error, OsdId, PgId, PoolId, Reason, mon};

/// Refuses an override without `accept_data_loss`. The error says what would be lost.
pub(super) fn check_override(map: &ClusterMap, request: mon::OverridePlacementGroupRequest) -> Result<(), Error> {
    let id = PgId { pool: PoolId(request.pool), index: request.index };
    let pg = map.pgs.get(&id).ok_or_else(|| Error::new(Reason::UnknownId, format!("there is no PG {id}")))?;
    if request.accept_data_loss {
        return Ok(());
    }
    let chosen = OsdId(request.osd_id);
    let is_up = |osd: &OsdId| map.osds.get(osd).is_some_and(|osd| osd.up);
    let named = |osd: &OsdId| format!("{osd} ({})", if is_up(osd) { "up" } else { "down" });
    let list = |osds: &mut dyn Iterator<Item = &OsdId>| match osds.map(named).collect::<Vec<_>>() {
        names if names.is_empty() => "none".to_owned(),
        names => names.join(", "),
    };
    let members = list(&mut pg.members.iter());
    let others = list(&mut pg.joining.iter().chain(&pg.absent));
    let lost = if pg.members.contains(&chosen) {
        format!("{chosen} is a member: what is lost is what it lost itself, as its log says")
    } else if !pg.joining.contains(&chosen) {
        format!("{chosen} has no place in the group, so everything may be lost: `pando osd lost` finds the newest copy")
    } else {
        format!("{chosen} is no member: all that was acknowledged since it left the group is lost")
    };
    let what = if id.pool == pando_proto::ids::METADATA_POOL {
        "names, attributes and small files; all subtrees are reopened"
    } else {
        "contents of files"
    };
    let message = format!(
        "PG {id} ({what}), configuration {}: members {members}; other copies {others}. {lost}, and every other copy is \
         overwritten with that of {chosen}. Nothing was changed: to continue, confirm that you accept the loss",
        pg.config
    );
    Err(Error::new(Reason::InvalidRequest, message))
}

/// Refuses to give up copies while damage is known, because one of them may have the only good version of a page (R184).
pub(super) fn check_no_damage(map: &ClusterMap, scrub: &mon::ScrubReport) -> Result<(), Error> {
    if scrub.damage_count == 0 && !map.has_unchecked_loss() {
        return Ok(());
    }
    Err(Error::new(Reason::InUse, "some data are damaged, so no copy may go: first do what `pando status` says"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r184_known_damage_keeps_all_copies() {
        let map = ClusterMap::default();
        assert!(check_no_damage(&map, &mon::ScrubReport::default()).is_ok());
        let damaged = mon::ScrubReport { damage_count: 1, ..mon::ScrubReport::default() };
        assert_eq!(check_no_damage(&map, &damaged).unwrap_err().reason, Reason::InUse);
    }
}
