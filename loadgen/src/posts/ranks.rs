//! The post of 2016: kernel builds on one and on three metadata servers.

use super::{Run, row};
use crate::ranks::multi_mds::Row;
use crate::report::chart;

/// The kinds of clients, with the options for each. The shares are so small that even three ranks are the bottleneck.
const CLIENTS: [(&str, &str); 3] = [
    ("no cache", "--clients 8,16 --trace small --rank-cpu 6 --think-us 0"),
    ("cache", "--clients 8,16 --trace medium --cache --rank-cpu 6 --think-us 0"),
    ("no cache, small ranks", "--clients 16 --trace small --rank-cpu 6 --think-us 0 --mds-cache-mib 24"),
];
const TINY: [(&str, &str); 1] = [("no cache", "--clients 2 --trace small --phases unpack --rank-cpu 50 --think-us 0")];
/// With three servers and 16 clients, the post has saved 74 % of the time, and 84 % of the waits.
const CEPH_TIME_PERCENT: f64 = 26.0;
const CEPH_LATENCY_PERCENT: f64 = 16.0;

pub(super) fn repeat(run: &mut Run<'_>) -> anyhow::Result<()> {
    run.ask(
        "2016: several metadata servers",
        "In 2016, Patrick Donnelly let each client build a kernel in its own tree. How much faster are three metadata \
         servers than one, if the balancer alone spreads the trees?",
    );
    let mut rows = vec![row([&"Ceph, 2016", &16, &"-", &"-", &CEPH_TIME_PERCENT, &CEPH_LATENCY_PERCENT])];
    let mut columns = vec![("Ceph, 16".to_owned(), CEPH_TIME_PERCENT)];
    for (name, options) in run.size(&CLIENTS[..], &TINY) {
        let report = run.part(&format!("experiment multi-mds --ranks 1,3 --spread false {options}"))?;
        for [one, three] in report.get::<Vec<Row>>("rows").as_chunks().0 {
            let [time, latency] = [three.time_ratio, three.latency_ratio].map(|ratio| format!("{:.0}", 100.0 * ratio));
            let [before, after] = [one.seconds, three.seconds].map(|seconds| format!("{seconds:.0}"));
            rows.push(row([name, &three.clients, &before, &after, &time, &latency]));
            columns.push((format!("{name}, {}", three.clients), 100.0 * three.time_ratio));
        }
    }
    run.page
        .table(&["clients", "number", "seconds, 1 rank", "seconds, 3 ranks", "time %", "sum of latencies %"], &rows);
    run.page.text("Each rank has a small share of a core. The cache of a small rank holds a third of the trees.");
    run.page.picture(&chart::bars(&columns, "clients, and their number", "time on 3 ranks, in % of 1", false));
    Ok(())
}
