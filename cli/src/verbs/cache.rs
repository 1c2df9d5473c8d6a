//! `pando cache`. JSON, one object per rank: `rank`, `incarnation`, `budget_bytes`, `pinned_bytes`, `imported_bytes`,
//! `inodes`, `names` and `bodies`, and `inline_limits` (a list of `path`, `bytes` and `automatic`). Each kind of record
//! has `bytes`, `records`, `lookups`, `misses`, `evictions`, `misses_saved_by_next_mib` and `bytes_saved_by_next_mib`.
//! Counters reset when a rank restarts.

use pando_proto::mds::cache_service_client::CacheServiceClient;
use pando_proto::mds::{CachedRecords, DirectoryInlineLimit, GetCacheStatusRequest, GetCacheStatusResponse};
use pando_proto::mon::{self, RankState};
use pando_proto::{Error, Rank, Reason};
use serde_json::{Value, json};

use crate::args::CacheArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output::{self, bytes_text};
use crate::session::Session;

pub async fn run(session: &Session, args: CacheArgs) -> Result<()> {
    let ranks = session.admin()?.list_ranks().await?;
    let asked = |rank: &&mon::Rank| args.rank.map_or(rank.state() == RankState::Up, |asked| rank.rank == asked);
    let asked: Vec<_> = ranks.iter().filter(asked).collect();
    if let (Some(rank), true) = (args.rank, asked.is_empty()) {
        return Err(Error::new(Reason::UnknownId, format!("there is no {}", Rank(rank))).into());
    }
    let (mut failures, mut found) = (Failures::default(), Vec::new());
    for rank in asked {
        let status = status(session, rank).await;
        failures.note(status.map(|status| found.push(status)))?;
    }
    if session.json {
        found.iter().try_for_each(|status| output::line(fields(status).to_string()))?;
    } else if !found.is_empty() {
        print(&found)?;
    }
    failures.finish()
}

async fn status(session: &Session, rank: &mon::Rank) -> Result<GetCacheStatusResponse> {
    let mut client = CacheServiceClient::new(pando_rpc::channel(&session.net()?, &rank.address)?);
    let answer = client.get_cache_status(GetCacheStatusRequest {});
    let problem = match tokio::time::timeout(session.call_limit(), answer).await {
        Ok(Ok(status)) => return Ok(status.into_inner()),
        Ok(Err(status)) => Error::from(status).message,
        Err(_) => "no answer in time".to_owned(),
    };
    Err(Failure::Local(format!("{} at {}: {problem}", Rank(rank.rank), rank.address)))
}

/// The kinds of records, with their names.
fn kinds(status: &GetCacheStatusResponse) -> [(&'static str, CachedRecords); 3] {
    [("inodes", status.inodes), ("names", status.names), ("bodies", status.bodies)]
        .map(|(name, records)| (name, records.unwrap_or_default()))
}

fn fields(status: &GetCacheStatusResponse) -> Value {
    let mut fields = json!({
        "rank": status.rank,
        "incarnation": status.incarnation,
        "budget_bytes": status.budget_bytes,
        "pinned_bytes": status.pinned_bytes,
        "imported_bytes": status.imported_bytes,
    });
    for (name, records) in kinds(status) {
        fields[name] = json!(records);
    }
    let limit = |limit: &DirectoryInlineLimit| {
        output::named("path", &limit.path, json!({"bytes": limit.bytes, "automatic": limit.automatic}))
    };
    fields["inline_limits"] = status.inline_limits.iter().map(limit).collect();
    fields
}

/// Share of the lookups that found their record in memory.
fn hit_rate(records: &CachedRecords) -> String {
    if records.lookups == 0 {
        return "-".to_owned();
    }
    let hits = records.lookups.saturating_sub(records.misses);
    format!("{:.1} %", 100.0 * hits as f64 / records.lookups as f64)
}

/// Misses that more memory would have saved, and their bytes. Names have no estimate of their own.
fn saved(kind: &str, records: &CachedRecords) -> String {
    if kind == "names" {
        return "-".to_owned();
    }
    format!("{} ({})", records.misses_saved_by_next_mib, bytes_text(records.bytes_saved_by_next_mib))
}

fn limit_row(limit: &DirectoryInlineLimit) -> Vec<String> {
    let text = if limit.automatic { "automatic".to_owned() } else { bytes_text(limit.bytes) };
    vec![text, output::shown(&limit.path)]
}

fn print(found: &[GetCacheStatusResponse]) -> Result<()> {
    let mut rows = Vec::new();
    for status in found {
        let rank = Rank(status.rank).to_string();
        let used = kinds(status).iter().map(|(_, records)| records.bytes).sum::<u64>() + status.imported_bytes;
        let memory = format!("{} of {}", bytes_text(used), bytes_text(status.budget_bytes));
        rows.push([rank.as_str(), "all", memory.as_str(), "", "", "", "", ""].map(str::to_owned).to_vec());
        for (name, records) in kinds(status) {
            rows.push(vec![
                rank.clone(),
                name.to_owned(),
                bytes_text(records.bytes),
                records.records.to_string(),
                hit_rate(&records),
                records.misses.to_string(),
                records.evictions.to_string(),
                saved(name, &records),
            ]);
        }
    }
    let head = ["RANK", "KIND", "MEMORY", "RECORDS", "HITS", "MISSES", "EVICTED", "MISSES SAVED BY 1 MiB MORE"];
    output::table(&head, &rows)?;
    let mut rows: Vec<_> = found.iter().flat_map(|status| &status.inline_limits).map(limit_row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    output::line("")?;
    rows.sort_by(|one, other| one[1].cmp(&other[1]));
    output::table(&["INLINE LIMIT", "DIRECTORY"], &rows)
}
