//! POSIX ACLs on mounts and with the command (R101), and files without a name (R98).

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r101_programs_copy_acls() {
    run_script(
        r#"start_cluster; pando setting set acl on; start_mount a
        mkdir local; mount -t tmpfs tmpfs local; mkdir -p local/tree/sub; echo x | tee local/tree/{file,sub/plain}
        head -c 1M /dev/zero >local/tree/large
        setfacl -m u:1234:rw,g:77:r,g::- local/tree/{file,large}; setfacl -m u:1234:rx -m d:u:1234:rwx local/tree/sub
        acls() (cd $1; find . | sort | xargs getfacl -n)
        mkdir a/to; setfacl -d -m u:99:rwx a/to
        cp -a local/tree a/cp; rsync -aA local/tree/ a/to/rsync; pando put -rp local/tree /to/put
        mkdir a/tar; tar --acls -c -C a/cp . | tar --acls -xp -C a/tar; pando get -rp /tar local/got
        for copy in a/cp a/to/rsync a/to/put a/tar local/got; do diff <(acls local/tree) <(acls $copy); done
        for dir in local/tree a/cp; do
          (cd $dir; umask 077; touch masked sub/new; mkdir sub/dir; mkfifo sub/pipe; chmod g-w file; setfacl -b large)
        done
        diff <(acls local/tree) <(acls a/cp)"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r101_all_mounts_follow_a_change_and_one_without_acls_allows_no_more() {
    run_script(
        r#"start_cluster; start_mount plain
        mkdir -m 700 plain/dir; echo x >plain/dir/file; chgrp 77 plain/dir; fails setfacl -m u:1234:rx plain/dir
        fails pando xattr set /dir system.posix_acl_access x 2>message; grep 'setting set acl on' message
        pando setting set acl on; start_mount a; start_mount b; start_mount mapped uid=55:1234
        fails pando xattr set /dir system.posix_acl_access x 2>message; grep 'this is no ACL' message
        fails as_user cat b/dir/file
        setfacl -m u:1234:rwx a/dir; as_user cat b/dir/file; getfacl -n mapped/dir | grep user:55:rwx
        [ "$(stat -c %a b/dir plain/dir | xargs)" = "770 700" ]
        for mount in b plain; do fails setpriv --reuid 5 --regid 77 --clear-groups ls $mount/dir; done
        setfacl -m u:1234:r a/dir; fails as_user cat b/dir/file
        setfacl -d -m u:1234:r,o::- a/dir; echo y >plain/dir/new; getfacl -n a/dir/new | grep user:1234:r"#,
    );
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
