//! Random runs of whole placement groups under faults.

use crate::world::{Syncs, World};

fn run(seed: u64, steps: usize) -> World {
    let mut world = World::new(seed);
    for _ in 0..steps {
        world.step();
    }
    finish(&mut world);
    world
}

fn finish(world: &mut World) {
    world.settle();
    world.check();
    world.thin();
    world.check();
}

/// Each vintage that is still read returns its bytes, also after a scrub has repaired it. A `Thin` leaves nothing else.
#[test]
fn r102_r103_vintages_keep_their_bytes_until_nobody_reads_them() {
    let (mut copies_read, mut thins, mut freed_files, mut repairs) = (0, 0, 0, 0);
    for seed in 0..200 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.has_only_vintages = true;
        world.faults = seed % 3 > 0;
        for _ in 0..6000 {
            world.step();
        }
        world.settle();
        repairs += u64::from(world.damage_a_vintage_and_scrub());
        finish(&mut world);
        let counts = world.vintage_counts();
        copies_read += counts.copies_read;
        thins += counts.thins;
        freed_files += counts.freed_files;
    }
    let reached = format!("{copies_read} reads of copies, {thins} thins, {freed_files} freed files, {repairs} repairs");
    println!("{reached}");
    assert!(copies_read > 300 && thins > 1000 && freed_files > 20 && repairs > 20, "too few events: {reached}");
}

/// The faults are crashes, isolation, broken streams, late copies, slow maps, and disks that lose their last writes.
/// Writes that were acknowledged, or read, survive, and in the end all copies are equal (I1, I2, R2, R22, R25, R26,
/// R78, R79, R102, R103).
/// `PANDO_SEEDS=1000..5000` chooses other seeds.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn i1_acknowledged_writes_survive_faults_and_all_copies_become_equal() {
    let range = std::env::var("PANDO_SEEDS").unwrap_or_else(|_| "0..400".to_owned());
    let (from, to) = range.split_once("..").expect("a range");
    let (mut acknowledged, mut purged, mut losses) = (0, 0, 0);
    let mut syncs = Syncs::default();
    for seed in from.parse::<u64>().unwrap()..to.parse().unwrap() {
        let result = std::panic::catch_unwind(|| run(seed, 3000));
        match result {
            Ok(world) => {
                acknowledged += world.acknowledged;
                purged += world.purged;
                losses += world.losses;
                syncs.patches += world.syncs.patches;
                syncs.undone += world.syncs.undone;
                syncs.resumed += world.syncs.resumed;
            }
            Err(panic) => {
                eprintln!("seed {seed} failed");
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(acknowledged > 10_000, "the faults left no room for work: {acknowledged}");
    assert!(purged > 1000, "the faults left no room for purges: {purged}");
    assert!(losses > 100, "hardly a disk lost anything: {losses}");
    println!("{syncs:?}");
    assert!(syncs.patches > 1000 && syncs.undone > 20 && syncs.resumed > 20, "too few syncs of a kind: {syncs:?}");
}

/// Damaged objects keep no copy from joining. A scrub then repairs those that a remaining disk could read.
#[test]
fn r183_copies_join_although_objects_are_unreadable() {
    let mut copied_losses = 0;
    for seed in 0..60 {
        println!("seed {seed}");
        let mut world = run(seed, 200);
        let has_faults = seed % 2 == 0;
        world.lose_pages(has_faults);
        for _ in 0..2000 {
            world.step();
        }
        let replaced = world.replace_a_disk();
        world.settle();
        world.scrub_all_objects();
        world.check_lost_pages(if has_faults { 0 } else { !(1 << replaced) & 0b111 });
        finish(&mut world);
        copied_losses += world.syncs.copied_losses;
    }
    assert!(copied_losses > 60, "too few events: {copied_losses}");
}

#[test]
fn r183_a_copy_that_is_compared_in_full_keeps_the_last_good_page() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut world = run(seed, 200);
        world.lose_pages(false);
        world.forget_a_position();
        world.settle();
        world.scrub_all_objects();
        world.check_lost_pages(0b111);
        finish(&mut world);
    }
}

/// The member with the good page may be the one that the new copy replaces.
#[test]
fn r183_a_new_copy_gets_each_page_that_a_member_can_read() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut world = run(seed, 200);
        world.lose_pages(false);
        let replaced = world.replace_a_disk();
        world.settle();
        world.check_new_copy(replaced);
        world.scrub_all_objects();
        finish(&mut world);
    }
}

#[test]
fn without_faults_everything_is_acknowledged() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.faults = false;
        for _ in 0..2000 {
            world.step();
        }
        world.settle();
        world.check();
        assert!(world.acknowledged > 100);
    }
}
