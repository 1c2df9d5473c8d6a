//! Calls that replace, put and walk whole files.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pando_client::{
    Client, Condition, Digest, Errno, Error, File, FileKind, FilePart, Metadata, OpenOptions, PutOptions, ReadDir,
    ReadDirOptions, ReplaceOptions, Replacement, Result, StagedFile, Visitor, WalkEntry,
};

/// A visitor with only the methods that release 0.6 demands.
struct Paths(Vec<PathBuf>);

impl Visitor for Paths {
    type Dir = ();
    type Error = Error;

    fn visit(&mut self, entry: &WalkEntry, _: Option<&()>) -> Result<Option<()>> {
        let WalkEntry { path, kind, metadata, depth, .. } = entry;
        let _: (&Option<Metadata>, &usize) = (metadata, depth);
        self.0.push(path.clone());
        Ok((*kind == FileKind::Directory).then_some(()))
    }
}

/// Leaves `/d/a` and `/d/sub/b` with four bytes each.
pub async fn use_replacements(client: &Client) -> Result<()> {
    client.replace("/d/a", Bytes::from("old")).await?;
    let options = ReplaceOptions::default().mode(0o600u32).size_hint(4u64).follow_symlink(true).in_new_directory(false);
    let refused = client.replace_with("/d/a", Bytes::new(), options.create_new(true)).await.unwrap_err();
    assert_eq!(io::Error::from_raw_os_error(refused.raw_os_error()).kind(), io::ErrorKind::AlreadyExists);
    let mut replacement: Replacement = client.begin_replacement("/d/a", options).await?;
    tokio::io::AsyncWriteExt::write_all(replacement.file(), b"text").await.unwrap();
    let staged: StagedFile = replacement.close().await?;
    let _: &Path = staged.path();
    staged.commit().await?;
    let () = client.begin_replacement("/d/c", options).await?.discard().await;
    let () = client.begin_replacement("/d/c", options).await?.close().await?.discard().await;
    client.begin_replacement("/d/sub/b", options).await?.commit().await?;
    client.write("/d/sub/b", "more").await?;

    let FilePart { data, metadata, .. } = client.read_range("/d/a", 1..3).await?;
    assert_eq!((data, metadata.len(), metadata.has_acl()), (Bytes::from("ex"), 4, false));
    assert_eq!(client.read_range_with("/d/a", |size: u64| size - 1..size).await?.data, "t");
    let mut rest: ReadDir = client.read_dir_after("/d", "a", ReadDirOptions::default()).await?;
    assert_eq!(rest.next_entry().await?.unwrap().file_name(), "sub");
    let mut paths = Paths(Vec::new());
    client.walk("/d", &mut paths).await?;
    assert!(paths.0.iter().any(|path| path.ends_with("sub/b")));
    Ok(())
}

/// Leaves `/e/a` with four bytes.
pub async fn use_puts(client: &Client) -> Result<()> {
    client.create_dir_all_with_mode("/e", 0o750u32).await?;
    let digest = Digest::new(7u128, 0u32);
    let options = PutOptions::default().digest(digest).xattr("user.a", "value").condition(Condition::ABSENT);
    let made: Metadata = client.put("/e/a", Bytes::from("text"), &options).await?;
    assert_eq!((made.digest(), made.tag(), digest.bits()), (Some(digest), digest, 7u128));
    assert_eq!(client.put("/e/a", Bytes::new(), &options).await.unwrap_err().errno(), Errno::EEXIST);
    let FilePart { data, source, xattr, .. } = client.read_range_and_xattr("/e/a", |_: u64| 0..2, b"user.a").await?;
    assert_eq!((data, xattr), (Bytes::from("te"), Bytes::from("value")));
    assert_eq!(client.read_more(&source, 2..4).await?.data, "xt");

    let file: File = client.begin_put("/e", 0u64).await?;
    let made: Metadata = client.finish_put("/e/b", &file, &PutOptions::default().condition(None)).await?;
    file.close().await?;
    let other = Condition::tagged(Digest::of_numbers(1u64, 2u64));
    assert_eq!(client.remove_file_if("/e/b", other).await.unwrap_err().errno(), Errno::ECANCELED);
    client.remove_file_if("/e/b", Condition::tagged(made.tag())).await?;
    let _: Metadata = client.put_dir("/e/sub", &PutOptions::default().digest(Digest::IMPLICIT)).await?;
    client.remove_dir_if("/e/sub", Condition::PRESENT).await?;

    client.replace_symlink("e", "/link").await?;
    assert_eq!(client.refusing_symlinks()?.read("/link/a").await.unwrap_err().errno(), Errno::ELOOP);
    client.replace_with("/other", Bytes::new(), ReplaceOptions::default().replace_read_only(true)).await?;
    assert!(!client.read_dir("/e").await?.next_entry().await?.unwrap().is_lost());
    Ok(())
}

#[expect(dead_code, reason = "other tests run these calls")]
async fn use_handles(dir: &pando_client::Dir, file: &File, mut options: OpenOptions) -> Result<()> {
    let _: bool = dir.was_unfilled_clone();
    let _: ReadDir = dir.read_dir_after("name", ReadDirOptions::default()).await?;
    let _: &mut OpenOptions = options.unnamed(true);
    file.link("/name").await
}
