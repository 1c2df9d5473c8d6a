//! System calls whose implementation is in the mount itself. The rest of POSIX is covered by pjdfstest and fsx in
//! `.ci/steps/mount`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use pando_fuse::{Mount, MountError, MountOptions};
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, RenameFlags, SeekFrom, fallocate, mknodat, renameat_with, seek};

use crate::mounts::{World, run, with_two_mounts};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_directory_can_be_emptied_while_it_is_listed() {
    with_two_mounts(|dir, _| {
        let count = 600;
        (0..count).for_each(|number| drop(File::create(dir.join(format!("{number}"))).unwrap()));
        let mut removed = 0;
        for entry in fs::read_dir(&dir).unwrap() {
            fs::remove_file(entry.unwrap().path()).unwrap();
            removed += 1;
        }
        assert_eq!(removed, count);
        fs::remove_dir(&dir).unwrap_err();
        assert!(fs::read_dir(&dir).unwrap().next().is_none());
    });
}

/// Returns the names at the position of an open directory, and the positions after them.
fn list(dir: &File, from: u64) -> Vec<(String, u64)> {
    seek(dir, SeekFrom::Start(from)).unwrap();
    let mut buffer = Vec::with_capacity(4096);
    let mut entries = rustix::fs::RawDir::new(dir, buffer.spare_capacity_mut());
    let mut found = Vec::new();
    while let Some(entry) = entries.next() {
        let entry = entry.unwrap();
        found.push((entry.file_name().to_str().unwrap().to_owned(), entry.next_entry_cookie()));
    }
    found
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn positions_in_a_directory_stay_valid_while_it_changes() {
    with_two_mounts(|dir, other| {
        (0..500).for_each(|number| drop(File::create(dir.join(format!("{number:04}"))).unwrap()));
        let open = File::open(&dir).unwrap();
        let entries = list(&open, 0);
        assert_eq!(entries.len(), 502);
        (0..500).step_by(2).for_each(|number| fs::remove_file(other.join(format!("{number:04}"))).unwrap());
        for at in [400, 30, 499] {
            let rest = list(&open, entries[at].1);
            let is_there = |(name, _): &&(String, u64)| other.join(name).exists();
            let names = |entries: &[(String, u64)]| {
                entries.iter().filter(is_there).map(|(name, _)| name.clone()).collect::<Vec<_>>()
            };
            assert_eq!(names(&rest), names(&entries[at + 1..]), "after entry {at}");
        }
        assert_eq!(list(&open, 0).len(), 252, "a new listing");
    });
}

#[test]
fn fallocate_extends_keeps_and_zeroes() {
    with_two_mounts(|dir, _| {
        let file = File::options().read(true).write(true).create_new(true).open(dir.join("file")).unwrap();
        file.write_all_at(&[7; 10_000], 0).unwrap();
        fallocate(&file, FallocateFlags::empty(), 5_000, 1_000).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 10_000, "a larger file is not cut");
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 50_000).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 10_000);
        fallocate(&file, FallocateFlags::empty(), 0, 20_000).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 20_000);
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 100, 50_000).unwrap();
        let mut expected = vec![0; 20_000];
        expected[..100].fill(7);
        assert!(fs::read(dir.join("file")).unwrap() == expected);
        let refused = fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, 4096).unwrap_err();
        assert_eq!(refused, rustix::io::Errno::OPNOTSUPP);
    });
}

#[test]
fn a_sparse_file_occupies_the_blocks_that_were_written() {
    with_two_mounts(|dir, other| {
        let file = File::create_new(dir.join("file")).unwrap();
        file.set_len(10 << 20).unwrap();
        assert_eq!(file.metadata().unwrap().blocks(), 0);
        file.write_all_at(&[7; 4096], 5 << 20).unwrap();
        let found = fs::metadata(other.join("file")).unwrap();
        assert_eq!((found.len(), found.blocks()), (10 << 20, 8));
    });
}

