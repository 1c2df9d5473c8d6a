//! `pando cat`

use std::io::Write as _;
use std::path::Path;

use pando_client::Client;

use crate::args::CatArgs;
use crate::failure::{Failure, Result};
use crate::session::Session;
use crate::verbs::on_each;

/// Number of bytes in one read.
const CHUNK: usize = 8 << 20;

pub async fn run(_: &Session, client: &Client, args: &CatArgs) -> Result<()> {
    on_each(&args.paths, async |path| to_stdout(client, path).await).await
}

pub async fn to_stdout(client: &Client, path: &Path) -> Result<()> {
    let at = |error| Failure::from(error).at(path);
    let file = client.open(path).await?;
    let mut offset = 0;
    loop {
        let data = file.read_at(offset, CHUNK).await.map_err(at)?;
        if data.is_empty() {
            break;
        }
        offset += data.len() as u64;
        std::io::stdout().write_all(&data).map_err(|error| Failure::output(&error))?;
    }
    std::io::stdout().flush().map_err(|error| Failure::output(&error))?;
    file.close().await.map_err(at)
}
