//! Spills during which settings change, a snapshot is made, or the objects cannot be written (R24, R103, R106).

use pando_mds_core::SpillContent;
use pando_mds_core::api::FollowUp;
use pando_proto::PoolId;
use pando_proto::generation::vintage_of;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;

use super::Shell;
use super::clones::clone;
use crate::rig::{read_file, resize, write_file};

const SIZE: u64 = 3 << 20;

fn begin_spill(shell: &mut Shell, path: &str) -> SpillContent {
    let ino = shell.ino(path);
    let (intent, content) = shell.ns.begin_spill(ino, 0, &shell.context).unwrap();
    shell.commit(intent);
    assert!(shell.ns.begin_spill(ino, 0, &shell.context).is_err(), "a file has one spill at a time");
    content
}

fn finish_spill(shell: &mut Shell, path: &str) {
    let ino = shell.ino(path);
    let end = shell.ns.finish_spill(ino).unwrap();
    shell.commit(end);
    assert_eq!(shell.keys(b'p'), []);
}

#[test]
fn r106_a_copy_of_shared_objects_keeps_their_layout_also_after_a_failure() {
    let mut shell = Shell::new();
    shell.ok(write_file("source", b"text"));
    shell.ok(resize("source", SIZE));
    shell.take_snapshot();
    shell.ok(clone(0, "@1/source", "copy", false));
    shell.ns.set_object_size(4096);
    shell.ns.set_data_pool(PoolId(9));
    let source = shell.inode("source");
    let shared = SpillContent::Objects(SharedObjects { ino: shell.ino("source").0, vintage: 0 });
    let ino = shell.ino("copy");

    assert_eq!(begin_spill(&mut shell, "copy"), shared);
    let written_in = shell.inode("copy").spill_generation;
    let abort = shell.ns.abort_spill(ino).unwrap();
    let [FollowUp::Purge(_, purge)] = abort.follow_up.to_vec().try_into().unwrap();
    assert_eq!((purge.pool, purge.object_size, purge.from, purge.max_size), (source.pool, source.object_size, 0, SIZE));
    shell.commit(abort);
    assert!(written_in < purge.generation && purge.generation < shell.inode("copy").generation, "R22");

    assert_eq!(begin_spill(&mut shell, "copy"), shared);
    let written_in = shell.inode("copy").spill_generation;
    finish_spill(&mut shell, "copy");
    let copy = shell.inode("copy");
    assert_eq!((copy.origin.is_some(), copy.generation, copy.max_size), (false, written_in, SIZE));
    let content = |it: InodeRecord| (it.home, it.pool, it.object_size, it.size, it.object_history);
    assert_eq!(content(copy), content(source));
    assert!(shell.ns.begin_spill(ino, 0, &shell.context).is_err(), "the file has its own objects");
}

#[test]
fn r103_a_snapshot_during_a_spill_keeps_the_body() {
    let mut shell = Shell::new();
    shell.ok(write_file("f", b"text"));
    let layout = (shell.ns.config().data_pool.0, shell.ns.config().object_size);
    assert_eq!(begin_spill(&mut shell, "f"), SpillContent::Body("text".into()));
    shell.take_snapshot();
    shell.ns.set_object_size(4096);
    shell.ns.set_data_pool(PoolId(9));
    finish_spill(&mut shell, "f");
    let file = shell.inode("f");
    assert_eq!(
        (file.home(), (file.pool, file.object_size), vintage_of(file.generation)),
        (DataHome::Objects, layout, 1)
    );
    let Reply::ReadFile(kept) = shell.ok(read_file(".snapshots/s1/f")) else { panic!("wrong reply") };
    assert_eq!(kept.body, Some("text".into()));
}
