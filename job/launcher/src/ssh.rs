//! The configuration of ssh, for a job in a user namespace.
//!
//! ssh refuses an included file that belongs neither to root nor to its user. In that namespace, root's files show as those of
//! `nobody`. So the job gets its own copies in their places.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const SYSTEM_DIR: &str = "/etc/ssh";
/// The most files that a configuration may have.
const MAX_FILES: usize = 256;

/// Returns the files of root that ssh checks. Only a process outside of the namespace sees their owners.
pub fn files_of_root() -> Vec<PathBuf> {
    let home = std::env::home_dir().unwrap_or_default();
    let main = Path::new(SYSTEM_DIR).join("ssh_config");
    let mut files = with_included(&main, &home);
    // ssh reads this file without a check.
    files.remove(&main.canonicalize().unwrap_or(main));
    files.extend(with_included(&home.join(".ssh/config"), &home));
    // A copy must not make ssh accept what it refuses outside.
    let is_trusted =
        |file: &PathBuf| fs::metadata(file).is_ok_and(|found| found.uid() == 0 && found.mode() & 0o022 == 0);
    files.into_iter().filter(is_trusted).collect()
}

/// Returns the real paths of a configuration file, and of all that it includes.
fn with_included(main: &Path, home: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    let mut waiting = vec![main.to_owned()];
    while let Some(file) = waiting.pop().filter(|_| files.len() < MAX_FILES) {
        let Ok(file) = file.canonicalize() else { continue };
        if !file.is_file() || !files.insert(file.clone()) {
            continue;
        }
        for pattern in included_patterns(&String::from_utf8_lossy(&fs::read(&file).unwrap_or_default())) {
            // A relative path begins at the main file, also in an included one.
            let pattern = pattern.strip_prefix("~/").map_or(main.with_file_name(pattern), |rest| home.join(rest));
            match pattern.to_str().map(glob::glob) {
                Some(Ok(paths)) => waiting.extend(paths.flatten()),
                _ => waiting.push(pattern),
            }
        }
    }
    files
}

fn included_patterns(text: &str) -> Vec<&str> {
    let mut patterns = Vec::new();
    for line in text.lines() {
        let mut words = line.split([' ', '\t', '=']).filter(|word| !word.is_empty());
        if words.next().is_some_and(|keyword| keyword.eq_ignore_ascii_case("include")) {
            patterns.extend(words.map(|word| word.trim_matches('"')));
        }
    }
    patterns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_files_are_found_through_patterns_symlinks_and_cycles() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir(top.join("conf.d")).unwrap();
        for (name, text) in [
            ("main", "# Include unused\n  include = conf.d/*.conf missing\n"),
            ("conf.d/a.conf", "Include \"~/policy\" main"),
            ("conf.d/b.orig", ""),
            ("policy", ""),
            ("proxy", ""),
            ("unused", ""),
        ] {
            fs::write(top.join(name), text).unwrap();
        }
        std::os::unix::fs::symlink("../proxy", top.join("conf.d/c.conf")).unwrap();
        let expected = ["conf.d/a.conf", "main", "policy", "proxy"].map(|name| top.join(name));
        assert_eq!(with_included(&top.join("main"), &top), expected.into());
    }
}
