//! The shape of the actor: the files that may have `impl Subtree`, and the limits for its methods and fields.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const MAX_METHODS: usize = 180;
const MAX_FIELDS: usize = 35;

/// The files in `mds/src/subtree/` that may have `impl Subtree`. The list may only shrink, except below `effects/`.
const FILES: &str = "
    actor.rs clients.rs fill_shard.rs inherited_limits.rs inos.rs merging.rs outcomes.rs permits.rs pool_reads.rs
    resolve_directory.rs routes.rs snapshot_jobs.rs statfs.rs stop.rs turn.rs user_limits.rs
    effects/commits.rs effects/coordinator.rs effects/cuts.rs effects/fetches.rs effects/fills.rs effects/freezer.rs
    effects/leases.rs effects/logs.rs effects/orphans.rs effects/participant.rs effects/purges.rs effects/relief.rs
    effects/spills.rs effects/transactions.rs effects/usage.rs
";

const CURE: &str = "Do not raise the limit, and write no function that takes the actor. Put a decision into mds/core. \
    Otherwise write a type that owns its state, takes events, returns effects and has its own tests, like \
    mds/src/subtree/purges.rs. The actor then needs one field, and one method in mds/src/subtree/effects/.";

/// Collects the text of all source files below a folder, by their paths in `mds/src/`.
fn read_sources(folder: &str, sources: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(Path::new("src").join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = format!("{folder}{}", entry.file_name().display());
        if entry.path().is_dir() {
            read_sources(&format!("{name}/"), sources);
        } else if name.ends_with(".rs") && name != "subtree/tests/tidy.rs" {
            sources.insert(name, fs::read_to_string(entry.path()).unwrap());
        }
    }
}

/// Returns the items of the blocks that begin with such a line, without their visibility. rustfmt has indented them.
fn items_in(source: &str, is_start: impl Fn(&str) -> bool) -> Vec<&str> {
    let mut items = Vec::new();
    let mut lines = source.lines();
    while lines.any(&is_start) {
        let block = lines.by_ref().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        for item in block.filter(|item| item.starts_with(char::is_alphabetic)) {
            let restricted = item.strip_prefix("pub(").and_then(|rest| Some(rest.split_once(") ")?.1));
            items.push(restricted.or(item.strip_prefix("pub ")).unwrap_or(item));
        }
    }
    items
}

/// Counts the methods of the actor in a file, with those of traits.
fn count_methods(source: &str) -> usize {
    let is_impl =
        |line: &str| line.starts_with("impl") && (line.ends_with(" Subtree {") || line.ends_with("::Subtree {"));
    items_in(source, is_impl).into_iter().filter(|item| item.split(' ').take(3).any(|word| word == "fn")).count()
}

#[test]
fn the_actor_of_a_subtree_keeps_its_shape() {
    let mut sources = BTreeMap::new();
    read_sources("", &mut sources);

    let found: Vec<&String> =
        sources.iter().filter(|(_, text)| count_methods(text) > 0).map(|(name, _)| name).collect();
    let allowed: Vec<String> = FILES.split_whitespace().map(|name| format!("subtree/{name}")).collect();
    for name in &found {
        assert!(allowed.contains(name), "mds/src/{name} may not have `impl Subtree`. {CURE}");
    }
    for name in &allowed {
        assert!(found.contains(&name), "mds/src/{name} has no `impl Subtree` any more: remove it from `FILES`");
    }

    let methods: usize = sources.values().map(|text| count_methods(text)).sum();
    assert!(methods <= MAX_METHODS, "`Subtree` has {methods} methods, and may have {MAX_METHODS}. {CURE}");
    let fields = items_in(&sources["subtree/actor.rs"], |line| line.ends_with("struct Subtree {")).len();
    assert!((1..=MAX_FIELDS).contains(&fields), "`Subtree` has {fields} fields, and may have {MAX_FIELDS}. {CURE}");

    // The turn loop is the only function outside these blocks that takes the actor.
    for (name, text) in &sources {
        let uses = text.matches("&mut Subtree,").count() + text.matches("&mut Subtree)").count();
        assert!(
            uses <= usize::from(name == "subtree/actor.rs"),
            "a function in mds/src/{name} takes the actor. {CURE}"
        );
    }
}

#[test]
fn methods_are_counted_with_any_visibility_and_only_in_blocks_of_the_actor() {
    let source = "impl Subtree {\n    /// No fn here.\n    fn a() {\n        fn inner() {}\n    }\n    \
        pub(in crate::subtree) async fn b() {}\n}\nimpl Other {\n    fn c() {}\n}\nimpl Actor for Subtree {\n    \
        type Context = ();\n    pub fn d() {}\n}\n";
    assert_eq!(count_methods(source), 3);
}
