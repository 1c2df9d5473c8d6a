#!/bin/bash -e
start_cluster; pando setting set acl on; start_mount a
mkdir local; mount -t tmpfs tmpfs local; mkdir -p local/tree/sub; echo x | tee local/tree/{file,sub/plain}
head -c 1M /dev/zero >local/tree/large
setfacl -m u:1234:rw,g:77:r,g::- local/tree/{file,large}; setfacl -m u:1234:rx -m d:u:1234:rwx local/tree/sub
acls() (cd "$1"; find . | sort | xargs getfacl -n)
mkdir a/to; setfacl -d -m u:99:rwx a/to
cp -a local/tree a/cp; rsync -aA local/tree/ a/to/rsync; pando put -rp local/tree /to/put
mkdir a/tar; tar --acls -c -C a/cp . | tar --acls -xp -C a/tar; pando get -rp /tar local/got
for copy in a/cp a/to/rsync a/to/put a/tar local/got; do diff <(acls local/tree) <(acls $copy); done
for dir in local/tree a/cp; do
  (cd $dir; umask 077; touch masked sub/new; mkdir sub/dir; mkfifo sub/pipe; chmod g-w file; setfacl -b large)
done
diff <(acls local/tree) <(acls a/cp)
