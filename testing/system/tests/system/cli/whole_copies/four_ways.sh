#!/bin/bash -e
pando setting set acl on; start_mount m; mkdir src
mkdir -p original/dir; echo small >original/small; head -c 300K /dev/urandom >original/dir/large; : >original/empty
ln -s small original/symlink; chown -hR 7:8 original; chmod 4750 original/small original/dir/large; chmod 2555 original/dir
setfacl -m u:77:r original/small original/dir/large; touch -h -d 1985-10-26 original/{small,empty,symlink,dir/large}
# Each copy is made in a directory whose default ACL it must not inherit.
mkdir -p m/ways/{base,kept}; setfacl -d -m u:88:rwx m/ways m/ways/{base,kept}; sync m; pando trash on /ways/kept
is_equal() { describe original >wanted; describe "$1" | diff wanted -; }

pando put -rp original /ways/put; is_equal m/ways/put

# The other ways also keep special files and extended attributes, even more of them than one put takes.
mkfifo original/fifo; mknod original/device c 1 3; echo twice >original/linked; ln original/linked original/dir/link
setfattr -n user.color -v red original/small original/dir/large original/dir; setfattr -hn trusted.way -v up original/symlink
setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 original/small
for number in {10..80}; do setfattr -n "user.$number" original/empty; done
cp -a original m/ways/kept/tree; setfacl -Rk m/ways/kept/tree; setfacl -b m/ways/kept/tree/{.,dir,empty,fifo,device,linked}
sync m; is_equal m/ways/kept/tree
pando mirror run /ways/kept/tree "pando://$PANDO_MONS/ways/mirror" ${PANDO_CREDENTIAL:+--to-credential "$PANDO_CREDENTIAL"}
is_equal m/ways/mirror
[ "$(stat -c %t:%T m/ways/mirror/device)" = 1:3 ]

cp -a original m/ways/kept/removed; describe m/ways/kept/removed >before; sync m
pando rm -r /ways/kept/removed; pando trash restore /ways/kept/removed
describe m/ways/kept/removed | diff before -

# Outside of jobs, a promoted base shows hard links as separate files.
rm original/dir/link
pando run /ways/base --at src --promote -- bash -ec "setfacl -k .; cp -a $PWD/original tree"
is_equal m/ways/base/tree
