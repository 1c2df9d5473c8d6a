//! Changes that a mirror could miss or send twice, and states in which it has to stop.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt as _;
use pando_client::{DirectoryLimit, Errno, OpenOptions, XattrMode};
use pando_mirror::{End, Mirror, MirrorError, Options, Refusal};
use pando_proto::acl;

use crate::rig::{acl_for, discarding, mirrored, sites, until};

#[tokio::test]
async fn r147_renamed_directories_send_nothing() {
    let (a, b) = mirrored("p/q/r/ x/ p/1 p/q/2 p/q/r/3 x/4").await;
    // A swap, a parent below its child, a way into a new directory, and one out of a removed directory.
    for renames in ["p>t x>p t>x", "x/q>q x>q/r/x", "n/m/ q>n/m/q", "n/m/q/r>r -n/"] {
        a.make(renames).await;
        assert_eq!(a.mirror_to(&b).await, (0, 0), "{renames}");
    }
}

#[tokio::test]
async fn r147_a_parent_and_its_child_swap_with_all_below_them() {
    let (a, b) = mirrored("d/e/f/g/ d/h/i/ d/e/f/g/1 d/h/i/2").await;
    for renames in ["d/e>t d>t/e t>d", "d/e>t new/deep/ t>new/deep/t d>new/deep/t/h/i/d"] {
        a.make(renames).await;
        assert_eq!(a.mirror_to(&b).await, (0, 0), "{renames}");
    }
}

#[tokio::test]
async fn r147_a_rollback_and_a_rename_in_its_clone_send_only_what_differs() {
    let (a, b) = mirrored("p/q/ p/1 p/q/2").await;
    a.create_snapshot("/d", "v1").await.unwrap();
    a.rewrite("/d/p/1").await.unwrap();
    a.mirror_to(&b).await;
    a.roll_back("/d", "v1").await.unwrap();
    assert_eq!(a.mirror_to(&b).await, (1, 3));
    a.make("p/q>q").await;
    assert_eq!(a.mirror_to(&b).await, (0, 0));
}

#[tokio::test]
async fn r147_a_directory_from_outside_brings_its_files_and_its_links() {
    let (a, b) = mirrored("far/ far/file /out/sub/ /out/sub/old /out/sub/twin=far/file").await;
    a.make("/out>in").await;
    assert_eq!(a.mirror_to(&b).await, (2, 12));
}

#[tokio::test]
async fn r147_a_rewrite_with_the_old_size_and_time_is_sent_and_a_chmod_is_not() {
    let (a, b) = sites("small /first second=/first").await;
    a.write("/d/large", [1; 9000]).await.unwrap();
    a.mirror_to(&b).await;
    for path in ["/d/small", "/d/large", "/first"] {
        a.rewrite(path).await.unwrap();
        assert_eq!(a.mirror_to(&b).await.0, 1);
        a.set_permissions(path, 0o4711).await.unwrap();
        assert_eq!(a.mirror_to(&b).await, (0, 0));
    }
}

