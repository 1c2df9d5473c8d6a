//! `pando run`: the file system of one job, its prefetch file, and its promotions (R157 to R161).

/// `job` passes `--local`, which changes nothing. `count KEY` prints a number from the summary in the file `message`. `identify`
/// prints all that a tool can learn about the working directory.
const HELPERS: &str = r#"
job() { pando run /ci/base --local --at src "$@"; }
counted_job() { job --json "$@" 2>message; }
count() { grep -o "\"$1\":[0-9]*" message | cut -d: -f2; }
identify() { describe .; find . -printf '%p %i %C@ %n\n' | sort; }
give_to_user() { pando find /ci | xargs pando chown 1234:1234; }
export -f describe identify
# promotes SCRIPT changes the base, and checks that the next job sees what this one has seen last.
promotes() { job --promote -- bash -ec "$1; identify >$here/left"; job -- bash -ec identify >found; diff left found; }
"#;

pub fn run(script: &str) {
    crate::cli::workspaces::run(&format!("{HELPERS}{script}"));
}

#[test]
fn r160_a_local_job_has_its_own_tree_and_stores_nothing() {
    run(include_str!("local_jobs/r160_a_local_job_has_its_own_tree_and_stores_nothing.sh"));
}

#[test]
fn r160_a_time_outlasts_the_earlier_writes_of_a_mapping_and_no_later_one() {
    run(include_str!("local_jobs/r160_a_time_outlasts_the_earlier_writes_of_a_mapping_and_no_later_one.sh"));
}

#[test]
fn r160_overlapping_listings_show_no_file_that_was_removed_before_them() {
    run(r#"start_cluster; make_base
        job --promote -- bash -c 'for n in 500 510 520 530 540; do mkdir $n; (cd $n; touch $(seq -f test_%04g.py $n)); done'
        job -- python3 -c 'import os
for dir in map(str, range(500, 550, 10)):
    os.remove(f"{dir}/test_0490.py"); slow = os.scandir(dir); next(slow); os.listdir(dir)
    assert "test_0490.py" not in [entry.name for entry in slow]'"#);
}

#[test]
fn r158_numbers_ctimes_and_links_last_through_promotions() {
    run(include_str!("local_jobs/r158_numbers_ctimes_and_links_last_through_promotions.sh"));
}

#[test]
fn r161_the_next_job_prefetches_and_a_wrong_file_gives_no_wrong_byte() {
    run(include_str!("local_jobs/r161_the_next_job_prefetches_and_a_wrong_file_gives_no_wrong_byte.sh"));
}

#[test]
fn r161_a_discarded_workspace_replaces_only_an_outdated_prefetch_file() {
    run(r#"start_cluster; make_base
        rebuild() { job --promote -- sh -c 'for n in $(seq 20); do head -c 100000 /dev/urandom >$n; done'; }
        reads() { pando workspace open /ci/base --at src; (cd src; cat "$@" >/dev/null); pando --json workspace close --force src 2>message; }
        for _ in 1 2; do rebuild; reads {1..20}; reads {1..20}; [ "$(count fetches)" = 0 ]; done
        reads file; reads {1..20}; [ "$(count fetches)" = 0 ]"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r161_prefetch_files_give_way_to_a_promotion() {
    run(r#"start_cluster; make_base; pando quota set /ci --bytes 16M
        for commit in 1 2 3; do
          head -c 3500K /dev/urandom | pando put - /ci/base/large; job -- sh -c ": $commit; cat large >/dev/null"
        done
        is_counted() { [ "$(pando --json quota ls | jq .bytes)" -gt 14000000 ]; }; wait_for is_counted
        job --promote -- sh -c 'head -c 8M /dev/urandom >library' 2>message; grep 'prefetch files were deleted' message
        pando stat /ci/base/library"#);
}

#[test]
fn r176_no_base_contains_another_one() {
    run(include_str!("local_jobs/r176_no_base_contains_another_one.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_a_branch_starts_from_its_fallback_and_its_base_expires() {
    run(include_str!("local_jobs/r159_a_branch_starts_from_its_fallback_and_its_base_expires.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_a_job_keeps_its_base_through_later_ones_and_fails_clearly_without_it() {
    run(include_str!("local_jobs/r159_a_job_keeps_its_base_through_later_ones_and_fails_clearly_without_it.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r160_a_full_local_disk_gives_enospc_and_harms_no_file() {
    run(
        r#"start_cluster; make_base; mkdir small; mount -t tmpfs -o size=8M tmpfs small; head -c 6M /dev/urandom >noise
        TMPDIR=$here/small job -o cache_bytes=16M --promote -- sh -ec 'cp $here/noise first
          if head -c 20M /dev/zero 2>$here/message >second; then exit 1; fi; rm second
          until head -c 2M $here/noise >third; do sleep 0.1; done' 2>hint
        grep 'ENOSPC on the local disk' hint; grep 'No space left' message; pando cat /ci/base/first | cmp - noise; pando cat /ci/base/third | cmp -n 2M - noise
        mapped='import mmap; f = open("m", "w+b"); f.truncate(20 << 20); mmap.mmap(f.fileno(), 0)[:] = b"x" * (20 << 20)'
        says 'lost a write' env TMPDIR=$here/small pando run /ci/base --at src -o cache_bytes=16M --promote -- python3 -c "$mapped"
        fails pando stat /ci/base/m
        says 'limit for new files' job -o cache_bytes=16M -- sh -c 'seq 17000 | xargs touch 2>/dev/null'
        job --promote -- sh -c 'seq 40000 | xargs touch'; says 'raise it with -o' job -o cache_bytes=16M -- true"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r159_users_promote_their_own_base_and_a_reader_gets_the_newest_one() {
    run(include_str!("local_jobs/r159_users_promote_their_own_base_and_a_reader_gets_the_newest_one.sh"));
}
