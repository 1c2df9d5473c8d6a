//! The direction of the imports in a rank: the features stand on the foundation.

use crate::sources;

/// The modules of `mds/core/src/features/` that `lib.rs` exports, and that other files could so reach by a short path.
const FEATURES: [&str; 10] =
    ["check", "clones", "excerpt", "expiry", "repair", "restore", "snapshots", "sweep", "trash", "usage"];

/// Files that break a rule below, each with the module that it names. The list may have ten entries at most.
const EXCEPTIONS: [(&str, &str); 0] = [];

/// Returns the modules of its own crate that a source names, each with the rest of the path.
fn own_paths(source: &str) -> Vec<String> {
    let code = Vec::from_iter(source.lines().filter(|line| !line.trim_start().starts_with("//"))).join(" ");
    let mut paths = Vec::new();
    for start in ["crate::", "super::"] {
        for rest in code.split(start).skip(1) {
            let is_path = |character: char| character.is_alphanumeric() || "_:".contains(character);
            let (path, tail) = rest.split_at(rest.find(|character| !is_path(character)).unwrap_or(rest.len()));
            match tail.strip_prefix('{').and_then(|group| group.split_once(';')) {
                Some((group, _)) => {
                    paths.extend(group.split(',').map(|item| format!("{path}{}", item.trim().trim_end_matches('}'))));
                }
                None => paths.push(path.to_owned()),
            }
        }
    }
    paths
}

/// Returns true if a file may not name a path.
fn points_upward(file: &str, path: &str) -> bool {
    let is_in = |module: &str| path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"));
    if let Some(file) = file.strip_prefix("mds/core/src/") {
        let names_feature = is_in("features") && !is_in("features::hooks") || FEATURES.into_iter().any(is_in);
        return names_feature && file != "lib.rs" && !file.starts_with("features/");
    }
    // The actor connects the parts, and so knows all of them.
    let is_part = |folder: &str| file.starts_with(&format!("mds/src/subtree/{folder}"));
    ["store", "inline", "files", "borders", "leases"].into_iter().any(is_part)
        && (is_in("subtree::features") || is_in("features"))
}

#[test]
fn the_foundation_imports_no_feature() {
    let mut upward = Vec::new();
    for (file, source) in sources::of_product() {
        let paths = own_paths(&source).into_iter().filter(|path| points_upward(&file, path));
        upward.extend(paths.map(|path| (file.clone(), path)));
    }
    let cure = "move the item down to the foundation, or call the feature through mds/core/src/features/hooks.rs";
    assert_eq!(upward, EXCEPTIONS.map(|(file, path)| (file.to_owned(), path.to_owned())), "{cure}");
}

/// A method of the view needs no import, so the foundation could call it unseen.
#[test]
fn no_feature_adds_methods_to_the_view() {
    for (file, source) in sources::of_product().iter().filter(|(file, _)| file.starts_with("mds/core/src/features/")) {
        assert!(!sources::methods_by_type(source).contains_key("View"), "{file}: write a function that takes the view");
    }
}

#[test]
fn each_way_to_name_a_feature_is_found() {
    for (source, is_upward) in [
        ("use crate::features::trash::keep_name;", true),
        ("use crate::{\n    Namespace,\n    trash,\n};", true),
        ("use crate::features::{hooks, usage::Ledger};", true),
        ("let due = super::super::features::expiry::is_due(now);", true),
        ("use crate::features::hooks::{keep_name, trash};", false),
        ("// crate::trash\nuse crate::store::inode::attr;", false),
    ] {
        let found = own_paths(source).iter().any(|path| points_upward("mds/core/src/ops/unlink.rs", path));
        assert_eq!(found, is_upward, "{source}");
    }
}
