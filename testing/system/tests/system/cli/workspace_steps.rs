//! `pando workspace`: a local job that spans several processes.

use crate::cli::local_jobs::run;

#[test]
fn r160_a_workspace_lasts_from_open_to_close() {
    run(include_str!("workspace_steps/r160_a_workspace_lasts_from_open_to_close.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_a_killed_or_forgotten_workspace_never_shows_the_bare_directory() {
    run(include_str!("workspace_steps/r160_a_killed_or_forgotten_workspace_never_shows_the_bare_directory.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_only_its_user_and_root_can_enter_the_workspace_of_a_user() {
    run(include_str!("workspace_steps/r160_only_its_user_and_root_can_enter_the_workspace_of_a_user.sh"));
}

#[test]
fn r160_no_process_of_a_step_outlives_its_workspace_or_is_overlooked_by_a_promotion() {
    run(include_str!(
        "workspace_steps/r160_no_process_of_a_step_outlives_its_workspace_or_is_overlooked_by_a_promotion.sh"
    ));
}

#[test]
fn r160_a_job_closes_no_workspace_that_has_replaced_its_own() {
    run(include_str!("workspace_steps/r160_a_job_closes_no_workspace_that_has_replaced_its_own.sh"));
}
