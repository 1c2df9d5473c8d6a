//! Locks hold between mounts (R49). The kernel takes this process for another owner on each mount.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::FlockOperation::{LockExclusive, NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use crate::mounts::{World, run, with_two_mounts};

type Lock = fn(&File, FlockOperation) -> rustix::io::Result<()>;
const KINDS: [Lock; 2] = [|file, how| flock(file, how), |file, how| fcntl_lock(file, how)];

fn open(dir: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(dir.join("file")).unwrap()
}

#[test]
fn readers_share_a_lock_and_a_close_releases_it() {
    with_two_mounts(|one, other| {
        for lock in KINDS {
            let (first, second) = (open(&one), open(&other));
            [&first, &second].iter().for_each(|file| lock(file, NonBlockingLockShared).unwrap());
            assert_eq!(lock(&second, NonBlockingLockExclusive), Err(Errno::AGAIN));
            drop(first);
            lock(&second, LockExclusive).unwrap();
            assert_eq!(lock(&open(&one), NonBlockingLockShared), Err(Errno::AGAIN));
        }
    });
}

#[test]
fn a_counter_under_a_lock_loses_no_increment() {
    with_two_mounts(|one, other| {
        fs::write(one.join("file"), [0]).unwrap();
        let count = |dir: &Path, lock: Lock| {
            let (file, mut value) = (open(dir), [0]);
            for _ in 0..50 {
                lock(&file, LockExclusive).unwrap();
                file.read_exact_at(&mut value, 0).unwrap();
                file.write_all_at(&[value[0] + 1], 0).unwrap();
                lock(&file, Unlock).unwrap();
            }
        };
        for lock in KINDS {
            std::thread::scope(|scope| drop([&one, &other].map(|dir| scope.spawn(move || count(dir, lock)))));
        }
        assert_eq!(fs::read(other.join("file")).unwrap(), [200]);
    });
}

#[test]
fn a_signal_ends_the_wait_for_a_lock() {
    with_two_mounts(|one, other| {
        let held = open(&one);
        flock(&held, LockExclusive).unwrap();
        // flock(1) ends its wait by a signal that it handles.
        let waiter = Command::new("flock").args(["-w", "0.3", "-E", "7"]).arg(other.join("file")).arg("true").status();
        assert_eq!(waiter.unwrap().code(), Some(7));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn locks_survive_the_death_of_the_rank() {
    run(async {
        let Some(mut world) = World::start(1, 2).await else { return };
        let held = world.run(|dirs| {
            let file = open(&dirs[0]);
            KINDS.iter().for_each(|lock| lock(&file, LockExclusive).unwrap());
            file
        });
        let held = held.await;
        world.cluster.kill_mds(0).await.unwrap();
        world.cluster.restart_mds(0).await.unwrap();
        let checking = world.run(move |dirs| {
            assert_eq!(KINDS.map(|lock| lock(&open(&dirs[1]), NonBlockingLockShared)), [Err(Errno::AGAIN); 2]);
            drop(held);
            assert_eq!(KINDS.map(|lock| lock(&open(&dirs[1]), LockExclusive)), [Ok(()); 2]);
        });
        checking.await;
        world.end().await;
    });
}
