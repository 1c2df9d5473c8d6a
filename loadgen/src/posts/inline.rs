//! The post of 2013: small files with and without inline bodies, and the best limit.

use std::time::{Duration, Instant};

use loadgen_harness::runtime::Runtime;
use pando_local_cluster::process::program;
use serde::Serialize;

use super::{Run, row};
use crate::inline_limit;
use crate::lab::Lab;
use crate::mismatches::Mismatches;
use crate::report::chart::{self, Series};
use crate::small_files::inline_2013::{self, FILES, INLINE_LIMIT, Manner};
use crate::target::Target;
use crate::target::pando::Pando;
use crate::target::posix::Posix;

/// The seconds of the post for each of [`FILES`], without and with inline bodies.
const CEPH_SECONDS: [[f64; 2]; 3] = [[17.3674, 8.7186], [35.4848, 17.7646], [53.2164, 26.4374]];
/// The delay of a far client, in each direction.
const DELAY: Duration = Duration::from_millis(1);
const SEED: u64 = 1;
/// The best limit is the smallest one that needs at most so much more CPU time than any other.
const GOOD_ENOUGH: f64 = 1.1;

#[derive(Clone, Copy)]
struct Reader {
    client: &'static str,
    is_mount: bool,
    is_far: bool,
}

const READERS: [Reader; 4] = [
    Reader { client: "SDK, loopback", is_mount: false, is_far: false },
    Reader { client: "SDK, 1 ms away", is_mount: false, is_far: true },
    Reader { client: "mount, loopback", is_mount: true, is_far: false },
    Reader { client: "mount, 1 ms away", is_mount: true, is_far: true },
];

#[derive(Serialize)]
struct Row {
    client: &'static str,
    files: usize,
    without_seconds: f64,
    with_seconds: f64,
}

impl Row {
    fn gain(&self) -> f64 {
        self.without_seconds / self.with_seconds
    }
}

pub(super) fn repeat(run: &mut Run<'_>) -> anyhow::Result<()> {
    run.ask(
        "2013: inline data",
        "In 2013, Li Wang opened, read and closed files of 1 KB, one after the other. How much faster is that if each \
         body is stored with its inode?",
    );
    let counts = run.size(FILES, [10, 20, 30]);
    let of_post = |(files, [without_seconds, with_seconds]): (usize, [f64; 2])| Row {
        client: "Ceph, 2013",
        files,
        without_seconds,
        with_seconds,
    };
    let mut rows = Vec::from_iter(FILES.into_iter().zip(CEPH_SECONDS).map(of_post));
    rows.extend(read_on_two_clusters(run, &counts)?);
    run.report.set("inline_rows", &rows[FILES.len()..]);
    let cells = |it: &Row| {
        let [without, with] = [it.without_seconds, it.with_seconds].map(|seconds| format!("{seconds:.3}"));
        row([&it.client, &it.files, &without, &with, &format!("{:.1}", it.gain())])
    };
    run.page.table(
        &["client", "files", "seconds without", "seconds with", "gain"],
        &Vec::from_iter(rows.iter().map(cells)),
    );
    let largest = rows.chunks(counts.len()).filter_map(<[Row]>::last).map(|row| (row.client.to_owned(), row.gain()));
    run.page.picture(&chart::bars(&Vec::from_iter(largest), "", "gain for the most files", false));
    find_best_limit(run)
}

