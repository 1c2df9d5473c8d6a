#!/bin/bash -e
# shellcheck source=/dev/null
. "$fixtures/jobs.sh"; mkdir src
job() { pando run "/ci/$1" --local --at src "${@:3}" -- bash -ec "$2"; }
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
pando workspace close src; wait_for pando fsck
