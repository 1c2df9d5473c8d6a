//! Walks through names that change meanwhile (R43).

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::sync::Barrier;

use rustix::fs::{Dir, Mode, OFlags};
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use crate::mounts::with_two_mounts;

#[test]
fn a_symlink_that_a_walk_has_reached_can_be_read_after_its_replacement() {
    with_two_mounts(|one, other| {
        for (name, replacer) in [("own", &one), ("foreign", &other)] {
            symlink("old", replacer.join(name)).unwrap();
            // The descriptor stops the walk between the lookup and the read of the target.
            let reached = rustix::fs::open(one.join(name), OFlags::PATH | OFlags::NOFOLLOW, Mode::empty()).unwrap();
            symlink("new", replacer.join("next")).unwrap();
            fs::rename(replacer.join("next"), replacer.join(name)).unwrap();
            assert_eq!(rustix::fs::readlinkat(&reached, "", Vec::new()).unwrap().as_bytes(), b"old");
            assert_eq!(fs::read_link(one.join(name)).unwrap().as_os_str(), "new");
        }
    });
}

#[test]
fn a_listing_has_the_inode_of_the_parent_also_after_a_move() {
    with_two_mounts(|one, other| {
        let check = |path: &str| {
            let mut entries = Dir::read_from(File::open(one.join(path)).unwrap()).unwrap().map(Result::unwrap);
            let dots = entries.find(|entry| entry.file_name() == c"..").unwrap();
            assert_eq!(dots.ino(), fs::metadata(one.join(path).parent().unwrap()).unwrap().ino(), "{path}");
        };
        for path in ["first/child", "second"] {
            fs::create_dir_all(one.join(path)).unwrap();
            check(path);
        }
        fs::rename(other.join("first/child"), other.join("second/child")).unwrap();
        check("second/child");
    });
}

#[test]
fn r43_a_recall_ends_the_names_and_attributes_that_came_with_a_listing() {
    with_two_mounts(|one, other| {
        let sizes_by_listing = |dir: &Path| {
            let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
            let mut sizes: Vec<_> = entries.map(|entry| (entry.file_name(), entry.metadata().unwrap().len())).collect();
            sizes.sort();
            sizes
        };
        for round in 0..8 {
            let [listed, changed] = [&one, &other].map(|mount| mount.join(round.to_string()));
            fs::create_dir_all(changed.join("directory")).unwrap();
            for name in ["grown", "removed", "replaced", "replacement"] {
                fs::write(changed.join(name), name).unwrap();
            }
            assert_eq!(sizes_by_listing(&listed), sizes_by_listing(&changed));
            // This listing finds a lease.
            assert_eq!(fs::read_dir(&listed).unwrap().count(), 5);

            fs::write(changed.join("grown"), "more than before").unwrap();
            fs::remove_file(changed.join("removed")).unwrap();
            fs::rename(changed.join("replacement"), changed.join("replaced")).unwrap();

            assert_eq!(fs::metadata(listed.join("grown")).unwrap().len(), 16);
            assert!(!listed.join("removed").exists() && !listed.join("replacement").exists());
            assert_eq!(fs::read(listed.join("replaced")).unwrap(), b"replacement");
            assert_eq!(sizes_by_listing(&listed), sizes_by_listing(&changed));
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r43_contended_directories_show_all_names_and_detach_no_file_system() {
    const ROUNDS: usize = 12;
    with_two_mounts(|one, other| {
        let local = tempfile::tempdir().unwrap();
        fs::create_dir(one.join("below")).unwrap();
        if let Err(error) = mount_bind(local.path(), one.join("below")) {
            return pando_test_support::skip(format_args!("root for a bind mount ({error})"));
        }
        for round in 0..ROUNDS {
            fs::create_dir_all(one.join(format!("busy/{round}"))).unwrap();
        }
        let mounts = [&one, &one, &one, &other, &other];
        let meeting = Barrier::new(mounts.len());
        // A panic would leave the other threads at the barrier, so the threads count their errors.
        let work = |me: usize| {
            let mut errors = 0;
            for round in 0..ROUNDS {
                let dir = mounts[me].join(format!("busy/{round}"));
                let count_names = || (0..mounts.len()).filter(|name| dir.join(name.to_string()).exists()).count();
                errors += count_names();
                meeting.wait();
                let log = dir.join(format!("{me}.log"));
                let changed = File::create(dir.join(me.to_string())).and(File::create(&log)).and(fs::remove_file(&log));
                meeting.wait();
                errors += usize::from(changed.is_err()) + mounts.len() - count_names();
            }
            errors
        };
        let errors = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..mounts.len()).map(|me| scope.spawn(move || work(me))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum::<usize>()
        });
        unmount(one.join("below"), UnmountFlags::empty()).expect("the file system is still mounted");
        assert_eq!(errors, 0);
    });
}
