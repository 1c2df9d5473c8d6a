//! Files that programs on several mounts try to map for writing (R168).

use crate::cli::mount_hand_over::WITH_WORKERS;
use crate::cli::mount_scripts::run_script;

fn run(script: &str) {
    let helpers = "is_refused() { local code=0; ./syscalls shares $1 || code=$?; [ $code = 3 ]; }\n";
    run_script(&format!("{WITH_WORKERS}{helpers}start_cluster; start_mount a; start_mount b\n{script}"));
}

#[test]
fn r168_one_mount_at_a_time_can_map_a_file_for_writing() {
    run(include_str!("mount_mappings/r168_one_mount_at_a_time_can_map_a_file_for_writing.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r168_a_claim_outlasts_the_process_of_its_mount_and_then_ends() {
    run(r#"echo text >a/file; sync a; exec 7<>a/file
        for event in crash update crash; do $event; is_refused b/file; done
        exec 7>&-; wait_for ./syscalls shares b/file
        says 'shared_mmap' pando update-mount a -o shared_mmap"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r168_sqlite_in_wal_mode_fails_on_a_second_mount_instead_of_losing_rows() {
    if !pando_test_support::has_program("sqlite3") {
        return;
    }
    run(r#"mkfifo input; sqlite3 a/db <input >output & exec 7>input
        echo 'pragma journal_mode=wal; create table t (n); insert into t values (1); select count(*) from t;' >&7
        wait_for grep -x 1 output; says 'I/O error' sqlite3 b/db 'insert into t values (2)'
        echo 'insert into t values (3);' >&7; exec 7>&-; wait $!
        [ "$(sqlite3 b/db 'insert into t values (4); select n from t' | xargs)" = '1 3 4' ]"#);
}
