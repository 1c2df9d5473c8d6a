//! `pando backup` and `pando config`, with real backup programs and databases.

use pando_test_support::servers::Postgres;

use crate::cli::mount_scripts::run_script;
use crate::cli::snapshots::HELPERS;
use crate::load::stores::start_s3;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn restic_restores_a_tree_and_its_configuration_into_other_stores() {
    let (Some(database), Some(s3)) = (Postgres::start(), start_s3()) else { return };
    let variables: String = s3.environment().iter().map(|(name, value)| format!("export {name}='{value}'\n")).collect();
    let stores = format!("stores=(--metadata-store '{}' --data-store s3://pando/restored)\n", database.url(&[]));
    let script = include_str!("backup/restic_restores_a_tree_and_its_configuration_into_other_stores.sh");
    run_script(&format!("{HELPERS}{variables}{stores}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_backup_reports_its_program_and_its_snapshot_ends_with_it() {
    let script = include_str!("backup/a_backup_reports_its_program_and_its_snapshot_ends_with_it.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn a_backup_ends_by_ctrl_c_and_serves_a_stopped_program() {
    run_script(include_str!("backup/a_backup_ends_by_ctrl_c_and_serves_a_stopped_program.sh"));
}

/// Each program has `save RUN` and `restore RUN DIR`. strace shows which files it reads.
const THREE_RUNS: &str = include_str!("backup/three_runs.sh");

fn check_three_runs(program: &str) {
    run_script(&format!("keep_time='touch -d 1985-10-26'\n{program}\n{THREE_RUNS}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn restic_saves_each_change_and_reads_no_unchanged_file() {
    check_three_runs(
        r#"export RESTIC_REPOSITORY=$PWD/repository RESTIC_PASSWORD=test RESTIC_CACHE_DIR=$PWD/cache; restic init
        save() { traced restic backup -x ..; }
        restore() { restic restore latest --target $2; grep -q format $2/config.json; }"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn borg_saves_each_change_and_reads_no_unchanged_file() {
    check_three_runs(
        r#"export BORG_REPO=$PWD/repository BORG_BASE_DIR=$PWD/cache; borg init -e none
        save() { traced borg create -x ::$1 ..; }
        restore() { mkdir $2; (cd $2; borg extract --numeric-ids ::$1); }"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn rsync_and_tar_save_each_change_and_read_no_unchanged_file() {
    check_three_runs(
        r#"set_time() { touch -d "1985-10-2$run" $1; }; keep_time=set_time
        save() { traced rsync -aHXSx --modify-window=-1 --delete ../ $here/mirror/; }
        restore() { cp -a mirror $2; }"#,
    );
    check_three_runs(
        r#"save() { traced tar --one-file-system --format pax -g $here/index -cSf $here/$1.tar -C .. .; }
        restore() { mkdir $2; for part in $(seq $1); do tar -g /dev/null -xpf $part.tar -C $2; done; }"#,
    );
}

#[test]
fn the_next_run_of_tar_saves_a_change_between_the_snapshot_and_its_start() {
    run_script(include_str!("backup/the_next_run_of_tar_saves_a_change_between_the_snapshot_and_its_start.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_backup_warns_only_of_a_process_that_still_reads() {
    run_script(
        r#"start_cluster; start_mount a; mkdir a/{copied,entered,read}; touch a/read/file; mkfifo began go
        # A container that starts meanwhile gets a copy of the mount.
        (read <began; exec unshare --mount sh -c 'echo >go; exec sleep 1000') &
        pando backup /copied -- sh -c "echo >$PWD/began; read line <$PWD/go" 2>copied
        # The shared connection of ssh stays in its working directory.
        pando backup /entered -- sh -c 'sleep 1000 &' 2>entered & entered=$!
        pando backup /read -- sh -c 'exec 7<file; sleep 1000 &' 2>read; wait $entered
        fails grep . copied entered; grep 'still reads' read; fails grep pando-backup /proc/mounts"#,
    );
}

#[test]
fn a_backup_has_one_path_and_the_rights_of_its_user() {
    run_script(
        r#"start_cluster; start_mount a; mkdir a/d; echo own >a/d/own; echo secret >a/d/secret
        chown 1234 a/d a/d/own; chmod 600 a/d/own a/d/secret
        [ "$(pando backup ./d/../d/ -- pwd)" = "$(pando backup /d -- pwd)" ]
        [ "$(pando backup /d -- stat -c %i . own)" = "$(stat -c %i a/d a/d/own)" ]
        [ "$(pando backup /d -- sh -c 'ls ..; cmp ../config.json $PANDO_BACKUP_CONFIG' | xargs)" = "config.json d" ]
        [ "$(pando backup / -- find .. -xdev -name own)" = ../files/d/own ]
        [ "$(pando --uid 1234 backup /d -- cat own)" = own ]
        says 'Permission denied' pando --uid 1234 backup /d -- cat secret"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn sqlite_and_postgresql_under_load_recover_from_a_snapshot() {
    let script = include_str!("backup/sqlite_and_postgresql_under_load_recover_from_a_snapshot.sh");
    run_script(script);
}
