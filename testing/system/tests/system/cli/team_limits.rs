//! All that a team makes the cluster store is shown, and can be limited (R97, R109, R119 to R121).

use crate::cli::mount_scripts::run_script;

/// `has TEXT COMMAND` looks for a text in the output of a command.
const HAS: &str = r#"has() { "${@:2}" >output 2>&1; grep -e "$1" output; }
"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r97_preallocated_files_and_shared_copies_count() {
    run_script(&format!("{HAS}\n{}", include_str!("team_limits/r97_preallocated_files_and_shared_copies_count.sh")));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r119_open_files_without_a_name_stop_the_writers_of_their_team() {
    run_script(&format!(
        "{HAS}\n{}",
        include_str!("team_limits/r119_open_files_without_a_name_stop_the_writers_of_their_team.sh")
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r120_hidden_snapshots_are_shown_with_their_clones_and_can_be_limited() {
    run_script(&format!(
        "{HAS}\n{}",
        include_str!("team_limits/r120_hidden_snapshots_are_shown_with_their_clones_and_can_be_limited.sh")
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r106_a_clone_is_shortened_at_its_quota_and_not_finished_beyond_it() {
    run_script(&format!(
        "{HAS}\n{}",
        include_str!("team_limits/r106_a_clone_is_shortened_at_its_quota_and_not_finished_beyond_it.sh")
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r121_one_team_leaves_subtrees_to_the_others_and_clones_no_device() {
    run_script(&format!(
        "{HAS}\n{}",
        include_str!("team_limits/r121_one_team_leaves_subtrees_to_the_others_and_clones_no_device.sh")
    ));
}
