//! A mount outlives the servers.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};

use pando_test_support::wait::wait_until;

use crate::mounts::{World, run};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn calls_wait_while_a_rank_restarts_and_open_files_stay_usable() {
    run(async {
        let Some(mut world) = World::start(1, 1).await else { return };
        let files = world
            .run(|dirs| {
                let open = |number| {
                    let path = dirs[0].join(format!("{number}"));
                    File::options().read(true).write(true).create_new(true).open(path).unwrap()
                };
                let files: Vec<File> = (0..50).map(open).collect();
                fs::remove_file(dirs[0].join("7")).unwrap();
                files
            })
            .await;
        world.cluster.kill_mds(0).await.unwrap();
        let dir = world.mounts[0].1.path().to_owned();
        let waiting = tokio::task::spawn_blocking(move || {
            files.iter().for_each(|file| file.write_all_at(b"after the outage", 0).unwrap());
            let mut bytes = [0; 5];
            files[7].read_exact_at(&mut bytes, 0).unwrap();
            assert_eq!(&bytes, b"after", "the removed file is still open");
            fs::read(dir.join("9")).unwrap()
        });
        world.cluster.restart_mds(0).await.unwrap();
        let content = world.wait(waiting).await;
        assert_eq!(content, b"after the outage");
        world.end().await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_program_that_waits_for_the_cluster_can_be_killed() {
    run(async {
        let Some(mut world) = World::start(1, 1).await else { return };
        world.cluster.kill_mds(0).await.unwrap();
        let path = world.mounts[0].1.path().join("file");
        let killed = tokio::task::spawn_blocking(move || {
            let mut program = Command::new("cat").arg(path).stderr(Stdio::null()).spawn().unwrap();
            // The program waits for the rank as soon as it looks the file up.
            let state = || fs::read_to_string(format!("/proc/{}/wchan", program.id())).unwrap_or_default();
            wait_until("the program waits", || state().contains("fuse") || state().contains("request_wait"));
            program.kill().unwrap();
            program.wait().unwrap()
        });
        let status = world.wait(killed).await;
        assert!(!status.success());
        world.cluster.restart_mds(0).await.unwrap();
        world.end().await;
    });
}