#[tokio::test]
async fn r145_a_write_without_its_report_shows_in_a_diff_a_round_and_a_promotion() {
    let (a, b) = sites("/job/").await;
    a.write("/d/large", [1; 9000]).await.unwrap();
    a.mirror_to(&b).await;
    let before = a.snapshot_for_promotion("/d").await.unwrap();
    let file = OpenOptions::new().write(true).open(&a, "/d/large").await.unwrap();
    assert_eq!(a.diff(before.path_in("/d"), "/d").await.unwrap(), []);
    // The write gets no further step after it has reached the object.
    let mut write = Box::pin(file.write_at(0, [2]));
    let began = std::time::Instant::now();
    while a.read("/d/large").await.unwrap()[0] == 1 && write.as_mut().now_or_never().is_none() {
        assert!(began.elapsed() < Duration::from_secs(60));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(a.diff(before.path_in("/d"), "/d").await.unwrap().len(), 1);
    assert_eq!(a.promote("/job", "/d", &before).await.unwrap_err().errno(), Errno::ECANCELED);
    assert_eq!(a.mirror_to(&b).await, (1, 9000));
}

#[tokio::test]
async fn r147_a_file_that_is_open_for_writing_at_the_target_is_not_replaced() {
    let (a, b) = sites("").await;
    a.write("/d/large", [1; 9000]).await.unwrap();
    a.mirror_to(&b).await;
    let file = OpenOptions::new().write(true).open(&b, "/d/large").await.unwrap();
    a.make("-large").await;
    assert!(a.round(&b, Options::default()).await.unwrap_err().to_string().ends_with("./large is open for writing"));
    file.write_at(0, "late").await.unwrap();
    assert_eq!(a.listed_changes(&b).await, "M large");
}

#[tokio::test]
async fn r147_no_write_follows_a_symlink() {
    let (a, b) = mirrored("way@/other").await;
    b.make("/other/ /other/file").await;
    let before = b.view("/other").await;
    for change in ["-way way/ way/file way/more", "-way/ way@/other", "-way way@/other/file", "-way way"] {
        a.make(change).await;
        a.mirror_to(&b).await;
    }
    assert_eq!(before, b.view("/other").await);
}

#[tokio::test]
async fn r147_a_new_name_becomes_a_link_and_a_new_content_reaches_all_names() {
    let (a, b) = mirrored("x/ y/ y/file").await;
    a.make("a=y/file x/twin=y/file").await;
    assert_eq!(a.mirror_to(&b).await, (2, 0));
    a.make("a").await;
    assert_eq!(a.mirror_to(&b).await, (3, 1));
}

#[tokio::test]
async fn r147_directories_keep_their_acls_and_their_entries_inherit_none() {
    let (a, b) = mirrored("shared/ /dir/ /file").await;
    for name in [acl::DEFAULT_XATTR, acl::ACCESS_XATTR, b"user.note"] {
        a.set_xattr("/d/shared", name, acl_for(7), XattrMode::Set).await.unwrap();
        a.mirror_to(&b).await;
    }
    a.write("/large", [1; 9000]).await.unwrap();
    a.make("/dir>shared/dir /file>shared/file /large>shared/large shared/heir").await;
    a.mirror_to(&b).await;
}

#[tokio::test]
async fn r147_holes_and_a_deep_tree_with_any_names_arrive() {
    let (a, b) = sites("").await;
    let file = OpenOptions::new().write(true).create(true).open(&a, "/d/sparse").await.unwrap();
    file.write_at(1 << 39, "data").await.unwrap();
    file.close().await.unwrap();
    a.truncate("/d/sparse", 1 << 40).await.unwrap();
    let name: std::ffi::OsString = std::os::unix::ffi::OsStringExt::from_vec(b"\xff\n ".repeat(85));
    let [mut source, mut target] = [a.open_dir("/d").await.unwrap(), b.open_dir("/d").await.unwrap()];
    for _ in 0..40 {
        source.create_dir(&name).await.unwrap();
        source = source.open_dir(&name).await.unwrap();
    }
    let options = Options::default();
    for (link, verifies) in [("1", false), ("2", false), ("3", true)] {
        source.symlink("text", link).await.unwrap();
        a.with_mirror(&b, Options { verifies, ..options.clone() }, Mirror::round).await.unwrap();
    }
    for _ in 0..39 {
        target = target.open_dir(&name).await.unwrap();
    }
    assert_eq!(target.metadata(&name).await.unwrap().entries(), 3);
    let part = b.read_range("/d/sparse", 1 << 39..(1 << 39) + 5).await.unwrap();
    assert_eq!(
        (&part.data[..], part.metadata.len(), options.counters.sent_bytes.load(Relaxed)),
        (&b"data\0"[..], 1 << 40, 4096)
    );
}

#[tokio::test]
async fn r147_changes_at_the_target_stop_the_mirror_and_a_snapshot_keeps_them() {
    let (a, b) = mirrored("dir/ gone/ dir/1 gone/2 same lost").await;
    a.make("-gone/").await;
    b.make("gone/new -lost dir>moved").await;
    b.rewrite("/d/same").await.unwrap();
    b.set_xattr("/d", "user.note", "", XattrMode::Set).await.unwrap();
    assert_eq!(a.listed_changes(&b).await, "M ., - dir, + gone/new, - lost, + moved, M same");
    let kept = a.round(&b, discarding()).await.unwrap().kept.unwrap();
    a.mirror_with(&b, Options { keep: Some(Duration::ZERO), ..Options::default() }).await;
    assert_eq!(b.snapshot_names().await.len(), 2);
    assert_eq!(b.read(format!("/d/.snapshots/{kept}/gone/new")).await.unwrap(), "gone/new");
}

#[tokio::test]
async fn r147_a_write_after_the_survey_is_not_replaced_and_enters_no_state() {
    for written in ["replaced", "removed", "tree/file", "tree/new", "new", "quiet"] {
        let (a, b) = mirrored("tree/ tree/file replaced removed quiet").await;
        a.make("replaced -removed -tree/ new").await;
        let options = Options::default();
        let run = async |mirror: &mut Mirror| {
            let mut round = Box::pin(mirror.round());
            until(&mut round, || options.counters.found_files.load(Relaxed) > 0).await;
            if b.rewrite(format!("/d/{written}")).await.is_err() {
                b.write(format!("/d/{written}"), "precious").await.unwrap();
            }
            let content = b.read(format!("/d/{written}")).await.unwrap();
            assert!(matches!(round.await, Err(MirrorError::Interference(_))), "{written}");
            Ok(content)
        };
        let content = a.with_mirror(&b, options.clone(), run).await.unwrap();
        assert_eq!(&a.listed_changes(&b).await[2..], written);
        assert_eq!(b.read(format!("/d/{written}")).await.unwrap(), content);
        assert_eq!(b.snapshot_names().await.iter().filter(|name| name.starts_with("mirror-")).count(), 1);
    }
}

#[tokio::test]
async fn r147_a_write_behind_the_hash_of_a_removed_file_is_kept() {
    let (a, b) = sites("one two=one").await;
    b.make("one two=one").await;
    a.mirror_with(&b, discarding()).await;
    a.make("-one -two").await;
    let file = OpenOptions::new().write(true).open(&b, "/d/one").await.unwrap();
    let options = Options::default();
    let run = async |mirror: &mut Mirror| {
        let mut round = Box::pin(mirror.round());
        // Each name is read in the snapshot, and then in the living tree. The call ends after the last of these reads.
        until(&mut round, || options.counters.compared_bytes.load(Relaxed) == 4 * 3).await;
        file.write_at(0, "new").await.unwrap();
        round.await
    };
    assert!(matches!(a.with_mirror(&b, options.clone(), run).await, Err(MirrorError::Interference(_))));
    assert_ne!(file.metadata().await.unwrap().nlink(), 0);
}

#[tokio::test]
async fn r147_a_round_and_a_promotion_keep_the_inline_limits() {
    let (a, b) = mirrored("changed/ cleared/").await;
    let limits = async || {
        let own = async |dir| b.get_xattr(dir, pando_proto::INLINE_LIMIT_XATTR).await.unwrap_or_default();
        [own("/d/changed").await, own("/d/cleared").await, own("/d/new").await]
    };
    a.make("new/").await;
    for dir in ["/d/changed", "/d/cleared", "/d/new"] {
        a.set_inline_limit(dir, DirectoryLimit::Bytes(0)).await.unwrap();
    }
    a.make("new/file").await;
    a.mirror_to(&b).await;
    assert_eq!(limits().await, ["0"; 3]);

    a.set_inline_limit("/d/changed", DirectoryLimit::Auto).await.unwrap();
    a.set_inline_limit("/d/cleared", DirectoryLimit::Inherit).await.unwrap();
    a.mirror_to(&b).await;
    assert_eq!(limits().await, ["auto", "", "0"]);

    // The promotion returns to the last complete state, before this round.
    a.set_inline_limit("/d/cleared", DirectoryLimit::Bytes(9)).await.unwrap();
    a.make("-new/ cleared/1/2/3/4/ cleared/file cleared/1/2/3/4/file").await;
    a.interrupt(&b, 1).await;
    b.promote_target(false).await.unwrap();
    assert_eq!(limits().await, ["auto", "", "0"]);
}

#[tokio::test]
async fn r147_the_digests_of_files_and_directories_arrive() {
    let (a, b) = mirrored("old/").await;
    for digest in [1, 2].map(|bits| pando_client::Digest::new(bits, 0)) {
        let options = &pando_client::PutOptions::default().digest(digest);
        a.put("/d/file", vec![digest.low as u8; 2000].into(), options).await.unwrap();
        for dir in ["/d", "/d/old", "/d/new"] {
            a.put_dir(dir, options).await.unwrap();
        }
        let counted = Options::default();
        a.mirror_with(&b, counted.clone()).await;
        assert_eq!(counted.counters.compared_bytes.load(Relaxed), 0);
        for path in ["/d", "/d/old", "/d/new", "/d/file"] {
            assert_eq!(b.metadata(path).await.unwrap().digest(), Some(digest), "{path}");
        }
    }
}

#[tokio::test]
async fn r147_an_implicit_directory_stays_so_although_the_round_sets_its_attributes() {
    let (a, b) = mirrored("old/").await;
    let implicit = pando_client::Digest::IMPLICIT;
    for mode in [0o755, 0o700] {
        for dir in ["/d/old", "/d/new"] {
            a.put_dir(dir, &pando_client::PutOptions::default()).await.unwrap();
            a.set_permissions(dir, mode).await.unwrap();
            let options = pando_client::PutOptions::default().digest(implicit).xattr("user.mode", mode.to_string());
            a.put_dir(dir, &options).await.unwrap();
        }
        a.mirror_with(&b, Options::default()).await;
        for dir in ["/d/old", "/d/new"] {
            assert_eq!(b.metadata(dir).await.unwrap().digest(), Some(implicit), "{dir}");
        }
    }
}

#[tokio::test]
async fn r147_a_round_goes_on_between_the_mode_and_the_mark_of_a_directory() {
    let (a, b) = mirrored("").await;
    let implicit = pando_client::Digest::IMPLICIT;
    a.make("1/2/3/4/5/6/7/8/ 1/f 1/2/3/4/5/6/7/8/f").await;
    a.put_dir("/d/1", &pando_client::PutOptions::default().digest(implicit)).await.unwrap();
    a.interrupt(&b, 1).await;
    // This is the first request with which the round sets the attributes.
    let wanted = *a.metadata("/d/1").await.unwrap().as_proto();
    b.set_permissions("/d/1", wanted.mode).await.unwrap();
    a.mirror_with(&b, Options::default()).await;
    assert_eq!(b.metadata("/d/1").await.unwrap().digest(), Some(implicit));
}

/// The round stops after each number of its steps. A rewrite then meets the old file or the new one.
#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r147_a_rewrite_at_any_moment_of_a_round_stays_and_enters_no_state() {
    let (a, b) = sites("").await;
    for case in 0.. {
        let steps = case / 2;
        let is_killed = case % 2 == 1;
        let size = [100, 9000][case / 2 % 2];
        // Each third file at the target has two names and no seal.
        a.write("/d/file", vec![0; size]).await.unwrap();
        a.mirror_with(&b, discarding()).await;
        if case % 3 == 0 {
            b.write("/d/file", vec![0; size]).await.unwrap();
            a.mirror_with(&b, discarding()).await;
            b.hard_link("/d/file", "/twin").await.unwrap();
        }
        a.write("/d/file", vec![10; size]).await.unwrap();
        let options = Options { bytes_per_second: Some(1 << 30), ..Options::default() };
        let run = async |mirror: &mut Mirror| {
            let mut round = Box::pin(mirror.round());
            until(&mut round, || options.counters.found_files.load(Relaxed) > 0).await;
            let stop_after = |mut steps: usize| move || steps.checked_sub(1).map(|left| steps = left).is_none();
            let mut is_due = stop_after(steps);
            until(&mut round, || is_due() || options.counters.sent_files.load(Relaxed) > 0).await;
            let is_last = options.counters.sent_files.load(Relaxed) > 0;
            b.rewrite("/d/file").await.unwrap();
            let outcome = until(&mut round, stop_after(if is_killed { 1 + case % 5 } else { usize::MAX })).await;
            if let Some(Ok(round)) = outcome {
                a.check_state(&b, &round).await;
            }
            Ok(is_last)
        };
        let is_last = a.with_mirror(&b, options.clone(), run).await.unwrap();
        let _ = b.remove_file("/twin").await;
        let mut outcome = a.round(&b, Options::default()).await;
        if !matches!(outcome, Err(MirrorError::Refused(_))) {
            outcome = a.round(&b, Options::default()).await;
        }
        assert!(matches!(outcome, Err(MirrorError::Refused(Refusal::Changed(_)))), "{case}: {outcome:?}");
        if is_last && size > 100 && case % 3 == 0 {
            break;
        }
    }
}

