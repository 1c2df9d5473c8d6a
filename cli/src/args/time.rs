//! A warning about times that several commands take.

use clap::ArgMatches;

/// Flags that take times long enough for months.
const LONG_TIMES: [&str; 4] = ["keep", "every", "since", "valid_for"];

/// Warns of a time like `6M`. It means minutes, as in all releases, but other programs read it as months.
pub fn warn_of_capital_m(mut line: &ArgMatches) {
    while let Some((_, inner)) = line.subcommand() {
        line = inner;
    }
    let values = LONG_TIMES.iter().filter_map(|id| line.try_get_raw(id).ok().flatten()).flatten();
    for count in values.filter_map(|value| value.to_str()?.trim().strip_suffix('M')) {
        let count = count.trim();
        eprintln!("pando: warning: `{count}M` means minutes: write `{count}mo` for months, or `{count}min`");
    }
}
