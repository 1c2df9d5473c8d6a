//! New records avoid crowded shards, and bodies move out of them (R82, R83).

use std::sync::Arc;

use pando_mds_core::check::{Finding, InodeProblem};
use pando_mds_core::records::Key;
use pando_mds_core::{Config, Placement};
use pando_proto::{Ino, ShardId};

use crate::random::findings;
use crate::rig::*;

const BODY: [u8; 200] = [7; 200];

fn roomy_config() -> Config {
    Config { inline_limit: 1000, ..config() }
}

/// Makes the shard of the root and the direct shards before `fill` crowded.
fn crowd(rig: &mut Rig, fill: u32) -> ShardId {
    let crowded = (0..fill).map(ShardId::direct).chain([Ino::ROOT.shard()]).collect();
    rig.ns.set_placement(Placement { fill_shard: Some(ShardId::direct(fill)), crowded: Arc::new(crowded) });
    ShardId::direct(fill)
}

fn stored_bodies(rig: &mut Rig) -> Vec<Key> {
    rig.flush();
    rig.store.keys().filter(|key| key[0] == b'b').map(key_of).collect()
}

fn with_a_moved_body() -> (Rig, Ino, ShardId) {
    let mut rig = Rig::new(roomy_config());
    let ino = Ino(rig.write("f", &BODY).ino);
    let fill = crowd(&mut rig, 0);
    rig.move_body(ino);
    assert_eq!(stored_bodies(&mut rig), [Key::MovedBody(fill, ino)]);
    (rig, ino, fill)
}

#[test]
fn r82_a_new_file_of_a_crowded_directory_goes_to_the_fill_shard() {
    let mut rig = Rig::new(roomy_config());
    let fill = crowd(&mut rig, 0);
    let ino = Ino(rig.write("f", &BODY).ino);
    assert_eq!((ino.shard(), stored_bodies(&mut rig)), (fill, vec![Key::Body(ino)]));
    rig.restart(roomy_config());
    assert_eq!(rig.read("f"), BODY);
}

#[test]
fn r82_a_written_body_leaves_a_crowded_shard_and_exists_once() {
    let (mut rig, ino, _) = with_a_moved_body();
    let fill = crowd(&mut rig, 1);
    rig.write("f", b"second");
    assert_eq!(stored_bodies(&mut rig), [Key::MovedBody(fill, ino)]);

    rig.restart(roomy_config());
    assert_eq!(rig.read("f"), b"second");
    rig.ok(unlink("f"));
    assert_eq!(stored_bodies(&mut rig), []);
}

#[test]
fn r83_a_moved_body_keeps_its_content_and_the_attributes() {
    let (mut rig, ino, _) = with_a_moved_body();
    let before = rig.stat("f");
    rig.restart(roomy_config());
    rig.now += 1;
    let fill = crowd(&mut rig, 1);
    rig.move_body(ino);
    assert_eq!(stored_bodies(&mut rig), [Key::MovedBody(fill, ino)]);

    rig.restart(roomy_config());
    assert_eq!((rig.stat("f"), rig.read("f")), (before, BODY.to_vec()));
}

#[test]
fn r82_a_check_finds_a_moved_body_that_is_missing_or_left_over() {
    let (mut rig, ino, fill) = with_a_moved_body();
    assert_eq!(findings(&rig.store), []);
    let body = rig.store.remove(&stored_key(&Key::MovedBody(fill, ino))).unwrap();
    let other = ShardId::direct(1);
    rig.store.insert(stored_key(&Key::MovedBody(other, ino)), body);

    let found = findings(&rig.store);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found.contains(&Finding::Inode(ino, InodeProblem::Size(BODY.len() as i64))), "{found:?}");
    assert!(found.contains(&Finding::LeakedBody(Key::MovedBody(other, ino))), "{found:?}");
}