#[tokio::test]
async fn r146_an_interrupted_round_goes_on_with_its_state_and_the_source_keeps_two_states() {
    let (a, b) = mirrored("").await;
    let base = b.status().await.complete;
    a.make("1/2/3/4/5/6/7/8/ f 1/2/3/4/f 1/2/3/4/5/6/7/8/f").await;
    for _ in 0..2 {
        a.interrupt(&b, 1).await;
        a.make("later").await;
    }
    assert_eq!((a.snapshot_names().await.len(), a.status().await.complete, b.status().await.complete), (3, base, base));
    b.rewrite("/d/f").await.unwrap();
    assert_eq!(a.listed_changes(&b).await, "+ f");
    b.make("-f").await;
    assert_eq!(a.mirror_to(&b).await.0, 2);
    assert_eq!((a.mirror_to(&b).await.0, a.snapshot_names().await.len()), (1, 1));
}

#[tokio::test]
async fn r146_a_seeded_target_needs_the_flag_and_gets_only_other_bytes() {
    let (a, b) = sites("dir/ dir/equal other twin=dir/equal").await;
    b.make("dir/ dir/equal other twin=dir/equal surplus").await;
    let time = pando_client::SetTime::At(a.metadata("/d/other").await.unwrap().modified());
    b.set_times("/d/other", time, time).await.unwrap();
    b.rewrite("/d/other").await.unwrap();
    assert_eq!(a.refusal(&b, Options::default()).await, Refusal::NotEmpty);
    assert_eq!(a.mirror_with(&b, discarding()).await, (1, 5));
}

