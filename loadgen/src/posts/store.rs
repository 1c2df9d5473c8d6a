//! The post of 2014: random writes to a key-value store, and to files.

use super::{Run, row};
use crate::data::random_write::{PERCENTILE_NAMES, Row};
use crate::report::chart::{self, Series};

/// The stores of the post, with their writes per second, and their latencies in milliseconds.
const CEPH: [(&str, f64, [f64; 6]); 2] = [
    ("Ceph 2014, key-value store", 1570.0, [41.0, 44.0, 48.0, 163.0, 167.0, 168.0]),
    ("Ceph 2014, files", 1600.0, [37.0, 51.0, 128.0, 457.0, 545.0, 661.0]),
];
const ENGINES: [&str; 2] = ["fjall", "file"];

pub(super) fn repeat(run: &mut Run<'_>) -> anyhow::Result<()> {
    run.ask(
        "2014: the key-value store",
        "In 2014, Haomai Wang wrote random blocks of 4 KiB to one OSD, 64 at a time. Is a key-value store as fast as \
         files, and are its latencies steadier?",
    );
    let size = run.size("--seconds 100", "--seconds 0.2 --clients 2 --file-mib 1");
    let report = run.part(&format!("random-write --osds 1 --replicas 1 {size} --engines {}", ENGINES.join(",")))?;
    let of_pando = |(engine, row): (&str, Row)| {
        let millis = row.percentiles_us.map(|micros| micros / 1e3);
        (format!("Pando, {engine}"), row.writes_per_s, millis, row.disk_bytes_per_byte)
    };
    let stores = CEPH.map(|(name, rate, millis)| (name.to_owned(), rate, millis, None));
    let stores = stores.into_iter().chain(ENGINES.into_iter().zip(report.get::<Vec<Row>>("rows")).map(of_pando));
    let mut rows = Vec::new();
    let mut series = Vec::new();
    for (name, rate, millis, disk_bytes) in stores {
        let [median, _, p99, p999, p9999, _] = millis.map(|millis| format!("{millis:.1}"));
        let disk_bytes = disk_bytes.map_or_else(|| "-".to_owned(), |bytes| format!("{bytes:.1}"));
        rows.push(row([&name, &format!("{rate:.0}"), &median, &p99, &p999, &p9999, &disk_bytes]));
        series.push(Series { name, values: millis.map(Some).into() });
    }
    run.page.table(&["store", "writes/s", "p50 ms", "p99 ms", "p99.9 ms", "p99.99 ms", "disk bytes per byte"], &rows);
    run.page.pictures(&[chart::panel("milliseconds", "percentile", &PERCENTILE_NAMES.map(str::to_owned), &series)]);
    Ok(())
}
