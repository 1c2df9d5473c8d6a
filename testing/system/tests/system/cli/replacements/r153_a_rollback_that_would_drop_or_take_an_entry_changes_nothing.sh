#!/bin/bash -e
start_cluster --secure --mds 2; keys=$PWD/data/credentials; export PANDO_CREDENTIAL=$keys/admin.root.pem
pando mkdir /project; pando chown 1001:50 /project; add() { pando user add "$@" --path /project --rw --dir "$keys"; }
add ann --as-user 1001:1001,50; add squashed --root-squash; add team
as() { pando --credential "$keys/$1.pem" --uid 1001 --gid 50 "${@:2}"; }
as ann snapshot create /project empty; n=0
# refuses USER OWNER MODE TEXT
refuses() {
  pando mkdir -p /project/a/b; pando chown 1001:50 /project/a /project/a/b; echo work | pando put - /project/a/b/file
  pando chown "$2" /project/a/b/file; pando chmod "$3" /project/a/b/file; pando snapshot create /project v$((++n))
  pando --json find /project >before; says "$4 .a/b/file" as "$1" snapshot rollback /project v$n; pando --json find /project | diff before -
}
refuses ann 1002:50 664 take; says 'take .a/b/file' as ann snapshot rollback /project empty
refuses ann 1001:60 640 take; refuses squashed 0:0 600 lose; refuses ann 1002:50 600 lose
# The undo could not bring the file back.
says 'lose .a/b/file' as ann snapshot rollback /project empty
# A directory hides the entry from the user.
pando chown 1002 /project/a; pando chmod 700 /project/a; pando snapshot create /project hidden
says 'lose .a' as ann snapshot rollback /project hidden
# A hard link has its first name outside of the team's rights.
echo text | pando put - /outside; pando ln /outside /project/link; pando snapshot create /project linked
for name in linked v4; do says 'would lose' as team snapshot rollback /project $name; done
pando snapshot ls /project | fails grep before-rollback
pando rm /project/link; as team snapshot rollback /project v4; pando --json stat /project/a/b/file | grep '"uid":1002'
