//! Callers in containers may do on a mount what they may do on a local disk (R62).

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r62_capabilities_and_user_namespaces_count() {
    run_script(include_str!("mount_rights/r62_capabilities_and_user_namespaces_count.sh"));
}

#[test]
fn r62_a_former_owner_gets_no_rights_from_what_the_kernel_remembers() {
    run_script(include_str!("mount_rights/r62_a_former_owner_gets_no_rights_from_what_the_kernel_remembers.sh"));
}

#[test]
fn r62_root_that_is_mapped_to_a_user_has_only_the_rights_of_that_user() {
    run_script("start_cluster; start_mount a uid=0:1000; pando mkdir /dir; fails touch a/dir/file");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r62_a_mount_in_its_own_pid_namespace_knows_groups_and_ignores_signals() {
    run_script(
        r#"start_cluster; mkdir a
        unshare --pid --kill-child pando mount -o allow_other / a &
        wait_for mountpoint -q a
        ./syscalls signals a/file
        install -d -g 77 -m 770 a/team
        setpriv --reuid 1234 --regid 1234 --groups 77 touch a/team/file
        fails as_user touch a/team/other"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn writes_and_fallocate_clear_privileges_as_on_a_local_disk() {
    run_script(
        r#"start_cluster; start_mount a; mkdir local
        modes() {
          try() { rm -f $dir/f; echo data >$dir/f; chmod $1 $dir/f; as_user sh -c "$2" $dir/f 7>>$dir/f; stat -c %a $dir/f; }
          try 6777 'fallocate -l 65536 $0'; try 6777 'fallocate -l 2 $0'; try 6777 'fallocate -p -l 2 $0'
          try 6777 'echo x >>$0'; try 6777 'echo x >&7'; try 2666 'echo x >>$0'
        }
        [ "$(dir=a modes | xargs)" = "777 777 777 777 777 666" ]"#,
    );
}

#[test]
fn a_directory_is_the_upper_layer_of_an_overlay() {
    run_script(
        r#"start_cluster; start_mount a; mkdir -p lower/dir merged a/upper a/work
        echo old >lower/file; touch lower/dir/file
        mount -t overlay overlay -o "lowerdir=$PWD/lower,upperdir=$PWD/a/upper,workdir=$PWD/a/work" merged
        echo new >>merged/file; mv merged/file merged/moved; rm -r merged/dir
        [ "$(ls merged) $(xargs <merged/moved)" = "moved old new" ]"#,
    );
}

#[test]
fn file_handles_work_on_a_mount_that_has_never_seen_the_file() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b
        mkdir -p a/one/two; touch a/file; sync a
        ./syscalls handle a/file b
        [ "$(./syscalls handle a/one/two b)" = "$PWD/b/one/two" ]"#,
    );
}

#[test]
fn r62_an_idmapped_copy_stores_the_unmapped_owner() {
    run_script(
        r#"start_cluster; mkdir pod
        start_mount a idmap 2>message || { grep 'needs Linux 6.12' message; exit; }
        unshare --user sleep 100 &
        wait_for grep -q sleep /proc/$!/comm
        for map in uid_map gid_map; do echo '0 1234 1' >/proc/$!/$map; done
        ./syscalls idmap a /proc/$!/ns/user pod
        as_user sh -ec 'mkdir pod/dir; echo x >pod/dir/file; chmod 600 pod/dir/file; mv pod/dir/file pod/file'
        [ "$(stat -c %u pod/file a/file | xargs)" = "1234 0" ]
        fails as_user rm a/file
        sync a"#,
    );
}
