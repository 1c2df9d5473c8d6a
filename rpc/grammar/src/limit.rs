//! The limits of quotas, expiry rules and snapshot schedules. `none` removes a limit, and is returned as 0.

use std::time::Duration;

use crate::duration::{self, DAY, HOUR, SECOND};
use crate::size;

/// The longest time of a schedule, and the longest life of a clone.
pub const MAX_TIME: Duration = DAY.saturating_mul(3650);

/// Returns true for the word that removes a limit.
pub fn is_none(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("none")
}

fn of_quota(text: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if is_none(text) || text.trim().eq_ignore_ascii_case("unlimited") {
        return Ok(0);
    }
    match parse(text)? {
        0 => Err("0 is not a valid limit: write `none` to remove the limit, or 1 to stop all growth".to_owned()),
        limit => Ok(limit),
    }
}

/// Reads the bytes of a quota.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    of_quota(text, size::parse)
}

/// Reads the number of snapshots of a quota.
pub fn parse_snapshots(text: &str) -> Result<u64, String> {
    let wrong = |_| "invalid number of snapshots: write a whole number, like 50".to_owned();
    of_quota(text, |text| text.trim().parse().map_err(wrong))
}

/// Reads the number of files of a quota, in which `k`, `M` and `G` are powers of 1,000.
pub fn parse_files(text: &str) -> Result<u64, String> {
    of_quota(text, |text| {
        let number = text.trim().replace('_', "");
        let (digits, factor) = match number.char_indices().last() {
            Some((at, 'k' | 'K')) => (&number[..at], 1_000),
            Some((at, 'm' | 'M')) => (&number[..at], 1_000_000),
            Some((at, 'g' | 'G')) => (&number[..at], 1_000_000_000),
            _ => (&number[..], 1),
        };
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let count = || {
            let scaled = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(factor)?;
            let scale = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
            scaled.is_multiple_of(scale).then_some(scaled / scale)
        };
        count().ok_or_else(|| "invalid number of files: write a whole number, like 5000000 or 1.5M".to_owned())
    })
}

/// Reads the age of an expiry rule, up to `longest`, and returns it in seconds.
pub fn parse_expiry_age(text: &str, longest: Duration) -> Result<u64, String> {
    if is_none(text) {
        return Ok(0);
    }
    Ok(duration::within(DAY, SECOND..=longest)(text)?.as_secs_f64().ceil() as u64)
}

/// Reads the size of an expiry rule.
pub fn parse_expiry_size(text: &str) -> Result<u64, String> {
    if is_none(text) {
        return Ok(0);
    }
    // Somebody who means gigabytes would lose the whole cache.
    if text.trim().ends_with(|last: char| last.is_ascii_digit()) {
        return Err("the size needs a unit: write it like `400G`, or `none` to remove the limit".to_owned());
    }
    match size::parse(text)? {
        0 => Err("0 is not a valid size: write `none` to remove the limit".to_owned()),
        bytes => Ok(bytes),
    }
}

/// Reads the time between the snapshots of a schedule.
pub fn parse_every(text: &str) -> Result<Duration, String> {
    duration::within(HOUR, SECOND..=MAX_TIME)(text)
}

/// Reads the time for which a schedule keeps each snapshot.
pub fn parse_keep(text: &str) -> Result<Duration, String> {
    duration::within(DAY, SECOND..=MAX_TIME)(text)
}
