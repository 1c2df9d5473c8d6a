//! `pando diff`, `clone` and `rm -r` around snapshots, with the words that users type.

use crate::cli::mount_scripts::run_script;

#[test]
fn a_diff_shows_changes_of_directories_and_passes_unreadable_ones() {
    run_script(include_str!("snapshot_commands/a_diff_shows_changes_of_directories_and_passes_unreadable_ones.sh"));
}

#[test]
fn a_diff_shows_hard_links_that_were_broken_or_made() {
    run_script(
        r#"start_cluster; start_mount a; mkdir -p a/d/sub; echo x | tee a/d/{first,single} a/outside
        ln a/d/first a/d/sub/second; ln a/outside a/d/inside; one=$(pando snapshot create /d one)
        [ -z "$(pando diff $one)" ]
        # The second clone has separate files with the same times.
        pando clone $one /linked; [ -z "$(pando diff $one /linked)" ]
        pando clone --split-links $one /clone; two=$(pando snapshot create /clone two); pando clone --finish /clone
        for trees in "$one /clone" "$one $two" "$two $one"; do [ "$(pando diff $trees | xargs)" = 'M first M sub/second' ]; done
        ln -f a/d/single a/d/sub/second; [ "$(pando diff $one | xargs)" = 'M first M single M sub/second' ]"#,
    );
}

#[test]
fn a_removal_that_cannot_end_removes_no_file_and_names_all_causes() {
    run_script(
        r#"start_cluster; pando mkdir -p /top/a/b/team /top/other; echo x >file
        for dir in /top /top/other /top/a/b/team; do pando put file $dir; done
        pando quota set /top/a/b/team --bytes 1G; pando trash on /top/a/b/team; pando snapshot create /top/a/b/team s
        pando snapshot schedule /top/a/b/team --every 1mo --keep 6mo | grep 'every 1mo, which is kept for 6mo'
        for dir in /top /top/a/b/team; do
          says '/top/a/b/team: .*a schedule.*has snapshots.*a quota.*a trash' pando rm -r $dir
          [ "$(pando find /top -type f | wc -l)" = 3 ]
        done
        says 'ambiguous.*6mo' pando trash on /top/a/b/team --keep 6M
        pando mv /top/a /a; pando subtree split /top/other; pando rm -r /top; [ "$(pando ls /)" = a ]"#,
    );
}

#[test]
fn an_ordinary_user_owns_and_finishes_a_clone() {
    run_script(
        r#"start_cluster; pando mkdir -m 777 /base /jobs /base/theirs; pando chown 1234 /base; cp "$PANDO" program
        echo x >file; for path in /base/a /base/theirs/b; do pando put file $path; done
        v1=$(pando snapshot create /base v1)
        as_user ./program clone --own $v1 /jobs/own; pando --json stat /jobs/own/a | grep '"uid":1234'
        says 'denied for user 1234' as_user ./program clone --own $v1 /of-root
        pando --uid 1234 clone $v1 /jobs/plain; says EPERM pando --uid 7 clone --finish /jobs/plain
        [ -z "$(pando --uid 1234 clone --finish /jobs/plain 2>&1)" ]
        for dir in /jobs/plain /base; do pando clone --finish $dir 2>&1 | grep 'it is no clone, or was finished'; done"#,
    );
}
