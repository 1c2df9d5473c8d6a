//! `pando cp`

use pando_client::Client;

use crate::args::CpArgs;
use crate::failure::Failure;
use crate::session::Session;
use crate::verbs::into_directory;

pub async fn run(_: &Session, client: &Client, args: &CpArgs) -> Result<(), Failure> {
    let to = into_directory(client, &args.to, &args.from).await?;
    client.copy(&args.from, to).await?;
    Ok(())
}
