//! The disks, mirrors, S3 objects and disk cache that commit 40230585 has left (`testing/system/tests/data/40230585`).
//! The submodules do the same for later releases.

mod release_0_6;
mod stores;

use pando_test_support::ports::reserve_port;

use crate::cli::mount_datasets::HELPERS;
use crate::cli::mount_scripts::run_script;

/// Runs a script in a directory with the parts of an archive. The other files of its commit are in `$fixtures`.
/// `start_old_cluster FLAGS` starts the cluster in `data`, and `$free_port` is for a further server.
#[track_caller]
fn run_with_archive(commit: &str, archive: &[u8], script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = tar::Archive::new(ruzstd::decoding::StreamingDecoder::new(archive).unwrap());
    archive.set_preserve_permissions(true);
    archive.unpack(dir.path()).unwrap();
    let unpacked = dir.path().display();
    let mon_port = reserve_port();
    let free_port = reserve_port();
    run_script(&format!(
        r#"{HELPERS}
        fixtures=$PROJECT/testing/system/tests/data/{commit}; free_port={free_port}; mv "{unpacked}"/* .
        start_old_cluster() {{
          : >up.json; [[ " $* " = *" --mds "* ]] || set -- --mds 1 "$@"
          env -u PANDO_CREDENTIAL -u PANDO_MONS pando up --json --http off --data data --mon-port {mon_port} "$@" >up.json &
          cluster=$!
          until [ -s up.json ]; do kill -0 $cluster; sleep 0.1; done
        }}
        export PANDO_MONS=127.0.0.1:{mon_port}
        {script}"#
    ));
}

/// Starts the secured cluster of an archive, and runs a script as its administrator. `$up_flags` are for a restart.
#[track_caller]
fn run_with_secured_cluster(commit: &str, archive: &[u8], script: &str) {
    let start = "up_flags='--secure --osds 3 --replicas 2 --mds 2'; start_old_cluster $up_flags
        export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem";
    run_with_archive(commit, archive, &format!("{start}\n{script}"));
}

#[track_caller]
fn run_with_old_cluster(script: &str) {
    run_with_secured_cluster("40230585", include_bytes!("../../data/40230585/data.tar.zst"), script);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn disks_of_40230585_keep_their_kinds_and_its_cache_gives_hits() {
    run_with_old_cluster(include_str!("old_services/disks_of_40230585_keep_their_kinds_and_its_cache_gives_hits.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn mirrors_of_40230585_continue_and_their_targets_can_be_promoted() {
    run_with_old_cluster(include_str!(
        "old_services/mirrors_of_40230585_continue_and_their_targets_can_be_promoted.sh"
    ));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s3_keys_objects_and_uploads_of_40230585_are_served_as_before() {
    if !cfg!(feature = "s3") {
        return;
    }
    run_with_old_cluster(include_str!("old_services/s3_keys_objects_and_uploads_of_40230585_are_served_as_before.sh"));
}
