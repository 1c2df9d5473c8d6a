//! Commands that make a directory a subtree, on any rank, and the paths that lists show for it (R124).

use crate::cli::mount_scripts::run_script;

#[test]
fn each_command_splits_a_directory_on_a_rank_without_the_root() {
    run_script(
        r#"start_cluster --mds 2; pando balancer manual
        pando mkdir -p /teams/{a,b,c,d,e,f/deep,g}; pando ln -s /teams/f /link
        pando subtree split /teams; pando subtree move / 0; pando subtree move /teams 1
        pando quota set /teams/a --bytes 1G; pando quota set /teams/b --bytes 1G
        pando trash on /teams/c; pando du --track /teams/d; pando snapshot create /teams/e s
        pando quota set /teams/a/../../link/deep --files 1.5k | grep '^/teams/f/deep .* 1500 '
        echo '{"format": 1, "directories": [{"path": "/teams/g/new", "max_files": 7}]}' | pando config import -
        [ "$(pando --json quota ls | wc -l)" = 4 ]
        for change in "quota set --bytes 1G" "trash on" "du --track" "subtree split" "snapshot create" "user add ann --path"; do
          says '(EROFS)' pando $change /teams/e/.snapshots/s
        done"#,
    );
}

#[test]
fn r124_lists_show_whole_paths_also_after_renames() {
    run_script(
        r#"start_cluster
        for dir in /teams/{a,b}/scratch; do
          pando mkdir -p $dir; pando quota set $dir --bytes 1G; pando trash on $dir; pando snapshot schedule $dir --every 9d --keep 9d
        done
        pando mkdir -p /teams/a/x/job; pando snapshot create /teams/a/x/job s
        lists() { [ "$(pando --json $1 ls | grep -o '"path":"[^"]*scratch"' | cut -d '"' -f 4 | sort -u | xargs)" = "$2" ]; }
        all_list() { lists quota "$1"; lists snapshot "$1"; lists trash "$1"; wait_for lists subtree "$1"; }
        all_list '/teams/a/scratch /teams/b/scratch'
        pando mv /teams/a /teams/c; all_list '/teams/b/scratch /teams/c/scratch'
        pando mv /teams/c /teams/b/c; pando mv /teams /t; all_list '/t/b/c/scratch /t/b/scratch'
        pando subtree ls | grep ' /t/b/c/x/job'"#,
    );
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
