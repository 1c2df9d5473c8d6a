//! Mounts that meet the changes of other clients at a bad moment.

use crate::cli::mount_scripts::run_script;

/// `start_process DIR [OPTIONS]` mounts, and sets `$supervisor`, and `$process` to the one that serves.
const HELPERS: &str = r#"
start_process() { mkdir $1; pando mount -o "nospin,${2:-}" / $1 2>$1.log & supervisor=$!; wait_for mountpoint -q $1; process=$(pgrep -P $!); }
pause() { kill -STOP $1; wait_for is_paused $1; }
"#;

/// The reader's request waits for a lease. Its mount then gets the grant and the recall together, before it can answer.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn r111_an_open_file_ends_at_its_new_size_although_a_recall_meets_the_answer() {
    let script =
        include_str!("mount_races/r111_an_open_file_ends_at_its_new_size_although_a_recall_meets_the_answer.sh");
    run_script(&format!("{HELPERS}{script}"));
}

/// A process gets no CPU to take its answer with the old size, until another one waits in lseek(2).
#[test]
#[ignore = "slow: .ci/run runs it"]
fn r111_a_seek_finds_the_new_end_although_an_older_answer_meets_it() {
    let script = include_str!("mount_races/r111_a_seek_finds_the_new_end_although_an_older_answer_meets_it.sh");
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r110_all_mounts_show_one_content_after_a_writer_was_killed() {
    let script = r#"start_cluster; start_mount a; start_process b sync; pando setting set session_timeout_millis 5s
        head -c 1M /dev/zero >zeros; pando put zeros /file
        exec 7<>b/file; printf '\0' >&7; cmp a/file zeros; before=$(stat -c %z a/file)
        # The reader's mount cannot know whether a write has reached the objects, so it has to see a change.
        kill -9 $supervisor
        has_changed() { [ "$(stat -c %z a/file)" != "$before" ]; }
        wait_for has_changed; cmp a/file zeros"#;
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn r112_a_directory_that_another_mount_has_moved_can_be_renamed() {
    let script = include_str!("mount_races/r112_a_directory_that_another_mount_has_moved_can_be_renamed.sh");
    run_script(script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r112_a_rename_within_a_moved_directory_leaves_no_old_name() {
    let script = include_str!("mount_races/r112_a_rename_within_a_moved_directory_leaves_no_old_name.sh");
    run_script(script);
}

#[test]
fn r111_a_mount_needs_no_other_program_to_learn_of_a_truncation() {
    run_script(
        r#"start_cluster; start_mount b; mkdir a; PATH= $PANDO mount --background / a; touch b/log
        perl -e 'open A, ">>a/log"; open B, "+<b/log";
          sub append { flock A, 2; syswrite A, "x" x shift; my $at = sysseek A, 0, 1; flock A, 8; $at }
          for (1..5) { append 1000; flock B, 2; truncate B, 0; flock B, 8; append(10) == 10 or die }'"#,
    );
}
