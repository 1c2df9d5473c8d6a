//! Mounts whose process is updated or killed under running programs (R140, R141).
//!
//! `PANDO_HAND_OVERS` sets the rounds of the three tests that repeat this.

use crate::cli::mount_datasets::HELPERS;
use crate::cli::mount_scripts::run_script;

/// `crash` kills the worker of `a`, and waits for the next one. `repeat COMMAND` runs a command until `finish`.
pub const WITH_WORKERS: &str = include_str!("mount_hand_over/with_workers.sh");

fn run(script: &str) {
    run_script(&format!("{HELPERS}{WITH_WORKERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r140_busy_programs_go_on_through_updates() {
    run(include_str!("mount_hand_over/r140_busy_programs_go_on_through_updates.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r141_readers_see_no_crash() {
    run(r#"has_resend || exit 0
        start_cluster; start_mount b; make_dataset b/d; (cd b/d; find . -type f | xargs md5sum) >sums; mkdir b/seen
        pando snapshot create /d one; pando clone /d/.snapshots/one /clone; start_mount a cache_dir=cache
        for tree in d d/.snapshots/one clone; do repeat "(cd a/$tree; md5sum --quiet -c $PWD/sums)"; done
        repeat 'dd if=a/d/large bs=1M iflag=direct status=none | cmp - b/d/large; [ $(ls a/d/flat | wc -l) = 700 ]'
        repeat 'n=$RANDOM; echo $n >b/seen/f; [ $(<a/seen/f) = $n ]; sleep 0.1'
        # Ten deaths in 5 s would end the mount.
        for _ in $rounds; do sleep 0.6; await_rounds; crash; done
        await_rounds; finish; pando umount a"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r141_a_writer_that_succeeds_has_lost_nothing() {
    run(include_str!("mount_hand_over/r141_a_writer_that_succeeds_has_lost_nothing.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r141_a_loss_reaches_earlier_programs_its_files_the_log_and_the_unmount() {
    run(include_str!("mount_hand_over/r141_a_loss_reaches_earlier_programs_its_files_the_log_and_the_unmount.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r141_no_script_succeeds_on_lost_files() {
    run(r#"start_cluster; start_mount a; mkdir a/out; touch a/out/{one,two,three}.o a/other
        # timeout(1) gives its child a process group of its own.
        wait_for lose 'for name in one two three; do timeout 9 sh -c "echo code >a/out/$name.o"; done'
        for _ in 1 2; do says 'output error' timeout 9 touch a/DONE; says 'output error' later 'cat a/out/one.o'; done
        later 'touch a/made; sleep 0.1; echo "a/made: a/out/one.o; cat a/out/one.o" >Makefile'; says 'output error' later make
        # The stopped script may clean up, and nothing else.
        rm a/out/one.o; says 'output error' rm a/other
        later 'echo new >a/out/two.o; grep new a/out/two.o; touch a/DONE'
        update; says 'output error' later 'cat a/out/three.o'
        later 'echo new >a/next; mv a/next a/out/three.o; grep new a/out/{two,three}.o'"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r140_the_next_process_knows_what_the_kernel_has() {
    run(include_str!("mount_hand_over/r140_the_next_process_knows_what_the_kernel_has.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r140_a_mounted_snapshot_goes_on_and_an_update_keeps_pages() {
    run(r#"start_cluster; start_mount a $metrics; make_dataset a/d; describe a/d >before; pando snapshot create /d one
        keeps_pages() { cat a/d/large a/d/large >/dev/null; update; cat a/d/large >/dev/null; [ "$(total read_bytes)" = 0 ]; }
        wait_for keeps_pages; pando umount a; wait_for fails worker
        start_mount a subdir=d/.snapshots/one; find a >/dev/null; exec 7<a/large
        update; head -c 1M <&7 >content; crash; cat <&7 >>content
        pando cat /d/large | cmp - content; describe a | diff before -"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r140_a_refused_update_leaves_the_mount_as_it_is() {
    run(include_str!("mount_hand_over/r140_a_refused_update_leaves_the_mount_as_it_is.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r141_a_failed_lookup_detaches_no_mount() {
    run(r#"start_cluster; start_mount a; mkdir -p a/project/scratch; mount -t tmpfs scratch a/project/scratch; sync a
        # After two faults, the requests under way fail also on a kernel that sends them again.
        update; stat a; pause_cluster; stat a/project 2>message &
        wait_for grep -Eq 'fuse|request_wait' /proc/$!/wchan; has_records() { grep -q crash-records /proc/$(worker)/maps; }
        for _ in 1 2; do old=$(worker); kill -USR1 $old; wait_for has_ended $old; wait_for has_records; done
        kill -CONT $cluster; wait $! || true; wait_for answers; grep a/project/scratch /proc/self/mountinfo
        # Only kernels before 6.9 detach the mounts, and they do so after this error.
        fails grep 'output error' message"#);
}

#[test]
fn a_supervisor_gets_the_exit_code_of_its_worker_although_sigchld_was_ignored() {
    run(r#"start_cluster; mkdir a; env --ignore-signal=CHLD pando mount / a 2>a.log & wait_for mountpoint -q a
        ls a; kill $!; wait $!; fails grep 'died\|lost' a.log"#);
}
