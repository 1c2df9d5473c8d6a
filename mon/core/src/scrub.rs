//! The rate of scrubs, and sums of the reports about them (R65).

use std::time::Duration;

use pando_proto::OsdId;
use pando_proto::mon::ScrubReport;

use crate::map::ClusterMap;
use crate::settings::{SCRUB_BYTES_PER_SECOND, SCRUB_INTERVAL_MILLIS};

/// Damaged parts that one record or report lists. Further ones are only counted.
pub const MAX_LISTED_DAMAGE: usize = 256;

/// The default rate lets the scrub of a full disk take this part of the interval. The rest is for pauses and restarts.
const INTERVALS_PER_PASS: f64 = 0.5;
/// The default rate leaves a hard disk half of its time, even if a pass then takes longer than the interval.
const MAX_DEFAULT_RATE: u64 = 100 << 20;

/// Returns the part of an OSD's copies that it scrubs itself, because it is their primary.
fn led_fraction(map: &ClusterMap, osd: OsdId) -> f64 {
    let held = map.pgs.values().filter(|pg| pg.members.contains(&osd));
    let led = held.clone().filter(|pg| pg.primary() == Some(osd)).count();
    led as f64 / held.count().max(1) as f64
}

/// Returns the bytes per second that an OSD scrubs. Unless an administrator has set the rate, it follows the size of
/// the disk.
pub fn scrub_rate(map: &ClusterMap, osd: OsdId) -> u64 {
    let set = map.setting_u64(SCRUB_BYTES_PER_SECOND).max(1);
    let interval = Duration::from_millis(map.setting_u64(SCRUB_INTERVAL_MILLIS));
    if map.settings.contains_key(SCRUB_BYTES_PER_SECOND) || interval.is_zero() {
        return set;
    }
    let led_bytes = map.osds.get(&osd).map_or(0, |osd| osd.total_bytes) as f64 * led_fraction(map, osd);
    ((led_bytes / (interval.as_secs_f64() * INTERVALS_PER_PASS)) as u64).clamp(set, MAX_DEFAULT_RATE)
}

/// Returns the time that an OSD with so many bytes needs to scrub the placement groups that it leads.
pub fn scrub_time(map: &ClusterMap, osd: OsdId, held_bytes: u64) -> Duration {
    Duration::from_secs((held_bytes as f64 * led_fraction(map, osd)) as u64 / scrub_rate(map, osd))
}

/// Adds the report about further placement groups to a sum.
pub fn add_scrub_report(sum: &mut ScrubReport, other: &ScrubReport) {
    sum.pgs = sum.pgs.saturating_add(other.pgs);
    sum.scrubbed_pgs = sum.scrubbed_pgs.saturating_add(other.scrubbed_pgs);
    sum.running_pgs = sum.running_pgs.saturating_add(other.running_pgs);
    sum.due_pgs = sum.due_pgs.saturating_add(other.due_pgs);
    let times = [sum.oldest_finished_at, other.oldest_finished_at];
    sum.oldest_finished_at = times.into_iter().filter(|time| *time != 0).min().unwrap_or(0);
    sum.repaired_copies = sum.repaired_copies.saturating_add(other.repaired_copies);
    sum.damage_count = sum.damage_count.saturating_add(other.damage_count);
    let room = MAX_LISTED_DAMAGE.saturating_sub(sum.damage.len());
    sum.damage.extend(other.damage.iter().take(room).cloned());
}
