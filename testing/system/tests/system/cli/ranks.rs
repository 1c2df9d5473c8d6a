//! Commands that make a directory a subtree, on any rank, and the paths that lists show for it (R124).

use crate::cli::mount_scripts::run_script;

#[test]
fn each_command_splits_a_directory_on_a_rank_without_the_root() {
    run_script(include_str!("ranks/each_command_splits_a_directory_on_a_rank_without_the_root.sh"));
}

#[test]
fn r124_lists_show_whole_paths_also_after_renames() {
    run_script(include_str!("ranks/r124_lists_show_whole_paths_also_after_renames.sh"));
}

#[test]
fn the_counted_usage_of_a_private_directory_is_not_listed() {
    run_script(
        r#"start_cluster; pando mkdir -p /t/open; pando mkdir -m 700 /t/private /t/own; pando chown 7 /t/own
        pando du --track /t
        lists() { [ "$(pando --uid $1 du --fast -d 1 /t | grep -o '/t.*' | cut -d ' ' -f 1 | xargs)" = "$2" ]; }
        wait_for lists 0 '/t/open /t/own /t/private /t'; lists 7 '/t/open /t/own /t'"#,
    );
}
