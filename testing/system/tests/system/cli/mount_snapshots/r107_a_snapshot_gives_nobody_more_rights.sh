#!/bin/bash -e
start_cluster; start_mount a; start_mount plain nosuid,nodev; mkdir a/d alone
install -m 4755 /usr/bin/id a/d/user; install -m 2755 /usr/bin/id a/d/group
for name in plain capable; do install /usr/bin/id a/d/$name; done
setfattr -n security.capability -v 0sAQAAAgIAAAAAAAAAAAAAAAAAAAA= a/d/capable; mknod -m 666 a/d/device c 1 3
[ "$(as_user a/d/user -u)" = 0 ]; as_user cat a/d/device
pando snapshot create /d one; rm a/d/*; one=d/.snapshots/one
for name in user group capable; do says 'Permission denied' as_user a/$one/$name; done
as_user a/$one/plain; says 'Permission denied' as_user cat a/$one/device
pando mount --background -o allow_other /$one alone
pando mount --background --if-not-mounted /$one alone; pando mount -o remount /$one alone
findmnt -no OPTIONS alone | grep ^ro,nosuid,nodev
for dir in plain/$one alone; do
  [ "$(as_user "$dir/user" -u)" = 1234 ]; fails as_user cat "$dir/device"; [ "$(stat -c %a "$dir/device")" = 666 ]
done
[ "$(stat -c %a a/$one/user)" = 4755 ]; getfattr -n security.capability a/$one/capable
[ "$(pando backup /$one -- stat -c %a user group device | xargs)" = '4755 2755 666' ]
