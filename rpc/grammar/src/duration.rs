//! Durations: `500ms`, `2s`, `1.5h`, `1h 30m`, `7 days`, `6mo`. A number alone counts in the unit of its flag or setting.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::quoted;

/// One microsecond.
pub const MICROSECOND: Duration = Duration::from_micros(1);
/// One millisecond.
pub const MILLISECOND: Duration = Duration::from_millis(1);
/// One second.
pub const SECOND: Duration = Duration::from_secs(1);
/// One minute.
pub const MINUTE: Duration = Duration::from_secs(60);
/// One hour.
pub const HOUR: Duration = Duration::from_secs(3600);
/// One day.
pub const DAY: Duration = Duration::from_secs(86_400);
/// A year of 365.25 days, and a month of 30.44 days, as `humantime` reads them.
const YEAR: Duration = Duration::from_secs(31_557_600);
const MONTH: Duration = Duration::from_secs(2_630_016);

/// Reads a duration. A number alone counts in `unit`.
pub fn parse(text: &str, unit: Duration) -> Result<Duration, String> {
    let time = text.trim();
    // Some programs read this unit as months, and others as minutes.
    if time.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("{} is ambiguous: write minutes like 6min, and months like 6mo", quoted(text)));
    }
    let parsed = if let Ok(count) = time.parse::<u32>() {
        unit.checked_mul(count)
    } else if let Ok(count) = time.parse::<f64>() {
        Duration::try_from_secs_f64(count * unit.as_secs_f64()).ok()
    } else {
        // The library does not know `mo`.
        humantime::parse_duration(&time.to_lowercase().replace("month", "mo").replace("mo", "month")).ok()
    };
    parsed.ok_or_else(|| format!("{} is no duration: write one like 500ms, 2s, 10min or 1h", quoted(text)))
}

/// Returns a parser like [`parse`] that accepts only the durations in `range`.
pub fn within(
    unit: Duration,
    range: RangeInclusive<Duration>,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync {
    move |text| match parse(text, unit)? {
        time if time < *range.start() => {
            Err(format!("{} is too short: use at least {}", quoted(text), show(*range.start())))
        }
        time if time > *range.end() => Err(format!("{} is too long: use at most {}", quoted(text), show(*range.end()))),
        time => Ok(time),
    }
}

/// Returns the shortest exact text of a duration in one unit: `200ms`, `90s`, `7d`.
pub fn show(time: Duration) -> String {
    let units = [
        (DAY, "d"),
        (YEAR, "y"),
        (MONTH, "mo"),
        (60 * MINUTE, "h"),
        (MINUTE, "min"),
        (SECOND, "s"),
        (MILLISECOND, "ms"),
    ];
    let micros = time.as_micros();
    match units.into_iter().find(|(unit, _)| micros > 0 && micros.is_multiple_of(unit.as_micros())) {
        Some((unit, name)) => format!("{}{name}", micros / unit.as_micros()),
        None if micros == 0 => "0".to_owned(),
        None => format!("{micros}us"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_duration_agree() {
        for text in ["90", "90.0", "90s", "90 s", "90S", "1.5m", "1.5 min", "1m 30s", "90000ms", " 90 seconds"] {
            assert_eq!(parse(text, SECOND), Ok(90 * SECOND), "{text}");
        }
        assert_eq!([parse("0.5", MINUTE), parse("2 days", MILLISECOND)], [Ok(30 * SECOND), Ok(2 * DAY)]);
    }

    #[test]
    fn an_error_names_the_value_and_an_example() {
        for text in ["", "s", "soon", "-1", "-1s", "nan", "inf", "1e99", "2x", "99999999999999999999y"] {
            let error = parse(text, SECOND).unwrap_err();
            assert!(error.starts_with(&quoted(text)) && error.contains("2s"), "{error}");
        }
        let parse = within(SECOND, MILLISECOND..=DAY);
        assert!(parse("0").unwrap_err().contains("at least 1ms") && parse("25h").unwrap_err().contains("at most 1d"));
    }

    #[test]
    fn months_and_years_are_shown_as_they_were_typed() {
        let shown = ["6mo", "6 Months", "1month", "1year", "6Min"].map(|text| show(parse(text, DAY).unwrap()));
        assert_eq!(shown, ["6mo", "6mo", "1mo", "1y", "6min"]);
    }

    #[test]
    fn a_capital_m_is_refused_wherever_it_stands() {
        for text in ["6M", "6 M", "1M2d", "1y 6M", "1.5M "] {
            assert!(parse(text, DAY).unwrap_err().contains("ambiguous"), "{text}");
        }
    }

    #[test]
    fn a_shown_duration_is_read_again() {
        for time in [Duration::ZERO, 2500 * MICROSECOND, 200 * MILLISECOND, 90 * SECOND, 10 * MINUTE, 366 * DAY] {
            assert_eq!(parse(&show(time), SECOND), Ok(time));
        }
    }
}
