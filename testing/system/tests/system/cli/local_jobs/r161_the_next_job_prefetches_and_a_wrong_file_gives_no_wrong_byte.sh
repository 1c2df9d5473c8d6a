#!/bin/bash -e
start_cluster; make_base; head -c 6000000 /dev/urandom >tree/large; pando put tree/large /ci/base/large
reads() { counted_job "$@" -- diff -r . "$here/tree"; }
reads; [ "$(count reused_bytes)" = 0 ]; total=$(count fetched_bytes)
reads; [ "$(count fetches)/$(count reused_bytes)/$(count prefetch_file_bytes)" = "0/$total/0" ]
# The chunks beyond the memory go to the local disk.
reads -o cache_bytes=16M; [ "$(count fetches)/$(count reused_bytes)" = "0/$total" ]
# Another command, and a later generation, use the file too.
counted_job --promote -- sh -c 'cat large >/dev/null; echo edit >file'; [ "$(count fetches)" = 0 ]; echo edit >tree/file
reads; [ "$(count fetches)" = 1 ]
# Names need no request of the kernel beyond their listing.
counted_job -- true; idle=$(count fuse_requests); counted_job -- sh -c 'stat deep/er/a[a-t]'
[ "$(count fuse_requests)" -le $((idle + 10)) ]

dir=/ci/.pando-prefetch-0; for name in $(pando ls $dir); do pando rm "$dir/$name"; done
reads; file=$dir/$(pando ls $dir); pando get "$file" good
cp good bad; printf XXXX | dd of=bad bs=1 seek=3000000 conv=notrunc; pando put bad "$file"; pando chmod 600 "$file"
reads; [ "$(count fetches)" = 1 ]
# The file of another user does not count, nor one that others may write.
pando chown 7 "$file"; reads; [ "$(count reused_bytes)" = 0 ]
pando chmod 666 "$file"; reads; [ "$(count reused_bytes)" = 0 ]
reads -o cache_dir=cache; reads -o cache_dir=cache; [ "$(count disk_cache_bytes)" -gt 6000000 ]
pando mkdir /public; pando ln -s /ci/base /public/link; pando run /public/link --at src -- cat file
[ "$(pando ls /public)" = link ]
for letter in {a..j}; do job -- cat "deep/er/a$letter"; done; [ "$(pando ls $dir | cut -d- -f1 | uniq -c | sort | awk '{ print $1 }' | xargs)" = '1 8' ]
