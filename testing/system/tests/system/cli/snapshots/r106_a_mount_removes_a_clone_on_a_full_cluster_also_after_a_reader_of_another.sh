#!/bin/bash -e
mkdir data; mount -t tmpfs -o size=1G tmpfs data; start_watched_cluster; start_mount a
# The records of a clone take 5 MB, which is more than its fills may borrow at once.
mkdir -p a/base/{1..20}; touch a/base/{1..20}/{1..5}; setfattr -n user.ballast -v "text$(printf %050000d 0)" a/base/*/*
for clone in read removed; do pando clone /base /$clone; done
pando snapshot create /base v1; pando snapshot index /base v1; pando clone /base/.snapshots/v1 /indexed
# The disk gets full, and keeps most of its reserve. That needs a report from after the writes.
reported() { pando --json osd ls | sed 's/.*"used_bytes":\([0-9]*\).*"writable_bytes":\([0-9]*\).*/\1 \2/'; }
is_reported() { read -r used writable < <(reported); [ "$used" -ge $((500 << 20)) ]; }
fallocate -l 500M data/filler; wait_for is_reported
top_up() {
  # The engine reports its spare file of 16 MiB as free.
  is_reported; more=$((used + writable + (20 << 20) - $(df -B1 --output=used data | tail -1)))
  [ "$writable" = 0 ] || [ $more -le 0 ] || fallocate -l $more "$(mktemp -p data)"
}
# A merge takes space only for a moment, so the disk has to be full while the engine is idle.
stays_full() { await_idle; top_up; [ "$writable" = 0 ]; }
is_full() { says 'is full' pando mkdir "$1/probe"$((probes += 1)); }
probes=0; top_up; wait_for stays_full; wait_for is_full /; wait_for is_full /base
[ "$(find a/indexed | wc -l)" = 121 ]
says 'No space left' find a/read -name none; wait_for grep 'pando rm -r' a.log
rm -r a/removed; sync a; pando rm -r /read
