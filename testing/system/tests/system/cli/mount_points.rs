//! No write lands in the directory below a mount, and mount(8) finds its options again.

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_stopping_mount_covers_its_directory_until_programs_have_left() {
    run_script(include_str!("mount_points/a_stopping_mount_covers_its_directory_until_programs_have_left.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_guard_keeps_the_bare_directory_immutable_and_only_a_dead_mount_is_removed() {
    run_script(include_str!(
        "mount_points/a_guard_keeps_the_bare_directory_immutable_and_only_a_dead_mount_is_removed.sh"
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_spelling_of_a_source_keeps_the_option_netdev() {
    run_script(include_str!("mount_points/each_spelling_of_a_source_keeps_the_option_netdev.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_mount_in_the_background_logs_that_it_has_no_guard() {
    run_script(
        r#"start_cluster; mkdir ram; mount -t ramfs ramfs ram; start_mount ram/a guard
        wait_for grep 'programs can write to the bare directory' ram/a.log"#,
    );
}
