//! Restores, mirrors, promotions and `put -p` create a copy with its attributes in one request (R155).

use crate::cli::mount_scripts::run_script;

/// Copies a tree in all four ways in a running cluster, and compares the results.
pub const FOUR_WAYS: &str = include_str!("whole_copies/four_ways.sh");

#[test]
fn r155_a_small_copy_takes_one_request() {
    run_script(include_str!("whole_copies/one_request.sh"));
}

#[test]
fn r155_copies_of_all_kinds_get_their_attributes_and_inherit_no_acl() {
    run_script(&format!("start_cluster\n{FOUR_WAYS}"));
}

#[test]
fn backups_and_copies_with_attributes_keep_the_inline_limit() {
    run_script(include_str!("whole_copies/inline_limits.sh"));
}

#[test]
fn r98_the_large_files_of_a_promotion_do_not_count_as_files_without_a_name() {
    run_script(
        r"start_cluster
        pando mkdir -p /ci/base && pando quota set /ci --unnamed-bytes 1M && mkdir tree
        pando run /ci/base --at tree --promote -- sh -c 'head -c 9000000 /dev/zero >large'
        test 9000000 = $(pando cat /ci/base/large | wc -c)",
    );
}
