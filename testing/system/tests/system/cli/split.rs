//! The switch `PANDO_TEST_SPLIT=1`: tests of the command and of the driver run with three ranks and a split tree.
//!
//! The script `split/pando` stands in for the program then. A test that names its number of ranks keeps its cluster.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;

use crate::cli::mount_scripts::run_script;

/// The directory with the script.
pub const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/cli/split");
/// The variable that makes the script split the tree.
const SPLITS: &str = "PANDO_SPLITS";

/// The mons of the clusters that the switch has changed.
static CLUSTERS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub fn is_on() -> bool {
    std::env::var_os("PANDO_TEST_SPLIT").is_some_and(|value| value == "1")
}

/// Gives a `pando up` three ranks, if the switch is on.
pub fn add_ranks(up: &mut Command) {
    if is_on() && up.get_args().all(|word| word != "--mds") {
        up.args(["--mds", "3"]).env(SPLITS, "1");
    }
}

/// Remembers the mons of a cluster that [`add_ranks`] has changed.
pub fn note_cluster(up: &Command, mons: &str) {
    if up.get_envs().any(|(name, _)| name == SPLITS) {
        CLUSTERS.lock().unwrap().insert(mons.to_owned());
    }
}

/// Returns the program `pando` for a cluster.
pub fn program_for(mons: &str) -> Command {
    if !CLUSTERS.lock().unwrap().contains(mons) {
        return Command::new(crate::pando_program());
    }
    let mut command = Command::new(format!("{DIRECTORY}/pando"));
    command.env("PANDO", crate::pando_program()).env(SPLITS, "1");
    command
}

#[test]
fn the_switch_puts_each_subtree_on_another_rank_than_its_parent() {
    run_script(&format!(
        r#"PATH={DIRECTORY}:$PATH; start_cluster --mds 3; export {SPLITS}=1
        pando mkdir -p /a/inner /b; pando subtree split /a; pando subtree split /a/inner; pando ls /
        owner_of() {{ pando --json subtree ls | grep "\"path\":\"$1\"" | grep -o '"owner":[0-9]*'; }}
        for pair in /a:/ /b:/ /a/inner:/a; do
          own=$(owner_of ${{pair%:*}}); above=$(owner_of ${{pair#*:}}); [ $own != $above ]
        done"#
    ));
}
