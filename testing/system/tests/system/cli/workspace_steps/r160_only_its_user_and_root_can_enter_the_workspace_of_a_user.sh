#!/bin/bash -e
start_cluster; make_base; admit_users; give_to_user; chown 1234 src
echo "ci:x:1234:1234::$here:/bin/sh" >passwd; echo user_allow_other >fuse.conf; chmod 644 passwd fuse.conf
mount --bind passwd /etc/passwd; mount --bind fuse.conf /etc/fuse.conf
as_user ./pando workspace open /ci/base --at src 2>message; grep 'for full speed' message
mkdir -m 700 deployed; chown 1234 deployed; as_user cp -a src/. deployed; [ "$(stat -c %a deployed)" = 755 ]
as_user sh -c 'echo user >>src/file; chmod -R u+w src'
# A container engine binds the directory as root.
mkdir bound; unshare --mount sh -ec 'mount --bind src bound; echo root >bound/new; grep user bound/file'
chmod 4755 tree/file; tar c tree | tar xC src; [ "$(stat -c '%u %a' src/tree/file)" = '0 4755' ]
# The kernel has just cached what each of these calls needs.
for call in 'cat src/file' 'ls src' 'stat src/file' 'env -C src true'; do
  read -ra words <<<"$call"
  as_user chmod 755 src; as_user "${words[@]}"; says denied setpriv --reuid 7 --regid 1234 --clear-groups "${words[@]}"
done
says 'another user' setpriv --reuid 7 --regid 7 --clear-groups ./pando workspace close --force src
as_user ./pando workspace close src --promote
[ "$(pando cat /ci/base/new)" = root ]; pando --json stat /ci/base/new | grep '"uid":1234'; pando stat /ci/base | grep 755
pando --json stat /ci/base/tree/file | grep '"uid":1234' | grep "\"mode\":$((8#755))"
mkdir -p home/{src,copy}; chown -R 1234 home; chmod 700 home; as_user ./pando workspace open /ci/base --at home/src 2>message
fails grep speed message; as_user cp -a home/src/. home/copy; [ "$(stat -c %a home/copy)" = 755 ]; cat home/src/file
fails setpriv --reuid 7 --regid 1234 --clear-groups cat home/src/file; as_user ./pando workspace close home/src
: >fuse.conf; as_user ./pando workspace open /ci/base --at src 2>message; grep user_allow_other message
# fusermount3 needs the name of its user.
: >passwd; says 'cannot be unmounted.*username' as_user ./pando workspace close --force src; findmnt src
pando workspace close --force src; fails findmnt src
