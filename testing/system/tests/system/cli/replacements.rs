//! Rollbacks and promotions lose no entry, and use up no snapshots (R152, R153).

use crate::cli::workspaces::run;

#[test]
fn r153_a_rollback_that_would_drop_or_take_an_entry_changes_nothing() {
    run(include_str!("replacements/r153_a_rollback_that_would_drop_or_take_an_entry_changes_nothing.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r152_a_base_keeps_few_snapshots_however_often_it_is_promoted() {
    run(r#"start_cluster --mds 2; make_base; head -c 2M /dev/urandom >large; pando put large /ci/base/deep/large
        pando quota set /ci --snapshots 100
        for n in $(seq 14); do job --promote -- sh -ec "mkdir -p objects/$((n % 3)); echo $n >objects/$((n % 3))/$n"; done
        job -- sh -ec 'cat objects/*/* | sort -n >$here/found; cmp deep/large $here/large'; seq 14 | diff - found
        has_few() { [ "$(pando --json quota ls | grep -o '"snapshots":[0-9]*' | cut -d: -f2)" -le 9 ]; }
        # The snapshots of the last promotions count for two minutes.
        fails has_few; (set +x; until has_few; do sleep 1; done); pando fsck"#);
}

#[test]
fn r170_a_rollback_and_a_clone_keep_hard_links_unless_told_to_split_them() {
    run(include_str!("replacements/r170_a_rollback_and_a_clone_keep_hard_links_unless_told_to_split_them.sh"));
}
