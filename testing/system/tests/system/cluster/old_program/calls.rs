//! Calls of `Client`, `File` and `Dir`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use pando_client::{
    AttributeChanges, Client, DirectoryLimit, Errno, FileKind, FsStats, InlineLimit, InlineLimitSource, Location,
    OpenOptions, Rank, ReadDirOptions, Reason, Result, SetTime, XattrMode,
};

pub async fn use_paths(client: &Client) -> Result<()> {
    client.create_dir("/p").await?;
    client.create_dir_all("/p/a/b").await?;
    assert!(client.create_dir_with_mode("/p/c", 0o700).await?.is_dir());
    client.write("/p/one", "1").await?;
    assert_eq!(client.append("/p/one", "1").await?, 1u64);
    client.write_bytes("/p/two", Bytes::from("2")).await?;
    assert!(client.write_with("/p/three", Bytes::from("3"), 0o600, true).await?.is_some());
    assert!(client.write_small("/p/four", Bytes::from("4"), 0o600, true).await?.is_file());
    assert_eq!(client.copy("/p/one", "/p/copy").await?, 2u64);
    client.rename("/p/copy", "/p/renamed").await?;
    client.rename_no_replace("/p/renamed", "/p/five").await?;
    client.exchange("/p/five", "/p/two").await?;
    client.hard_link("/p/two", "/p/hard").await?;
    client.symlink("hard", "/p/soft").await?;
    assert_eq!(client.read_link("/p/soft").await?, Path::new("hard"));
    assert_eq!(client.read_to_string("/p/soft").await?, "11");
    client.truncate("/p/soft", 1).await?;
    assert_eq!(client.read("/p/two").await?, Bytes::from("1"));
    assert_eq!(client.write_many([("/p/many", Bytes::from("m"))]).await, [Ok(())]);
    assert_eq!(client.read_many(["/p/many"]).await, [Ok(Bytes::from("m"))]);
    assert_eq!(client.stat_many(["/p/many"]).await, [client.metadata("/p/many").await]);
    client.remove_file("/p/many").await?;
    client.remove_dir("/p/c").await?;
    client.remove_dir_all_with("/p/a", || ()).await?;
    client.remove_dir_all("/p").await?;
    assert!(!client.try_exists("/p").await?);

    let error = client.access("/p", 4).await.unwrap_err();
    assert_eq!((error.errno(), error.reason(), error.path()), (Errno::ENOENT, Reason::Posix, Some(&b"/p"[..])));
    assert!(!error.is_retryable() && !error.outcome_is_unknown() && error.to_string().contains(error.message()));
    assert_eq!(error.clone().into_io_with_message().kind(), error.kind());
    assert_eq!(io::Error::from(error).raw_os_error(), Some(Errno::ENOENT.0));
    Ok(())
}

pub async fn use_attributes(client: &Client) -> Result<()> {
    let time = UNIX_EPOCH + Duration::from_secs(1000);
    client.write("/a", "").await?;
    client.set_permissions("/a", 0o600).await?;
    client.chown("/a", Some(1), None).await?;
    client.lchown("/a", None, Some(2)).await?;
    client.set_times("/a", SetTime::At(time), SetTime::Keep).await?;
    client.set_symlink_times("/a", SetTime::Keep, SetTime::Now).await?;
    let changes = AttributeChanges {
        mode: None::<u32>,
        uid: None::<u32>,
        gid: None::<u32>,
        size: Some(3u64),
        min_size: None::<u64>,
        accessed: SetTime::Keep,
        modified: SetTime::At(time),
    };
    client.set_attributes("/a", true, changes).await?;
    let found = client.symlink_metadata("/a").await?;
    assert_eq!([found.mode(), found.uid(), found.gid(), found.nlink(), found.device()], [0o600u32, 1, 2, 1, 0]);
    assert_eq!([found.len(), found.entries(), found.as_proto().size], [3u64, 0, 3]);
    assert_eq!([found.accessed(), found.modified()], [time, time]);
    assert!(found.created() <= found.changed() && found.stored_len() <= 3 && found.version() > 0);
    assert!(found.kind() == FileKind::File && !found.is_symlink() && !found.is_empty());

    client.set_xattr("/a", "user.a", "1", XattrMode::Create).await?;
    assert_eq!(client.get_xattr("/a", "user.a").await?, "1");
    client.remove_xattr("/a", "user.a").await?;
    assert_eq!(client.list_xattr("/a").await?, Vec::<Bytes>::new());

    let Location { subtree, epoch, rank, address, ino, path, .. } = client.locate("/a").await?;
    assert_eq!((rank, ino.0, path.as_path()), (Rank(0), found.ino(), Path::new("a")));
    assert!(client.map().subtrees.contains_key(&subtree) && epoch.0 > 0 && address.contains(':'));
    let FsStats { total_bytes, used_bytes, free_bytes, max_name_bytes, inline_limit } = client.statfs().await?;
    assert!(used_bytes <= total_bytes && free_bytes <= total_bytes);
    assert_eq!((max_name_bytes, inline_limit, client.expected_inline_limit("/a")?), (255u32, 4096u64, 4096u64));
    client.set_inline_limit("/", DirectoryLimit::Inherit).await?;
    let limit = InlineLimit { bytes: 4096, source: InlineLimitSource::Cluster, reason: String::new() };
    assert_eq!(client.inline_limit("/").await?, limit);
    Ok(())
}

