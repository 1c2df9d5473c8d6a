//! `pando ln`

use pando_client::Client;

use crate::args::LnArgs;
use crate::failure::Result;
use crate::session::Session;

pub async fn run(_: &Session, client: &Client, args: LnArgs) -> Result<()> {
    let made = if args.symbolic {
        client.symlink(&args.target, &args.link).await
    } else {
        client.hard_link(&args.target, &args.link).await
    };
    Ok(made?)
}
