#!/bin/bash -e
[ "$(pando --json osd ls | jq -r .holds | xargs)" = 'metadata data all' ]
is_compressed() { pando --json osd ls | jq -es 'all(.saved_bytes > 0)'; }
wait_for is_compressed
pando get -r /tree/cached expected; mv cache old-cache; mkdir m
# A busy machine may delay the disk or a lease. That read fills the cache, so each attempt gets a new copy.
only_hits() {
  rm -rf cache; cp -a old-cache cache
  pando mount --background -o "$metrics,log_file=m.log,cache_dir=cache" /tree/cached m || exit 1
  diff -r expected m || exit 1
  hits=$(total disk_cache_hit); misses=$(total disk_cache_miss)
  pando umount m; wait_for fails total none
  [ "$misses" = 0 ] && [ "$hits" -ge "$(cat expected/* | wc -c)" ]
}
wait_for only_hits; pando fsck
