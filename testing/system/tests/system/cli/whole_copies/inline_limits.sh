#!/bin/bash -e
start_cluster; start_mount m
pando mkdir -p /home/{images,chosen,plain}; pando inline set /home/images 100000; pando inline set /home/chosen auto
has_limits() {
  [ "$(pando xattr get "$1/images" pando.inline_limit)" = 100000 ]
  [ "$(pando xattr get "$1/chosen" pando.inline_limit)" = auto ]
  says ENODATA pando xattr get "$1/plain" pando.inline_limit
  # Only snapshots list the limit.
  [ -z "$(getfattr -m - "m$1/images")" ]
}
pando backup /home -- tar --xattrs -cf "$PWD/home.tar" .
mkdir m/by-tar; tar --xattrs -xpf home.tar -C m/by-tar; has_limits /by-tar

pando backup /home -- rsync -aX ./ "$PWD/by-rsync/"
rsync -aX by-rsync m/; has_limits /by-rsync

pando chmod 555 /home/images; mkdir -m 777 local; cp "$PANDO" pando
as_user ./pando get -rp /home local/by-get; pando put -rp local/by-get /; has_limits /by-get

# A diff sees a new limit, and takes an old one for no change.
pando snapshot create /home v1; echo new | pando put - /home/images/file; pando inline set /home/plain 0
[ "$(pando --uid 7 diff /home v1 | cut -c3- | xargs)" = 'images/file plain/' ]

# A value that is no limit stops no copy.
mkdir -p odd/dir; echo kept >odd/dir/file; setfattr -n user.pando.inline_limit -v junk odd/dir
pando put -rp odd /by-put; rsync -aX odd m/
[ "$(pando cat /by-put/dir/file) $(pando xattr get /odd/dir user.pando.inline_limit)" = 'kept junk' ]
