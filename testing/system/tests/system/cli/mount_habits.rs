//! A mount behaves as mount(8), umount(8) and systemd expect.

use crate::cli::mount_scripts::run_script;

#[test]
fn fstab_lines_mount_once_and_remount() {
    run_script(include_str!("mount_habits/fstab_lines_mount_once_and_remount.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r41_a_job_that_ends_after_umount_keeps_its_output() {
    run_script(
        r#"start_cluster; mkdir a; head -c 8M /dev/urandom >sample
        # umount(8) calls the helper only for a relative path. The end of the namespace kills the mount.
        for path in a "$PWD/a"; do
          unshare --pid --kill-child sh -ec 'pando mount -b / a; rm -f a/result; cp sample a/result; umount "$0"' "$path"
          pando cat /result | cmp - sample
        done"#,
    );
}

#[test]
fn a_background_mount_leaves_its_start_directory_and_logs_to_syslog() {
    let log = tempfile::tempdir().unwrap();
    let syslog = std::os::unix::net::UnixDatagram::bind(log.path().join("log")).unwrap();
    run_script(&format!(
        r#"start_cluster; mkdir a stick dev; mount -t tmpfs tmpfs stick
        mount -t tmpfs tmpfs dev; cp -a /dev/{{fuse,null,urandom}} dev; ln -s {}/log dev/log; mount --bind dev /dev
        (cd stick; RUST_LOG=fuser=debug pando mount --background / ../a)
        umount stick
        touch a/file"#,
        log.path().display()
    ));
    if crate::cli::mount::can_mount() {
        let mut message = [0; 4096];
        syslog.set_nonblocking(true).unwrap();
        syslog.recv(&mut message).unwrap();
        assert!(message.starts_with(b"<31>pando["), "{}", String::from_utf8_lossy(&message));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn systemd_hears_of_the_start_when_the_servers_have_come() {
    let dir = tempfile::tempdir().unwrap();
    let systemd = std::os::unix::net::UnixDatagram::bind(dir.path().join("notify")).unwrap();
    run_script(&format!(
        r#"start_cluster; kill $cluster; wait $cluster; mkdir a
        NOTIFY_SOCKET={}/notify pando mount -o wait / a &
        # A mount without the option gives up.
        fails pando mount / a
        start_cluster
        wait_for mountpoint -q a
        pando umount a; wait %?NOTIFY"#,
        dir.path().display()
    ));
    if crate::cli::mount::can_mount() {
        let mut message = [0; 7];
        systemd.set_nonblocking(true).unwrap();
        systemd.recv(&mut message).unwrap();
        assert_eq!(&message, b"READY=1");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_mount_also_waits_for_a_mon_that_stops_during_its_start() {
    run_script(include_str!("mount_habits/a_mount_also_waits_for_a_mon_that_stops_during_its_start.sh"));
}

#[test]
fn umount_refuses_other_file_systems_and_directories_within_a_mount() {
    run_script(
        r#"start_cluster; start_mount a; mkdir a/below other; mount -t tmpfs tmpfs other
        fails pando umount other 2>message; grep -q 'type tmpfs, not Pando' message; mountpoint other
        fails pando umount a/below 2>message; grep -q 'is not mounted' message; mountpoint a"#,
    );
}
