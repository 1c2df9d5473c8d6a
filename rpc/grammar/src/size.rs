//! Sizes: `4096`, `64K`, `1.5G`, `2Gi`, `64.0 KiB`. Each unit is a power of 1024, also `KB`.

use std::ops::RangeInclusive;

use crate::quoted;

/// Bytes in a KiB.
pub const KIB: u64 = 1 << 10;
/// Bytes in a MiB.
pub const MIB: u64 = 1 << 20;

/// Reads a size in bytes.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_in(text, 1)
}

/// Reads a size for a flag that counts in `unit` bytes. A number without a unit, and the result, are such counts.
pub fn parse_in(text: &str, unit: u64) -> Result<u64, String> {
    let size = text.trim();
    if let Ok(count) = size.parse() {
        return Ok(count);
    }
    let wrong = |cause: &str| format!("{} {cause}: write a size like 4096, 64K or 1.5G", quoted(text));
    if size.parse::<f64>().is_ok_and(|number| number.fract() > 0.0) {
        return Err(wrong("has a fraction, but no unit"));
    }
    let has_unit = size.ends_with(|last: char| last.is_ascii_alphabetic());
    match parse_size::Config::new().with_binary().parse_size(size) {
        Err(parse_size::Error::PosOverflow) => Err(wrong("is too large")),
        Err(_) => Err(wrong("is no size")),
        Ok(count) if !has_unit => Ok(count),
        Ok(bytes) if bytes.is_multiple_of(unit) => Ok(bytes / unit),
        Ok(_) => {
            Err(format!("{} is no multiple of {}: write a size like {}", quoted(text), show(unit), show(4 * unit)))
        }
    }
}

/// Returns a parser like [`parse_in`] that accepts only the counts in `range`.
pub fn within(unit: u64, range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync {
    move |text| match parse_in(text, unit)? {
        count if count < *range.start() => {
            Err(format!("{} is too small: use at least {}", quoted(text), show(range.start() * unit)))
        }
        count if count > *range.end() => {
            Err(format!("{} is too large: use at most {}", quoted(text), show(range.end() * unit)))
        }
        count => Ok(count),
    }
}

/// Returns the shortest exact text of a size: `100`, `64K`, `1G`.
pub fn show(bytes: u64) -> String {
    let units = [(40, "T"), (30, "G"), (20, "M"), (10, "K")];
    match units.into_iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_size_agree() {
        for text in
            ["65536", "+65536", "65536b", "64k", "64K", "64kb", "64Ki", "64KiB", "64.0 KiB", " 64 K\n", "65_536"]
        {
            assert_eq!(parse(text), Ok(64 << 10), "{text}");
        }
        assert_eq!(["1.5G", "2Gi", "1TB"].map(parse), [Ok(3 << 29), Ok(2 << 30), Ok(1 << 40)]);
    }

    #[test]
    fn an_error_names_the_value_and_an_example() {
        for text in ["", "K", "4x", "-1", "1.5", "1,5G", "4 K B", "99999999999G", "\u{1b}"] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(&quoted(text)) && error.contains("64K"), "{error}");
        }
    }

    #[test]
    fn a_bare_number_counts_in_the_unit_of_its_flag() {
        let parse = within(MIB, 1..=2048);
        assert_eq!(["128", "1G", "1.5G"].map(&parse), [Ok(128), Ok(1024), Ok(1536)]);
        for (text, cause) in [("512K", "no multiple of 1M"), ("0", "at least 1M"), ("3G", "at most 2G")] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
