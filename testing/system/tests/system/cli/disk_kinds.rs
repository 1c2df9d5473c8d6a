//! Real daemons with disks for metadata and for data (R143), and with compression (R144).

use crate::cli::mount_scripts::run_script;

const HELPERS: &str = include_str!("disk_kinds/helpers.sh");

fn run(script: &str) {
    run_script(&format!("{HELPERS}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r143_a_running_cluster_parts_its_pools_and_survives_a_dead_ssd() {
    run(include_str!("disk_kinds/r143_a_running_cluster_parts_its_pools_and_survives_a_dead_ssd.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r143_a_full_pool_is_named_with_its_cure() {
    run(include_str!("disk_kinds/r143_a_full_pool_is_named_with_its_cure.sh"));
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
        printf rot | dd of=packed/extents/400000000 bs=1 seek=5000 conv=notrunc
        shows '"repaired_copies":1' --json scrub start --wait
        has_tree /tree; has_tree /tree/.snapshots/first; pando fsck"#);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn i9_roomy_primaries_do_not_overfill_the_disk_of_a_slow_copy() {
    run(include_str!("disk_kinds/i9_roomy_primaries_do_not_overfill_the_disk_of_a_slow_copy.sh"));
}
