//! The disk cache of a mount: its start, and its figures (R137).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use pando_client::Cache;
use pando_disk_cache::{ContentStore as _, DiskCache};
use pando_metrics::Scrape;

use crate::options::MountOptions;

/// Opens the cache, if the options name one. `place` is the absolute path of the mount point, if a look at it
/// cannot wait for this process.
pub async fn open(options: &MountOptions, place: Option<&Path>) -> Result<Option<Arc<DiskCache>>, String> {
    let Some(dir) = &options.cache_dir else { return Ok(None) };
    DiskCache::open(dir, options.cache_dir_bytes, place).await.map(Some).map_err(|error| error.to_string())
}

/// Returns the number of bytes that the disk has not kept. `pando warm` asks for that.
pub async fn dropped_bytes(disk: &DiskCache, cache: &Cache) -> Bytes {
    // The disk takes a file only when its changes are durable.
    cache.flush().await;
    disk.flush().await;
    disk.counters().dropped_bytes.load(Relaxed).to_string().into()
}

pub fn add_metrics(disk: &DiskCache, scrape: &mut Scrape) {
    let counters = disk.counters();
    for (name, help, value) in [
        ("disk_cache_hit_bytes_total", "Bytes that came from the disk cache.", &counters.hit_bytes),
        ("disk_cache_miss_bytes_total", "Bytes that the disk cache lacked.", &counters.miss_bytes),
        ("disk_cache_stored_bytes_total", "Bytes that were written to the disk cache.", &counters.stored_bytes),
        ("disk_cache_dropped_bytes_total", "Bytes that a full or failing cache did not keep.", &counters.dropped_bytes),
        ("disk_cache_faults_total", "Damaged records, errors and timeouts of the cache disk.", &counters.faults),
        ("disk_cache_used_bytes", "Space of the disk cache, at the last write of this mount.", &counters.used_bytes),
        ("disk_cache_limit_bytes", "Size of the disk cache.", &counters.limit_bytes),
    ] {
        scrape.value(name, help, value.load(Relaxed) as f64);
    }
}
