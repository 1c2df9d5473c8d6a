//! Real tools in the jobs of `pando run`.

use crate::cli::workspaces::run;

/// `breaks_alone BUILD BREAK` runs a second job with a broken test beside a first one whose server lives.
const TWO_JOBS: &str = r#"
start_cluster; make_base; mkdir first
breaks_alone() {
  rm -f built broken
  pando run /ci/base --at first -- sh -ec "$1; touch $here/built; until [ -e $here/broken ]; do sleep 0.1; done; $1" &
  until [ -e built ]; do kill -0 $!; sleep 0.1; done
  exits 3 job -- sh -ec "$2; $1 || exit 3"; touch broken; wait $!
}
"#;

/// Runs a script that needs a program of `.ci/lib/servers`.
fn run_with(program: &str, script: &str) {
    if pando_test_support::has_program(program) {
        run(&format!("{TWO_JOBS}{script}"));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn sccache_compiles_in_the_tree_of_its_own_job() {
    run_with(
        "sccache",
        r#"export SCCACHE_DIR=$here/sccache SCCACHE_CONF=$here/none SCCACHE_SERVER_PORT=$port
        job --promote -- sh -ec 'echo "int main() { return 0; }" >test.c; cc -c test.c'
        for socket in '' $here/socket; do
          [ -z "$socket" ] || export SCCACHE_SERVER_UDS=$socket
          breaks_alone 'sccache cc -c test.c -o test.o; cc test.o -o test; ./test' 'sed -i s/0/1/ test.c'; fails pgrep sccache
        done"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn gradle_checks_the_tree_of_its_own_job() {
    run_with(
        "gradle",
        r#"export GRADLE_USER_HOME=$here/gradle
        echo 'tasks.register("verify") { def tested = file("file"); doLast { assert tested.text == "base\n" } }' |
          pando put - /ci/base/build.gradle
        breaks_alone 'gradle --offline --quiet verify' 'echo broken >file'; fails pgrep java"#,
    );
}

#[test]
fn r151_git_takes_the_files_of_a_job_as_unchanged_and_misses_no_change() {
    run(include_str!("job_tools/r151_git_takes_the_files_of_a_job_as_unchanged_and_misses_no_change.sh"));
}

#[test]
fn r170_a_job_and_its_promotion_keep_hard_links() {
    run(r#"start_cluster; make_base; pando ln /ci/base/file /ci/base/link
        job --promote -- sh -ec 'echo new >link; grep new file; ln deep/er/aa more'
        job -- sh -ec '[ file -ef link ]; echo again >more; grep again deep/er/aa'
        wait_for has_no_clones; wait_for pando fsck"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn ssh_and_rsync_work_in_the_job_of_a_user() {
    run(r#"start_cluster; make_base; admit_users; pando chmod 777 /ci; pando --uid 1234 --gid 1234 mkdir /ci/own
        mkdir -m 755 conf /run/src; echo 'ServerAliveInterval 31' >conf/site.conf; echo "ci:x:1234:1234::$here:/bin/sh" >passwd
        chmod 644 conf/* passwd; mount --bind conf /etc/ssh/ssh_config.d; mount --bind passwd /etc/passwd
        user_job() { setpriv --reuid 1234 --regid 1234 --groups 4 env HOME=$here ./pando run /ci/own --at /run/src -- "$@"; }
        user_job ssh -G host.invalid | grep 'serveraliveinterval 31'
        chmod 666 conf/site.conf; says 'Bad owner' user_job ssh -G host.invalid
        user_job rsync -a --no-g $here/tree ."#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_linker_maps_more_than_thirty_thousand_files() {
    run(
        r#"start_cluster; make_base; mkdir objects; seq 1000 | split -l 1 -a 3 - objects/; pando put -r objects /objects
        pando snapshot create /objects v1; seq 40 | xargs -P 8 -I{} pando clone /objects/.snapshots/v1 /ci/base/{}
        job -- sh -ec 'printf "%s\n" [0-9]*/* | $here/syscalls map_all' | grep -x 40000"#,
    );
}
