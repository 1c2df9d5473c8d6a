//! Whole files, open files, streams, batches, listings and walks. `docs/sdk.md` explains the steps.
//!
//! Usage: `files [MONS]`. Without the argument, `$PANDO_MONS` names the mons.

use std::error::Error;

use bytes::Bytes;
use pando_client::{Client, Errno, FileKind, OpenOptions, ReadDirOptions, Visitor, WalkEntry};
use tokio::io::AsyncReadExt as _;

const STREAM_BYTES: u64 = 10 << 20;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mons = std::env::args().nth(1).or(std::env::var("PANDO_MONS").ok()).ok_or("name the mons")?;
    let client = Client::connect(mons).await?;

    let dir = format!("/example-{}", client.id());
    client.create_dir_all(&dir).await?;
    client.write(format!("{dir}/note"), "a small file is one request").await?;
    assert_eq!(client.read_to_string(format!("{dir}/note")).await?, "a small file is one request");

    use_an_open_file(&client, &format!("{dir}/table")).await?;
    stream_a_large_file(&client, &format!("{dir}/large")).await?;
    use_many_files(&client, &format!("{dir}/set")).await?;
    replace_a_file(&client, &format!("{dir}/model")).await?;

    let mut total = TotalSize(0);
    client.walk(&dir, &mut total).await?;
    assert!(total.0 > STREAM_BYTES);

    client.remove_dir_all(&dir).await?;
    client.close().await?;
    Ok(())
}

async fn use_an_open_file(client: &Client, path: &str) -> Result<(), Box<dyn Error>> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(client, path).await?;
    file.write_at(0, "one two").await?;
    let offset = file.append_at_end(" three").await?;
    assert_eq!(offset, 7);
    assert_eq!(file.read_at(4, 100).await?, "two three");
    file.close().await?;
    Ok(())
}

async fn stream_a_large_file(client: &Client, path: &str) -> Result<(), Box<dyn Error>> {
    let mut source = tokio::io::repeat(b'x').take(STREAM_BYTES);
    let mut file = OpenOptions::new().write(true).create(true).size_hint(STREAM_BYTES).open(client, path).await?;
    tokio::io::copy(&mut source, &mut file).await?;
    // A drop would flush too, but could not report an error.
    file.close().await?;

    let mut file = client.open(path).await?;
    assert_eq!(tokio::io::copy(&mut file, &mut tokio::io::sink()).await?, STREAM_BYTES);
    file.close().await?;
    Ok(())
}

async fn use_many_files(client: &Client, dir: &str) -> Result<(), Box<dyn Error>> {
    client.create_dir(dir).await?;

    let files = (0..100).map(|number| (format!("{dir}/{number}"), Bytes::from(number.to_string())));
    for result in client.write_many(files).await {
        result?;
    }
    let contents = client.read_many([format!("{dir}/7"), format!("{dir}/missing")]).await;
    assert_eq!(contents[0], Ok(Bytes::from("7")));
    assert_eq!(contents[1].as_ref().map_err(|error| error.errno()), Err(Errno::ENOENT));

    let options = ReadDirOptions { bodies: true, ..ReadDirOptions::default() };
    let mut listing = client.read_dir_with(dir, options).await?;
    let mut count = 0;
    while let Some(entry) = listing.next_entry().await? {
        // Only an inline file comes with its content.
        let content = match entry.body() {
            Some(body) => body.clone(),
            None => client.read(std::path::Path::new(dir).join(entry.file_name())).await?,
        };
        assert_eq!(content, entry.name());
        count += 1;
    }
    assert_eq!(count, 100);
    Ok(())
}

async fn replace_a_file(client: &Client, path: &str) -> Result<(), Box<dyn Error>> {
    client.replace(path, Bytes::from(vec![7; 3 << 20])).await?;
    let tail = client.read_range_with(path, |size| size.saturating_sub(8)..size).await?;
    assert_eq!((tail.data.len(), tail.metadata.len()), (8, 3 << 20));
    Ok(())
}

struct TotalSize(u64);

impl Visitor for TotalSize {
    type Dir = ();
    type Error = pando_client::Error;

    fn visit(&mut self, entry: &WalkEntry, _parent: Option<&()>) -> Result<Option<()>, Self::Error> {
        self.0 += entry.metadata.as_ref().filter(|found| found.is_file()).map_or(0, |file| file.len());
        Ok((entry.kind == FileKind::Directory).then_some(()))
    }
}
