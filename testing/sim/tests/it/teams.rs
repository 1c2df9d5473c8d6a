//! The traps of quotas, of the trash, of ACLs and of files without a name (R96 to R101).

use std::time::Duration;

use pando_client::{Client, Errno, OpenOptions, QuotaChange, RestoreOptions, XattrMode};
use pando_proto::acl::{ACCESS_XATTR, Acl, Entry, Tag};
use pando_proto::ids::ROOT_SUBTREE;
use pando_sim::script::{ScriptHost, Setup, script};
use tokio::time::sleep;

use crate::scenarios::{file, with_a_cold_cache};

const DAY: Option<Duration> = Some(Duration::from_secs(86_400));
/// The size of a file in objects.
const LARGE: usize = 100_000;

/// Runs a test, and then checks all records, with the totals and the trash.
fn play(test: impl AsyncFnOnce(&ScriptHost, &Client) + Send + 'static) {
    let whole = async |cluster: ScriptHost| {
        let client = cluster.connect().await?;
        test(&cluster, &client).await;
        cluster.verify(&client).await
    };
    Setup { mons: 1, ..Setup::default() }.run(37, vec![script("a", whole)]).unwrap();
}

#[track_caller]
fn errno<T>(outcome: pando_client::Result<T>) -> Errno {
    outcome.map(drop).expect_err("the call is refused").errno()
}

#[test]
fn r96_changes_that_wait_for_a_step_survive_a_split_a_rename_and_a_crash() {
    play(async |cluster, client| {
        client.track_usage("/", true).await.unwrap();
        file(client, "/a/b/one", "1").await.unwrap();
        file(client, "/c/two", "22").await.unwrap();
        let a = cluster.split_to(client, "/a", 1).await.unwrap();
        client.rename("/c/two", "/a/b/two").await.unwrap();
        client.append("/a/b/two", "2").await.unwrap();
        with_a_cold_cache(cluster, client, a).await.unwrap();
        client.rename("/a/b/one", "/c/one").await.unwrap();
        cluster.merge(client, a).await.unwrap();
        cluster.verify(client).await.unwrap();
        let usage = client.usage("/").await.unwrap().unwrap();
        assert_eq!((usage.bytes, usage.files, usage.directories, usage.is_complete), (4, 2, 4, true));
    });
}

#[test]
fn r96_a_directory_that_has_changed_outside_is_counted_again() {
    play(async |cluster, client| {
        file(client, "/counted/dir/below/one", "1").await.unwrap();
        client.track_usage("/counted", true).await.unwrap();
        cluster.verify(client).await.unwrap();
        client.rename("/counted/dir", "/dir").await.unwrap();
        sleep(Duration::from_secs(2)).await;
        file(client, "/dir/below/two", "22").await.unwrap();
        client.rename("/dir", "/counted/dir").await.unwrap();
        cluster.verify(client).await.unwrap();
        let usage = client.usage("/counted").await.unwrap().unwrap();
        assert_eq!((usage.bytes, usage.files, usage.is_complete), (3, 2, true));
    });
}

#[test]
fn r99_the_end_of_one_trash_leaves_the_entries_of_another() {
    play(async |cluster, client| {
        for dir in ["/one", "/two"] {
            client.create_dir(dir).await.unwrap();
            client.set_trash(dir, DAY).await.unwrap();
        }
        client.write("/one/f", vec![7; LARGE]).await.unwrap();
        client.hard_link("/one/f", "/two/f").await.unwrap();
        client.remove_file("/one/f").await.unwrap();
        client.remove_file("/two/f").await.unwrap();
        client.empty_trash("/two").await.unwrap();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(client.list_trash("/two", false).await.unwrap(), []);
        client.restore("/one/f", &RestoreOptions::default()).await.unwrap();
        assert!(client.read("/one/f").await.unwrap() == vec![7; LARGE]);
        client.empty_trash("/one").await.unwrap();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.count_objects(client).unwrap(), 1, "only the copy is left");
    });
}

#[test]
fn r99_a_deep_tree_comes_back_and_stays_closed_to_other_users() {
    play(async |_, client| {
        client.set_trash("/", DAY).await.unwrap();
        let deep = format!("/top/closed{}/f", "/d".repeat(40));
        file(client, &deep, "1").await.unwrap();
        client.set_permissions("/top/closed", 0o700).await.unwrap();
        client.remove_dir_all("/top").await.unwrap();
        assert_eq!(client.list_trash("/top", true).await.unwrap().len(), 43);
        assert_eq!(client.as_user(7, 7, []).list_trash("/top", true).await.unwrap().len(), 2);
        client.restore("/top", &RestoreOptions::default()).await.unwrap();
        assert_eq!(client.read(&deep).await.unwrap(), "1");
    });
}

