#!/bin/bash -e
key=(-newkey rsa:2048); root top; authority cluster top; authority rotated top; credential admin admin.a cluster
# kubelet writes a new directory, and then replaces the symlink `..data`.
deliver() {
  credential mon mon.1 "$2"; mkdir -p "secret/$1"
  install -m 440 -g 4242 mon.key "secret/$1/tls.key"; cat mon.crt "$2.crt" >"secret/$1/tls.crt"; cp top.crt "secret/$1/ca.crt"
  ln -s "$1" secret/new; mv -T secret/new secret/..data
}
status() { pando --credential admin.pem status >status.txt; }
deliver first cluster; for name in tls.key tls.crt ca.crt; do ln -s ..data/$name secret; done
start_mon secret; wait_for admits admin
status; fails grep 'expires on' status.txt

serial() { openssl x509 -noout -serial; }
is_renewed() { [ "$( (openssl s_client -connect "$PANDO_MONS" </dev/null || true) | serial)" = "$(serial <mon.crt)" ]; }
deliver second cluster; wait_for is_renewed
deliver third rotated
warns() { status; grep 'has another authority than the credential in use' status.txt; }
wait_for warns; admits admin
