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
    run_script(
        r#"start_cluster; start_mount a; mkdir -p a/d/sub/{deep/er,kept} a/other one later; echo text >a/d/sub/deep/file
        ln a/d/sub/deep/file a/d/sub/link; echo text >a/d/outside
        for name in first second; do pando snapshot create /other $name; pando snapshot create /d $name; done
        mv a/d/sub/deep a/d/moved; rm -r a/d/moved a/d/sub/link; start_mount b
        # The kernel finds the path of a directory, and that of a file only if it has its name.
        ./syscalls handle a/d/.snapshots/second/sub/link b
        for dir in d/.snapshots/{first/sub/deep/er,second,second/sub/kept} other/.snapshots; do
          [ $(./syscalls handle a/$dir b) = $PWD/b/$dir ]
        done
        for mount in one later; do pando mount --background /d/.snapshots/first/sub $mount; done
        ./syscalls handle one/deep/file later; [ $(./syscalls handle one/deep/er later) = $PWD/later/deep/er ]
        says Stale ./syscalls handle a/d/outside later
        says ESTALE pando stat /d/.snapshots/@0/12345"#,
    );
}

#[test]
fn r107_a_snapshot_gives_nobody_more_rights() {
    run_script(
        r#"start_cluster; start_mount a; start_mount plain nosuid,nodev; mkdir a/d alone
        install -m 4755 /usr/bin/id a/d/user; install -m 2755 /usr/bin/id a/d/group
        for name in plain capable; do install /usr/bin/id a/d/$name; done
        setfattr -n security.capability -v 0sAQAAAgIAAAAAAAAAAAAAAAAAAAA= a/d/capable; mknod -m 666 a/d/device c 1 3
        [ $(as_user a/d/user -u) = 0 ]; as_user cat a/d/device
        pando snapshot create /d one; rm a/d/*; one=d/.snapshots/one
        for name in user group capable; do says 'Permission denied' as_user a/$one/$name; done
        as_user a/$one/plain; says 'Permission denied' as_user cat a/$one/device
        pando mount --background -o allow_other /$one alone
        pando mount --background --if-not-mounted /$one alone; pando mount -o remount /$one alone
        findmnt -no OPTIONS alone | grep ^ro,nosuid,nodev
        for dir in plain/$one alone; do
          [ $(as_user $dir/user -u) = 1234 ]; fails as_user cat $dir/device; [ $(stat -c %a $dir/device) = 666 ]
        done
        [ $(stat -c %a a/$one/user) = 4755 ]; getfattr -n security.capability a/$one/capable
        [ "$(pando backup /$one -- stat -c %a user group device | xargs)" = '4755 2755 666' ]"#,
    );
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