#[test]
fn r116_a_program_gets_its_tree_back_without_the_journal_that_it_had_removed() {
    play(async |_, client| {
        client.set_trash("/", DAY).await.unwrap();
        for path in ["/app/db", "/app/journal", "/app/tmp/old"] {
            file(client, path, "1").await.unwrap();
        }
        client.remove_dir_all("/app/tmp").await.unwrap();
        client.remove_file("/app/journal").await.unwrap();
        client.remove_dir_all("/app").await.unwrap();
        let restored = client.restore("/app", &RestoreOptions::default()).await.unwrap();
        assert_eq!((restored.files, restored.directories, restored.separate, restored.uncertain), (1, 1, 2, 0));
        assert!(client.try_exists("/app/db").await.unwrap());
    });
}

#[test]
fn r97_a_writer_with_a_large_grant_is_stopped_and_a_quota_covers_the_subtrees_below() {
    play(async |cluster, client| {
        file(client, "/team/sub/first", "1").await.unwrap();
        cluster.split_to(client, "/team/sub", 1).await.unwrap();
        let writer = OpenOptions::new()
            .write(true)
            .create(true)
            .size_hint(1 << 40)
            .open(client, "/team/sub/large")
            .await
            .unwrap();
        client.set_quota("/team", QuotaChange::default().bytes(2 * LARGE as u64)).await.unwrap();
        let mut written = 0;
        let refusal = loop {
            match writer.write_at(written, [7; LARGE]).await {
                Ok(()) => written += LARGE as u64,
                Err(error) => break error,
            }
            assert!(written <= 10 * LARGE as u64, "the quota is not kept within 10 s");
            sleep(Duration::from_secs(1)).await;
        };
        assert_eq!((refusal.errno(), writer.metadata().await.unwrap().len()), (Errno::EDQUOT, written));
        writer.close().await.unwrap();
        client.remove_file("/team/sub/large").await.unwrap();
    });
}

#[test]
fn r97_a_quota_shows_the_usage_by_which_it_refuses() {
    play(async |cluster, client| {
        file(client, "/team/0", "1").await.unwrap();
        client.set_quota("/team", QuotaChange::default().bytes(3)).await.unwrap();
        cluster.verify(client).await.unwrap();
        for name in ["/team/1", "/team/2"] {
            client.write(name, "1").await.unwrap();
        }
        assert_eq!(errno(client.write("/team/3", "1").await), Errno::EDQUOT);
        assert_eq!(client.quotas_of("/team").await.unwrap()[0].usage.bytes, 3);
    });
}

#[test]
fn r97_no_data_get_past_a_quota_uncounted() {
    play(async |cluster, client| {
        file(client, "/outside", "1").await.unwrap();
        client.create_dir("/team").await.unwrap();
        client.set_quota("/team", QuotaChange::default().bytes(5 * LARGE as u64 / 2)).await.unwrap();
        cluster.verify(client).await.unwrap();
        assert_eq!(errno(client.write("/team/refused", vec![1; 3 * LARGE]).await), Errno::EDQUOT);
        // The refusal does not wait for the truncation.
        sleep(Duration::from_secs(1)).await;
        cluster.verify(client).await.unwrap();
        assert_eq!(cluster.count_objects(client).unwrap(), 0);
        let unnamed = OpenOptions::new().write(true).unnamed(true).open(client, "/team").await.unwrap();
        for at in [0, LARGE as u64] {
            unnamed.write_at(at, [1; LARGE]).await.unwrap();
        }
        assert_eq!(errno(unnamed.write_at(2 * LARGE as u64, [1; LARGE]).await), Errno::EDQUOT);
        unnamed.close().await.unwrap();
        client.set_quota("/team", QuotaChange::default().files(1)).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(errno(client.hard_link("/outside", "/team/link").await), Errno::EDQUOT);
        // A count of the tree above does not suspend the quota.
        client.track_usage("/", true).await.unwrap();
        let usage = client.usage("/team").await.unwrap().unwrap();
        assert_eq!((usage.files, usage.is_complete), (1, true));
    });
}

