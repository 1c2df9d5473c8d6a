//! The end of a job: its processes stop, and only a complete tree is promoted (R154).

use crate::cli::workspaces::run;

#[test]
fn r154_all_processes_end_with_their_job() {
    run(r#"start_cluster; make_base
        # One leaves the session, one the namespace, and one ignores SIGTERM while it changes the tree.
        cat >leave <<'END'
          setsid sleep 1001 & unshare --mount sleep 1002 &
          (trap '' TERM; while :; do echo more >>file; sleep 0.1003; done) &
END
        none_is_left() { fails pgrep -x 'sleep|sh'; }
        job -- sh $here/leave; none_is_left
        pando run /ci/base --at src -- sh -c '. $here/leave; touch $here/ready; wait' &
        wait_for test -e ready; kill -9 $!; wait_for none_is_left
        pando run /ci/base --at src -- unshare --mount sh -c 'sleep 1; touch $here/alone; exec sleep 1000' &
        wait_for test -e alone; kill -9 $!; wait_for none_is_left
        # The children of a shell that has become the command are not part of the job.
        bash -c '(sleep 1000 & echo $! >orphan; sleep 1) & sleep 1000 & echo $! >child; exec pando run /ci/base --at src -- sleep 2'
        for pid in $(cat orphan child); do fails is_gone $pid; done"#);
}

#[test]
fn r154_a_cancelled_or_detached_job_is_not_promoted() {
    run(r#"start_cluster; make_base
        start_job() {
          rm -f ready go
          env --default-signal pando run /ci/base --at src --promote -- sh -c 'trap "exit 0" HUP INT QUIT TERM; echo half >file
            touch $here/ready; until [ -e $here/go ]; do sleep 0.1; done' 2>message &
          wait_for test -e ready
        }
        for signal in HUP INT QUIT TERM; do start_job; kill -$signal $!; exits 125 wait $!; grep "SIG$signal has cancelled" message; done
        start_job; rmdir src; mkdir src; touch go; exits 125 wait $!; grep 'no longer at' message
        start_job; mv src moved; mkdir src; exits 125 wait $!; grep 'no longer at' message
        [ "$(pando cat /ci/base/file)" = base ]
        # No process goes on waiting for a cancelled command.
        wait_for has_no_clones; pando quota set /ci --snapshots 1; pando snapshot create /ci full || true
        pando run /ci/base --at src --promote -- true 2>message &
        wait_for grep 'the job waits' message; kill $!; wait_for grep 'was cancelled' message"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r154_a_promotion_waits_for_work_but_not_for_an_idle_server() {
    run(r#"start_cluster; make_base; pando clone /ci/base /ci/busy
        pando run /ci/busy --at src --promote -- sh -c 'while :; do echo more >>file; sleep 0.2; done &' 2>message &
        job --promote -- sh -c 'sleep 1000 & (for n in $(seq 10); do echo $n; sleep 0.2; done >file) &'
        pando cat /ci/base/file | diff - <(seq 10)
        exits 125 wait $!; grep 'still working: .*sh (' message; [ "$(pando cat /ci/busy/file)" = base ]"#);
}
