//! The end of snapshots, and full disks (R103, R108).

use pando_client::RestoreOptions;
use pando_osd_client::ObjectClient;
use pando_proto::osd::{ObjectId, ThinRequest};

use super::*;

#[test]
fn r103_a_removed_snapshot_frees_only_what_no_other_one_reads() {
    play(async |world, c| {
        for letter in ['1', '2', '3'] {
            open(c, "/s/large").await.write_at(0, large(letter)).await.unwrap();
            c.write("/s/small", letter.to_string()).await.unwrap();
            world.snapshot(&letter.to_string()).await;
        }
        c.remove_file("/s/large").await.unwrap();
        c.remove_snapshot("/s", "2").await.unwrap();
        sleep(SWEEP_TIME).await;
        assert_eq!(world.cluster.count_objects(c), Ok(2));
        for letter in ['1', '3'] {
            holds(c, &format!("/s/.snapshots/{letter}/large"), large(letter)).await;
            holds(c, &format!("/s/.snapshots/{letter}/small"), letter.to_string()).await;
        }
        let held = c.snapshots("/s").await.unwrap().snapshots.into_iter().map(|it| (it.held_files, it.held_bytes));
        assert_eq!(held.collect::<Vec<_>>(), [(2, LARGE as u64 + 1), (1, LARGE as u64)]);
    });
}

#[test]
fn r103_a_late_request_of_the_sweep_leaves_a_newer_copy() {
    play(async |world, c| {
        c.write("/s/f", large('1')).await.unwrap();
        let ino = c.metadata("/s/f").await.unwrap().ino();
        // The request is from the time in which the file had the vintage 0, and no snapshot.
        let object = ObjectId { pool: c.map().data_pool().0, ino, index: 0, vintage: None };
        let late = ThinRequest { object: Some(object), ..ThinRequest::default() };
        world.snapshot("v1").await;
        open(c, "/s/f").await.write_at(0, large('2')).await.unwrap();
        let env = world.cluster.env();
        let maps = c.mon().unwrap().watch(c.map(), env.shutdown.clone());
        ObjectClient::new(env.net, maps, c.id(), env.shutdown.clone()).thin(late).await.unwrap();
        env.shutdown.stop();
        holds(c, "/s/.snapshots/v1/f", large('1')).await;
    });
}

#[test]
fn r108_a_slow_pass_leaves_the_versions_of_a_newer_snapshot() {
    play(async |world, c| {
        c.write("/s/f", large('0')).await.unwrap();
        // The sweep of rank 0 is under way with an old map at some of these moments.
        for round in 0..12 {
            let letter = char::from(b'a' + round);
            world.snapshot("old").await;
            open(c, "/s/f").await.write_at(0, large(letter)).await.unwrap();
            c.remove_snapshot("/s", "old").await.unwrap();
            sleep(SECOND / 2).await;
            world.with_osds(Fault::Hold, "mds-0").await;
            sleep(SECOND).await;
            world.snapshot(&letter.to_string()).await;
            open(c, "/s/f").await.write_at(0, large('0')).await.unwrap();
            world.with_osds(Fault::Release, "mds-0").await;
        }
        sleep(SWEEP_TIME).await;
        for letter in 'a'..='l' {
            holds(c, &format!("/s/.snapshots/{letter}/f"), large(letter)).await;
        }
    });
}