#[test]
fn r99_an_emptied_trash_ends_only_its_own_entries() {
    play(async |cluster, client| {
        for path in ["/a/file", "/b/linked", "/b/inner/file"] {
            file(client, path, "content").await.unwrap();
        }
        client.hard_link("/b/linked", "/b/other").await.unwrap();
        for dir in ["/a", "/b", "/b/inner"] {
            client.set_trash(dir, DAY.map(|day| 30 * day)).await.unwrap();
        }
        for path in ["/a/file", "/b/other", "/b/inner/file"] {
            client.remove_file(path).await.unwrap();
        }
        client.set_trash("/b/inner", None).await.unwrap();
        client.empty_trash("/b").await.unwrap();
        client.set_trash("/b", DAY).await.unwrap();
        client.remove_file("/b/linked").await.unwrap();
        client.rename("/a", "/b/a").await.unwrap();
        cluster.verify(client).await.unwrap();
        let options = RestoreOptions::default();
        assert_eq!(errno(client.restore("/b/inner/file", &options).await), Errno::ENOENT);
        client.empty_trash("/b/inner").await.unwrap();
        for path in ["/b/a/file", "/b/linked"] {
            client.restore(path, &options).await.unwrap();
            assert_eq!(client.read(path).await.unwrap(), "content");
        }
    });
}

#[test]
fn r99_a_merge_finishes_an_interrupted_restore() {
    play(async |_, client| {
        file(client, "/tree/dir/file", "content").await.unwrap();
        let paths = ["/tree", "/tree/dir", "/tree/dir/file"];
        for path in paths {
            client.chown(path, Some(7), Some(7)).await.unwrap();
        }
        client.set_trash("/", DAY).await.unwrap();
        client.remove_dir_all("/tree").await.unwrap();
        let mut options = RestoreOptions::default();
        // This is the state that a killed restore leaves.
        client.create_dir_with_mode("/tree", 0o1700).await.unwrap();
        client.create_dir_with_mode("/tree/dir", 0o1700).await.unwrap();
        client.write_with("/tree/dir/file", "content".into(), 0o1600, true).await.unwrap();
        options.merges = true;
        assert_eq!(client.restore("/tree", &options).await.unwrap().files, 1);
        for (path, mode) in paths.into_iter().zip([0o755, 0o755, 0o644]) {
            let found = client.metadata(path).await.unwrap();
            assert_eq!((found.uid(), found.mode() & 0o7777), (7, mode), "{path}");
        }
    });
}

#[test]
fn r98_a_linked_file_outlives_its_close_a_move_and_a_crash() {
    play(async |cluster, client| {
        client.create_dir_all("/a/b").await.unwrap();
        client.track_usage("/", true).await.unwrap();
        let mut files = Vec::new();
        for _ in 0..4 {
            let file = OpenOptions::new().write(true).unnamed(true).open(client, "/a/b").await.unwrap();
            file.write_at(0, [1; LARGE]).await.unwrap();
            files.push(file);
        }
        let closed = files.pop().unwrap();
        closed.link("/a/closed").await.unwrap();
        closed.close().await.unwrap();
        assert!(client.read("/a/closed").await.unwrap() == [1; LARGE][..]);
        files[0].link("/a/here").await.unwrap();
        cluster.split_to(client, "/a/b", 1).await.unwrap();
        with_a_cold_cache(cluster, client, ROOT_SUBTREE).await.unwrap();
        files[1].link("/a/b/there").await.unwrap();
        assert_eq!(errno(files[2].link("/a/b/there").await), Errno::EEXIST);
        for file in files {
            file.write_at(LARGE as u64, "end").await.unwrap();
            file.close().await.unwrap();
        }
        cluster.verify(client).await.unwrap();
        for path in ["/a/here", "/a/b/there"] {
            assert!(client.read(path).await.unwrap() == [&[1; LARGE][..], b"end"].concat());
        }
    });
}

#[test]
fn r99_each_name_of_a_file_brings_it_back_whichever_was_its_last() {
    play(async |cluster, client| {
        file(client, "/kept/a/first", "content").await.unwrap();
        file(client, "/kept/a/new", "new").await.unwrap();
        client.create_dir("/plain").await.unwrap();
        client.set_trash("/kept", DAY).await.unwrap();
        client.rename("/kept/a/first", "/plain/last").await.unwrap();
        for name in ["/kept/a/removed", "/kept/a/replaced"] {
            client.hard_link("/plain/last", name).await.unwrap();
        }
        client.remove_file("/kept/a/removed").await.unwrap();
        client.rename("/kept/a/new", "/kept/a/replaced").await.unwrap();
        let open = client.open("/plain/last").await.unwrap();
        client.remove_file("/plain/last").await.unwrap();
        with_a_cold_cache(cluster, client, ROOT_SUBTREE).await.unwrap();
        open.close().await.unwrap();
        cluster.verify(client).await.unwrap();
        for name in ["removed", "replaced"] {
            let mut options = RestoreOptions::default();
            options.to = Some(format!("/plain/{name}").into());
            client.restore(format!("/kept/a/{name}"), &options).await.unwrap();
            assert_eq!(client.read(format!("/plain/{name}")).await.unwrap(), "content");
        }
        assert_eq!(errno(client.restore("/plain/last", &RestoreOptions::default()).await), Errno::ENOENT);
        client.empty_trash("/kept").await.unwrap();
    });
}

