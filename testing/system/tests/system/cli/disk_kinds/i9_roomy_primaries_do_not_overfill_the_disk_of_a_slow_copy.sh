#!/bin/bash -e
for disk in small:100M first:1G second:1G; do mkdir ${disk%:*}; mount -t tmpfs -o size=${disk#*:} tmpfs ${disk%:*}; done
start_mon 3 3; start_osd small/osd a; slow=$!; start_osd first/osd b; start_osd second/osd c
pando setting set lease_millis 60000; pando put -r tree /tree
mkdir burst; head -c 64M /dev/urandom | split -b 2M - burst/
# The roomy OSDs accept writes before the small one can say that it is full.
kill -STOP $slow
for n in {1..6}; do pando put -r burst "/burst$n" 2>"message$n" & writers+=($!); done
wait_for shows '"is_healthy":false' --json status
kill -CONT $slow; wait "${writers[@]}" || true
[ "$(grep -l ENOSPC message? | wc -l)" = 6 ]
pando rm -r /burst{1..6}; wait_for pando put tree/large /new; has_tree /tree
