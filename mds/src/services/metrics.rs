//! The page `/metrics` of a rank.

use std::sync::Arc;

use pando_metrics::Scrape;
use pando_proto::mds::CachedRecords;
use pando_proto::mon::CacheReport;
use pando_rpc::HttpPort;

use crate::load::Loads;
use crate::registry::SubtreeRegistry;

/// Serves the metrics until the rank stops.
pub(crate) async fn serve(port: HttpPort, registry: Arc<SubtreeRegistry>, loads: Arc<Loads>) {
    let shutdown = registry.shutdown.clone();
    let routes = pando_metrics::routes(Arc::new(move |caller| {
        pando_metrics::check_viewer(caller, &registry.map.current().access)?;
        let mut scrape = loads.activity.lock().scrape();
        let busy = f64::from(loads.busy_permille()) / 1000.0;
        scrape.value("busy_ratio", "Share of the last second in which the rank had work.", busy);
        scrape.value("subtrees", "Subtrees that the rank serves.", registry.served.lock().len() as f64);
        add_cache(&mut scrape, &loads.cache_report().unwrap_or_default());
        Ok(scrape)
    }));
    pando_metrics::serve(port, routes, shutdown).await;
}

fn add_cache(scrape: &mut Scrape, cache: &CacheReport) {
    scrape.value("cache_budget_bytes", "Memory that the cache may take.", cache.budget_bytes as f64);
    let kinds = [("inodes", cache.inodes), ("names", cache.names), ("bodies", cache.bodies)];
    let mut add = |name, help, figure: fn(CachedRecords) -> u64| {
        scrape.values(name, help, "kind", kinds.map(|(kind, records)| (kind, records.map_or(0, figure) as f64)));
    };
    add("cache_bytes", "Memory of cached records.", |records| records.bytes);
    add("cache_records", "Cached records.", |records| records.records);
    add("cache_lookups_total", "Records that operations have read.", |records| records.lookups);
    add("cache_misses_total", "Lookups that needed a fetch.", |records| records.misses);
    add("cache_evictions_total", "Evicted records.", |records| records.evictions);
    add("cache_avoidable_misses_total", "Misses that 1 MiB more would have saved.", |records| {
        records.misses_saved_by_next_mib
    });
}
