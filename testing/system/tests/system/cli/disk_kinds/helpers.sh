#!/bin/bash -e
export PANDO_MONS=127.0.0.1:$port
# start_mon REPLICAS OSDS
start_mon() {
  pando daemon mon --listen "$PANDO_MONS" --data-dir mon --bootstrap --replicas "$1" --expected-osds "$2"
  pando daemon mon --listen "$PANDO_MONS" --data-dir mon 2>mon.log &
  wait_for pando status
  pando daemon mds 2>mds.log &
}
# start_osd DIR HOST [FLAGS]
start_osd() {
  : >"$1.log"
  pando daemon osd --data-dir "$1" --host "$2" "${@:3}" &>>"$1.log" &
  wait_for grep -q 'listens on' "$1.log"
}
shows() { pando "${@:2}" >shown && grep -e "$1" shown; }
is_apart() { shows '"misplaced_copies":0' --json status && pando health; }
mkdir tree; seq 300000 >tree/large; for n in $(seq 20); do seq -f "line %g of $n" $((n * 50)) >"tree/$n"; done
has_tree() { rm -rf copy && pando get -r "$1" copy && diff -r tree copy; }
