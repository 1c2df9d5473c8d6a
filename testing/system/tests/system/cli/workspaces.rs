//! `pando run`, clones with an end, promotions and rollbacks (R128 to R133).

use crate::cli::mount_scripts::run_script;

/// `job` runs a program in a copy of `/ci/base`, at `src`. `exits CODE COMMAND` expects an exit code.
const HELPERS: &str = r#"
make_base() { mkdir -p src tree/deep/er; echo base >tree/file; seq 20 | split -l 1 - tree/deep/er/; pando mkdir /ci; pando put -rp tree /ci/base; }
job() { pando run /ci/base --at src "$@"; }
exits() { local code=0; "${@:2}" || code=$?; [ $code = "$1" ]; }
has_no_clones() { [ -z "$(pando --json clone --list)" ]; }
is_gone() { [[ ! -e /proc/$1 || $(ps -o state= -p "$1") = Z ]]; }
# Distributions let everybody open this device. The copy exists only in the namespace of the script.
admit_users() { cp "$PANDO" pando; mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse; }
here=$PWD; export here
"#;

pub fn run(script: &str) {
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
fn r128_a_job_has_its_own_tree_and_the_ending_of_its_program() {
    run(include_str!("workspaces/r128_a_job_has_its_own_tree_and_the_ending_of_its_program.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r128_the_tree_of_a_killed_job_can_stay_and_its_clone_ends() {
    run(r#"start_cluster --mds 2; make_base
        job -- true; pando snapshot index /ci/base @1; pando trash on /ci
        start_job() { rm -f pid; pando run /ci/base --at src "$@" -- sh -c 'echo x >deep/new; echo $$ >$here/pid; exec sleep 1000' 2>message & wait_for test -s pid; }
        start_job --keep-on-failure 1s; kill -9 $!; wait_for is_gone "$(cat pid)"; wait_for grep 'stays at' message; wait_for has_no_clones
        # The trash has what the job has stored, and not all of the base.
        pando trash ls /ci >trashed; grep base.run- trashed; [ "$(pando --json fsck | tail -1 | grep -o '"in_trash":[0-9]*' | cut -d: -f2)" -lt 20 ]
        # The program never goes on without its mount.
        mkdir /run/tmp; TMPDIR=/run/tmp start_job; kill -9 "$(pgrep -P $! -f 'pando run')"; exits 125 wait $!
        grep 'mount has exited' message; rmdir /run/tmp"#);
}

#[test]
fn r128_a_clone_is_listed_and_kept_for_its_time() {
    run(include_str!("workspaces/r128_a_clone_is_listed_and_kept_for_its_time.sh"));
}

#[test]
fn r130_the_tree_of_a_job_becomes_the_base_unless_that_has_changed() {
    run(include_str!("workspaces/r130_the_tree_of_a_job_becomes_the_base_unless_that_has_changed.sh"));
}

#[test]
fn r130_a_rollback_keeps_the_settings_and_the_state_from_before() {
    run(include_str!("workspaces/r130_a_rollback_keeps_the_settings_and_the_state_from_before.sh"));
}

#[test]
fn r132_a_program_in_a_replaced_directory_gets_an_error_instead_of_a_loss() {
    run(r#"start_cluster --mds 2; make_base; pando mount --background /ci/base src; pando snapshot create /ci/base v1
        pando subtree split /ci/base/deep/er || true
        for dir in deep deep/er; do (cd src/$dir; n=0; while mkdir d$((++n)); do echo $dir/d$n >>$here/made; done) & writers+=($!); done
        wait_for grep deep/d9 made; wait_for grep deep/er/d9 made
        kept=$(pando --json snapshot rollback /ci/base v1 | grep -o 'before-rollback-[0-9]*'); wait "${writers[@]}"
        (cd src/.snapshots/$kept; xargs ls -d <$here/made >/dev/null); diff -r src tree"#);
}

#[test]
fn r133_the_quota_of_a_base_counts_what_was_promoted() {
    run(r#"start_cluster; make_base; pando quota set /ci/base --bytes 1M
        exits 125 job --promote -- sh -c 'head -c 2M /dev/zero >large' 2>message
        grep 'quota of /ci/base has no room' message; grep 'stays at' message
        job --promote -- sh -c 'rm -r file deep/er; head -c 700000 /dev/zero >deep/large'
        is_counted() { pando --json quota ls | grep 700000; }; wait_for is_counted
        head -c 700000 /dev/zero >large; says 'no room' pando put large /ci/base/second"#);
}

#[test]
fn r128_the_job_of_a_named_user_leaves_no_clone() {
    run(r#"start_cluster; make_base; pando chmod 777 /ci; pando snapshot create /ci/base v1
        exits 1 pando --uid 7 --gid 7 run /ci/base/.snapshots/v1 --at src --keep-on-failure 1s -- sh -c 'mkdir new; touch new/file; false' 2>message
        grep 'stays at' message; wait_for has_no_clones"#);
}

#[test]
fn r128_a_removal_below_a_quota_does_not_search_the_owner_of_each_file() {
    run(r#"start_cluster --mds 1; make_base; pando quota set /ci --bytes 1G; pando clone /ci/base /ci/try
        pando mount --background /ci/try src; seq 500 | split -l 1 - src/deep/er/new; pando umount src
        pando clone --keep 1s /ci/try; wait_for has_no_clones
        [ "$(pando --json cache mds.0 | grep -o '"inodes":{[^}]*' | grep -o '"misses":[0-9]*' | cut -d: -f2)" -lt 250 ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r128_a_user_with_a_credential_runs_a_job_in_a_user_namespace() {
    run(include_str!("workspaces/r128_a_user_with_a_credential_runs_a_job_in_a_user_namespace.sh"));
}

#[test]
fn a_job_does_not_start_without_its_tree() {
    run(include_str!("workspaces/a_job_does_not_start_without_its_tree.sh"));
}

#[test]
fn a_job_stops_and_goes_on_with_its_terminal() {
    run(r#"start_cluster; make_base
        cat >session <<'END'
          set -m
          pando run /ci/base --at src -- sh -c 'kill -TSTP $$; cat file'; echo "stopped $?"; fg
          pando run /ci/base --at src -- sh -c 'kill -TSTP 0; cat file'; echo "stopped $?"; fg
END
        script -qec 'bash session' shown </dev/null
        [ "$(grep -c '^stopped 148' shown) $(grep -c '^base' shown)" = '2 2' ]"#);
}

#[test]
fn a_clone_of_a_job_is_no_more_visible_than_its_source() {
    run(r#"start_cluster; make_base; pando mkdir /open; pando chmod 700 /ci/base; pando snapshot create /ci/base v1
        is_hidden() {
          exits 1 pando run "$@" --at src --keep-on-failure 1h -- false 2>message; local kept=$(grep -o '/[^ ]*run-[0-9]*' message)
          pando cat $kept/er/aa; says denied pando --uid 7 --gid 7 cat $kept/er/aa
        }
        is_hidden /ci/base/.snapshots/v1/deep; is_hidden /ci/base/deep --in /open; is_hidden /ci/base/deep
        pando ln -s /ci/base/deep /open/link; is_hidden /open/link"#);
}

#[test]
fn the_snapshots_of_jobs_and_of_users_do_not_block_each_other() {
    run(r#"start_cluster; make_base
        for name in run-3 run-4; do pando snapshot create /ci/base $name; done; job -- true
        for name in before-rollback-6 before-rollback-7; do pando snapshot create /ci/base $name; done
        pando snapshot rollback /ci/base run-3; says 'snapshots' pando rm -r /ci/base; pando cat /ci/base/file
        pando clone /ci/base /ci/other; pando run /ci/other --at src -- true
        pando snapshot lock /ci/other; says 'snapshots' pando rm -r /ci/other; pando cat /ci/other/file
        pando snapshot unlock /ci/other; pando rm -r /ci/other; fails pando stat /ci/other"#);
}
