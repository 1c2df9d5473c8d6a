//! No write lands in the directory below a mount, and mount(8) finds its options again.

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_stopping_mount_covers_its_directory_until_programs_have_left() {
    run_script(
        r#"start_cluster; mkdir a
        pando mount / a >a.log 2>&1 & mount=$!
        wait_for mountpoint -q a
        exec 7>a/held
        kill $mount; wait_for grep -q 'waits for open files' a.log
        echo late >a/file
        exec 7>&-; wait $mount
        [ "$(pando cat /file)" = late ]; [ -z "$(ls a)" ]

        # After `stop_wait`, the calls of a program fail, and what it has written is stored.
        pando mount -o stop_wait=1 / a & mount=$!
        wait_for mountpoint -q a
        echo mapped >a/mapped; ./syscalls dirty a/mapped >ready & wait_for test -s ready
        exec 7>a/held; echo kept >&7
        kill $mount; wait $mount
        fails echo lost >&7
        [ "$(pando cat /held)" = kept ]; [ "$(pando cat /mapped)" = Mapped ]"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_guard_keeps_the_bare_directory_immutable_and_only_a_dead_mount_is_removed() {
    run_script(
        r#"start_cluster; mkdir disk; truncate -s 8M image; mkfs.ext4 -q image; mount -o loop image disk; mkdir disk/a
        # A start that waits guards the directory only meanwhile.
        pando mount -o wait 127.0.0.1:1:/ disk/a & mount=$!
        wait_for sh -c 'lsattr -d disk/a | grep -q ^....i'
        kill $mount; fails wait $mount
        touch disk/a/file; rm disk/a/file

        pando mount -o guard / disk/a & mount=$!
        wait_for mountpoint -q disk/a
        pkill -STOP -P $mount; pando umount --if-dead disk/a; pkill -CONT -P $mount
        pando umount --if-dead disk/a; touch disk/a/file
        kill -KILL $mount; fails wait $mount
        fails touch disk/a/dead
        pando umount --if-dead disk/a
        fails touch disk/a/bare
        pando umount --if-dead disk; [ -z "$(ls disk/a)" ]"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_spelling_of_a_source_keeps_the_option_netdev() {
    run_script(
        r#"start_cluster; mkdir a; pando mkdir /one /other
        for source in "$PANDO_MONS" "$PANDO_MONS:/one/" "$PANDO_MONS:/"; do
          mount -t pando -o _netdev,subdir=/ "$source" a
          findmnt --mtab -no OPTIONS "$PWD/a" | grep _netdev
          umount a
        done
        mount -t pando -o subdir=one "$PANDO_MONS" a
        mount -t pando -o subdir=one "$PANDO_MONS" a
        fails mount -t pando -o subdir=other "$PANDO_MONS" a
        # Hooks for certificates send this signal to all programs with a name.
        pkill -HUP --newest --exact pando
        touch a/file; umount a; pando stat /one/file"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_mount_in_the_background_logs_that_it_has_no_guard() {
    run_script(
        r#"start_cluster; mkdir ram; mount -t ramfs ramfs ram; start_mount ram/a guard
        wait_for grep 'programs can write to the bare directory' ram/a.log"#,
    );
}
