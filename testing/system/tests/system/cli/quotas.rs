//! Quotas and counted usage, with the command and on mounts (R96, R97).

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r97_two_mounts_get_edquot_and_lose_no_accepted_write() {
    run_script(include_str!("quotas/r97_two_mounts_get_edquot_and_lose_no_accepted_write.sh"));
}

#[test]
fn r97_the_commands_explain_what_they_refuse() {
    run_script(include_str!("quotas/r97_the_commands_explain_what_they_refuse.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r96_totals_follow_a_tree_that_existed_before_and_its_changes() {
    run_script(include_str!("quotas/r96_totals_follow_a_tree_that_existed_before_and_its_changes.sh"));
}
