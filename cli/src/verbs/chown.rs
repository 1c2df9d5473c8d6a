//! `pando chown`

use pando_client::Client;

use crate::args::ChownArgs;
use crate::failure::Result;
use crate::session::Session;
use crate::verbs::on_each;

pub async fn run(_: &Session, client: &Client, args: ChownArgs) -> Result<()> {
    let (uid, gid) = args.owner;
    on_each(&args.paths, async |path| Ok(client.chown(path, uid, gid).await?)).await
}
