//! The page `/metrics` of an OSD.

use std::sync::Arc;

use pando_metrics::Scrape;
use pando_rpc::HttpPort;

use crate::pgs::Osd;
use crate::scrubber::Scrubber;

/// Serves the metrics until the OSD stops.
pub(crate) async fn serve(port: HttpPort, osd: Arc<Osd>, scrubber: Arc<Scrubber>) {
    let shutdown = osd.shutdown.clone();
    let routes = pando_metrics::routes(Arc::new(move |caller| {
        pando_metrics::check_viewer(caller, &osd.map.current().access)?;
        Ok(scrape(&osd, &scrubber))
    }));
    pando_metrics::serve(port, routes, shutdown).await;
}

fn scrape(osd: &Osd, scrubber: &Scrubber) -> Scrape {
    let mut scrape = osd.activity.metrics.scrape();
    let disk = osd.space.report();
    let commits = osd.disk.commits.stats();
    let (_, queued_bytes) = osd.disk.commits.waiting();
    let scrub = scrubber.report();
    for (name, help, value) in [
        ("disk_size_bytes", "Capacity of the disk.", disk.total_bytes),
        ("disk_used_bytes", "Space in use on the disk, also by other programs.", disk.used_bytes),
        ("disk_writable_bytes", "Bytes that the OSD accepts until it is full.", disk.writable_bytes),
        ("held_bytes", "Space that the data of the OSD take.", disk.held_bytes),
        ("compression_saved_bytes", "Space that compression saves on the disk.", disk.saved_bytes),
        ("committed_bytes_total", "Bytes of all commits, also of those for other primaries.", commits.bytes),
        ("commit_queue_bytes", "Bytes that wait for the next commit.", queued_bytes as u64),
        ("scrub_running_pgs", "Placement groups that the OSD is scrubbing.", scrub.running_pgs.into()),
    ] {
        scrape.value(name, help, value as f64);
    }
    let help = "Time for which the disk has completed nothing, although it has work.";
    scrape.value("disk_stall_seconds", help, osd.disk.stalled_for().as_secs_f64());
    scrape
}
