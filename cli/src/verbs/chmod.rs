//! `pando chmod`

use pando_client::Client;

use crate::args::ChmodArgs;
use crate::failure::Result;
use crate::session::Session;
use crate::verbs::on_each;

pub async fn run(_: &Session, client: &Client, args: ChmodArgs) -> Result<()> {
    on_each(&args.paths, async |path| Ok(client.set_permissions(path, args.mode).await?)).await
}
