//! Mounts that lose changes while they run: after a pause, or with their session (R167).

use crate::cli::mount_hand_over::WITH_WORKERS;
use crate::cli::mount_scripts::run_script;

/// `start_job NAME` starts a session that runs each line of the FIFO `NAME`, and `in_job NAME COMMAND` sends one.
const WITH_JOBS: &str = include_str!("mount_losses/with_jobs.sh");

/// Checks the consequences of a loss that `cause` brings about while the mount is stopped.
fn check_loss(cause: &str) {
    let checks = r#"
        # The marker waits for the cluster at first, and must not be created after that wait.
        fails in_job writer 'touch a/out/DONE'; fails in_job writer 'touch a/DONE'; grep 'are lost.*result' a.log
        says 'output error' later 'sync a'; fails in_job writer 'sync a'
        for _ in 1 2; do
          in_job bystander 'echo after >a/out/other; sync a; ls a/out'; later 'touch a/out/later; sync a'
          says 'output error' cat a/out/result; says 'output error' mv a/out/result a/out/final
          fails in_job writer 'touch a/out/DONE'; in_job writer 'grep after a/out/other'
          update
        done
        [ "$(pando ls /out | xargs)" = 'later other result' ]"#;
    run_script(&format!("{WITH_WORKERS}{WITH_JOBS}wait_for lose_result {cause}{checks}\n{END}"));
}

const END: &str = r#"echo again >a/out/result; grep again a/out/result
    if [ -n "${accepts:-}" ]; then update --accept-loss; in_job writer 'touch a/out/DONE; sync a'; pando umount a
    else says 'has lost changes' pando umount a; fi"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r167_a_pause_that_loses_changes_stops_their_session_and_no_other() {
    check_loss("true");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r167_an_eviction_does_so_too_until_the_loss_is_accepted() {
    check_loss("evict; accepts=1");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r167_the_sync_of_a_script_fails_if_its_child_has_lost_changes_in_another_session() {
    let checks = r#"start_job script
        in_writer() { in_job script "setsid -w bash -c '$1'"; }
        wait_for lose_result evict; says 'output error' later 'sync a'; update
        in_job bystander 'sync a'; in_job script 'touch a/out/continues'
        fails in_job script 'sync a'; in_job script 'sync a'"#;
    run_script(&format!("{WITH_WORKERS}{WITH_JOBS}{checks}"));
}
