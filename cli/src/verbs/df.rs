//! `pando df`. JSON: `total_bytes`, `used_bytes`, `free_bytes`, `inline_limit`, `saved_bytes` (by compression), and
//! `pools` (with `name`, `used_bytes` and `free_bytes`) if their disks differ. Without the right to see the status of the
//! cluster, `saved_bytes` is null, and `pools` is empty.

use pando_cluster_map::placement::file_bytes;
use pando_proto::mon::PoolOutlook;
use pando_proto::{OsdId, PoolId};
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text};
use crate::session::{Session, finish};

pub async fn run(session: &Session) -> Result<()> {
    let client = session.client().await?;
    let stats = client.statfs().await.map_err(Failure::from);
    let map = client.map();
    let stats = finish(client, stats).await?;
    // The mons refuse this call to an ordinary user.
    let status = session.admin()?.status().await.ok();
    // Each figure counts one copy.
    let used_in = |pool: &PoolOutlook| file_bytes(&map, PoolId(pool.pool), pool.used_bytes());
    let saved_bytes = status.as_ref().map(|status| file_bytes(&map, map.data_pool(), status.saved_bytes));
    let pools: Vec<_> =
        status.iter().flat_map(|status| &status.pools).filter(|pool| pool.used_bytes.is_some()).collect();
    if session.json {
        let pools =
            pools.iter().map(|it| json!({"name": it.name, "used_bytes": used_in(it), "free_bytes": it.writable_bytes}));
        return output::object(json!({
            "total_bytes": stats.total_bytes,
            "used_bytes": stats.used_bytes,
            "free_bytes": stats.free_bytes,
            "inline_limit": stats.inline_limit,
            "saved_bytes": saved_bytes,
            "pools": pools.collect::<Vec<_>>(),
        }));
    }
    let mut head = vec!["SIZE", "USED", "FREE", "USE"];
    let mut rows = vec![row(stats.used_bytes, stats.free_bytes)];
    if !pools.is_empty() {
        head.push("POOL");
        rows[0].push("all".to_owned());
    }
    for pool in &pools {
        rows.push([row(used_in(pool), pool.writable_bytes()), vec![pool.name.clone()]].concat());
    }
    output::table(&head, &rows)?;
    if let Some(saved) = saved_bytes.filter(|bytes| *bytes > 0) {
        let without = bytes_text(stats.used_bytes.saturating_add(saved));
        output::line(format!("Compression saves {}: without it, {without} would be used.", bytes_text(saved)))?;
    }
    if map.pgs.values().any(|pg| pg.members.is_empty()) {
        output::line("A pool has no disks yet: `pando status` names those that are missing.")?;
    }
    let filled = status.as_ref().map_or(&[][..], |status| &status.osds_filled_by_others);
    for id in filled {
        output::line(format!("Other programs have filled the disk of {}: move their files away.", OsdId(*id)))?;
    }
    for pool in pools.iter().filter(|pool| pool.writable_bytes() == 0) {
        let (kind, removal) = match pool.pool == pando_proto::ids::METADATA_POOL.0 {
            true => ("metadata", ", or remove small files and then lower the inline limit"),
            false => ("data", ", or remove large files"),
        };
        let removal = if filled.is_empty() { removal } else { "" };
        output::line(format!("The pool {} has no room: add an OSD that holds {kind}{removal}.", pool.name))?;
    }
    Ok(())
}

fn row(used_bytes: u64, free_bytes: u64) -> Vec<String> {
    let total_bytes = used_bytes.saturating_add(free_bytes);
    let percent =
        used_bytes.saturating_mul(100).checked_div(total_bytes).map_or("-".to_owned(), |it| format!("{it} %"));
    [total_bytes, used_bytes, free_bytes].map(bytes_text).into_iter().chain([percent]).collect()
}
