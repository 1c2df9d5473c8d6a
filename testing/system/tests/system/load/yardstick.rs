//! Programs on the file system of `loadgen floor --fuse`.

use std::path::Path;
use std::process::Command;

use pando_local_cluster::process::Process;
use pando_test_support::wait::DEADLINE;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tempfile::TempDir;

struct Yardstick {
    process: Process,
    dir: TempDir,
}

impl Yardstick {
    /// Mounts a yardstick. Returns `None` without FUSE, and prints a message that the test runner shows.
    fn start() -> Option<Self> {
        if !Path::new("/dev/fuse").exists() || !rustix::process::geteuid().is_root() {
            pando_test_support::skip("root and /dev/fuse");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let process =
            Process::spawn(Command::new(crate::loadgen_program()).args(["floor", "--fuse"]).arg(dir.path())).unwrap();
        process.wait_for_line(DEADLINE, |line| line.contains("is mounted").then_some(())).unwrap();
        Some(Self { process, dir })
    }

    fn run_script(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-exc", script]).current_dir(&self.dir).env("LOADGEN", crate::loadgen_program());
        let output = shell.env("CRATE", concat!(env!("CARGO_MANIFEST_DIR"), "/../../loadgen")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

impl Drop for Yardstick {
    fn drop(&mut self) {
        let _ = unmount(self.dir.path(), UnmountFlags::DETACH);
    }
}

#[test]
fn tar_cp_git_and_rm_work() {
    let Some(yardstick) = Yardstick::start() else { return };
    yardstick.run_script(
        r#"tar cf all.tar -C "$CRATE" src traces; mkdir a; tar xf all.tar -C a; tar df all.tar -C a
        ln -s src/lib.rs a/symlink; ln a/src/lib.rs a/link; cp -a a b; diff -r a b
        test "$(stat -c '%h %o' b/link)" = '2 65536'
        git init -q a; git -C a add .; git -C a -c user.name=a -c user.email=a commit -qm a
        git clone -q a c; git -C c fsck; diff -r -x .git b c
        echo old >f; cat f; echo new | dd of=f conv=notrunc; exec 3<f; rm f; test "$(cat <&3)" = new
        if rmdir b || mv -T c b; then exit 1; fi
        mv c b; rm -rf a b all.tar; test -z "$(ls -A)"; test "$(stat -c %h .)" = 2"#,
    );
}

#[test]
fn a_replay_has_no_mismatch() {
    let Some(yardstick) = Yardstick::start() else { return };
    yardstick.run_script(r#""$LOADGEN" replay --trace small --clients 1 --target posix:."#);
}

#[test]
fn a_signal_unmounts_although_a_file_is_open() {
    for signal in [Signal::INT, Signal::TERM] {
        let Some(mut yardstick) = Yardstick::start() else { return };
        let _open = std::fs::File::create(yardstick.dir.path().join("file")).unwrap();
        assert!(yardstick.process.end_by(signal, DEADLINE).unwrap().success());
        assert_eq!(std::fs::read_dir(&yardstick.dir).unwrap().count(), 0);
    }
}

#[test]
fn umount_ends_the_process() {
    let Some(mut yardstick) = Yardstick::start() else { return };
    unmount(yardstick.dir.path(), UnmountFlags::empty()).unwrap();
    assert!(yardstick.process.wait(DEADLINE).unwrap().success());
}
