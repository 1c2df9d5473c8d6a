#!/bin/bash -e
start_cluster; mkdir -p tree/{0..5} a
for dir in tree/*; do head -c 1M /dev/urandom >one; split -a 3 -n 1000 one "$dir/"; done
head -c 3M /dev/urandom >tree/large; ln -s /dev/zero tree/link
pando put -r tree /tree
pando mount --background --options cache_bytes=16M / a
[ "$(pando warm a/tree)" = 'read 6001 files (9.00 MiB)' ]
# An open keeps the pages, so fincore finds them.
[ "$(find a/tree -type f -print0 | xargs -0 fincore --noheadings --output PAGES | grep -cx ' *0')" -lt 600 ]
diff -r --no-dereference tree a/tree
fails pando warm tree 2>error; grep 'not on a Pando mount' error
fails pando warm a/missing
