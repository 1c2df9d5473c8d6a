//! The post of 2012: 166 clients write large files.

use super::{Run, row};
use crate::report::chart::{self, Curve};

const MB_PER_MIB: f64 = 1.048_576;
const OBJECT_KIB: u64 = 256;

pub(super) fn repeat(run: &mut Run<'_>) -> anyhow::Result<()> {
    run.ask(
        "2012: many streams",
        "In 2012, Jim Schutt let 166 clients write large files. Does the rate hold, and do the disks fill evenly?",
    );
    let (clients, file_mib, osds) = run.size((166, 64, 12), (4, 4, 2));
    // Disks fill evenly only with thousands of objects each, as those of the post had.
    let cluster = format!("--osds {osds} --replicas 1 --object-size {OBJECT_KIB}K");
    let report = run.part(&format!("stream --clients {clients} --file-mib {file_mib} {cluster}"))?;
    let rates: Vec<(f64, f64)> = report.get("rate_over_time");
    let third = rates.len().div_ceil(3);
    let sum = |rates: &[(f64, f64)]| rates.iter().map(|(_, rate)| rate).sum::<f64>();
    let late_percent = 100.0 * sum(&rates[rates.len() - third..]) / sum(&rates[..third]);
    let rate = report.get::<f64>("write_mib_per_s") * MB_PER_MIB;
    let rows = [
        row([&"OSDs", &"288 in 12 servers", &format!("{osds} on one disk")]),
        row([&"written", &"45.6 TB", &format!("{:.1} GB", report.bytes_written as f64 / 1e9)]),
        row([&"objects for each OSD", &"38,000", &(report.bytes_written / (OBJECT_KIB << 10) / osds)]),
        row([&"rate", &"6,273 MB/s", &format!("{rate:.0} MB/s")]),
        // The servers of the post began with 2.2 GB/s, and ended with 1.5 to 2.
        row([&"late rate, against the early one", &"68 to 91 %", &format!("{late_percent:.0} %")]),
        row([&"fullest to emptiest OSD", &"1.39", &format!("{:.2}", report.get::<f64>("fullest_to_emptiest"))]),
    ];
    let curve = Curve { name: "all clients".to_owned(), points: rates };
    run.page.table(&["", "Ceph, 2012", "Pando"], &rows).picture(&chart::curves(&[curve], &[], "MiB per second"));
    Ok(())
}
