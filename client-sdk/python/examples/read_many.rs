//! Reads files in batches with `read_many`, and prints the seconds and the bytes.
//!
//! Usage: `read_many MONS FILE_OF_PATHS BATCH`

use std::error::Error;
use std::time::Instant;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, mons, list, batch] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: read_many MONS FILE_OF_PATHS BATCH".into());
    };
    let list = std::fs::read_to_string(list)?;
    let paths: Vec<&str> = list.lines().collect();
    let client = pando_client::Client::builder(mons).reduced_map(true).connect().await?;
    client.metadata("/").await?;
    let began = Instant::now();
    let mut bytes = 0;
    for batch in paths.chunks(batch.parse()?) {
        for content in client.read_many(batch).await {
            bytes += content?.len();
        }
    }
    println!("{} {bytes}", began.elapsed().as_secs_f64());
    Ok(client.close().await?)
}
