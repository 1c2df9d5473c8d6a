//! Real daemons refuse the map of a restored or newly created mon, and continue after `pando-mon --recover` (R57, R58).

use std::path::Path;
use std::process::Command;

use pando_local_cluster::process::create_cluster;
use pando_test_support::servers::Postgres;

use crate::load::stores::{BUCKET, Cluster, start_s3};

fn copy_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Keeps a copy of the mon's directory under the name `backup`. All daemons run again afterwards.
fn back_up_mon(cluster: &mut Cluster) {
    cluster.daemons.kill_all();
    copy_dir(&cluster.daemons.data_dir("mon"), &cluster.daemons.data_dir("backup"));
    cluster.daemons.restart_all().unwrap();
}

fn restore_mon(cluster: &mut Cluster) {
    cluster.daemons.kill_all();
    copy_dir(&cluster.daemons.data_dir("backup"), &cluster.daemons.data_dir("mon"));
}

/// Starts the mon, and checks that the first OSD refuses it.
#[track_caller]
fn assert_osd_refuses(cluster: &mut Cluster) {
    let log = cluster.daemons.data_dir("osd-1.log");
    std::fs::write(&log, "").unwrap();
    cluster.daemons.kill_all();
    cluster.daemons.restart_all().unwrap_err();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("older than, or unrelated to") && log.contains("--recover"), "{log}");
}

/// Writes files in two subtrees, loses the mon by `lose`, recovers it, and writes more files.
fn files_survive(mut cluster: Cluster, flags: &[&str], lose: impl FnOnce(&mut Cluster)) {
    let run = cluster.replay(15);
    run.wait_for(50);
    cluster.pando("mkdir -p /a/dir /b").unwrap();
    cluster.pando("subtree split /b").unwrap();
    cluster.pando("subtree move /b 1").unwrap();
    cluster.pando("mv /a/dir /b/dir").unwrap();
    cluster.verify_after(run, |cluster| {
        lose(cluster);
        cluster.daemons.recover_mon(flags).unwrap();
        // A new file with the inode number of an old one would damage that.
        for number in 0..5 {
            cluster.pando(&format!("mkdir -p /b/dir/{number}/x /a/{number}/x")).unwrap();
        }
    });
}

fn remove_dirs(cluster: &mut Cluster, parts: &[&str]) {
    cluster.daemons.kill_all();
    for part in parts {
        std::fs::remove_dir_all(cluster.daemons.data_dir(part)).unwrap();
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r57_osds_refuse_a_backup_of_the_mon_also_when_its_epoch_has_passed_theirs() {
    let mut cluster = Cluster::start("--replicas 3", None);
    back_up_mon(&mut cluster);
    files_survive(cluster, &[], |cluster| {
        let epoch = |cluster: &Cluster| cluster.status()["map_epoch"].as_u64().unwrap();
        let newest = epoch(cluster);
        restore_mon(cluster);
        assert_osd_refuses(cluster);
        cluster.wait_for_status("restored from a backup");
        for value in 0..=newest - epoch(cluster) {
            cluster.pando(&format!("setting set inline_limit {value}")).unwrap();
        }
        assert_osd_refuses(cluster);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r57_osds_refuse_a_new_mon_with_the_old_cluster_id() {
    files_survive(Cluster::start("--replicas 3", None), &[], |cluster| {
        let id = cluster.status()["cluster_id"].as_str().unwrap().to_owned();
        remove_dirs(cluster, &["mon"]);
        let dir = cluster.daemons.data_dir("mon").display().to_string();
        let flags = ["--listen", "127.0.0.1:0", "--replicas", "3", "--cluster-id", &id, "--data-dir", &dir];
        create_cluster(&flags.map(str::to_owned)).unwrap();
        assert_osd_refuses(cluster);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r58_a_recovery_goes_on_without_a_lost_osd_if_the_administrator_accepts_that() {
    files_survive(Cluster::start("--replicas 3", None), &["--accept-data-loss"], |cluster| {
        remove_dirs(cluster, &["mon", "osd-3"]);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r57_ranks_refuse_the_database_under_a_backup_of_the_mon_until_the_recovery() {
    let Some(database) = Postgres::start() else { return };
    let mut cluster = Cluster::start(&format!("--replicas 3 --metadata-store {}", database.url(&[])), None);
    back_up_mon(&mut cluster);
    files_survive(cluster, &[], |cluster| {
        restore_mon(cluster);
        let osds = std::mem::take(&mut cluster.daemons.osds);
        cluster.daemons.restart_all().unwrap();
        cluster.wait_for_status("the one that the database has seen");
        cluster.daemons.osds = osds;
    });
}

#[test]
fn r58_the_bucket_alone_is_enough_for_a_recovery() {
    let Some(s3) = start_s3() else { return };
    let mut cluster = Cluster::start(&format!("--metadata-store {BUCKET} --data-store {BUCKET}"), Some(&s3));
    back_up_mon(&mut cluster);
    files_survive(cluster, &["--data-store", BUCKET], |cluster| {
        restore_mon(cluster);
        remove_dirs(cluster, &["osd-1", "osd-2", "osd-3"]);
        assert_osd_refuses(cluster);
        remove_dirs(cluster, &["mon"]);
    });
}
