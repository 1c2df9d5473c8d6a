//! `pando mkdir`

use std::path::Path;

use pando_client::Client;
use pando_client::internal::masked;
use pando_proto::Errno;

use crate::args::MkdirArgs;
use crate::failure::{Failure, Result};
use crate::session::Session;
use crate::verbs::on_each;

pub async fn run(_: &Session, client: &Client, args: &MkdirArgs) -> Result<()> {
    let hint = |failure: Failure| failure.hint(Errno::ENOENT, "`mkdir -p` makes the parents too");
    on_each(&args.paths, async |path| one(client, path, args).await.map_err(hint)).await
}

async fn one(client: &Client, path: &Path, args: &MkdirArgs) -> Result<()> {
    let mode = args.mode.unwrap_or(masked(0o777));
    if !args.parents {
        client.create_dir_with_mode(path, mode).await?;
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        client.create_dir_all(parent).await?;
    }
    match client.create_dir_with_mode(path, mode).await {
        Err(error) if error.errno() == Errno::EEXIST && client.metadata(path).await?.is_dir() => Ok(()),
        // A client may have a right to a directory, and none to create it.
        Err(error) if matches!(error.errno(), Errno::EACCES | Errno::EROFS) => Ok(client.create_dir_all(path).await?),
        other => other.map(|_| ()).map_err(Failure::from),
    }
}
