//! Mounts that read datasets: large streams (R134), and the mount of a snapshot (R135).

use crate::cli::mount_scripts::run_script;

/// `total NAME` prints the sum of a counter of the mount that has the option `$metrics`.
pub const HELPERS: &str = include_str!("mount_datasets/helpers.sh");

#[test]
fn r134_streams_keep_their_bytes_with_and_without_threads() {
    run_script(include_str!("mount_datasets/r134_streams_keep_their_bytes_with_and_without_threads.sh"));
}

#[test]
fn r182_a_long_pass_leaves_few_pages() {
    run_script(include_str!("mount_datasets/r182_a_long_pass_leaves_few_pages.sh"));
}

#[test]
fn r135_the_kernel_serves_a_mounted_snapshot() {
    let script = include_str!("mount_datasets/r135_the_kernel_serves_a_mounted_snapshot.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r135_a_mounted_snapshot_ends_with_its_right_and_with_its_removal() {
    run_script(include_str!("mount_datasets/r135_a_mounted_snapshot_ends_with_its_right_and_with_its_removal.sh"));
}