#[test]
fn special_files_and_renames_with_flags_work() {
    with_two_mounts(|dir, other| {
        mknodat(CWD, dir.join("fifo"), FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
        mknodat(CWD, dir.join("null"), FileType::CharacterDevice, Mode::from_raw_mode(0o600), 0x0103).unwrap();
        let null = fs::metadata(other.join("null")).unwrap();
        assert!(null.file_type().is_char_device() && null.rdev() == 0x0103);
        let rename = |from: &str, to: &str, flags| renameat_with(CWD, dir.join(from), CWD, dir.join(to), flags);
        assert_eq!(rename("fifo", "null", RenameFlags::NOREPLACE), Err(rustix::io::Errno::EXIST));
        rename("fifo", "null", RenameFlags::EXCHANGE).unwrap();
        assert!(fs::metadata(other.join("null")).unwrap().file_type().is_fifo());
    });
}

#[test]
fn names_of_any_bytes_are_possible() {
    use std::os::unix::ffi::OsStrExt as _;
    with_two_mounts(|dir, other| {
        let name = OsStr::from_bytes(b"\xff\n \"\x01");
        fs::write(dir.join(name), "x").unwrap();
        assert_eq!(fs::read_dir(&other).unwrap().next().unwrap().unwrap().file_name(), name);
        let long = fs::write(dir.join("n".repeat(256)), "x").unwrap_err();
        assert_eq!(long.raw_os_error(), Some(rustix::io::Errno::NAMETOOLONG.raw_os_error()));
    });
}

#[test]
fn a_mount_that_cannot_begin_says_what_to_do() {
    run(async {
        let Some(world) = World::start(1, 1).await else { return };
        let mons = world.cluster.mon_addresses().join(",");
        let (dir, options) = (tempfile::tempdir().unwrap(), MountOptions::default());
        let start = async |source: &str, dir: &Path| Mount::start(&mons, Path::new(source), dir, &options).await;
        let missing = start("/", &dir.path().join("missing")).await.unwrap_err();
        assert!(missing.to_string().contains("mkdir"), "{missing}");
        std::fs::write(dir.path().join("file"), "").unwrap();
        assert!(matches!(start("/", &dir.path().join("file")).await, Err(MountError::BadMountPoint(_))));
        assert!(matches!(start("/missing", dir.path()).await, Err(MountError::Cluster(_))));
        world.run(|dirs| fs::write(dirs[0].join("file"), "").unwrap()).await;
        assert!(matches!(start("/file", dir.path()).await, Err(MountError::NotADirectory(_))));
        world.end().await;
    });
}

#[test]
fn a_directory_of_the_cluster_can_be_mounted_alone() {
    run(async {
        let Some(world) = World::start(1, 1).await else { return };
        world.run(|dirs| fs::create_dir_all(dirs[0].join("a/b")).unwrap()).await;
        let (mons, dir) = (world.cluster.mon_addresses().join(","), tempfile::tempdir().unwrap());
        let options = MountOptions { read_only: true, ..MountOptions::default() };
        let mount = Mount::start(&mons, Path::new("/a"), dir.path(), &options).await.unwrap();
        let path = dir.path().to_owned();
        world
            .run(move |dirs| {
                fs::write(dirs[0].join("a/b/file"), "x").unwrap();
                assert_eq!(fs::read_to_string(path.join("b/file")).unwrap(), "x");
                assert_eq!(fs::metadata(&path).unwrap().ino(), 1);
                let refused = fs::write(path.join("new"), "x").unwrap_err();
                assert_eq!(refused.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
            })
            .await;
        mount.unmount().await.unwrap();
        world.end().await;
    });
}

#[test]
fn a_directory_and_a_fifo_have_attributes_after_their_removal() {
    with_two_mounts(|dir, other| {
        fs::create_dir(dir.join("dir")).unwrap();
        mknodat(CWD, dir.join("fifo"), FileType::Fifo, Mode::from_raw_mode(0o640), 0).unwrap();
        let open = File::open(dir.join("dir")).unwrap();
        let fifo = File::options().read(true).write(true).open(dir.join("fifo")).unwrap();
        fs::remove_dir(dir.join("dir")).unwrap();
        fs::remove_file(other.join("fifo")).unwrap();
        assert_eq!(open.metadata().unwrap().nlink(), 0);
        let fifo = fifo.metadata().unwrap();
        assert_eq!((fifo.nlink(), fifo.mode() & 0o777), (0, 0o640));
        // A program whose working directory was removed can list it.
        let working = format!("/proc/self/fd/{}/.", open.as_raw_fd());
        assert!(fs::read_dir(working).unwrap().next().is_none());
        fs::metadata(dir.join("dir")).unwrap_err();
    });
}

#[test]
fn holes_of_a_huge_file_are_found_and_punched() {
    use rustix::fs::SeekFrom::{Data, Hole};
    with_two_mounts(|dir, _| {
        let file = File::create_new(dir.join("file")).unwrap();
        file.write_all_at(b"data", 1 << 40).unwrap();
        let seek = |from| rustix::fs::seek(&file, from);
        assert_eq!([Hole(0), Data(0), Hole(1 << 40)].map(seek), [Ok(0), Ok(1 << 40), Ok((1 << 40) + 4)]);
        assert_eq!(seek(Data(1 << 41)), Err(rustix::io::Errno::NXIO));
        rustix::fs::fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, (1 << 40) + 2).unwrap();
        let mut bytes = [1; 4];
        file.read_exact_at(&mut bytes, 1 << 40).unwrap();
        assert_eq!(&bytes, b"\0\0ta");
    });
}

#[test]
fn enormous_arguments_get_errors_and_lose_nothing() {
    with_two_mounts(|dir, other| {
        let file = File::create_new(dir.join("file")).unwrap();
        file.write_all_at(b"kept", 0).unwrap();
        for offset in [1 << 50, i64::MAX as u64 - 2] {
            assert_eq!(file.write_at(b"x", offset).unwrap_err().kind(), std::io::ErrorKind::FileTooLarge);
            assert_eq!(file.set_len(offset + 1).unwrap_err().kind(), std::io::ErrorKind::FileTooLarge);
            assert_eq!(file.read_at(&mut [0], offset).unwrap(), 0);
        }
        let set = |name| rustix::fs::fsetxattr(&file, name, &[0; 65_536], rustix::fs::XattrFlags::empty());
        assert_eq!(["user.a", "odd"].map(set), [rustix::io::Errno::NOSPC, rustix::io::Errno::OPNOTSUPP].map(Err));
        let listed = File::open(&dir).unwrap();
        assert_eq!(list(&listed, i64::MAX as u64), []);
        assert_eq!(fs::read(other.join("file")).unwrap(), b"kept");
    });
}
