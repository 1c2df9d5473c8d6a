//! The end of a job: its processes stop, and only a complete tree is promoted (R154).

use crate::cli::workspaces::run;

#[test]
fn r154_all_processes_end_with_their_job() {
    run(include_str!("job_endings/r154_all_processes_end_with_their_job.sh"));
}

#[test]
fn r154_a_cancelled_or_detached_job_is_not_promoted() {
    run(include_str!("job_endings/r154_a_cancelled_or_detached_job_is_not_promoted.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r154_a_promotion_waits_for_leftovers_and_refuses_those_that_stay() {
    run(include_str!("job_endings/r154_a_promotion_waits_for_leftovers_and_refuses_those_that_stay.sh"));
}
