//! The check for long shell programs in the strings of the system tests, where shellcheck cannot see them.

use std::fs;
use std::path::Path;

use crate::sources;

const MAX_STRING_LINES: usize = 10;
/// The strings of these files are recorded traces.
const WITHOUT_PROGRAMS: [&str; 1] = ["load/pando.rs"];
/// Only with this line does shellcheck report a command whose failure `set -e` ignores.
const FIRST_LINE: &str = "#!/bin/bash -e\n";

/// Returns the text between the quotes of each string literal.
fn string_literals(source: &str) -> Vec<&str> {
    let mut literals = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.split_once('\n').unwrap_or_default().1;
        } else if let Some(after) = rest.strip_prefix("'\"'").or(rest.strip_prefix(r#"'\"'"#)) {
            rest = after;
        } else if let Some((literal, after)) = raw_string(rest).or_else(|| plain_string(rest)) {
            literals.push(literal);
            rest = after;
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    literals
}

/// Splits a text that begins with a raw string into its content and what follows it.
fn raw_string(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('r')?;
    let (hashes, quoted) = text.split_at(text.find(|it| it != '#')?);
    quoted.strip_prefix('"')?.split_once(&format!("\"{hashes}"))
}

/// Does the same for a string with escapes.
fn plain_string(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('"')?;
    let mut end = 0;
    while text.as_bytes()[end] != b'"' {
        end += if text.as_bytes()[end] == b'\\' { 2 } else { 1 };
    }
    Some((&text[..end], &text[end + 1..]))
}

fn find_problems(path: &Path, problems: &mut Vec<String>) {
    let shown = path.display();
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            find_problems(&entry.unwrap().path(), problems);
        }
    } else if path.extension().is_some_and(|it| it == "sh") {
        if !fs::read_to_string(path).unwrap().starts_with(FIRST_LINE) {
            problems.push(format!("{shown}: begin with {FIRST_LINE:?}"));
        }
    } else if path.extension().is_some_and(|it| it == "rs") && !WITHOUT_PROGRAMS.iter().any(|it| path.ends_with(it)) {
        for literal in string_literals(&fs::read_to_string(path).unwrap()) {
            let lines = Vec::from_iter(literal.trim().lines());
            if lines.len() > MAX_STRING_LINES {
                problems.push(format!("{shown}: move `{}` to a .sh file, and use `include_str!`", lines[0]));
            }
        }
    }
}

#[test]
fn long_shell_programs_are_in_files_that_shellcheck_reads() {
    let mut problems = Vec::new();
    find_problems(&sources::root().join("testing/system/tests/system").canonicalize().unwrap(), &mut problems);
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn strings_are_found_with_their_quotes_and_not_in_comments() {
    let source = "// \"a\nrun('\"', r#\"b \"c\"\n\"#, \"d\\\"//\", r\"e\\\");";
    assert_eq!(string_literals(source), ["b \"c\"\n", "d\\\"//", "e\\"]);
}