#[test]
fn r108_a_read_that_arrives_after_the_sweep_fails() {
    play(async |world, c| {
        // The token of the reader outlives several passes.
        let lifetime = (4 * TOKEN_LIFETIME).as_millis().to_string();
        c.mon().unwrap().admin().set_setting("token_lifetime_millis", &lifetime).await.unwrap();
        tokio::try_join!(c.write("/s/f", large('1')), c.write("/s/removed", large('1'))).unwrap();
        world.snapshot("v1").await;
        open(c, "/s/f").await.write_at(0, large('2')).await.unwrap();
        c.remove_file("/s/removed").await.unwrap();
        let kept = tokio::try_join!(c.open("/s/.snapshots/v1/f"), c.open("/s/.snapshots/v1/removed")).unwrap();
        c.remove_snapshot("/s", "v1").await.unwrap();
        c.write("/s/removed", large('2')).await.unwrap();
        world.snapshot("v1").await;
        let read_until_stale = async |kept: File| {
            let error = loop {
                match kept.read_at(0, LARGE).await {
                    Ok(data) => assert_eq!(data, large('1')),
                    Err(error) => break error,
                }
                sleep(SECOND / 10).await;
            };
            assert!(error.errno() == Errno::ESTALE && error.to_string().contains("snapshot ls"), "{error}");
        };
        tokio::join!(read_until_stale(kept.0), read_until_stale(kept.1));
        let lifetime = TOKEN_LIFETIME.as_millis().to_string();
        c.mon().unwrap().admin().set_setting("token_lifetime_millis", &lifetime).await.unwrap();
        let last = c.open_dir("/s/.snapshots/v1").await.unwrap();
        c.remove_snapshot("/s", "v1").await.unwrap();
        assert_eq!(errno(last.read_dir_with(Default::default()).await), Errno::ESTALE);
    });
}

#[test]
fn r108_a_rank_with_an_old_map_gets_a_whole_clone_or_an_error() {
    play(async |world, c| {
        for round in 0..6 {
            c.write("/s/f", large('1')).await.unwrap();
            let top = c.create_snapshot("/s", "v1").await.unwrap().path_in("/s");
            c.remove_file("/s/f").await.unwrap();
            let clone = format!("/out/{round}");
            let removing = async {
                sleep(SECOND / 50 * round).await;
                world.cluster.inject(Fault::Freeze("mds-2".into())).await;
                // The answer to the removal waits for the frozen rank (R107).
                let thawing = async {
                    sleep(SECOND).await;
                    world.cluster.inject(Fault::Thaw("mds-2".into())).await;
                };
                tokio::join!(c.remove_snapshot("/s", "v1"), thawing).0.unwrap();
            };
            let (cloned, ()) = tokio::join!(c.clone_tree(top, &clone), removing);
            sleep(SWEEP_TIME).await;
            match cloned {
                Ok(_) => holds(c, &format!("{clone}/f"), large('1')).await,
                Err(error) => assert_eq!(error.errno(), Errno::ESTALE, "{error}"),
            }
        }
    });
}

#[test]
fn r108_a_clone_fails_if_its_source_is_removed_while_it_waits() {
    play(async |world, c| {
        world.snapshot("v1").await;
        world.abandon_a_cut_of(world.cluster.subtree_of(c, "/out").await.unwrap()).await;
        let removing = async {
            sleep(SECOND).await;
            c.remove_snapshot("/s", "v1").await.unwrap();
        };
        assert_eq!(errno(tokio::join!(c.clone_tree("/s/.snapshots/v1", "/out/c"), removing).0), Errno::ESTALE);
    });
}

#[test]
fn r108_the_sweep_waits_for_the_late_pin_of_a_clone() {
    play(async |world, c| {
        c.write("/s/f", large('1')).await.unwrap();
        world.snapshot("v1").await;
        c.remove_file("/s/f").await.unwrap();
        // The directory gets its inode numbers, so that the clone needs no further read.
        c.clone_tree("/s/.snapshots/v1/f", "/out/f").await.unwrap();
        c.remove_file("/out/f").await.unwrap();
        // The rank reads the source during the cut. It decides the clone afterwards, but its batch does not arrive.
        world.abandon_a_cut_of(world.cluster.subtree_of(c, "/out").await.unwrap()).await;
        let removing = async {
            sleep(2 * SECOND).await;
            world.with_osds(Fault::Hold, "mds-2").await;
            sleep(SECOND).await;
            c.remove_snapshot("/s", "v1").await.unwrap();
            sleep(SWEEP_TIME).await;
            world.with_osds(Fault::Release, "mds-2").await;
        };
        tokio::join!(c.clone_tree("/s/.snapshots/v1/f", "/out/f"), removing).0.unwrap();
        holds(c, "/out/f", large('1')).await;
    });
}

