//! Clusters of `pando init` and `pando join`, with a directory as the root of each machine (R184, R185).

use crate::cli::mount_scripts::run_script;

fn run_with_hosts(script: &str) {
    run_script(&[include_str!("joins/helpers.sh"), script].concat());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r185_hosts_join_fail_and_retire_as_a_whole() {
    if pando_test_support::has_program("grpcurl") {
        run_with_hosts(include_str!("joins/r185_hosts_join_fail_and_retire_as_a_whole.sh"));
    }
}

#[test]
fn r185_a_refused_or_interrupted_join_can_be_repeated() {
    run_with_hosts(include_str!("joins/r185_a_refused_or_interrupted_join_can_be_repeated.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r184_one_host_with_one_copy_grows_to_three() {
    run_with_hosts(include_str!("joins/r184_one_host_with_one_copy_grows_to_three.sh"));
}
