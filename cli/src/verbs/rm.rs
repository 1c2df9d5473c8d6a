//! `pando rm`

use std::path::Path;

use pando_client::Client;
use pando_proto::Errno;

use crate::args::RmArgs;
use crate::failure::{Failure, Failures, Result};
use crate::progress::Progress;
use crate::session::{Session, finish};
use crate::tree_copy::{Report, while_counting};

pub async fn run(session: &Session, args: RmArgs) -> Result<()> {
    // Before anything is touched: what a slip of the finger would remove is everything.
    if args.recursive
        && let Some(root) = args.paths.iter().find(|path| is_root(path))
    {
        let shown = crate::output::text_of(root);
        return Err(Failure::Usage(format!("`rm -r {shown}` would remove everything: name what is below it instead")));
    }
    let client = session.client().await?;
    let report = Report::new(session.json, false);
    let outcome = all(&client, &args, &report).await;
    let outcome = if args.recursive { report.finish("removed", outcome) } else { outcome };
    finish(client, outcome).await
}

async fn all(client: &Client, args: &RmArgs, report: &Report) -> Result<()> {
    let mut failures = Failures::default();
    for path in &args.paths {
        let outcome = match one(client, path, args.recursive, &report.progress).await {
            Err(error) if args.force && error.errno() == Errno::ENOENT => Ok(()),
            Err(error) if args.recursive && error.errno() == Errno::ELOOP => {
                Err(crate::mount_paths::explain_symlink(Failure::from(error).at(path)))
            }
            other => other.map_err(|error| Failure::from(error).at_one_of(&[path])),
        };
        let outcome =
            outcome.map_err(|failure| failure.hint(Errno::EISDIR, "use `rm -r` to remove it with everything below it"));
        let mut noted = Ok(());
        report.progress.print(|| noted = failures.note(outcome));
        noted?;
    }
    failures.finish()
}

async fn one(client: &Client, path: &Path, recursive: bool, progress: &Progress) -> pando_client::Result<()> {
    match client.remove_file(path).await {
        Err(error) if recursive && matches!(error.errno(), Errno::EISDIR | Errno::ENOTDIR) => {
            let client = client.refusing_symlinks()?;
            let removing = client.remove_dir_all_with(path, || progress.add_done(0));
            if !progress.is_shown() {
                return removing.await;
            }
            while_counting(removing, &client.open_dir(path).await?, true, progress).await
        }
        other => other.inspect(|()| progress.add_done(0)),
    }
}

/// Whether a path names the root of the file system, spelled in whatever way.
pub fn is_root(path: &Path) -> bool {
    use std::path::Component;
    let mut depth = 0usize;
    for component in path.components() {
        match component {
            Component::Normal(_) => depth += 1,
            Component::ParentDir => depth = depth.saturating_sub(1),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    depth == 0
}