#[test]
fn r108_the_snapshot_and_the_trash_of_a_clone_keep_its_shared_content() {
    play(async |world, c| {
        for name in ["written", "removed"] {
            c.write(format!("/s/{name}"), large('1')).await.unwrap();
        }
        c.clone_tree("/s", "/out/c").await.unwrap();
        for name in ["written", "removed"] {
            c.remove_file(format!("/s/{name}")).await.unwrap();
        }
        names(c, "/out/c").await;
        c.create_snapshot("/out", "v1").await.unwrap();
        c.write("/out/c/written", "new").await.unwrap();
        c.remove_file("/out/c/removed").await.unwrap();
        // The second clone has other files, so that neither clone keeps the content for the other one.
        tokio::try_join!(c.write("/s/removed", large('1')), c.write("/s/small", "small")).unwrap();
        c.clone_tree("/s", "/trashed").await.unwrap();
        tokio::try_join!(c.remove_file("/s/removed"), c.remove_file("/s/small")).unwrap();
        c.set_trash("/", Some(3600 * SECOND)).await.unwrap();
        c.remove_dir_all("/trashed").await.unwrap();
        sleep(2 * SWEEP_TIME).await;
        for name in ["written", "removed"] {
            holds(c, &format!("/out/.snapshots/v1/c/{name}"), large('1')).await;
        }
        c.remove_snapshot("/out", "v1").await.unwrap();
        sleep(2 * SWEEP_TIME).await;
        c.restore("/trashed", &RestoreOptions::default()).await.unwrap();
        holds(c, "/trashed/removed", large('1')).await;
        holds(c, "/trashed/small", "small").await;
        c.set_trash("/", None).await.unwrap();
        c.empty_trash("/").await.unwrap();
        world.cluster.until_nothing_is_kept(c).await.unwrap();
    });
}

#[test]
fn r108_a_file_in_the_trash_and_in_a_snapshot_stays_until_both_have_ended() {
    play(async |world, c| {
        c.set_trash("/s", Some(3600 * SECOND)).await.unwrap();
        for (name, trash_ends_first) in [("f", true), ("g", false)] {
            let [path, small] = ["", ".small"].map(|end| format!("/s/{name}{end}"));
            tokio::try_join!(c.write(&path, large('1')), c.write(&small, "small")).unwrap();
            world.snapshot(name).await;
            tokio::try_join!(c.remove_file(&path), c.remove_file(&small)).unwrap();
            if trash_ends_first { c.empty_trash("/s").await } else { c.remove_snapshot("/s", name).await }.unwrap();
            sleep(SWEEP_TIME).await;
            let top = if trash_ends_first { format!("/s/.snapshots/{name}") } else { "/s".to_owned() };
            if !trash_ends_first {
                c.restore("/s", &RestoreOptions::default()).await.unwrap();
            }
            holds(c, &format!("{top}/{name}"), large('1')).await;
            holds(c, &format!("{top}/{name}.small"), "small").await;
        }
        c.set_trash("/s", None).await.unwrap();
        c.empty_trash("/s").await.unwrap();
    });
}

#[test]
fn r108_a_temporary_snapshot_ends_with_its_session_and_a_finished_clone_frees_its_source() {
    play(async |world, c| {
        c.write("/s/large", large('1')).await.unwrap();
        c.write("/s/small", "small").await.unwrap();
        let holder = world.cluster.connect().await.unwrap();
        holder.create_temporary_snapshot("/s", "held").await.unwrap();
        c.clone_tree("/s/.snapshots/held", "/out/c").await.unwrap();
        tokio::try_join!(c.remove_file("/s/large"), c.remove_file("/s/small")).unwrap();
        sleep(SWEEP_TIME).await;
        holds(c, "/s/.snapshots/held/large", large('1')).await;
        holder.close().await.unwrap();
        let before = c.metadata("/out/c/large").await.unwrap().modified();
        c.finish_clone("/out/c", || {}).await.unwrap();
        world.cluster.until_nothing_is_kept(c).await.unwrap();
        holds(c, "/out/c/large", large('1')).await;
        holds(c, "/out/c/small", "small").await;
        assert_eq!(c.metadata("/out/c/large").await.unwrap().modified(), before);
    });
}

