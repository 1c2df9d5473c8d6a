#!/bin/bash -e
start_cluster; start_mount a stream_cache_bytes=8M; start_mount b
cached_mib() { echo $(($(fincore --bytes --noheadings --output RES "$1") >> 20)); }
keeps_few() { [ "$(cached_mib "$1")" -le 41 ]; }
head -c 96M /dev/urandom >source; pando put source /large
cmp source b/large; [ "$(cached_mib b/large)" = 96 ]
cmp source a/large; wait_for keeps_few a/large
# A program that has mapped the file keeps all pages.
python3 -c '
import mmap, sys
with open("a/large", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
    sys.exit(pages[:] != open("source", "rb").read())'
[ "$(cached_mib a/large)" = 96 ]
