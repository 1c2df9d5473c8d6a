//! Commands that get a path as it is on a mount.

use crate::cli::mount_scripts::run_script;

#[test]
fn a_change_refuses_a_relative_path_that_means_another_directory() {
    run_script(include_str!("mount_paths/a_change_refuses_a_relative_path_that_means_another_directory.sh"));
}

#[test]
fn a_command_that_can_delete_takes_only_the_real_path() {
    run_script(include_str!("mount_paths/a_command_that_can_delete_takes_only_the_real_path.sh"));
}
