//! `pando du --fast`, `--track` and `--untrack`: the usage that the ranks count.

use std::path::{Path, PathBuf};

use pando_client::internal::NoneIf;
use pando_client::{Client, Usage};
use pando_proto::{Errno, Error};

use super::{Beside, Printer, Totals};
use crate::args::DuArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output;
use crate::session::Session;
use crate::verbs::on_each;

pub async fn track(session: &Session, client: &Client, args: &DuArgs) -> Result<()> {
    on_each(&args.paths, async |dir| {
        client.track_usage(dir, args.track).await?;
        session.confirm(output::object_with(dir, [("is_tracked", args.track.into())]))
    })
    .await
}

pub async fn show(client: &Client, args: &DuArgs, json: bool) -> Result<()> {
    let mut failures = Failures::default();
    for path in &args.paths {
        let printer = Printer { json, exact: args.bytes, beside: Beside::of(client, path).await };
        let outcome = show_tree(client, &printer, path, args.max_depth.unwrap_or(0), &mut failures).await;
        failures.note(outcome.map_err(|failure| failure.at(path)))?;
    }
    failures.finish()
}

/// A directory whose line is not printed yet.
struct Open {
    path: PathBuf,
    usage: Usage,
    /// The levels below it that still have to be listed.
    levels: usize,
}

/// Prints each directory after those in it, as `du` does.
async fn show_tree(
    client: &Client,
    printer: &Printer,
    path: &Path,
    levels: usize,
    failures: &mut Failures,
) -> Result<()> {
    let Some(usage) = client.usage(path).await.none_if(&[Errno::ENOTDIR])? else {
        let totals = Totals { bytes: client.symlink_metadata(path).await?.len(), files: 1, directories: 0 };
        return printer.print(path, totals, Some(true));
    };
    let usage = usage.ok_or_else(not_counted)?;
    let mut stack = vec![Open { path: path.to_owned(), usage, levels }];
    while let Some(Open { path, usage, levels }) = stack.pop() {
        if levels == 0 || usage.directories < 2 {
            let Usage { bytes, files, directories, is_complete, .. } = usage;
            printer.print(&path, Totals { bytes, files, directories }, Some(is_complete))?;
            continue;
        }
        stack.push(Open { path: path.clone(), usage, levels: 0 });
        match client.usage_of_children(&path).await {
            Ok(children) => {
                let below =
                    children.into_iter().map(|(name, usage)| Open { path: path.join(name), usage, levels: levels - 1 });
                stack.extend(below.rev());
            }
            // The counts lag, so they may name a directory that was just removed.
            Err(error) if error.errno() == Errno::ENOENT => {}
            Err(error) => failures.note(Err(error.into()))?,
        }
    }
    Ok(())
}

fn not_counted() -> Failure {
    let message =
        "is not counted: `pando du --track DIR` starts counting, and `pando du` without --fast reads all files";
    Error::explained(Errno::ENODATA, message.to_owned()).into()
}
