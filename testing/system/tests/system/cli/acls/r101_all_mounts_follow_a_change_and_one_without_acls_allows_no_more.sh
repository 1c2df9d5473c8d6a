#!/bin/bash -e
start_cluster; start_mount plain
mkdir -m 700 plain/dir; echo x >plain/dir/file; chgrp 77 plain/dir; fails setfacl -m u:1234:rx plain/dir
fails pando xattr set /dir system.posix_acl_access x 2>message; grep 'setting set acl on' message
pando setting set acl on; start_mount a; start_mount b; start_mount mapped uid=55:1234
fails pando xattr set /dir system.posix_acl_access x 2>message; grep 'this is no ACL' message
fails as_user cat b/dir/file
setfacl -m u:1234:rwx a/dir; as_user cat b/dir/file; getfacl -n mapped/dir | grep user:55:rwx
[ "$(stat -c %a b/dir plain/dir | xargs)" = "770 700" ]
for mount in b plain; do fails setpriv --reuid 5 --regid 77 --clear-groups ls $mount/dir; done
setfacl -m u:1234:r a/dir; fails as_user cat b/dir/file
setfacl -d -m u:1234:r,o::- a/dir; echo y >plain/dir/new; getfacl -n a/dir/new | grep user:1234:r
