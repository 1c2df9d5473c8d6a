//! `pando cp`

use pando_client::Client;

use crate::args::CpArgs;
use crate::failure::Result;
use crate::interrupts::Interrupts;
use crate::session::Session;
use crate::verbs::into_directory;
use crate::verbs::put::CLEAN_UP_TIMEOUT;

pub async fn run(_: &Session, client: &Client, args: &CpArgs) -> Result<()> {
    let to = into_directory(client, &args.to, &args.from).await?;
    let outcome = Interrupts::watch()?.unless_interrupted(async { Ok(client.copy(&args.from, to).await?) }).await;
    let _ = tokio::time::timeout(CLEAN_UP_TIMEOUT, client.discard_replacements()).await;
    outcome.map(drop)
}
