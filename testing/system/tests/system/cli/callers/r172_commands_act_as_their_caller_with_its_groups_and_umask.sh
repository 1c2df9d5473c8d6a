#!/bin/bash -e
start_cluster; pando mkdir -m 770 /team /closed; pando chown 7:50 /team; echo secret | pando put - /closed/file
for command in 'cat /closed/file' 'rm -r /closed' 'mkdir /new' 'du /closed'; do read -ra words <<<"$command"; says 'user 1234' member "${words[@]}"; done
says 'user 9:1234' member --uid 9 ls /team; member --uid 0 cat /closed/file

mkdir -m 755 tree; echo x >tree/small; head -c 5M /dev/zero >tree/large; chmod 644 tree/*; pando put tree/small /public
member put - /team/piped <tree/small; member put -r tree /team; member cp /public /team/copy; member mkdir -p /team/a/b
for file in piped tree/small tree/large copy; do has /team/$file '1234:1234 600'; done
for dir in tree a a/b; do has /team/$dir '1234:1234 700'; done
member mkdir -m 775 /team/named; has /team/named '1234:1234 775'
member put -rp tree /team/kept; has /team/kept '1234:1234 755'; has /team/kept/large '1234:1234 644'
pando chmod 664 /team/tree/large; member put tree/large /team/tree; has /team/tree/large '1234:1234 664'

# A default ACL takes the place of the umask.
pando setting set acl on; mkdir -m 777 shared; setfacl -d -m u::rwx,g::rwx,o::- shared; pando put -rp shared /
member put - /shared/file <tree/small; member mkdir /shared/dir
has /shared/file '1234:1234 660'; has /shared/dir '1234:1234 770'

member quota set /closed --files 100; member trash on /closed; member subtree split /team; member config export; member fsck
says 'only root' member --uid 1234 quota rm /closed
