//! Real daemons with disks for metadata and for data (R143), and with compression (R144).

use crate::cli::mount_scripts::run_script;

const HELPERS: &str = r#"
export PANDO_MONS=127.0.0.1:$port
# start_mon REPLICAS OSDS
start_mon() {
  pando daemon mon --listen $PANDO_MONS --data-dir mon --bootstrap --replicas $1 --expected-osds $2
  pando daemon mon --listen $PANDO_MONS --data-dir mon 2>mon.log &
  wait_for pando status
  pando daemon mds 2>mds.log &
}
# start_osd DIR HOST [FLAGS]
start_osd() {
  : >$1.log
  pando daemon osd --data-dir $1 --host $2 "${@:3}" &>>$1.log &
  wait_for grep -q 'listens on' $1.log
}
shows() { pando "${@:2}" >shown && grep -e "$1" shown; }
is_apart() { shows '"misplaced_copies":0' --json status && pando health; }
mkdir tree; seq 300000 >tree/large; for n in $(seq 20); do seq -f "line %g of $n" $((n * 50)) >tree/$n; done
has_tree() { rm -rf copy && pando get -r $1 copy && diff -r tree copy; }
"#;

fn run(script: &str) {
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r143_a_running_cluster_parts_its_pools_and_survives_a_dead_ssd() {
    run(r#"start_mon 2 4
        start_osd ssd-a a; first=$!; start_osd ssd-b b; start_osd hdd-a a; start_osd hdd-b b
        pando put -r tree /tree
        says 'not "ssd"' pando osd set 1 --holds ssd
        says 'would keep 1 of its 2 hosts' pando osd set 1 3 --holds data
        shows 'osd.1  *metadata' osd set 3 4 --holds data --dry-run; fails shows ' data ' osd ls
        pando osd set 3 4 --holds data; pando osd set 1 2 --holds metadata
        wait_for is_apart; shows ' metadata$' df

        kill $first; wait $first
        echo 'holds = "data"' >old.toml; start_osd ssd-a a --config old.toml; first=$!
        grep 'osd.1 holds metadata as before' ssd-a.log; shows 'osd.1 .* metadata' osd ls

        wait_for is_apart; kill -KILL $first; wait_for pando osd rm 1
        wait_for pando health; shows 'start an OSD that holds metadata on a' status
        start_osd new a --holds metadata
        wait_for is_apart; has_tree /tree; pando fsck"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r143_a_full_pool_is_named_with_its_cure() {
    run(r#"mkdir metadata data; for pool in metadata data; do mount -t tmpfs -o size=400M tmpfs $pool; done
        tries=0; start_mon 1 1; start_osd metadata/osd a --holds metadata
        shows 'the data pool waits' status
        start_osd data/osd a --holds data; pando put -r tree /tree
        try_snapshot() { pando snapshot create /tree s$((++tries)); }
        for case in 'metadata 1' 'data large'; do
          set -- $case
          wait_for test -s $1/osd/fjall/reserve
          wait_for leave_free $1 12
          wait_for shows "takes deletes only, in the $1 pool: add an OSD that holds $1" status
          shows "The pool $1 has no room" df; wait_for shows ' 0 B  *100 %  *all' df
          wait_for says "full ($1 pool)" pando put tree/$2 /new
          # Nothing new may keep what is deleted now.
          wait_for says 'a snapshot would keep' try_snapshot
          rm $1/other; wait_for pando put tree/$2 /new
        done
        has_tree /tree"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r143_the_groups_of_a_lost_hard_disk_begin_again_on_a_hard_disk() {
    run(r#"start_mon 1 2; start_osd ssd a --holds metadata; start_osd hdd a --holds data; lost=$!
        pando put tree/1 /small
        kill $lost; wait $lost
        wait_for says 'no OSD runs for the data pool' pando osd lost 2 --accept-data-loss
        start_osd new a --holds data
        pando osd lost 2 --accept-data-loss; shows '"misplaced_copies":0' --json status
        pando put -r tree /tree; has_tree /tree; pando cat /small | cmp - tree/1"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r144_copies_with_and_without_compression_are_equal_and_repair_each_other() {
    run(r#"start_mon 2 2; start_osd packed a; packed=$!; start_osd plain b --engine file
        pando setting set compression on
        pando put -r tree /tree; pando snapshot create /tree first
        wait_for shows 'Compression saves' df
        pando setting set compression off
        kill -KILL $packed; wait $packed || true; start_osd packed a; wait_for pando health
        shows '"repaired_copies":0' --json scrub start --wait
        printf rot | dd of=packed/extents/00000000 bs=1 seek=5000 conv=notrunc
        shows '"repaired_copies":1' --json scrub start --wait
        has_tree /tree; has_tree /tree/.snapshots/first; pando fsck"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_roomy_primaries_do_not_overfill_the_disk_of_a_slow_copy() {
    run(
        r#"for disk in small:100M first:1G second:1G; do mkdir ${disk%:*}; mount -t tmpfs -o size=${disk#*:} tmpfs ${disk%:*}; done
        start_mon 3 3; start_osd small/osd a; slow=$!; start_osd first/osd b; start_osd second/osd c
        pando setting set lease_millis 60000; pando put -r tree /tree
        mkdir burst; head -c 64M /dev/urandom | split -b 2M - burst/
        # The roomy OSDs accept writes before the small one can say that it is full.
        kill -STOP $slow
        for n in {1..6}; do pando put -r burst /burst$n 2>message$n & writers+=($!); done
        wait_for shows '"is_healthy":false' --json status
        kill -CONT $slow; wait ${writers[@]} || true
        [ $(grep -l ENOSPC message? | wc -l) = 6 ]
        pando rm -r /burst{1..6}; wait_for pando put tree/large /new; has_tree /tree"#,
    );
}
