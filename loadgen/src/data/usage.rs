//! Bytes on the OSDs of a target, and bytes on their way to the disks of this machine.

use std::time::Duration;

use loadgen_harness::runtime::Runtime;
use serde::{Deserialize, Serialize};

use super::MIB;
use crate::report::chart;
use crate::report::page::Page;
use crate::target::Target;

/// An OSD measures its data every 2 s, and writes its log into the tree after 2 s without a commit.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const SECTOR_BYTES: u64 = 512;
/// Position of the written sectors in the `stat` file of a disk.
const WRITTEN_SECTORS_FIELD: usize = 6;

/// The data on one OSD.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct OsdBytes {
    osd: u32,
    held_bytes: u64,
    total_bytes: u64,
}

/// Waits until the target has come to rest. Returns its OSDs.
pub(super) fn settle(target: &impl Target) -> anyhow::Result<Vec<OsdBytes>> {
    std::thread::sleep(SETTLE_TIME);
    let osds = Runtime::new()?.block_on(target.osds())?;
    Ok(osds
        .iter()
        .map(|osd| OsdBytes { osd: osd.id, held_bytes: osd.held_bytes, total_bytes: osd.total_bytes })
        .collect())
}

/// Returns the fill fraction of the fullest OSD, divided by that of the emptiest.
pub(super) fn fullest_to_emptiest(osds: &[OsdBytes]) -> Option<f64> {
    let fractions = || osds.iter().map(|osd| osd.held_bytes as f64 / osd.total_bytes as f64);
    Some(fractions().reduce(f64::max)? / fractions().reduce(f64::min)?).filter(|ratio| ratio.is_finite())
}

pub(super) fn draw_osds(page: &mut Page, osds: &[OsdBytes]) {
    if !osds.is_empty() {
        let columns: Vec<_> = osds.iter().map(|osd| (osd.osd.to_string(), osd.held_bytes as f64 / MIB)).collect();
        page.heading("Data on each OSD").picture(&chart::bars(&columns, "OSD", "MiB", false));
    }
}

/// The bytes that all programs had written to the disks of this machine at one moment.
pub(super) struct DiskCounter(Option<u64>);

impl DiskCounter {
    pub fn now() -> Self {
        let written = |disk: std::fs::DirEntry| {
            // Loop devices and the like have no device of their own, and their writes would count twice.
            disk.path().join("device").exists().then_some(())?;
            let stat = std::fs::read_to_string(disk.path().join("stat")).ok()?;
            stat.split_whitespace().nth(WRITTEN_SECTORS_FIELD)?.parse::<u64>().ok()
        };
        let disks = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
        Self(disks.filter_map(written).reduce(u64::saturating_add).map(|sectors| sectors * SECTOR_BYTES))
    }

    /// Returns the bytes that were written since, for each of so many bytes of the workload.
    pub fn amplification(&self, bytes: u64) -> Option<f64> {
        let written = Self::now().0?.checked_sub(self.0?)?;
        (bytes > 0).then(|| written as f64 / bytes as f64)
    }
}

/// Formats a ratio that may be unknown.
pub(super) fn ratio_text(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"))
}
