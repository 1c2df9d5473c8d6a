//! `pando clone`. JSON: `path`.

use std::path::Path;

use pando_client::{Client, Errno};
use pando_cluster_map::Feature;
use rustix::process::{getegid, geteuid, getgroups};

use crate::args::CloneArgs;
use crate::failure::Failure;
use crate::output::{object_with, text_of};
use crate::session::Session;
use crate::subtrees;
use crate::tree_copy::Report;

pub async fn run(session: &Session, client: &Client, args: &CloneArgs) -> Result<(), Failure> {
    if let Some(to) = &args.to {
        subtrees::make_room_for(session, client, &args.from).await?;
        if args.own {
            clone_as_own(session, client, &args.from, to).await?;
        } else {
            client.clone_tree(&args.from, to).await?;
        }
    }
    let clone = args.to.as_ref().unwrap_or(&args.from);
    if args.finish {
        let report = Report::new(session.json, false);
        let progress = &report.progress;
        let outcome = client.finish_clone_and_count(clone, || progress.add_done(0)).await;
        // Older ranks do not say what is shared.
        let was_needless = matches!(outcome, Ok(0)) && args.to.is_none() && client.map().supports(Feature::WholePaths);
        report.finish("finished", outcome.map(drop).map_err(Failure::from))?;
        if was_needless {
            eprintln!("pando: warning: {} shares nothing: it is no clone, or was finished before", text_of(clone));
        }
    }
    session.confirm(object_with(clone, []))
}

/// Makes a clone for the user that the command line names, or else for the one who runs the command.
async fn clone_as_own(session: &Session, client: &Client, from: &Path, to: &Path) -> Result<(), Failure> {
    if session.names_user || geteuid().is_root() {
        client.clone_tree_as_own(from, to).await?;
        return Ok(());
    }
    let uid = geteuid().as_raw();
    let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw());
    match client.as_user(uid, getegid().as_raw(), groups).clone_tree_as_own(from, to).await {
        // Commands act as root, so this line has worked in earlier releases.
        Err(error) if matches!(error.errno(), Errno::EACCES | Errno::EPERM) => {
            let owner = client.clone_tree_as_own(from, to).await?.uid();
            eprintln!("pando: warning: the clone belongs to user {owner}, because user {uid} may not make it");
        }
        outcome => _ = outcome?,
    }
    Ok(())
}
