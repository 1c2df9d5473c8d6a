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
    run(r#". "$fixtures/../40230585/s3.sh"; gateway=127.0.0.1:$free_port
        env -u PANDO_CREDENTIAL pando s3 serve /buckets --keys keys --listen $gateway &
        wait_for s3 GET bucket
        { describe_bucket; s3 GET 'cache?lifecycle='; echo; } | diff - "$fixtures/s3.txt"
        id_of() { s3 GET "${1%/*}?prefix=${1#*/}&uploads=" | element UploadId; }
        s3 GET 'bucket/in-parts?partNumber=1' >first; s3 GET 'bucket/in-parts?partNumber=2' >last

        # The upload has the parts and the headers of the object `in-parts`.
        complete_upload bucket/unfinished $(id_of bucket/unfinished)
        headers_of() { describe_object bucket/$1 | cut -d' ' -f2- | grep -v ^last-modified; }
        headers_of in-parts >expected; headers_of unfinished | diff - expected

        # The missing part goes into its slot, so the shared file of the upload becomes the object.
        id=$(id_of cache/with-gap); head -c 5M /dev/urandom >middle
        shared=$(pando --json ls -l /buckets/cache/.pando-s3-1000/$id | jq 'select(.name == "data").ino')
        s3 PUT "cache/with-gap?partNumber=2&uploadId=$id" --upload-file middle; complete_upload cache/with-gap $id
        s3 GET cache/with-gap | cmp - <(cat first middle last)
        pando --json stat /buckets/cache/with-gap | jq -e ".ino == $shared and .uid == 1000 and .gid == 1001"

        complete_upload cache/resent $(id_of cache/resent); s3 GET cache/resent >resent
        cmp -n 5M resent first; tail -c +$((5 * 1024 * 1024 + 1)) resent >second
        grep -q '^second attempt, ' second; [ $(wc -c <second) = 1000 ]
        for bucket in bucket cache; do s3 GET "$bucket?uploads=" >uploads; fails grep '<Upload>' uploads; done
        s3 DELETE bucket/dir/large; says ENOENT pando stat /buckets/bucket/dir"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn jobs_see_the_bases_of_7d2f19a1_as_before_and_use_its_prefetch_files() {
    run(r#". "$fixtures/jobs.sh"; mkdir src
        job() { pando run /ci/$1 --local --at src "${@:3}" -- bash -ec "$2"; }
        for base in main branch; do
          job $base identify --json 2>summary | diff - "$fixtures/job-$base.txt"
          grep '^{' summary | jq -e '.fetches == 0 and .reused_bytes > 400000 and
            ([.entries, .fetched_bytes, .disk_cache_bytes, .stored_entries, .stored_bytes, .prefetch_file_bytes, .fuse_requests]
            | all(type == "number")) and .promoted == false and (.path | type == "string")'
        done
        pando --json clone --list /ci/branch | jq -e '.ends_ns > .created_ns'

        # The old links are still one file, also after a promotion, and the branch keeps its own.
        job main 'echo fourth >>lib/a; cmp lib/a moved/c; identify' --promote >left
        job main identify | diff - left; job main 'grep fourth lib/b'
        job branch identify | diff - "$fixtures/job-branch.txt"

        pando --json workspace open /ci/branch --at src >opened
        for status in "$(<opened)" "$(pando --json workspace ls | grep -F "$PWD/src")"; do
          jq -e '[.path, .state, .base, .promotes_to, .pid, .expires_ns | type] ==
            ["string", "string", "string", "string", "number", "number"]' <<<"$status"
        done
        pando workspace exec src -- bash -ec identify | diff - "$fixtures/job-branch.txt"
        pando workspace close src; wait_for pando fsck"#);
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
