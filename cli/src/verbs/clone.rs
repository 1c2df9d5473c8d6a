//! `pando clone`. JSON: `path`.

use pando_client::Client;

use crate::args::CloneArgs;
use crate::failure::Failure;
use crate::output::{self, object_with};
use crate::session::{Session, finish};
use crate::subtrees;
use crate::tree_copy::Report;

pub async fn run(session: &Session, args: CloneArgs) -> Result<(), Failure> {
    let client = session.client().await?;
    let outcome = clone(session, &client, &args).await;
    finish(client, outcome).await
}

async fn clone(session: &Session, client: &Client, args: &CloneArgs) -> Result<(), Failure> {
    if let Some(to) = &args.to {
        subtrees::make_room_for(session, client, &args.from).await?;
        match args.own {
            true => client.clone_tree_as_own(&args.from, to).await?,
            false => client.clone_tree(&args.from, to).await?,
        };
    }
    let clone = args.to.as_ref().unwrap_or(&args.from);
    if args.finish {
        let report = Report::new(session.json, false);
        let progress = &report.progress;
        let outcome = client.finish_clone(clone, || progress.add_done(0)).await;
        report.finish("finished", outcome.map_err(Failure::from))?;
    }
    if session.json { output::object(object_with(clone, [])) } else { Ok(()) }
}
