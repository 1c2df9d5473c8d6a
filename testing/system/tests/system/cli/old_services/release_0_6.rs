//! The expiry rules, uploads, bases of local jobs and shared pages that commit 7d2f19a1 has left.

#[track_caller]
fn run(script: &str) {
    super::run_with_secured_cluster("7d2f19a1", include_bytes!("../../../data/7d2f19a1/data.tar.zst"), script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn expiry_rules_of_7d2f19a1_keep_their_limits_and_their_user() {
    run(
        r#"pando --json expiry ls | jq -es --slurpfile old "$fixtures/expiry.txt" 'length == ($old | length) and contains($old)'
        # One file too many. The oldest is not the user's to delete, so it does not count. The next is as old as the rename of its directory.
        for name in new newer; do head -c 3000 /dev/zero | pando put - /cache/$name; done
        wait_for fails pando stat /cache/old
        for name in private/oldest renamed/file new newer; do pando stat /cache/$name; done
        pando user revoke ci
        has_stopped() { pando --json status | jq -e '.expiry_rules | length == 2 and all(.obstacle)'; }
        wait_for has_stopped"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn uploads_in_slots_of_7d2f19a1_continue_and_lifecycle_rules_stay() {
    if !cfg!(feature = "s3") {
        return;
    }
    run(include_str!("uploads_in_slots_of_7d2f19a1_continue_and_lifecycle_rules_stay.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn jobs_see_the_bases_of_7d2f19a1_as_before_and_use_its_prefetch_files() {
    run(include_str!("jobs_see_the_bases_of_7d2f19a1_as_before_and_use_its_prefetch_files.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn files_in_shared_pages_of_7d2f19a1_outlast_the_deletion_of_neighbours() {
    run(r#"pando get -r /tree/pages expected
        for name in 1{1,4,7} 2{3,6,9} 32; do pando rm /tree/pages/$name; rm expected/$name; done
        echo changed | tee expected/12 | pando put - /tree/pages/12
        kill $cluster; wait $cluster; start_old_cluster $up_flags
        pando get -r /tree/pages found; diff -r expected found; pando fsck"#);
}

/// An OSD that never returns keeps the cluster at the feature level of 0.6.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn r155_copies_get_their_attributes_at_the_feature_level_of_0_6() {
    let start = r"rm -r data/osd.2; start_old_cluster --secure --osds 3 --replicas 2 --mds 2
        export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; pando setting set down_out_millis 1000";
    let end = "pando --json status | jq -e '.feature_level == 4'";
    let script = format!("{start}\n{}\n{end}", crate::cli::whole_copies::FOUR_WAYS);
    super::run_with_archive("7d2f19a1", include_bytes!("../../../data/7d2f19a1/data.tar.zst"), &script);
}
