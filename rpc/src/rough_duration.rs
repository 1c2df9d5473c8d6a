//! Estimated times in messages for people.

use std::time::Duration;

/// Returns a time in the largest unit of which it has at least two: `90 s`, `3 min`, `47 h`, `2 days`.
pub fn rough_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(86_400, "days"), (3600, "h"), (60, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_grows_with_the_time() {
        let texts = [0, 119, 120, 172_799, 172_800].map(|seconds| rough_duration(Duration::from_secs(seconds)));
        assert_eq!(texts, ["0 s", "119 s", "2 min", "47 h", "2 days"]);
    }
}
