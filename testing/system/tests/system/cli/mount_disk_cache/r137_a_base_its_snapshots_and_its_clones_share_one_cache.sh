#!/bin/bash -e
start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
# The kernel of the writer has the pages already.
remount /; make_dataset m/d; (cd m/d; find . -type f | xargs md5sum) >sums
pando --json warm m/d | grep '"dropped_bytes":[0-9]'; wait_for only_hits /d
used() { du -sb disk | cut -f1; }; before=$(used)
pando snapshot create /d one; pando clone /d/.snapshots/one /clone; pando snapshot create /clone two
for tree in /d /d/.snapshots/one /clone /clone/.snapshots/two; do wait_for only_hits $tree; done
mkdir job; pando run /d --at job -o cache_dir=disk/cache -- md5sum --quiet -c "$PWD/sums"
[ "$(used)" -lt $((before + 20000)) ]
# Changes that keep the size and the time reach the base, and not its snapshot.
start_mount a; remount /d
for file in large medium flat/aaa; do
  cat m/$file >/dev/null; touch -r a/d/$file time; echo new | dd of=a/d/$file conv=notrunc; touch -r time a/d/$file
  pando cat /d/$file | cmp - m/$file
done
remount /d; before=$(used); wait_for only_hits /d/.snapshots/one; [ "$(used)" -lt $((before + 20000)) ]
chmod 600 a/d/medium; pando user add guest --path /d --root-squash --dir data/credentials
remount /d credential=data/credentials/guest.pem; says denied cat m/medium; cat m/flat/aab
[ "$(total disk_cache_hit)" = 0 ]; cat m/large >/dev/null; exec 7<m/large
pando user revoke guest; wait_for fails timeout -s KILL 3 dd if=/dev/fd/7 of=/dev/null bs=4K count=1 iflag=direct
