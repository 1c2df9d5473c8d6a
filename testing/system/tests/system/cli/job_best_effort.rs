//! With `--best-effort`, a cache does not turn a build red (R178).

use crate::cli::local_jobs::run;

#[test]
fn r178_a_job_without_a_base_may_only_create_it() {
    run(include_str!("job_best_effort/r178_a_job_without_a_base_may_only_create_it.sh"));
}

#[test]
fn r178_a_result_that_cannot_be_stored_is_a_warning_but_a_mistake_is_not() {
    run(r#"start_cluster; make_base; pando quota set /ci/base --bytes 1M
        counted_job --best-effort --promote -- sh -c 'head -c 2M /dev/zero >large'; grep '"promotion_skipped":"[^"]*no room' message
        pando workspace open /ci/base --at src --best-effort; head -c 2M /dev/zero >src/large
        pando workspace close src --promote 2>message; grep 'nothing was promoted.*no room' message; [ -z "$(ls src)" ]
        wait_for has_no_clones; fails pando stat /ci/base/large
        pando workspace open /ci/base --at src --best-effort; exec 7>src/busy
        pando workspace close src --keep 1h 2>message; grep 'was not kept.*in use' message; exec 7>&-
        for flags in '-o sync' '--in /missing' '--uid 7 --promote' '--fallback /ci' '--credential missing.pem'; do
          fails job --best-effort $flags -- touch $here/ran; [ ! -e ran ]
        done"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r178_a_tree_that_began_without_the_cluster_is_never_promoted() {
    run(include_str!("job_best_effort/r178_a_tree_that_began_without_the_cluster_is_never_promoted.sh"));
}
