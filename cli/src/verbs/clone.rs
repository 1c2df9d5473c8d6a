//! `pando clone`. JSON: `path`.
//!
//! `pando clone --list`. JSON: `path`, `source` (null if unknown), `created_ns`, `creator` (null without a user's
//! credential), `uid`, `own_bytes`, `ends_ns` (null without a known expiry), `session` (null unless the clone expires
//! with a session).

mod list;

use std::path::Path;

use pando_client::{Client, CloneLifetime, CloneOptions};

use crate::args::CloneArgs;
use crate::failure::{Failure, Result};
use crate::output::{object_with, text_of};
use crate::session::Session;
use crate::tree_copy::Report;

pub async fn run(session: &Session, client: &Client, args: &CloneArgs) -> Result<()> {
    let from = args.from.as_deref().unwrap_or(Path::new("/"));
    if args.list {
        return list::run(session, client, from).await;
    }
    let lifetime = args.keep.and_then(|keep| keep.0).map(CloneLifetime::For);
    if let Some(to) = &args.to {
        let options = CloneOptions::default().lifetime(lifetime).split_links(args.split_links).as_own(args.own);
        client.clone_tree_with(from, to, options).await?;
    } else if args.keep.is_some() {
        client.set_clone_lifetime(from, lifetime).await?;
    }
    let clone = args.to.as_deref().unwrap_or(from);
    if args.finish {
        let report = Report::new(session.json, false);
        let progress = &report.progress;
        let outcome = client.finish_clone_and_count(clone, || progress.add_done(0)).await;
        let was_needless = matches!(outcome, Ok(0)) && args.to.is_none();
        report.finish("finished", outcome.map(drop).map_err(Failure::from))?;
        if was_needless {
            eprintln!("pando: warning: {} shares nothing: it is no clone, or was finished before", text_of(clone));
        }
    }
    session.confirm(object_with(clone, []))
}
