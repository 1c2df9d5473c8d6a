//! The shape of the product's code. `figures.txt` counts its unwanted patterns, and each figure may only fall.

mod actor;
mod imports;
mod shell_programs;
mod sources;
mod unit_tests;

use std::collections::BTreeMap;

/// Text that should become rarer, and what to write instead.
const PATTERNS: [(&str, &str); 3] = [
    ("#[doc(hidden)]", "give the user of this item an interface that is meant for it"),
    (".filter(|_|", "write an `if`"),
    ("tokio::spawn", "call `pando_rpc::spawn`, which compiles faster"),
];

#[test]
fn no_unwanted_pattern_becomes_more_frequent() {
    let lines = include_str!("figures.txt").lines().map(|line| line.trim_start().split_once(' ').unwrap());
    let recorded: BTreeMap<&str, usize> = lines.map(|(count, name)| (name, count.parse().unwrap())).collect();
    let sources = sources::of_product();
    let mut problems = Vec::new();
    for (pattern, advice) in PATTERNS {
        let (count, limit) =
            (sources.values().map(|text| text.matches(pattern).count()).sum::<usize>(), recorded[pattern]);
        if count < limit {
            problems.push(format!("`{pattern}` has fallen: write {count} in figures.txt"));
        } else if count > limit {
            problems.push(format!("`{pattern}` has risen from {limit} to {count}: {advice}"));
        }
    }
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}
