//! POSIX ACLs on mounts and with the command (R101), and files without a name (R98).

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r101_programs_copy_acls() {
    run_script(include_str!("acls/r101_programs_copy_acls.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r101_all_mounts_follow_a_change_and_one_without_acls_allows_no_more() {
    run_script(include_str!("acls/r101_all_mounts_follow_a_change_and_one_without_acls_allows_no_more.sh"));
}

#[test]
fn r98_a_file_without_a_name_gets_one_by_linkat() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b; mkdir a/one a/other; sync a; pando subtree split /other
        for size in 5 100000 9000000; do
          for dir in one other; do
            ./syscalls unnamed a/one a/$dir/$size $size
            cmp b/$dir/$size <(head -c $size /dev/zero | tr '\0' x; echo -n end)
          done
        done
        [ "$(ls b/one | xargs)" = "100000 5 9000000" ]; pando fsck"#,
    );
}
