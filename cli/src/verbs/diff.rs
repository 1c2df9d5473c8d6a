//! `pando diff`. JSON: `path` (relative to the directory), `change` (`added`, `removed` or `changed`), `kind`.

use std::path::PathBuf;

use pando_client::{Client, DifferenceKind, Errno, FileKind};
use pando_proto::snapshots::{DIRECTORY, check_name, number_in};

use crate::args::DiffArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output::{self, kind_word, object_with, text_of};
use crate::session::Session;
use crate::{snapshot_paths, subtrees};

pub async fn run(session: &Session, args: DiffArgs) -> Result<()> {
    if args.old.is_none() && snapshot_paths::split(&args.dir).is_none() {
        return session.with_client(diff_with_source, args.dir).await;
    }
    let trees = trees_of(&args)?;
    session.with_client(diff, trees).await
}

/// Compares a clone with its source. If that was a snapshot which has ended, its directory stands for it.
async fn diff_with_source(session: &Session, client: &Client, dir: PathBuf) -> Result<()> {
    let clone = subtrees::without_links(client, &dir).await?;
    let clones = client.clones(&clone).await?;
    let source = clones.into_iter().find(|found| found.path == clone).and_then(|found| found.source);
    let Some(mut source) = source else {
        let dir = text_of(&dir);
        return Err(Failure::Usage(format!(
            "`pando clone --list` knows no source of {dir}, so add the name of a snapshot: `pando snapshot ls {dir}` lists them"
        )));
    };
    let parts = Vec::from_iter(source.iter());
    if let Some(at) = parts.iter().position(|part| *part == DIRECTORY)
        && client.metadata(&source).await.is_err_and(|error| matches!(error.errno(), Errno::ENOENT | Errno::ESTALE))
    {
        source = parts[..at].iter().chain(parts.iter().skip(at + 2)).collect();
        eprintln!(
            "pando: warning: the snapshot of the clone has expired or was deleted: this compares with {}",
            text_of(&source)
        );
    }
    diff(session, client, [source, clone]).await
}

/// Returns the paths of the old and the new tree.
fn trees_of(args: &DiffArgs) -> Result<[PathBuf; 2]> {
    let (dir, old, new) = match (snapshot_paths::split(&args.dir), &args.old, &args.new) {
        (Some((dir, name)), new, None) => (dir, name, new),
        (_, Some(old), new) => (args.dir.as_path(), old.as_str(), new),
        (_, None, _) => return Err(snapshot_paths::name_is_missing(&args.dir)),
    };
    let path_of = |word: &str| {
        if word.starts_with('/') {
            return Ok(PathBuf::from(word));
        }
        if number_in(word.as_bytes()).is_none() {
            check_name(word)?;
        }
        Ok::<_, Failure>(dir.join(DIRECTORY).join(word))
    };
    Ok([path_of(old)?, new.as_deref().map_or_else(|| Ok(dir.to_owned()), path_of)?])
}

async fn diff(session: &Session, client: &Client, [old, new]: [PathBuf; 2]) -> Result<()> {
    let (differences, denied) = client.diff_readable(old, new).await?;
    for difference in differences {
        let (mark, word) = match difference.kind {
            DifferenceKind::Added => ('+', "added"),
            DifferenceKind::Removed => ('-', "removed"),
            _ => ('M', "changed"),
        };
        if session.json {
            let fields = [("change", word.into()), ("kind", kind_word(difference.file_kind).into())];
            output::object(object_with(&difference.path, fields))?;
        } else {
            let slash = if difference.file_kind == FileKind::Directory { "/" } else { "" };
            output::line(format!("{mark} {}{slash}", text_of(&difference.path)))?;
        }
    }
    let mut failures = Failures::default();
    for error in denied {
        failures.note(Err(error.into()))?;
    }
    failures.finish()
}
