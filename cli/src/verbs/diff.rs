//! `pando diff`. JSON: `path` (from the directory on), `change` (`added`, `removed` or `changed`), `kind`.

use std::path::PathBuf;

use pando_client::{Client, DifferenceKind, FileKind};
use pando_proto::snapshots::{DIRECTORY, check_name, number_in};

use crate::args::DiffArgs;
use crate::failure::{Failure, Failures};
use crate::output::{self, kind_word, object_with, text_of};
use crate::session::Session;
use crate::snapshot_paths;

pub async fn run(session: &Session, args: DiffArgs) -> Result<(), Failure> {
    let trees = trees_of(&args)?;
    session.with_client(diff, trees).await
}

/// Returns the paths of the old and the new tree.
fn trees_of(args: &DiffArgs) -> Result<[PathBuf; 2], Failure> {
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

async fn diff(session: &Session, client: &Client, [old, new]: [PathBuf; 2]) -> Result<(), Failure> {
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
