//! The trash, with the command and on mounts (R99, R100).

use crate::cli::mount_scripts::run_script;

const HELPERS: &str = r#"
is_swept() { pando --json fsck | grep '"in_trash":0'; }
"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_tree_comes_back_with_all_its_attributes() {
    let script = include_str!("trash/r99_a_tree_comes_back_with_all_its_attributes.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_restore_replaces_nothing_and_explains_what_it_refuses() {
    let script = include_str!("trash/r99_a_restore_replaces_nothing_and_explains_what_it_refuses.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r100_the_oldest_entries_make_room_and_the_status_says_so() {
    let script = r#"mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_cluster
        pando trash on / --expire-early; head -c 24M /dev/urandom >sample
        for round in $(seq 24); do wait_for pando put sample /$round; pando rm /$round; done
        pando status | grep 'so the trash has dropped'
        says 'is in no trash' pando trash restore /1"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn r99_a_moved_directory_brings_no_deleted_file_to_other_users() {
    let script = r#"start_cluster; pando mkdir -p /a/x/{plain,split} /a/y /b; pando chmod 700 /a; pando trash on /; pando quota set /a/x/split --files 9
        for dir in x/plain x/split y; do echo secret | pando put - /a/$dir/f; pando rm /a/$dir/f; done
        pando mv /a/x /b/x; pando mv /a/y /b/y; echo public | pando put - /b/y/later; pando rm -r /b/y
        for dir in /b /b/x/split; do pando --uid 7 trash ls -r $dir >>shown; done; grep /b/y/later shown; fails grep '/f$' shown
        [ "$(pando trash ls -r /b | grep -c '/f$')" = 3 ]"#;
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r99_a_trash_keeps_its_entries_in_a_full_cluster_until_it_is_emptied() {
    let script = r#"mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_cluster
        mkdir files; touch files/{small,spare-{1..300}}; pando put -r files /t; pando trash on /t; head -c 24M /dev/urandom >sample
        for round in $(seq 24); do pando put sample /t/$round || break; pando rm /t/$round; done; ((round < 24))
        is_named() { { pando health || true; } | grep 'the trash of /t .*is filling the disks'; }; wait_for is_named
        wait_for pando rm /t/small; pando trash ls /t >kept; grep '/t/1$' kept; grep /t/small kept
        # Another program takes the reserve. The OSD notices that a moment later.
        fails cp /dev/zero data/other
        is_refused() { says 'pando trash empty' pando rm /t/spare-$((++spare)); }; spare=0; wait_for is_refused
        pando trash empty /t; wait_for pando put sample /t/again"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r116_a_restore_gives_the_state_before_the_deletion() {
    let script = include_str!("trash/r116_a_restore_gives_the_state_before_the_deletion.sh");
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_lost_file_is_found_in_the_snapshots_above_it() {
    run_script(
        r#"start_cluster; pando mkdir -p /home/ann; pando ln -s home/ann /link; pando snapshot create /home sunday
        echo text | pando put - /home/ann/f; pando snapshot create /home monday; pando rm /home/ann/f
        [ "$(pando snapshot ls /home/ann | grep -c '/home/.snapshots/.*day/ann$')" = 2 ]
        pando --json snapshot ls /link/f >found; [ "$(wc -l <found)" = 1 ]; grep '"/home/.snapshots/monday/ann/f"' found
        says 'no snapshot of /home has' pando snapshot ls /home/ann/never"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r118_locks_hold_until_an_unlock_and_are_imported() {
    run_script(
        r#"start_cluster; pando mkdir /d; pando snapshot create /d kept; pando snapshot schedule /d --every 1000d --keep 1000d
        pando snapshot lock /d; pando snapshot create /d later; pando snapshot ls /d | grep 'kept.*locked'
        says 'is locked' pando snapshot rm /d kept; pando snapshot rm /d later
        says 'is locked' pando snapshot schedule /d --off
        says 'is locked' pando snapshot schedule /d --every 1s --keep 1s
        says 'only root' pando --uid 7 snapshot unlock /d
        pando config export >config; pando snapshot unlock /d; pando snapshot schedule /d --off
        pando config import config; pando config import config; pando config export | diff config -
        says 'is locked' pando snapshot rm /d kept
        pando snapshot unlock /d kept; pando snapshot rm /d kept; says 'is locked' pando snapshot schedule /d --off"#,
    );
}

#[test]
fn r99_a_trash_keeps_its_period_and_restores_a_file_that_a_symlink_has_replaced() {
    run_script(
        r#"start_cluster; pando mkdir /k; pando trash on /k | grep 'for 1d'
        pando trash on /k --keep 30d; pando trash on /k --expire-early | grep 'for 30d'
        echo old | pando put - /k/f; pando rm /k/f; pando ln -s . /k/f
        fails pando trash restore /k/f; pando trash restore /k/f --to /k/old; [ "$(pando cat /k/old)" = old ]"#,
    );
}
