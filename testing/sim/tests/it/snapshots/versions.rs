//! The earlier states of objects, inodes and names (R102, R104, R107).

use pando_client::{DifferenceKind, XattrMode};
use pando_sim::mount::Syscall::*;

use super::*;
use crate::scenarios::file;

#[test]
fn r102_each_snapshot_has_the_holes_and_the_data_of_its_time() {
    play(async |world, c| {
        let mut file = open(c, "/s/f").await;
        file.write_at(5 * OBJECT, "first").await.unwrap();
        world.snapshot("data").await;
        file.set_len(OBJECT).await.unwrap();
        file.set_len(6 * OBJECT).await.unwrap();
        world.snapshot("hole").await;
        file.write_at(5 * OBJECT, "again").await.unwrap();
        world.snapshot("again").await;
        file.set_len(0).await.unwrap();
        for (name, content) in [("data", "first"), ("hole", "\0\0\0\0\0"), ("again", "again")] {
            let kept = c.open(format!("/s/.snapshots/{name}/f")).await.unwrap();
            assert_eq!(kept.read_at(5 * OBJECT, 5).await.unwrap(), content, "{name}");
            assert!(name == "hole" || kept.seek_data(0).await.unwrap() == 5 * OBJECT, "{name}");
        }
        // The copy of a shared file looks for the objects of its vintage too.
        c.clone_tree("/s/.snapshots/data/f", "/out/f").await.unwrap();
        let clone = open(c, "/out/f").await;
        clone.write_at(0, "own").await.unwrap();
        assert_eq!(clone.read_at(5 * OBJECT, 9).await.unwrap(), "first");
        assert_eq!(clone.seek_hole(0).await.unwrap(), OBJECT);
    });
}

#[test]
fn r102_an_osd_that_has_missed_an_object_gets_its_copy() {
    play(async |world, c| {
        world.cluster.inject(Fault::Crash("osd-3".into())).await;
        c.write("/s/f", large('1')).await.unwrap();
        world.snapshot("v1").await;
        world.cluster.inject(Fault::Start("osd-3".into())).await;
        open(c, "/s/f").await.write_at(0, large('2')).await.unwrap();
        world.cluster.verify(c).await.unwrap();
        holds(c, "/s/.snapshots/v1/f", large('1')).await;
    });
}

#[test]
fn r104_a_file_that_leaves_the_tree_is_kept_when_it_is_overwritten() {
    play(async |world, c| {
        let contents = [("small", "old".to_owned()), ("large", large('o')), ("dir/below", "old".to_owned())];
        for (name, content) in &contents {
            file(c, &format!("/s/{name}"), content).await.unwrap();
        }
        c.write("/out/linked", large('l')).await.unwrap();
        c.hard_link("/out/linked", "/s/linked").await.unwrap();
        world.snapshot("v1").await;
        for name in ["small", "large", "dir"] {
            c.rename(format!("/s/{name}"), format!("/out/{name}")).await.unwrap();
        }
        c.remove_file("/s/linked").await.unwrap();
        for name in ["small", "large", "dir/below", "linked"] {
            open(c, &format!("/out/{name}")).await.write_at(0, "new").await.unwrap();
        }
        world.fail_over().await;
        for (name, content) in contents.iter().chain([&("linked", large('l'))]) {
            holds(c, &format!("/s/.snapshots/v1/{name}"), content).await;
        }
    });
}

#[test]
fn r104_a_spill_a_second_change_and_a_removal_leave_the_first_version() {
    play(async |world, c| {
        c.write("/s/f", "inline").await.unwrap();
        c.set_xattr("/s/f", "user.a", "1", XattrMode::Set).await.unwrap();
        let before = c.metadata("/s/f").await.unwrap();
        world.snapshot("v1").await;
        c.append("/s/f", large('2')).await.unwrap();
        c.set_permissions("/s/f", 0o600).await.unwrap();
        c.remove_xattr("/s/f", "user.a").await.unwrap();
        c.remove_file("/s/f").await.unwrap();
        c.write("/s/f", "another file").await.unwrap();
        sleep(SWEEP_TIME).await;
        holds(c, "/s/.snapshots/v1/f", "inline").await;
        assert_eq!(c.get_xattr("/s/.snapshots/v1/f", "user.a").await.unwrap(), "1");
        let kept = c.metadata("/s/.snapshots/v1/f").await.unwrap();
        assert_eq!(
            (kept.mode(), kept.modified(), kept.changed()),
            (before.mode(), before.modified(), before.changed())
        );
    });
}

