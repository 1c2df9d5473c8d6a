//! The bases of branches give way when snapshots or a quota run short (R179).

use crate::cli::local_jobs::run;

const BRANCHES: &str = r#"start_cluster; make_base
    push() { pando run /ci --branch "$1" --fallback /ci/base --at src --promote "${@:2}" 2>message; }
    is_gone() { ! pando stat "/ci/$1" >/dev/null 2>&1; }"#;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r179_idle_branches_give_way_and_leave_snapshots_to_main() {
    run(&format!(
        "{BRANCHES}\n{}",
        include_str!("job_evictions/r179_idle_branches_give_way_and_leave_snapshots_to_main.sh")
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r179_branches_leave_a_quota_only_for_a_tree_that_then_fits() {
    run(&format!(
        r#"{BRANCHES}
        pando quota set /ci --bytes 20M
        # The clones of the first jobs still count when the last one stores its tree.
        for name in old new; do for _ in 1 2; do push $name -- sh -c 'head -c 6M /dev/urandom >large'; done; done
        has_counted() {{ pando du --fast /ci | grep -E '^ *12\.[0-9]+ MiB'; }}; wait_for has_counted
        fails job --promote -- truncate -s 40M huge; wait_for has_counted
        head -c 4M /dev/zero | pando put - /ci/other; fails job --promote -- truncate -s 19M large; pando rm /ci/other; wait_for has_counted
        job --promote -- truncate -s 10M fits 2>message; grep '/ci/old: this idle base' message
        is_gone old; pando stat /ci/new/large /ci/base/fits"#
    ));
}
