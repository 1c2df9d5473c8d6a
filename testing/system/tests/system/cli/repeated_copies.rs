//! `put -r` and `get -r` onto an earlier copy.

use crate::cli::mount_scripts::run_script;

#[test]
fn a_user_repeats_copies_with_symlinks_and_read_only_parts() {
    run_script(include_str!("repeated_copies/a_user_repeats_copies_with_symlinks_and_read_only_parts.sh"));
}

#[test]
fn r101_an_acl_that_mounts_cannot_use_is_refused() {
    run_script(
        r#"start_cluster; pando setting set acl on; start_mount a; mkdir local; mount -t tmpfs tmpfs local
        with_entries() { echo text >local/$1; seq 5 $1 | sed 's/.*/u:&:r/' | setfacl -M - local/$1; }
        with_entries 511; pando put -p local/511 /; [ "$(getfacl -c a/511 | grep -c :)" = 511 ]; as_user cat a/511
        with_entries 512; says 'at most 511 entries' pando put -p local/512 /; [ ! -e a/512 ]
        getfattr --only-values -n system.posix_acl_access local/512 >value
        says 'at most 511 entries' pando xattr set /511 system.posix_acl_access <value"#,
    );
}
