#!/bin/bash -e
start_cluster; make_base; export cluster; brief=(--best-effort --timeout 2 --max-outage 2)
pause_cluster; counted_job "${brief[@]}" --promote -- sh -ec '[ -z "$(ls -A)" ]; touch new; kill -CONT $cluster'
grep '"promotion_skipped":"the job has started without its base' message
pause_cluster; pando workspace open /ci/topic --at src "${brief[@]}"; kill -CONT "$cluster"
pando workspace exec src -- touch new; pando workspace close src --promote 2>message; grep 'nothing was promoted' message
fails pando stat /ci/topic
job "${brief[@]}" --promote -- sh -c 'touch new; kill -STOP $cluster; sleep 0.5' 2>message; kill -CONT "$cluster"
grep 'nothing was promoted.*has not answered' message
# A file that can no longer be fetched fails the job.
seq 100000 | pando put - /ci/base/unread
exits 125 job "${brief[@]}" -- sh -c 'kill -STOP $cluster; sleep 0.5; cat unread; true'; kill -CONT "$cluster"
[ "$(pando ls /ci/base | xargs)" = 'deep file unread' ]
