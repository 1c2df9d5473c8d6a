#!/bin/bash -e
start_cluster; pando mkdir -m 777 /to; mkdir -p tree/closed back; cp "$PANDO" program
echo one | tee tree/{file,other,closed/object}; ln -s file tree/same; ln -s file tree/changed
chmod 444 tree/closed/object; chmod 555 tree/closed; chown -hR 1234:1234 tree back
user() { as_user ./program --uid 1234 --gid 1234 "$@"; }
copy() { user put -rp tree /to; user get -rp /to/tree back; diff <(describe tree) <(describe back/tree); }
copy
echo two >tree/closed/object; ln -sf closed tree/changed; ln -sf file tree/other; chown -h 1234:1234 tree/*
copy
pando mkdir -p /to/tree/dir/kept; mkdir -p back/tree/link/kept; ln -s file tree/dir; ln -s file tree/link
says EISDIR pando put -rk tree /to; says 'Is a directory' pando get -rk /to/tree back
pando stat /to/tree/dir/kept; [ -d back/tree/link/kept ]; fails grep pando- <(pando ls /to/tree; ls -A back/tree)
