//! `put -r` and `get -r` onto an earlier copy.

use crate::cli::mount_scripts::run_script;

#[test]
fn a_user_repeats_copies_with_symlinks_and_read_only_parts() {
    run_script(
        r#"start_cluster; pando mkdir -m 777 /to; mkdir -p tree/closed back; cp "$PANDO" program
        echo one | tee tree/{file,other,closed/object}; ln -s file tree/same; ln -s file tree/changed
        chmod 444 tree/closed/object; chmod 555 tree/closed; chown -hR 1234:1234 tree back
        user() { as_user ./program --uid 1234 --gid 1234 "$@"; }
        copy() { user put -rp tree /to; user get -rp /to/tree back; diff <(describe tree) <(describe back/tree); }
        copy
        echo two >tree/closed/object; ln -sf closed tree/changed; ln -sf file tree/other; chown -h 1234:1234 tree/*
        copy
        pando mkdir -p /to/tree/dir/kept; mkdir -p back/tree/link/kept; ln -s file tree/dir; ln -s file tree/link
        says EISDIR pando put -rk tree /to; says 'Is a directory' pando get -rk /to/tree back
        pando stat /to/tree/dir/kept; [ -d back/tree/link/kept ]; fails grep pando- <(pando ls /to/tree; ls -A back/tree)"#,
    );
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
