#!/bin/bash -e
metrics=http=127.0.0.2:$port
total() {
  printf 'GET /metrics HTTP/1.0\r\nHost: 127.0.0.2\r\n\r\n' >&9
  awk "/^pando_mount_$1/ { sum += \$NF } END { print sum }" <&9
} 9<>"/dev/tcp/127.0.0.2/$port"
make_dataset() (
  mkdir -p "$1"/{flat,empty}; cd "$1"; seq 7000 | split -a 3 -l 10 - flat/
  for n in {1..10}; do mkdir "$n"; seq "$n" 300 | split -l 10 - "$n/"; done
  head -c 5M /dev/urandom >large; echo end | dd of=large seek=9 bs=1M; head -c 200K /dev/urandom >medium
  touch zero; ln medium 1/twin; ln -s ../large 2/link; setfattr -n user.note -v kept medium
)
