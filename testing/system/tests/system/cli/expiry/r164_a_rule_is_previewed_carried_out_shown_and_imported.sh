#!/bin/bash -e
start_cluster
says() { ! "${@:2}" 2>message && grep "$1" message; }
pando mkdir -p /cache/d
for name in d/old new; do head -c 3000 /dev/zero | pando put - /cache/$name; done
says 'needs a unit' pando expiry set /cache --size 400
says ambiguous pando expiry set /cache --age 1M
says 'no expiry rule of its own' pando expiry rm /cache
pando expiry set /cache --size 4K -n >plan; grep /cache/d/old plan; fails grep /cache/new plan
pando stat /cache/d/old
pando expiry set /cache --age 7d; pando expiry set /cache --size 4K
wait_for fails pando stat /cache/d/old
pando stat /cache/new
pando status | grep '/cache.*after 7d; oldest first above 4'
says 'pando expiry rm' pando rm -r /cache
pando --json expiry ls >before; pando config export >exported
pando expiry rm /cache; pando config import exported
pando --json expiry ls | cmp before