#[test]
fn r108_a_full_cluster_reads_and_removes_snapshots() {
    play(async |world, c| {
        for name in ["cut", "removed"] {
            c.write(format!("/s/{name}"), large('1')).await.unwrap();
        }
        let cut = open(c, "/s/cut").await;
        world.snapshot("v1").await;
        c.clone_tree("/s/.snapshots/v1", "/out/c").await.unwrap();
        for osd in OSDS {
            world.cluster.inject(Fault::FillDisk(osd.to_owned())).await;
        }
        // A rank learns from its commits that the disks are full.
        for probe in ["/probe", "/s/probe", "/out/probe"] {
            while c.write(probe, "").await.is_ok() {
                c.remove_file(probe).await.unwrap();
            }
        }
        sleep(2 * SECOND).await;
        assert_eq!(errno(c.create_snapshot("/s", "v2").await), Errno::ENOSPC);
        assert_eq!(errno(c.read("/out/c/cut").await), Errno::ENOSPC);
        // These would copy objects, and free nothing.
        assert_eq!(errno(cut.zero_range(0, 10).await), Errno::ENOSPC);
        assert_eq!(errno(c.truncate("/s/cut", 10).await), Errno::ENOSPC);
        // The reserve is spent, so no delete may store a version. A read through a handle for writing may.
        assert!(c.remove_file("/s/removed").await.unwrap_err().to_string().contains("pando snapshot rm"));
        assert_eq!(cut.read_at(0, 1).await.unwrap(), "1");
        for name in ["cut", "removed"] {
            holds(c, &format!("/s/.snapshots/v1/{name}"), large('1')).await;
        }
        c.remove_dir_all("/out/c").await.unwrap();
        c.remove_snapshot("/s", "v1").await.unwrap();
        world.cluster.until_nothing_is_kept(c).await.unwrap();
        c.remove_file("/s/removed").await.unwrap();
        for osd in OSDS {
            world.cluster.inject(Fault::FreeDisk(osd.to_owned())).await;
        }
    });
}

#[test]
fn r106_a_full_cluster_removes_a_cloned_subtree_and_a_half_filled_clone() {
    play(async |world, c| {
        // One slice of a fill has 512 entries.
        let writing = (0..520).map(|number| c.write(format!("/s/{number}"), ""));
        futures_util::future::try_join_all(writing).await.unwrap();
        // The hidden snapshots of these clones get no index.
        for clone in ["/out/volume", "/out/half"] {
            c.clone_tree("/s", clone).await.unwrap();
        }
        world.cluster.split_to(c, "/out/volume", 2).await.unwrap();
        // The disks fill up between the two slices.
        let filling_disks = async {
            while c.open_dir("/out/half").await.unwrap().was_unfilled_clone() {}
            for osd in OSDS {
                world.cluster.inject(Fault::FillDisk(osd.to_owned())).await;
            }
        };
        let _ = tokio::join!(c.read_dir("/out/half"), filling_disks);
        for probe in ["/probe", "/s/probe", "/out/probe"] {
            while c.write(probe, "").await.is_ok() {
                c.remove_file(probe).await.unwrap();
            }
        }
        sleep(2 * SECOND).await;
        assert_eq!(errno(c.read_dir("/out/volume").await), Errno::ENOSPC);
        for clone in ["/out/volume", "/out/half"] {
            c.remove_dir_all(clone).await.unwrap();
        }
        assert_eq!(names(c, "/out").await, [""; 0]);
        for osd in OSDS {
            world.cluster.inject(Fault::FreeDisk(osd.to_owned())).await;
        }
    });
}

