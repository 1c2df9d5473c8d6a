//! Inline limits that change while subtrees move, ranks fail and a replica is down.

use std::collections::BTreeMap;

use pando_client::{Client, DirectoryLimit, InlineLimit, InlineLimitSource};
use pando_local_cluster::Options;
use pando_proto::{Errno, Rank};
use pando_test_support::wait::wait_until_async;

use crate::cluster::subtrees::{merge, quiet, ranks, split};
use crate::cluster::with_cluster;
use crate::leases::{fail_osd, fail_rank, with_long_leases};

/// Waits until a limit is in force, because a change reaches other subtrees through the cluster map.
async fn wait_for_limit(client: &Client, dir: &str, bytes: u64, source: Option<&str>) {
    wait_until_async(&format!("{dir} has the limit {bytes} of {source:?}"), async || {
        let found = client.inline_limit(dir).await.unwrap();
        let place = match &found.source {
            InlineLimitSource::Cluster => None,
            InlineLimitSource::Directory { path, .. } => path.as_ref().and_then(|path| path.to_str()),
        };
        (found.bytes, place) == (bytes, source)
    })
    .await;
}

/// Whether a file of this size is written with one request, and so is inline. The first write in a directory may need
/// more requests, because the client does not know the limit yet.
async fn is_inline(client: &Client, dir: &str, size: usize) -> bool {
    let path = format!("{dir}/probe");
    client.write(&path, vec![1; size]).await.unwrap();
    client.remove_file(&path).await.unwrap();
    let written = client.write_with(&path, vec![2; size].into(), 0o644, true).await.unwrap();
    assert_eq!(client.read(&path).await.unwrap(), vec![2; size]);
    client.remove_file(&path).await.unwrap();
    written.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn a_limit_reaches_directories_in_other_subtrees() {
    let cluster = with_cluster(ranks(2), |cluster, client| async move {
        quiet(&cluster).await;
        let admin = cluster.admin().admin();
        client.create_dir_all("/a/b/c/d").await.unwrap();
        client.create_dir("/other").await.unwrap();
        let b = split(&client, "/a/b").await.unwrap();
        let d = split(&client, "/a/b/c/d").await.unwrap();
        admin.move_subtree(b, Rank(1), true).await.unwrap();
        wait_for_limit(&client, "/a/b/c/d", 65_536, None).await;

        client.set_inline_limit("/a", DirectoryLimit::Bytes(100_000)).await.unwrap();
        wait_for_limit(&client, "/a/b/c", 100_000, Some("/a")).await;
        wait_for_limit(&client, "/a/b/c/d", 100_000, Some("/a")).await;
        assert!(is_inline(&client, "/a/b/c/d", 100_000).await);
        assert!(!is_inline(&client, "/a/b/c/d", 100_001).await);
        assert!(!is_inline(&client, "/other", 100_000).await);

        client.set_inline_limit("/a/b/c", DirectoryLimit::Bytes(10)).await.unwrap();
        wait_for_limit(&client, "/a/b/c/d", 10, Some("/a/b/c")).await;
        assert!(!is_inline(&client, "/a/b/c/d", 11).await);
        let own = client.inline_limit("/a/b/c").await.unwrap();
        assert!(matches!(own, InlineLimit { bytes: 10, source: InlineLimitSource::Directory { .. }, .. }), "{own:?}");

        // A rename within one subtree moves the subtrees below to another place.
        client.set_inline_limit("/other", DirectoryLimit::Bytes(20)).await.unwrap();
        client.set_inline_limit("/a/b/c", DirectoryLimit::Inherit).await.unwrap();
        client.rename("/a", "/other/a").await.unwrap();
        client.set_inline_limit("/other/a", DirectoryLimit::Inherit).await.unwrap();
        wait_for_limit(&client, "/other/a/b/c/d", 20, Some("/other")).await;

        admin.move_subtree(b, Rank(0), true).await.unwrap();
        // The answer shows that the destination serves the subtree, which a merge needs.
        client.metadata("/other/a/b/c").await.unwrap();
        merge(&client, "/other/a/b/c/d", d).await.unwrap();
        merge(&client, "/other/a/b", b).await.unwrap();
        wait_for_limit(&client, "/other/a/b/c/d", 20, Some("/other")).await;
        client.set_inline_limit("/other", DirectoryLimit::Inherit).await.unwrap();
        wait_for_limit(&client, "/other/a/b/c/d", 65_536, None).await;

        let error = client.set_inline_limit("/a", DirectoryLimit::Bytes(1)).await.unwrap_err();
        assert_eq!(error.errno(), Errno::ENOENT);
        client.write("/file", "x").await.unwrap();
        let error = client.set_inline_limit("/file", DirectoryLimit::Bytes(1)).await.unwrap_err();
        assert!(error.errno() == Errno::EINVAL && error.to_string().contains("directory"), "{error}");
        assert_eq!(client.inline_limit("/file").await.unwrap_err().errno(), Errno::ENOTDIR);
        cluster
    });
    cluster.await.shutdown().await;
}

/// Writes files around all limits, and keeps their content.
async fn write_files(client: &Client, dir: &str, round: u8, files: &mut BTreeMap<String, Vec<u8>>) {
    for (number, size) in [10, 3000, 5000, 50_000, 70_000].into_iter().enumerate() {
        let body = vec![round ^ number as u8; size];
        for path in [format!("{dir}/new-{round}-{number}"), format!("{dir}/old-{number}")] {
            client.write(&path, &body).await.unwrap();
            files.insert(path, body.clone());
        }
        let path = format!("{dir}/log-{number}");
        client.append(&path, &body).await.unwrap();
        files.entry(path).or_default().extend_from_slice(&body);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: .ci/run runs it"]
async fn files_stay_readable_while_the_limit_changes_during_failures() {
    let pgs = Options { metadata_pgs: 4, data_pgs: 4, ..with_long_leases() };
    let options = Options { osds: 3, replicas: 3, mds: 2, ..pgs };
    let cluster = with_cluster(options, |mut cluster, client| async move {
        quiet(&cluster).await;
        client.create_dir_all("/a/b").await.unwrap();
        let b = split(&client, "/a/b").await.unwrap();
        let mut files = BTreeMap::new();
        write_files(&client, "/a/b", 0, &mut files).await;

        // One replica is down while the limits change, and catches up later.
        fail_osd(&mut cluster, 2).await;
        cluster.admin().admin().set_setting("inline_limit", "4096").await.unwrap();
        write_files(&client, "/a/b", 1, &mut files).await;
        client.set_inline_limit("/a", DirectoryLimit::Bytes(256 << 10)).await.unwrap();
        write_files(&client, "/a/b", 2, &mut files).await;
        cluster.restart_osd(2).await.unwrap();

        // The limit changes during a move.
        let admin = cluster.admin().clone();
        let moving = async { admin.admin().move_subtree(b, Rank(1), true).await.unwrap() };
        let changing = async {
            client.set_inline_limit("/a", DirectoryLimit::Bytes(0)).await.unwrap();
            write_files(&client, "/a/b", 3, &mut files).await;
        };
        tokio::join!(moving, changing);
        wait_for_limit(&client, "/a/b", 0, Some("/a")).await;

        // The owner of the child subtree dies while the limit above changes; then the owner of the parent does.
        fail_rank(&mut cluster, 1).await;
        client.set_inline_limit("/a", DirectoryLimit::Bytes(60_000)).await.unwrap();
        write_files(&client, "/a/b", 4, &mut files).await;
        wait_for_limit(&client, "/a/b", 60_000, Some("/a")).await;
        cluster.restart_mds(1).await.unwrap();
        client.set_inline_limit("/a", DirectoryLimit::Inherit).await.unwrap();
        fail_rank(&mut cluster, 0).await;
        write_files(&client, "/a/b", 5, &mut files).await;
        wait_for_limit(&client, "/a/b", 4096, None).await;

        for (path, body) in &files {
            assert!(client.read(path).await.unwrap() == *body, "{path} has {} bytes", body.len());
        }
        cluster
    });
    cluster.await.shutdown().await;
}