pub async fn use_files(client: &Client) -> Result<()> {
    client.create("/f").await?.close().await?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).append(false).truncate(true).create(true).create_new(false);
    options.no_follow(true).directory(false).mode(0o644).size_hint(0);
    let mut file = options.open(client, "/f").await?;
    file.write_at(0, "ab").await?;
    file.write_bytes_at(2, Bytes::from(vec![b'c'; 10_000])).await?;
    assert_eq!([file.seek_data(0).await?, file.seek_hole(0).await?], [0u64, 10_002]);
    file.set_len(3).await?;
    assert_eq!(file.append_at_end("d").await?, 3u64);
    file.zero_range(1, 1).await?;
    file.sync_all().await?;
    file.set_permissions(0o600).await?;
    file.set_times(SetTime::Now, SetTime::Now).await?;
    file.set_owner(Some(1), Some(1)).await?;
    assert_eq!(file.set_attributes(AttributeChanges::default()).await?.ino(), file.ino());
    assert_eq!(file.metadata().await?.len(), 4);
    file.set_xattr("user.a", "1", XattrMode::Set).await?;
    assert_eq!((file.get_xattr("user.a").await?, file.list_xattr().await?), ("1".into(), vec!["user.a".into()]));
    file.remove_xattr("user.a").await?;
    file.close().await?;
    assert_eq!(client.open("/f").await?.read_at(0, 10).await?, "a\0cd");
    Ok(())
}

pub async fn use_directories(client: &Client) -> Result<()> {
    let root = client.open_dir("/").await?;
    root.create_dir("d").await?;
    let dir = root.open_dir("d").await?;
    assert_eq!(root.metadata("d").await?.ino(), dir.ino());
    let file = OpenOptions::new().write(true).create(true).open_in(&dir, "old").await?;
    file.write_at(0, "text").await?;
    file.close().await?;
    dir.rename("old", &dir, "new").await?;
    assert_eq!(dir.read("new").await?, "text");
    let options = ReadDirOptions { metadata: true, bodies: true, page: 10u32 };
    let entry = dir.read_dir_with(options).await?.next_entry().await?.unwrap();
    assert_eq!((entry.name(), entry.file_name(), entry.kind()), (&b"new"[..], "new".into(), FileKind::File));
    assert_eq!((entry.metadata().unwrap().ino(), entry.body()), (entry.ino(), Some(&Bytes::from("text"))));
    assert_eq!(client.read_dir_with("/d", options).await?.next_entry().await?, Some(entry));
    dir.remove_file("new").await?;
    assert_eq!(client.read_dir("/d").await?.next_entry().await?, None);
    root.symlink("d", "link").await?;
    assert_eq!(root.read_link("link").await?, Path::new("d"));
    root.remove_dir("d").await
}

pub async fn use_sessions(mons: &[String]) -> Result<()> {
    let limit = Duration::from_secs(60);
    let builder = Client::builder(mons).user(7, 7, [8]).deadline(limit).connect_limit(limit).description("old");
    let client = builder.net(Arc::new(pando_rpc::TcpNet)).clock(Arc::new(pando_rpc::SystemClock)).connect().await?;
    assert_eq!(client.create_dir("/s").await.unwrap_err().errno(), Errno::EACCES);
    client.as_user(0, 0, []).with_deadline(limit).create_dir("/s").await?;
    assert_eq!(client.echo(Bytes::from("echo")).await?, "echo");
    assert!(client.mon().is_some() && client.id().0 > 0 && !client.is_ended());
    tokio::select! {
        biased;
        () = client.ended() => panic!("the session has ended"),
        () = std::future::ready(()) => {}
    }
    client.close().await
}
