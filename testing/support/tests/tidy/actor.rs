//! The files that may have `impl Subtree`, and the functions that may take the actor.

use crate::sources::{self, methods_by_type};

/// The files in `mds/src/subtree/` that may have `impl Subtree`. The list may only shrink, except below `effects/`.
const FILES: &str = "
    actor.rs actor/clients.rs inline/fill_shard.rs inline/inherited_limits.rs store/inos.rs borders/merging.rs
    actor/outcomes.rs actor/permits.rs
    features/pool_reads.rs borders/resolve_directory.rs borders/routes.rs features/snapshot_jobs.rs store/statfs.rs
    actor/stop.rs actor/turn.rs actor/user_limits.rs
    effects/commits.rs effects/coordinator.rs effects/cuts.rs effects/fetches.rs effects/fills.rs effects/freezer.rs
    effects/leases.rs effects/logs.rs effects/orphans.rs effects/participant.rs effects/purges.rs effects/relief.rs
    effects/spills.rs effects/transactions.rs effects/usage.rs
";

const CURE: &str = "Write no function that takes the actor. Put a decision into mds/core. \
    Otherwise write a type that owns its state, takes events, returns effects and has its own tests, like \
    mds/src/subtree/files/purges.rs. The actor then needs one field, and one method in mds/src/subtree/effects/.";

#[test]
fn the_actor_of_a_subtree_stays_in_its_files() {
    let mut sources = sources::of_product();
    sources.retain(|path, _| path.starts_with("mds/src/"));

    let has_methods = |text: &str| methods_by_type(text).contains_key("Subtree");
    let found: Vec<&String> = sources.iter().filter(|(_, text)| has_methods(text)).map(|(path, _)| path).collect();
    let allowed: Vec<String> = FILES.split_whitespace().map(|name| format!("mds/src/subtree/{name}")).collect();
    for path in &found {
        assert!(allowed.contains(path), "{path} may not have `impl Subtree`. {CURE}");
    }
    for path in &allowed {
        assert!(found.contains(&path), "{path} has no `impl Subtree` any more: remove it from `FILES`");
    }

    // The turn loop is the only function outside these blocks that takes the actor.
    for (path, text) in &sources {
        let uses = text.matches("&mut Subtree,").count() + text.matches("&mut Subtree)").count();
        assert!(
            uses <= usize::from(path == "mds/src/subtree/actor.rs"),
            "a function in {path} takes the actor. {CURE}"
        );
    }
}
