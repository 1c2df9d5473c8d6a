#!/bin/bash -e
start_cluster --mds 2; pando balancer manual
pando mkdir -p /teams/{a,b,c,d,e,f/deep,g}; pando ln -s /teams/f /link
pando subtree split /teams; pando subtree move / 0; pando subtree move /teams 1
pando quota set /teams/a --bytes 1G; pando quota set /teams/b --bytes 1G
pando trash on /teams/c; pando du --track /teams/d; pando snapshot create /teams/e s
pando quota set /teams/a/../../link/deep --files 1.5k | grep '^/teams/f/deep .* 1500 '
echo '{"format": 1, "directories": [{"path": "/teams/g/new", "max_files": 7}]}' | pando config import -
[ "$(pando --json quota ls | wc -l)" = 4 ]
for change in "quota set --bytes 1G" "trash on" "du --track" "subtree split" "snapshot create" "user add ann --path"; do
  read -ra words <<<"$change"
  says '(EROFS)' pando "${words[@]}" /teams/e/.snapshots/s
done
