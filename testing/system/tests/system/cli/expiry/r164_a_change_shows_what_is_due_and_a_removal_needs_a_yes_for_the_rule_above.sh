#!/bin/bash -e
pando mkdir -p /cache/keep; put 3000 /cache/keep/old; put 3000 /cache/keep/new
for answer in n ''; do fails script -qec "$PANDO expiry set /cache/keep --size 4K" shown <<<"$answer"; grep 'Delete 1 files' shown; done
fails pando expiry ls /cache/keep
pando expiry set /cache/keep --age 9d; pando expiry set /cache --size 4K | fails grep Due
for change in 'rm /cache/keep' 'set /cache/keep --age none'; do
  read -ra words <<<"$change"
  pando expiry "${words[@]}" -n >plan; grep /cache/keep/old plan; grep 'by the rule of /cache: files 1' plan
  says 'the rule of /cache would delete' pando expiry "${words[@]}"
done
pando stat /cache/keep/old; pando --json expiry rm /cache/keep --yes | grep '"due_files":1'
wait_for fails pando stat /cache/keep/old; pando stat /cache/keep/new
script -qec "$PANDO expiry set /cache --size 1K" shown <<<y; wait_for fails pando stat /cache/keep/new