#[tokio::test]
async fn r146_verify_finds_bases_that_differ() {
    let (a, b) = mirrored("file").await;
    let base = b.status().await.newest.to_string();
    pando_mirror::force_removal(&b, "/d".as_ref(), &base).await.unwrap();
    b.rewrite("/d/file").await.unwrap();
    b.create_snapshot("/d", &base).await.unwrap();
    assert!(a.refusal(&b, Options { verifies: true, ..Options::default() }).await.to_string().ends_with("\nM file"));
    assert_eq!(a.mirror_with(&b, Options { verifies: true, ..discarding() }).await, (1, 4));
}

#[tokio::test]
async fn r147_a_failed_read_of_the_source_removes_nothing() {
    let (a, b) = mirrored("1/2/3/4/5/ 1/2/3/4/5/old").await;
    a.make("new 1/2/3/4/5/old").await;
    let options = Options::default();
    let run = async |mirror: &mut Mirror| {
        let mut round = Box::pin(mirror.round());
        until(&mut round, || options.counters.sent_files.load(Relaxed) > 0).await;
        a.remove_snapshot("/d", &a.status().await.newest.to_string()).await.unwrap();
        round.await
    };
    assert_eq!(a.with_mirror(&b, options.clone(), run).await.unwrap_err().errno(), Some(Errno::ESTALE));
    assert!(b.try_exists("/d/1/2/3/4/5/old").await.unwrap() && b.status().await.is_in_round());
}