#[test]
fn r99_a_restore_to_another_path_copies_the_files_that_still_have_a_name() {
    play(async |_, client| {
        const HOLE: u64 = 64 << 20;
        client.create_dir_with_mode("/kept", 0o777).await.unwrap();
        client.create_dir_with_mode("/plain", 0o777).await.unwrap();
        client.set_trash("/kept", DAY).await.unwrap();
        let ann = client.as_user(1, 1, []);
        ann.create_dir_all("/kept/tree/sub").await.unwrap();
        ann.write_with("/kept/small", "small".into(), 0o640, true).await.unwrap();
        ann.set_xattr("/kept/small", "user.note", "kept", XattrMode::Set).await.unwrap();
        let sparse = ann.create("/plain/sparse").await.unwrap();
        sparse.write_at(HOLE, vec![1; LARGE]).await.unwrap();
        sparse.close().await.unwrap();
        ann.symlink("text", "/kept/symlink").await.unwrap();
        ann.write("/kept/closed", "closed").await.unwrap();
        let links = [
            ("/kept/small", "small"),
            ("/kept/small", "sub/twin"),
            ("/plain/sparse", "sparse"),
            ("/kept/symlink", "symlink"),
            ("/kept/closed", "closed"),
        ];
        for (living, name) in links {
            ann.hard_link(living, format!("/kept/tree/{name}")).await.unwrap();
        }
        ann.remove_dir_all("/kept/tree").await.unwrap();
        ann.set_permissions("/kept/closed", 0).await.unwrap();

        let mut options = RestoreOptions::default();
        options.to = Some("/plain/copy".into());
        assert_eq!(errno(ann.restore("/kept/tree/closed", &options).await), Errno::EACCES);
        let plan = ann.plan_restore("/kept/tree", &options).await.unwrap();
        let expected = plan.expected();
        assert_eq!((expected.files, expected.forbidden), (4, 1));
        assert!(expected.bytes > HOLE);
        assert_eq!(plan.run(|_| {}).await.unwrap(), expected);
        for (living, name) in &links[..4] {
            let living = ann.symlink_metadata(living).await.unwrap();
            let copy = ann.symlink_metadata(format!("/plain/copy/{name}")).await.unwrap();
            assert_ne!(living.ino(), copy.ino(), "{name}");
            assert_eq!((living.mode(), living.len(), living.modified()), (copy.mode(), copy.len(), copy.modified()));
        }
        assert_eq!(ann.get_xattr("/plain/copy/small", "user.note").await.unwrap(), "kept");
        assert_eq!(ann.read_link("/plain/copy/symlink").await.unwrap(), std::path::Path::new("text"));
        let sparse = ann.open("/plain/copy/sparse").await.unwrap();
        assert_eq!(sparse.seek_data(0).await.unwrap(), HOLE);
        assert_eq!(sparse.read_at(HOLE, LARGE).await.unwrap(), vec![1; LARGE]);
        ann.append("/plain/copy/small", " edit").await.unwrap();
        assert_eq!(ann.read("/plain/copy/sub/twin").await.unwrap(), "small edit");
        assert_eq!(ann.read("/kept/small").await.unwrap(), "small");

        // In its old place, the name is a hard link again.
        ann.restore("/kept/tree", &RestoreOptions::default()).await.unwrap();
        let [living, restored] = ["/kept/small", "/kept/tree/small"].map(|path| ann.metadata(path));
        assert_eq!(living.await.unwrap().ino(), restored.await.unwrap().ino());
    });
}

#[test]
fn r99_a_copy_of_a_living_file_has_no_zeros_for_a_truncated_end() {
    play(async |_, client| {
        client.set_trash("/", DAY).await.unwrap();
        client.write("/living", vec![1; LARGE]).await.unwrap();
        client.hard_link("/living", "/removed").await.unwrap();
        client.remove_file("/removed").await.unwrap();
        let mut refusals = 0;
        // The truncation comes later in each round, until it follows the restore.
        for round in 0.. {
            client.write("/living", vec![1; LARGE]).await.unwrap();
            let copy = format!("/copy{round}");
            let mut options = RestoreOptions::default();
            options.to = Some(copy.clone().into());
            let truncating = async {
                sleep(Duration::from_millis(5 * round)).await;
                client.truncate("/living", 10).await.unwrap();
            };
            if let (Err(error), ()) = tokio::join!(client.restore("/removed", &options), truncating) {
                assert!(error.errno() == Errno::EAGAIN && !client.try_exists(&copy).await.unwrap(), "{error}");
                refusals += 1;
                continue;
            }
            let content = client.read(&copy).await.unwrap();
            assert!(!content.contains(&0), "round {round}");
            if content.len() == LARGE {
                break;
            }
        }
        assert!(refusals > 0);
    });
}

