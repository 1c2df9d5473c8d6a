#!/bin/bash -e
start_cluster; make_base
job -- sh -ec 'cat file; echo changed >>file; rm -r deep; ls; cat file; echo $PANDO_BASE' >out 2>message
[ "$(xargs <out)" = 'base file base changed /ci/base' ]
[ "$(grep -v ^+ message)" = 'pando: /ci/base: fetched 5 B on demand, reused 0 B by prefetching, stored 0 B in 0 entries' ]
[ "$(pando cat /ci/base/file)" = base ]; has_no_clones; [ -z "$(ls src)" ]
exits 7 job -- sh -c 'exit 7'; exits 127 job -- ./missing
job -- "$here/syscalls" mapping mapped
# Programs that skip holes find the data of a mapping that is still open.
for copy in 'tar cSf - f | tar xOf - >copy' 'cp --sparse=always f copy'; do
  job -- python3 -c 'import mmap, os, sys; f = open("f", "w+b"); f.truncate(8 << 20); m = mmap.mmap(f.fileno(), 0)
m[4 << 20] = 1; sys.exit(os.system(sys.argv[1]) != 0)' "$copy; cmp f copy"
done
job -- sh -ec 'exec 3<>gone; rm gone; echo kept >&3; grep kept /proc/self/fd/3; flock file sh -c "! flock -n file true"'
exits 3 job --keep-on-failure 1h -- sh -c 'echo 12345 >deep/log; exit 3' 2>message
[ "$(pando cat "$(grep -o '/ci/base.run-[0-9]*' message)/deep/log")" = 12345 ]
pando snapshot create /ci/base v1; pando run /ci/base/.snapshots/v1/deep --at src -- cat er/aa

says 'pando mkdir -p' pando run /ci/missing --at src -- touch "$here/ran"
says 'not a directory' pando run /ci/base/file --at src -- touch "$here/ran"
says 'cannot be changed' pando run /ci/base/.snapshots/v1 --at src --promote -- touch "$here/ran"
says 'no option `sync`' job -o sync -- touch "$here/ran"
says 'set TMPDIR' env TMPDIR=/missing pando run /ci/base --at src -- touch "$here/ran"
[ ! -e ran ]
