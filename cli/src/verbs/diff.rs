//! `pando diff`. JSON: `path` (from the directory on), `change` (`added`, `removed` or `changed`), `kind`.

use pando_client::{Client, DifferenceKind, FileKind};
use pando_proto::snapshots::{DIRECTORY, check_name, number_in};

use crate::args::DiffArgs;
use crate::failure::Failure;
use crate::output::{self, kind_word, object_with, text_of};
use crate::session::{Session, finish};

pub async fn run(session: &Session, args: DiffArgs) -> Result<(), Failure> {
    let mut names = args.new.iter().chain([&args.old]).filter(|name| number_in(name.as_bytes()).is_none());
    names.try_for_each(|name| check_name(name))?;
    let client = session.client().await?;
    let outcome = diff(session, &client, &args).await;
    finish(client, outcome).await
}

async fn diff(session: &Session, client: &Client, args: &DiffArgs) -> Result<(), Failure> {
    let path_of = |name: &String| args.dir.join(DIRECTORY).join(name);
    let new = args.new.as_ref().map_or_else(|| args.dir.clone(), path_of);
    for difference in client.diff(path_of(&args.old), new).await? {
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
    Ok(())
}
