//! `pando workspace`: a local job that spans several processes.

use crate::cli::local_jobs::run;

#[test]
fn r160_a_workspace_lasts_from_open_to_close() {
    run(r#"start_cluster; make_base; mkdir second
        # A runner waits for the end of a step's output.
        pando workspace open /ci/base --at src 2>&1 3>&1 | cat; pando workspace open /ci/topic --fallback /ci/base --at second
        echo step >>src/file; [ "$(pando workspace exec src -- sh -c 'cat file; echo $PANDO_BASE' | xargs)" = 'base step /ci/base' ]
        exits 4 pando workspace exec src -- sh -c 'exit 4'; exits 127 pando workspace exec src -- ./missing
        fails as_user cat src/file; [ "$(pando cat /ci/base/file)" = base ]; grep base second/file
        pando workspace ls | grep "$here/second *open */ci/base */ci/topic"; [ "$(pando --json workspace ls | wc -l)" = 2 ]
        says 'open here already' pando workspace open /ci/base --at src

        (cd src; exec sleep 1000) & wait_for grep sleep /proc/$!/comm
        says 'in use by .*sleep' pando workspace close src --keep 1h; kill $!; wait $! || true
        # A container has the tree in a namespace of its own, which keeps no unmount from succeeding.
        unshare --mount sh -c 'exec 3>>src/file; touch inside; exec sleep 1000' & wait_for test -e inside
        says 'in use by' pando workspace close src; kill $!; wait $! || true
        # The shell of the step may stay, but not with an open file, and does not get the bare directory.
        (cd src; exec 3<file; fails pando workspace close . 3<&-; true)
        (cd src; pando workspace close . --promote; fails touch late) 2>message; grep 'stored 5 B in 1 entries, promoted to /ci/base' message
        [ "$(pando cat /ci/base/file | xargs)" = 'base step' ]; [ -z "$(ls src)" ]
        says 'no workspace is open' pando workspace close src; pando workspace close --force src
        exits 125 pando workspace exec src -- touch ran; [ -z "$(ls src)" ]

        touch second/kept; pando workspace close second --keep 1h 2>message; pando stat "$(grep -o '/ci/topic.run-[0-9]*' message)/kept"
        mkdir -p old/src; pando workspace open /ci/base --at old/src; mv old new; pando workspace close new/src; rmdir new/src
        says 'pando mkdir -p' pando workspace open /ci/missing --at src; [ -z "$(pando --json workspace ls)" ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_a_killed_or_forgotten_workspace_never_shows_the_bare_directory() {
    run(r#"start_cluster; make_base
        open() { pid=$(pando --json workspace open /ci/base --at src "$@" | grep -o '"pid":[0-9]*' | cut -d: -f2); }
        kill_mount() { kill -9 $pid; wait_for is_gone $pid; }
        open; touch src/new; kill_mount; fails touch src/other; pando workspace ls | grep dead
        says 'was killed' pando workspace exec src -- touch $here/ran; says 'was killed' pando workspace close src --promote
        fails pando stat /ci/base/new; [ -z "$(ls src)" ]; [ ! -e ran ]
        open; kill_mount; open; grep base src/file
        exec 7>src/busy; pando workspace close --force src; fails echo more >&7; exec 7>&-

        # The workspace stays open after a refusal that the user can repair.
        open --in /ci/base/deep; says 'outside of the base' pando workspace close src --promote; pando workspace close src
        open; seq 1000 | (cd src; xargs touch); pando quota set /ci --files 100
        says quota pando workspace close src --promote; grep 'stays open' message; wait_for has_no_clones
        rm src/1000; pando quota rm /ci; wait_for pando workspace close src --promote; pando stat /ci/base/999; fails pando stat /ci/base/1000
        # A program that comes during the close neither fails nor is promoted by halves.
        open; touch src/early; pause_cluster; pando workspace close src --promote 2>message &
        wait_for test /proc/$pid/fd/2 -ef message; touch src/late; kill -CONT $cluster; exits 125 wait $!
        grep 'during the close' message; fails pando stat /ci/base/early; pando workspace close src
        open; job_at_other() { mkdir -p other; pando run /ci/base --at other --promote -- touch won; }; job_at_other
        pando workspace close src --promote --skip-if-changed 2>message; grep 'nothing was promoted' message; wait_for has_no_clones

        open --expire 1s; pando workspace exec src -- sh -ec 'sleep 3; touch $here/src/late'
        wait_for is_gone $pid; fails touch src/later; says 'has expired' pando workspace close src; [ -z "$(ls src)" ]
        kept=$(pando clone --list | grep -o '^/ci/base.run-[0-9]*'); pando stat $kept/late; pando rm -r $kept
        open --expire 2s --in /ci/base/deep; touch src/unsaved
        stays_open() { pando workspace ls | grep 'stays open.*outside of the base'; }; wait_for stays_open; pando workspace close src
        seq 100000 | pando put - /ci/base/unread; open --max-outage 2 --timeout 2
        pause_cluster; fails cat src/unread; kill -CONT $cluster
        says 'has not answered' pando workspace exec src -- true; says 'has not answered' pando workspace close src --promote"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_only_its_user_and_root_can_enter_the_workspace_of_a_user() {
    run(r#"start_cluster; make_base; admit_users; give_to_user; chown 1234 src
        echo "ci:x:1234:1234::$here:/bin/sh" >passwd; echo user_allow_other >fuse.conf; chmod 644 passwd fuse.conf
        mount --bind passwd /etc/passwd; mount --bind fuse.conf /etc/fuse.conf
        as_user ./pando workspace open /ci/base --at src 2>message; grep 'for full speed' message
        mkdir -m 700 deployed; chown 1234 deployed; as_user cp -a src/. deployed; [ "$(stat -c %a deployed)" = 755 ]
        as_user sh -c 'echo user >>src/file; chmod -R u+w src'
        # A container engine binds the directory as root.
        mkdir bound; unshare --mount sh -ec 'mount --bind src bound; echo root >bound/new; grep user bound/file'
        chmod 4755 tree/file; tar c tree | tar xC src; [ "$(stat -c '%u %a' src/tree/file)" = '0 4755' ]
        # The kernel has just cached what each of these calls needs.
        for call in 'cat src/file' 'ls src' 'stat src/file' 'env -C src true'; do
          as_user chmod 755 src; as_user $call; says denied setpriv --reuid 7 --regid 1234 --clear-groups $call
        done
        says 'another user' setpriv --reuid 7 --regid 7 --clear-groups ./pando workspace close --force src
        as_user ./pando workspace close src --promote
        [ "$(pando cat /ci/base/new)" = root ]; pando --json stat /ci/base/new | grep '"uid":1234'; pando stat /ci/base | grep 755
        pando --json stat /ci/base/tree/file | grep '"uid":1234' | grep "\"mode\":$((8#755))"
        mkdir -p home/{src,copy}; chown -R 1234 home; chmod 700 home; as_user ./pando workspace open /ci/base --at home/src 2>message
        fails grep speed message; as_user cp -a home/src/. home/copy; [ "$(stat -c %a home/copy)" = 755 ]; cat home/src/file
        fails setpriv --reuid 7 --regid 1234 --clear-groups cat home/src/file; as_user ./pando workspace close home/src
        : >fuse.conf; as_user ./pando workspace open /ci/base --at src 2>message; grep user_allow_other message
        # fusermount3 needs the name of its user.
        : >passwd; says 'cannot be unmounted.*username' as_user ./pando workspace close --force src; findmnt src
        pando workspace close --force src; fails findmnt src"#);
}

#[test]
fn r160_no_process_of_a_step_outlives_its_workspace_or_is_overlooked_by_a_promotion() {
    run(r#"start_cluster; make_base
        linger() {
          pid=$(pando --json workspace open /ci/base --at src | jq .pid)
          left=$(pando workspace exec src -- sh -c 'cd /; setsid sleep 600 >/dev/null 2>&1 & echo $!')
        }
        for flags in '' --force '--promote --stop-leftovers'; do linger; pando workspace close src $flags; is_gone $left; done
        linger; kill -9 $pid; wait_for is_gone $pid; pando workspace open /ci/base --at src; is_gone $left; pando workspace close src

        pando workspace open /ci/base --at src
        pando workspace exec src -- sh -c 'cd /; (echo half >$0; sleep 3; echo whole >$0) >/dev/null 2>&1 &' $here/src/file
        pando workspace close src --promote; [ "$(pando cat /ci/base/file)" = whole ]

        mkdir -p second; for dir in src second; do pando workspace open /ci/base --at $dir; done
        left=$(pando workspace exec src -- "$PANDO" workspace exec $here/second -- sh -c 'cd /; sleep 600 >/dev/null 2>&1 & echo $!')
        pando workspace close second; fails is_gone $left; pando workspace close src; is_gone $left"#);
}

#[test]
fn r160_a_job_closes_no_workspace_that_has_replaced_its_own() {
    run(r#"start_cluster; make_base
        pando workspace open /ci/base --at src --job 1; pando workspace close --force src
        pando workspace open /ci/base --at src --job 2; echo half >src/file
        for flag in --promote --force; do says 'another job has replaced' pando workspace close src --job 1 $flag; done
        [ "$(pando cat /ci/base/file)" = base ]; echo whole >src/file
        pando workspace close src --job 2 --promote; [ "$(pando cat /ci/base/file)" = whole ]
        pid=$(pando --json workspace open /ci/base --at src --job 3 | jq .pid)
        for signal in STOP KILL; do
          kill -$signal $pid; says 'another job has replaced' pando workspace close src --job 2 --force; findmnt $here/src
        done
        pando workspace close src --job 3 --force; fails findmnt $here/src"#);
}
