#!/bin/bash -e
start_cluster; start_mount m; top=$PWD; mkdir -p m/a/{sub,gone} m/b part bound; sync m
pando trash on /; echo work | pando put - /b/f; pando rm /b/f; echo x >local
says() { ! "${@:2}" 2>"$top/message" && grep -e "$1" "$top/message"; }
cd m/a
for change in "trash empty" "trash restore" "quota set --bytes 1G" "snapshot create" "rm -r" "chmod 700" "du --track" \
  "put $top/local" "mv /b" "clone /b" "ln -s text" "trash restore /b/f --to" "user add ann --path" "subtree split"; do
  read -ra words <<<"$change"
  says 'use /a$' pando "${words[@]}" .
done
says 'use /a$' pando backup . -- true; says 'use /a/sub/new$' pando mkdir sub/new
says 'out of this mount' pando mkdir ../../new
pando trash ls /b | grep /b/f
# These paths have one meaning, or are no paths in the cluster, or change nothing.
pando mkdir ../c; pando put ../../local /c/f; pando ln -s sub /c/link; pando ls b; (cd ..; pando mkdir d)
(cd "$top"; pando mkdir e); [ "$(pando ls / | xargs)" = "a b c d e" ]
cd gone; rmdir ../gone; says 'use /a/gone$' pando trash restore .
cd "$top"; pando mount --background /a part; mount --bind part/sub bound
(cd part; says 'use /a/x$' pando mkdir x); (cd bound; says 'use /a/sub/x$' pando mkdir x)

ln -s m/b link
for line in "trash restore" cat "quota set --files 1" "subtree merge"; do
  read -ra words <<<"$line"
  for path in $top/m/b/f $top/link/f; do says 'on a mount: use /b/f$' pando "${words[@]}" "$path"; done
done
{ pando trash ls "$top/m/b" 2>&1 || true; } | grep 'on a mount: use /b$'
says 'no such file' pando cat "$top/missing"