#[test]
fn r104_the_removed_root_of_a_covered_subtree_stays_in_the_snapshot() {
    play(async |world, c| {
        file(c, "/s/sub/f", "kept").await.unwrap();
        c.create_dir("/s/empty").await.unwrap();
        for dir in ["/s/sub", "/s/empty"] {
            world.cluster.split_to(c, dir, 2).await.unwrap();
        }
        world.snapshot("v1").await;
        // In `/out`, no change of the file would store a version.
        c.rename("/s/sub", "/out/sub").await.unwrap();
        let moved = world.cluster.subtree_of(c, "/out/sub").await.unwrap();
        assert!(world.cluster.merge(c, moved).await.unwrap_err().contains("snapshots read"));
        c.remove_dir_all("/out/sub").await.unwrap();
        c.remove_dir("/s/empty").await.unwrap();
        assert_eq!(names(c, "/s/.snapshots/v1").await, ["empty", "sub"]);
        holds(c, "/s/.snapshots/v1/sub/f", "kept").await;
        let refusal = c.remove_dir("/s").await.unwrap_err();
        assert!(refusal.to_string().contains("snapshot"), "{refusal}");
    });
}

#[test]
fn r107_a_long_listing_has_exactly_the_names_of_its_time() {
    play(async |world, c| {
        let path = |number: usize| format!("/s/{number:04}");
        c.write_many((0..1200).step_by(2).map(|number| (path(number), "1".into()))).await;
        let before = names(c, "/s").await;
        world.snapshot("v1").await;
        c.write_many((0..1200).skip(1).step_by(2).map(|number| (path(number), "2".into()))).await;
        futures_util::future::try_join_all((0..1100).map(|number| c.remove_file(path(number)))).await.unwrap();
        assert_eq!(names(c, "/s/.snapshots/v1").await, before);
        let differences = c.diff("/s/.snapshots/v1", "/s").await.unwrap();
        let count = |kind| differences.iter().filter(|it| it.kind == kind).count();
        assert_eq!([DifferenceKind::Removed, DifferenceKind::Added, DifferenceKind::Changed].map(count), [550, 50, 0]);
    });
}

#[test]
fn r107_a_snapshot_refuses_changes_checks_permissions_and_leads_nowhere_else() {
    play(async |world, c| {
        file(c, "/s/private/f", "secret").await.unwrap();
        c.set_permissions("/s/private", 0o700).await.unwrap();
        c.symlink("/s/private/f", "/s/absolute").await.unwrap();
        c.symlink("private/f", "/s/relative").await.unwrap();
        world.snapshot("v1").await;
        c.set_permissions("/s/private", 0o755).await.unwrap();
        let top = "/s/.snapshots/v1";
        holds(c, &format!("{top}/relative"), "secret").await;
        assert_eq!(errno(c.as_user(7, 7, []).read(format!("{top}/private/f")).await), Errno::EACCES);
        assert_eq!(errno(c.read(format!("{top}/absolute")).await), Errno::EXDEV);
        assert_eq!(errno(c.read(format!("{top}/../../relative")).await), Errno::EXDEV);
        assert_eq!(errno(c.write(format!("{top}/new"), "").await), Errno::EROFS);
        assert_eq!(errno(c.remove_file(format!("{top}/relative")).await), Errno::EROFS);
        assert_eq!(errno(c.rename(format!("{top}/relative"), "/s/x").await), Errno::EROFS);
        assert_eq!(errno(c.hard_link(format!("{top}/private/f"), "/s/x").await), Errno::EROFS);
        assert_eq!(errno(c.open(format!("{top}/relative")).await.unwrap().set_permissions(0).await), Errno::EROFS);
        assert_eq!(errno(c.as_user(7, 7, []).remove_snapshot("/s", "v1").await), Errno::EPERM);
        assert!(!names(c, "/s").await.contains(&".snapshots".to_owned()));
    });
}

#[test]
fn r107_two_clones_in_a_snapshot_have_different_inode_numbers() {
    play(async |world, c| {
        file(c, "/out/dir/f", "1").await.unwrap();
        c.create_snapshot("/out", "base").await.unwrap();
        for clone in ["/s/a", "/s/b"] {
            c.clone_tree("/out/.snapshots/base", clone).await.unwrap();
        }
        world.snapshot("v1").await;
        let mut numbers = std::collections::BTreeSet::new();
        for top in ["/out/.snapshots/base", "/s/.snapshots/v1/a", "/s/.snapshots/v1/b"] {
            for path in ["dir", "dir/f"] {
                assert!(numbers.insert(c.metadata(format!("{top}/{path}")).await.unwrap().ino()), "{top}/{path}");
            }
        }
    });
}

#[test]
fn r107_a_log_may_create_a_real_entry_which_hides_the_snapshots() {
    play(async |world, c| {
        c.write("/s/f", "kept").await.unwrap();
        world.snapshot("v1").await;
        let mount = world.mount().await;
        for number in 0..20 {
            mount.call(Put(&format!("/s/{number}"), "")).await.unwrap();
        }
        mount.call(Mkdir("/s/.snapshots")).await.unwrap();
        mount.call(Put("/s/.snapshots/real", "real")).await.unwrap();
        mount.unmount().await.unwrap();
        assert_eq!(names(c, "/s/.snapshots").await, ["real"]);
        c.remove_dir_all("/s/.snapshots").await.unwrap();
        holds(c, "/s/.snapshots/v1/f", "kept").await;
    });
}