#[test]
fn r99_a_user_reads_in_the_trash_only_what_he_could_read_before() {
    play(async |_, client| {
        client.create_dir_with_mode("/shared", 0o1777).await.unwrap();
        client.set_trash("/", DAY).await.unwrap();
        let [ann, bob] = [1, 2].map(|id| client.as_user(id, id, []));
        ann.create_dir_with_mode("/shared/private", 0o700).await.unwrap();
        ann.write("/shared/private/open", "a").await.unwrap();
        ann.write_with("/shared/closed", "a".into(), 0o600, true).await.unwrap();
        bob.write("/shared/own", "b").await.unwrap();
        client.remove_dir_all("/shared/private").await.unwrap();
        for path in ["/shared/closed", "/shared/own"] {
            client.remove_file(path).await.unwrap();
        }
        let options = RestoreOptions::default();
        assert_eq!(bob.list_trash("/shared", true).await.unwrap().len(), 3);
        assert_eq!(errno(bob.restore("/shared/private/open", &options).await), Errno::ENOENT);
        assert_eq!(errno(bob.restore("/shared/closed", &options).await), Errno::EACCES);
        assert_eq!(bob.restore("/shared", &options).await.map(|it| (it.files, it.of_others)).unwrap(), (1, 2));
        // A name that was public does not lead to what its file has become later.
        ann.create_dir_with_mode("/shared/secret", 0o700).await.unwrap();
        ann.write("/shared/secret/file", "a").await.unwrap();
        ann.hard_link("/shared/secret/file", "/shared/public").await.unwrap();
        for path in ["/shared/public", "/shared/secret/file"] {
            ann.remove_file(path).await.unwrap();
            assert_eq!(errno(bob.restore("/shared/public", &options).await), Errno::EACCES);
        }
        // Programs run a restore in a task.
        let restored = tokio::spawn(async move { ann.restore("/shared", &options).await }).await.unwrap().unwrap();
        assert_eq!((restored.files, restored.directories, restored.changed_owners), (4, 1, 0));
        assert_eq!(errno(bob.empty_trash("/").await), Errno::EPERM);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r100_a_file_that_is_swept_during_its_restore_does_not_come_back_as_zeros() {
    play(async |cluster, client| {
        client.mon().unwrap().admin().set_setting("object_size", "65536").await.unwrap();
        client.set_trash("/", DAY).await.unwrap();
        client.write("/large", vec![1; 40 << 16]).await.unwrap();
        client.remove_file("/large").await.unwrap();
        let options = RestoreOptions::default();
        let mut restore = std::pin::pin!(client.restore("/large", &options));
        // The restore stands still from its first object on, because nothing polls it.
        let before = cluster.count_objects(client).unwrap();
        while cluster.count_objects(client).unwrap() == before {
            assert!(tokio::time::timeout(Duration::from_millis(1), &mut restore).await.is_err());
        }
        client.empty_trash("/").await.unwrap();
        cluster.until("the sweep has run", || cluster.count_objects(client).unwrap() < 10).await.unwrap();
        assert_eq!(errno(restore.await), Errno::ENOENT);
        assert!(!client.try_exists("/large").await.unwrap());
    });
}

#[test]
fn r101_a_new_acl_ends_the_routes_through_its_directory() {
    play(async |cluster, client| {
        client.mon().unwrap().admin().set_setting("acl", "on").await.unwrap();
        file(client, "/a/b/file", "1").await.unwrap();
        cluster.split_to(client, "/a/b", 1).await.unwrap();
        let ann = cluster.connect().await.unwrap().as_user(1, 1, []);
        for _ in 0..2 {
            ann.read("/a/b/file").await.unwrap();
        }
        let entries = [(Tag::Owner, 7), (Tag::User, 0), (Tag::OwningGroup, 5), (Tag::Mask, 5), (Tag::Other, 5)];
        let acl = Acl(entries.map(|(tag, permissions)| Entry { tag, permissions, id: 1 }).into());
        client.set_xattr("/a", ACCESS_XATTR, acl.encode(), XattrMode::Set).await.unwrap();
        assert_eq!(errno(ann.read("/a/b/file").await), Errno::EACCES);
    });
}
