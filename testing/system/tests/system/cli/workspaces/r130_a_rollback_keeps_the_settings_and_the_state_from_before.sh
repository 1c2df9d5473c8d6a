#!/bin/bash -e
start_cluster --mds 2; make_base; pando mount --background /ci/base src; touch -d 2001-02-03 src
pando snapshot create /ci/base v1; pando trash on /ci/base; pando snapshot schedule /ci/base --every 1d --keep 7d
rm src/deep/er/aa; echo changed >src/file; echo new >src/new; exec 7<src/file
says 'has no snapshot' pando snapshot rollback /ci/base v2; says 'only the owner' pando --uid 7 snapshot rollback /ci/base v1
pando quota set /ci/base/deep --files 100; says 'deep would lose its settings' pando snapshot rollback /ci/base v1
pando quota rm /ci/base/deep
kept=$(pando --json snapshot rollback /ci/base/.snapshots/v1 | grep -o 'before-rollback-[0-9]*')
diff -r src tree; [ "$(date -r src +%F) $(cat <&7)" = '2001-02-03 changed' ]; exec 7<&-
[ "$(cat "src/.snapshots/$kept/new")" = new ]; pando snapshot ls /ci/base | grep every
is_trashed() { pando trash ls /ci/base | grep replaced-; }; wait_for is_trashed
pando snapshot rollback /ci/base "$kept"; [ "$(cat src/file src/new | xargs)" = 'changed new' ]; pando fsck
pando clone /ci/base/.snapshots/v1 /ci/try; echo more | pando put - /ci/try/more; [ "$(pando diff /ci/try)" = '+ more' ]
says 'name of a snapshot' pando diff /ci
