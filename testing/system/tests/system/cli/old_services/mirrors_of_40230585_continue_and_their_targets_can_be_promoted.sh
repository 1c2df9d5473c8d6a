#!/bin/bash -e
target=127.0.0.1:$free_port
at_target() { env -u PANDO_CREDENTIAL PANDO_MONS="$target" pando "$@"; }
at_target up --json --http off --osds 1 --data target --mon-port "$free_port" >target.json &
wait_for test -s target.json
status() { at_target --json mirror status "/$1" | jq -r "$2"; }
round() { pando --json mirror run "/sources/$1" "pando://$target/$1"; }
is_copied() {
  pando get -r "/sources/$1" "$1.source"; at_target get -r "/$1" "$1.target"
  diff -r --no-dereference "$1.source" "$1.target"
}

# Both ends know the last state, so the round sends only the one new file.
[ "$(status complete .state)" = "$(pando --json mirror status /sources/complete | jq -r .state)" ]
round complete | jq -e '.files == 1 and .bytes == 100'
echo stray | at_target put - /complete/stray; at_target mirror promote /complete
[ "$(status complete .role)" = promoted ]; is_copied complete

# The round takes the entries of the interrupted one as its own, and removes them.
[ "$(status interrupted .in_round)" = true ]; at_target ls /interrupted | grep '\.pando-mirror-'
round interrupted; [ "$(status interrupted .in_round)" = false ]; is_copied interrupted

says 'was promoted' round promoted
