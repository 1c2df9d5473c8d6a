//! The kernel's caches follow the leases (R43, R44). Each case has a directory of its own, because a directory gets no
//! leases for a second after a conflict.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use pando_test_support::wait::wait_until;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use crate::mounts::{World, run, with_two_mounts};

/// Creates a directory with the file `file`, and returns the directory on both mounts.
fn new_case(mounts: [&Path; 2], name: &str, content: &[u8]) -> [PathBuf; 2] {
    let dirs = mounts.map(|mount| mount.join(name));
    fs::create_dir(&dirs[0]).unwrap();
    fs::write(dirs[0].join("file"), content).unwrap();
    dirs
}

/// Returns all that a program can see of the names `file` and `other`.
fn view(dir: &Path) -> impl PartialEq + std::fmt::Debug + use<> {
    let describe = |name| {
        let found = fs::metadata(dir.join(name)).ok()?;
        let times = (found.modified().unwrap(), found.ctime_nsec());
        Some((found.ino(), found.len(), found.mode(), found.nlink(), times, fs::read(dir.join(name)).ok()))
    };
    let names: std::collections::BTreeSet<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    (["file", "other", "."].map(describe), names)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r43_each_kind_of_change_ends_what_the_other_kernel_has_cached() {
    let changes: [fn(PathBuf, PathBuf) -> std::io::Result<()>; 9] = [
        |_, other| fs::write(other, "new"),
        |_, other| fs::create_dir(other),
        |file, _| fs::remove_file(file),
        |file, _| fs::write(file, "longer than before"),
        |file, _| File::options().write(true).open(file)?.set_len(1),
        |file, _| fs::set_permissions(file, Permissions::from_mode(0o600)),
        fs::rename,
        fs::hard_link,
        |file, other| {
            let dir = File::open(file.parent().unwrap())?;
            let time = dir.metadata()?.modified()?;
            fs::rename(file, other).and_then(|()| dir.set_modified(time))
        },
    ];
    with_two_mounts(move |one, other| {
        for (number, change) in changes.into_iter().enumerate() {
            // The observer has an exclusive lease in the first case, and a shared one in the second.
            for observer in [0, 1] {
                let dirs = new_case([&one, &other], &format!("{number}-{observer}"), b"old");
                let (observer, writer) = (&dirs[observer], &dirs[1 - observer]);
                let before = view(observer);
                assert_eq!(view(observer), before);
                change(writer.join("file"), writer.join("other")).unwrap();
                let after = view(observer);
                assert_ne!(after, before, "{observer:?}");
                assert_eq!(after, view(writer), "{observer:?}");
            }
        }
    });
}

#[test]
fn r44_pages_end_although_size_and_time_are_the_same() {
    with_two_mounts(|one, other| {
        for (size, stays_open) in [(10, false), (10, true), (200_000, false), (200_000, true)] {
            let dirs = new_case([&one, &other], &format!("{size}-{stays_open}"), &vec![1; size]);
            let [written, read] = dirs.map(|dir| dir.join("file"));
            let open = stays_open.then(|| File::open(&read).unwrap());
            (0..2).for_each(|_| assert!(fs::read(&read).unwrap() == vec![1; size]));
            let writer = File::options().write(true).open(written).unwrap();
            let time = writer.metadata().unwrap().modified().unwrap();
            writer.write_all_at(&vec![2; size], 0).unwrap();
            writer.set_modified(time).unwrap();
            let mut bytes = vec![0; size];
            open.unwrap_or_else(|| File::open(&read).unwrap()).read_exact_at(&mut bytes, 0).unwrap();
            assert!(bytes == vec![2; size], "{read:?}");
        }
    });
}

#[test]
fn r43_a_renamed_name_ends_with_the_lease_on_its_new_directory() {
    with_two_mounts(|one, other| {
        for name in ["file", "dir"] {
            let [dir, seen] = new_case([&one, &other], name, b"old");
            ["dir", "to"].iter().for_each(|name| fs::create_dir(dir.join(name)).unwrap());
            fs::rename(dir.join(name), dir.join("to/moved")).unwrap();
            assert!(dir.join("to/moved").exists());
            fs::rename(seen.join("to/moved"), seen.join("to/again")).unwrap();
            assert_eq!(fs::metadata(dir.join("to/moved")).unwrap_err().kind(), ErrorKind::NotFound);
        }
    });
}

#[test]
fn r43_a_recall_leaves_file_systems_below_the_mount_attached() {
    with_two_mounts(|one, other| {
        let ([dir, seen], local) = (new_case([&one, &other], "dir", b""), tempfile::tempdir().unwrap());
        fs::create_dir(dir.join("below")).unwrap();
        if let Err(error) = mount_bind(local.path(), dir.join("below")) {
            return pando_test_support::skip(format_args!("root for a bind mount ({error})"));
        }
        fs::remove_file(seen.join("file")).unwrap();
        assert!(!dir.join("file").exists());
        unmount(dir.join("below"), UnmountFlags::empty()).expect("the file system is still mounted");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r40_changes_continue_without_the_rank_also_in_an_old_directory() {
    run(async {
        let Some(mut world) = World::start(1, 2).await else { return };
        world.run(|dirs| drop(new_case([&dirs[1], &dirs[0]], "dir", b"old"))).await;
        world.mounts.pop().unwrap().0.unmount().await.unwrap();
        world
            .run(|dirs| ["root", "dir/file", "dir/first"].map(|name| fs::write(dirs[0].join(name), "new").unwrap()))
            .await;
        world.cluster.kill_mds(0).await.unwrap();
        world.run(|dirs| fs::copy(dirs[0].join("dir/file"), dirs[0].join("dir/copy")).unwrap()).await;
        world.cluster.restart_mds(0).await.unwrap();
        let client = pando_client::Client::connect(&world.cluster.mon_addresses()).await.unwrap();
        assert_eq!(client.read("/dir/copy").await.unwrap(), "new");
        world.end().await;
    });
}

#[test]
fn r41_a_restored_time_outlasts_a_buffered_write() {
    with_two_mounts(|one, other| {
        let [dir, seen] = new_case([&one, &other], "dir", b"old");
        let file = File::options().write(true).open(dir.join("file")).unwrap();
        let time = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"new", 0).and_then(|()| file.set_modified(time)).unwrap();
        assert_eq!(fs::metadata(seen.join("file")).unwrap().modified().unwrap(), time);
    });
}

#[test]
fn r44_sendfile_sees_a_change_without_a_new_open() {
    with_two_mounts(|one, other| {
        let [dir, seen] = new_case([&one, &other], "dir", b"a");
        let (file, copy) = (File::open(seen.join("file")).unwrap(), tempfile::tempfile().unwrap());
        let send = || {
            let mut byte = [0];
            rustix::fs::sendfile(&copy, &file, Some(&mut 0), 1).unwrap();
            copy.read_exact_at(&mut byte, copy.metadata().unwrap().len() - 1).map(|()| byte).unwrap()
        };
        assert_eq!(&send(), b"a");
        File::options().write(true).open(dir.join("file")).unwrap().write_all_at(b"b", 0).unwrap();
        wait_until("the change is visible", || &send() == b"b");
    });
}