#[test]
fn r108_a_chain_of_removed_clones_is_freed_in_the_time_of_one() {
    play(async |world, c| {
        c.create_dir("/s/0").await.unwrap();
        for link in 0..6 {
            c.write(format!("/s/{link}/own-{link}"), large('1')).await.unwrap();
            c.clone_tree(format!("/s/{link}"), format!("/s/{}", link + 1)).await.unwrap();
            c.remove_dir_all(format!("/s/{link}")).await.unwrap();
        }
        sleep(SWEEP_TIME).await;
        let usage = c.snapshot_usage("/s").await.unwrap();
        assert_eq!((usage.count, usage.held_bytes), (6, 6 * LARGE as u64));
        assert_eq!(usage.kept.last().unwrap().clones, [std::path::Path::new("/s/6")]);
        for link in 0..6 {
            holds(c, &format!("/s/6/own-{link}"), large('1')).await;
        }
        // Only the snapshot keeps the chain now.
        world.snapshot("last").await;
        c.remove_dir_all("/s/6").await.unwrap();
        sleep(2 * SWEEP_TIME).await;
        holds(c, "/s/.snapshots/last/6/own-0", large('1')).await;
        c.remove_snapshot("/s", "last").await.unwrap();
        sleep(SWEEP_TIME).await;
        assert_eq!(world.cluster.count_objects(c), Ok(0));
    });
}

#[test]
fn r120_a_snapshot_neither_holds_nor_charges_the_linked_files_of_another_team() {
    play(async |world, c| {
        for dir in ["/out/a", "/out/b", "/out/split", "/s/sub"] {
            c.create_dir(dir).await.unwrap();
        }
        world.cluster.split_to(c, "/out/split", 0).await.unwrap();
        let links = [
            ("/out/a/removed", "/out/b/removed"),
            ("/out/a/written", "/out/b/written"),
            ("/out/a/split", "/out/split/twin"),
            ("/s/own", "/s/sub/own"),
        ];
        for (first, second) in links {
            c.write(first, large('1')).await.unwrap();
            c.hard_link(first, second).await.unwrap();
        }
        world.snapshot("v1").await;
        let out = world.cluster.subtree_of(c, "/out").await.unwrap();
        crate::scenarios::with_a_cold_cache(&world.cluster, c, out).await.unwrap();
        open(c, "/out/b/written").await.write_at(0, large('2')).await.unwrap();
        for path in ["/out/b/removed", "/out/a/removed", "/out/a/split", "/out/split/twin", "/s/own", "/s/sub/own"] {
            c.remove_file(path).await.unwrap();
        }
        // This snapshot has none of the removed files.
        c.create_snapshot("/out", "later").await.unwrap();
        sleep(SWEEP_TIME).await;
        // Only the file with names in two subtrees stays without need.
        for (dir, files) in [("/out", 0), ("/s", 1), ("/", 2)] {
            assert_eq!(c.snapshot_usage(dir).await.unwrap().held_bytes, files * LARGE as u64, "{dir}");
        }
        assert_eq!(world.cluster.count_objects(c), Ok(3));
        holds(c, "/s/.snapshots/v1/sub/own", large('1')).await;
        holds(c, "/out/a/written", large('2')).await;
    });
}

#[test]
fn r104_the_sweep_leaves_a_linked_file_of_which_a_snapshot_has_any_name() {
    play(async |world, c| {
        c.create_dir("/s/dir").await.unwrap();
        let names = ["stays", "renamed", "dir/leaves"];
        for (number, name) in names.iter().enumerate() {
            c.write(format!("/out/{number}"), large('1')).await.unwrap();
            c.hard_link(format!("/out/{number}"), format!("/out/{number}-twin")).await.unwrap();
            c.hard_link(format!("/out/{number}"), format!("/s/{name}")).await.unwrap();
        }
        world.snapshot("v1").await;
        c.rename("/s/renamed", "/out/renamed").await.unwrap();
        c.rename("/s/dir", "/out/dir").await.unwrap();
        for number in 0..names.len() {
            c.remove_file(format!("/out/{number}-twin")).await.unwrap();
            open(c, &format!("/out/{number}")).await.write_at(0, large('2')).await.unwrap();
        }
        sleep(SWEEP_TIME).await;
        for name in names {
            holds(c, &format!("/s/.snapshots/v1/{name}"), large('1')).await;
        }
    });
}
