#!/bin/bash -e
root top; authority upper top; authority lower upper; authority cluster lower; authority next lower
pando secure init --dir own admin.own; cat own/admin.own.pem cluster.crt >own.pem
credential admin admin.a cluster; credential next-admin admin.b next cluster.crt
for above in top upper lower; do credential by-$above admin.c $above; cat cluster.crt >>by-$above.pem; done
for others in top.crt upper.crt 'top.crt upper.crt' 'lower.crt top.crt' 'lower.crt upper.crt top.crt'; do
  read -ra words <<<"$others"
  credential mon mon.1 cluster "${words[@]}" next.crt own/authority.crt; start_mon mon.pem
  wait_for admits admin; admits own
  # Without `top`, the file does not show that `next` is not above `upper`.
  [ "$others" = upper.crt ] || admits next-admin
  for above in top upper lower; do fails admits by-$above; done
  kill "$daemon"; wait "$daemon"
done