/// Returns medians. A cluster without inline bodies and one with them take turns.
fn read_on_two_clusters(run: &mut Run<'_>, counts: &[usize]) -> anyhow::Result<Vec<Row>> {
    let data = run.options.data.as_ref().map(std::path::absolute).transpose()?;
    let start = |limit: u64| {
        let lab = Lab::start(&program("pando")?, data.as_deref())?;
        lab.run(&format!("$PANDO xattr set / pando.inline_limit {limit}"))?;
        Runtime::new()?.block_on(inline_2013::write(&Pando::new(&lab.mons), SEED, counts))?;
        anyhow::Ok(lab)
    };
    let labs = [start(0)?, start(INLINE_LIMIT)?];
    let mismatches = Mismatches::default();
    let mut rows = Vec::new();
    for reader in READERS {
        pando_rpc::complain!("inline data: {}", reader.client);
        for &files in counts {
            let mut times = [Vec::new(), Vec::new()];
            for _ in 0..run.size(3, 1) {
                for (lab, times) in labs.iter().zip(&mut times) {
                    let (seconds, bytes) = reader.read(lab, files, &mismatches)?;
                    times.push(seconds);
                    run.report.bytes_verified += bytes;
                }
            }
            let [without_seconds, with_seconds] = times.map(|mut times| {
                times.sort_by(f64::total_cmp);
                times[times.len() / 2]
            });
            rows.push(Row { client: reader.client, files, without_seconds, with_seconds });
        }
    }
    mismatches.report(&mut run.report);
    Ok(rows)
}

/// Returns the seconds of one reading, and the compared bytes.
fn time_reading(target: &impl Target, files: usize, mismatches: &Mismatches) -> anyhow::Result<(f64, u64)> {
    let runtime = Runtime::new()?;
    let began = Instant::now();
    let bytes = runtime.block_on(inline_2013::read(target, SEED, files, Manner::OneByOne, mismatches))?;
    Ok((began.elapsed().as_secs_f64(), bytes))
}

impl Reader {
    /// Reads with a new client, or on a new mount.
    fn read(self, lab: &Lab, files: usize, mismatches: &Mismatches) -> anyhow::Result<(f64, u64)> {
        lab.network.set_delay(DELAY);
        if self.is_mount {
            let mount = lab.mount_plainly("mount", self.is_far)?;
            let timed = time_reading(&Posix::new(&mount.dir), files, mismatches)?;
            return lab.unmount(mount).map(|()| timed);
        }
        let mons = &lab.mons;
        let with_sdk = || time_reading(&Pando::new(mons), files, mismatches);
        if self.is_far { lab.network.enter(with_sdk)? } else { with_sdk() }
    }
}

fn find_best_limit(run: &mut Run<'_>) -> anyhow::Result<()> {
    run.page.line("The replies asked for the right size limit, and for its price in the cache of the metadata server.");
    let size = run.size("--limits 0,4,16,64,256 --budgets 4,64", "--limits 0,64 --budgets 4 --scale 0.01");
    let workloads = run.size("kernel,packages,images", "packages");
    let report = run.part(&format!("experiment inline-limit --workloads {workloads} {size}"))?;
    let cells: Vec<inline_limit::Row> = report.get("rows");
    let mut rows = Vec::new();
    let mut series = Vec::new();
    let mut limits = Vec::new();
    for cells in cells.chunk_by(|one, other| (one.workload, one.budget_mib) == (other.workload, other.budget_mib)) {
        let none = &cells[0];
        let least = cells.iter().map(|cell| cell.cpu_seconds).fold(f64::INFINITY, f64::min);
        let best = cells.iter().find(|cell| cell.cpu_seconds <= least * GOOD_ENOUGH).unwrap_or(none);
        let percent = |cell: &inline_limit::Row| 100.0 * cell.cpu_seconds / none.cpu_seconds;
        let hits = |cell: &inline_limit::Row| format!("{:.1}", cell.inode_hit_percent.unwrap_or(100.0));
        let name = format!("{}, cache of {} MiB", none.workload.as_str(), none.budget_mib);
        rows.push(row([&name, &best.limit_kib, &format!("{:.0}", percent(best)), &hits(none), &hits(best)]));
        series.push(Series { name, values: cells.iter().map(percent).map(Some).collect() });
        limits = cells.iter().map(|cell| cell.limit_kib.to_string()).collect();
    }
    run.page.table(&["workload", "best limit KiB", "CPU time %", "inode hits % without", "inode hits % with"], &rows);
    run.page
        .text("The best limit is the smallest one within 10 % of the least CPU time. 100 % is the time without any.");
    let panels = series.chunks(2).map(|series| chart::panel("CPU time in %", "inline limit in KiB", &limits, series));
    run.page.pictures(&Vec::from_iter(panels));
    Ok(())
}