#[tokio::test]
async fn r146_a_second_mirror_does_not_start() {
    let (a, b) = mirrored("file").await;
    let run = async |mirror: &mut Mirror| {
        let rounds = async { while mirror.round().await.is_ok() {} };
        tokio::select! {
            () = rounds => panic!("the first mirror has failed"),
            second = a.round(&b, Options::default()) => second,
        }
    };
    assert!(matches!(a.with_mirror(&b, Options::default(), run).await, Err(MirrorError::Refused(Refusal::Locked))));
}

#[tokio::test]
async fn bad_ends_are_refused_before_any_change() {
    let (a, b) = sites("deep/ first deep/file").await;
    a.set_xattr("/d/deep/file", acl::ACCESS_XATTR, acl_for(7), XattrMode::Set).await.unwrap();
    b.cluster.admin().admin().set_setting("acl", "off").await.unwrap();
    assert_eq!(a.refusal(&b, Options::default()).await, Refusal::NoAcls("./deep/file".to_owned()));
    b.create_snapshot("/d", "v1").await.unwrap();
    let in_snapshot = End::open(&b, "", "/d/.snapshots/v1".as_ref()).await;
    assert!(matches!(in_snapshot, Err(MirrorError::Refused(Refusal::InSnapshot(_)))));
    let as_user = End::open(&b.as_user(7, 7, []), "", "/d".as_ref()).await;
    assert!(matches!(as_user, Err(MirrorError::Refused(Refusal::NotRoot(_)))));
}
