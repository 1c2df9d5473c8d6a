//! Sums of the reports about scrubs (R65).

use pando_proto::mon::ScrubReport;

/// Damaged parts that one record or report lists. Further ones are only counted.
pub const MAX_LISTED_DAMAGE: usize = 256;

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
    sum.damage.extend(other.damage.iter().take(room));
}
