//! Calls below `.snapshots` on a mount (R107).

use crate::cli::mount_scripts::run_script;

#[test]
fn r107_handles_and_locks_work_in_a_snapshot() {
    run_script(
        r#"start_cluster; start_mount a; mkdir -p a/d/sub/deep alone; echo text >a/d/sub/file; pando snapshot create /d one
        ./syscalls forgotten a a/d/.snapshots{,/one{,/sub{,/file,/deep}}}; fails grep snapshots <(ls -a a/d)
        pando mount --background /d/.snapshots/one alone
        for file in {a/d/.snapshots/one,alone}/sub/file; do
          exec 7<$file; flock 7; fails flock --nonblock --shared $file true
          flock --shared 7; flock --nonblock --shared $file true; fails flock --nonblock $file true
          exec 7<&-; flock $file true
          ./syscalls ranges $file
        done"#,
    );
}

#[test]
fn r107_a_handle_in_a_snapshot_works_on_a_later_mount() {
    run_script(include_str!("mount_snapshots/r107_a_handle_in_a_snapshot_works_on_a_later_mount.sh"));
}

#[test]
fn r107_a_snapshot_gives_nobody_more_rights() {
    run_script(include_str!("mount_snapshots/r107_a_snapshot_gives_nobody_more_rights.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r95_a_walk_of_a_deep_tree_fetches_few_inodes_after_its_first_snapshot() {
    run_script(
        r#"start_cluster; start_mount a; deepest=a/t/$(printf 'd/%.0s' $(seq 100)); mkdir -p $deepest; echo x >$deepest/f
        pando snapshot create /t/d one; [ "$(pando warm a/t/d)" = 'read 1 file (2 B)' ]
        # The rank reports its counters in the background.
        count() { pando --json cache | perl -ne '$sum += $1 if /"inodes":\{[^}]*"'$1'":(\d+)/; END { print $sum }'; }
        before=$(count lookups); has_reported() { pando stat /t; [ $(count lookups) -gt $before ]; }
        wait_for has_reported; [ $(count misses) -lt 500 ]"#,
    );
}
