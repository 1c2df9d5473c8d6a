//! Mounts with the option `cache_dir` (R136, R137).

use crate::cli::mount_datasets::HELPERS;
use crate::cli::mount_scripts::run_script;

/// `remount SOURCE [OPTIONS]` gives `m` a new process, and `read_all` compares its files.
const WITH_CACHE: &str = r#"
remount() {
  if mountpoint -q m; then pando umount m; wait_for fails total none; fi
  mkdir -p m; pando mount --background -o $metrics,allow_other,log_file=m.log,cache_dir=disk/cache,${2:-} $1 m
}
fill() { start_mount a; make_dataset a/d; (cd a/d; find . -type f | xargs md5sum) >sums; pando umount a; }
read_all() { (cd m; md5sum --quiet -c ../sums); }
# A busy machine may delay the disk or a lease, and the read then goes to the cluster.
only_hits() { remount "$@" && read_all || exit 1; [ $(total disk_cache_miss) = 0 ] && [ $(total disk_cache_hit) != 0 ]; }
"#;

fn run(script: &str) {
    run_script(&format!("{HELPERS}{WITH_CACHE}{script}"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r137_a_base_its_snapshots_and_its_clones_share_one_cache() {
    run(include_str!("mount_disk_cache/r137_a_base_its_snapshots_and_its_clones_share_one_cache.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r137_a_damaged_full_frozen_or_vanished_disk_costs_only_hits() {
    run(include_str!("mount_disk_cache/r137_a_damaged_full_frozen_or_vanished_disk_costs_only_hits.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r136_a_restored_cluster_gets_no_bytes_of_its_lost_future() {
    run(r#"stop() { pando umount m; wait_for fails total none; kill $cluster; wait $cluster; unset PANDO_MONS; }
        start_cluster; remount /; head -c 200K /dev/zero >m/large; echo 000 >m/small; stop; cp -a data backup
        for word in one two; do
          start_cluster; remount /
          for file in large small new; do echo $word | dd of=m/$file conv=notrunc; done
          remount /; for file in large small new; do [ $(head -1 m/$file) = $word ]; done
          stop; rm -r data; cp -a backup data
        done
        ls disk/cache/*/*.pack"#);
}

#[test]
fn r137_a_directory_that_is_not_fit_is_refused_with_the_cure() {
    run(
        r#"start_cluster; start_mount a; mkdir -m 777 open; mkdir m foreign; chown 1234 foreign; touch file; ln -s m link
        refuses() { says "$1" start_mount m $2; }
        refuses 'chmod 700' cache_dir=open; refuses 'another user' cache_dir=foreign; refuses 'Not a dir' cache_dir=file
        refuses FUSE cache_dir=a/cache; refuses 'below the mount point' cache_dir=link/cache
        refuses 16M cache_dir=new,cache_dir_bytes=1M; [ -z "$(find open foreign a m -mindepth 1)" ]"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r137_a_cache_keeps_its_size_on_xfs_and_survives_a_limit_for_files() {
    run(r#"start_cluster; head -c 30M /dev/urandom >large; pando put large /large
        mkdir disk; truncate -s 320M image; mkfs.xfs -q image; mount -o loop image disk
        remount / cache_dir_bytes=20M; cmp large m/large; pando umount m; sync -f disk
        [ $(du -sk disk/cache | cut -f1) -le 21000 ]; rm -r disk/cache; wait_for fails total none
        (ulimit -c 0 -f 8192; remount / cache_dir_bytes=1G); cmp large m/large; pando umount m; fails grep SIGXFSZ m.log"#);
}
