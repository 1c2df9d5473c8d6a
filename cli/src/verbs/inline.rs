//! `pando inline`. JSON of `get`: `path`, `bytes`, `source` (`cluster` or `directory`), and for a directory `directory`
//! (its path, if the given path contains it) and `directory_ino`; `reason` for an automatic limit.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pando_client::{Client, InlineLimit, InlineLimitSource};

use crate::args::InlineCommand;
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, put_name, shown};
use crate::session::Session;

pub async fn run(session: &Session, client: &Client, command: InlineCommand) -> Result<()> {
    match command {
        InlineCommand::Get { dir } => get(session, client, &dir).await,
        InlineCommand::Set { dir, limit } => client.set_inline_limit(dir, limit).await.map_err(Failure::from),
    }
}

async fn get(session: &Session, client: &Client, dir: &Path) -> Result<()> {
    let InlineLimit { bytes, source, reason } = client.inline_limit(dir).await?;
    if session.json {
        let word = if source == InlineLimitSource::Cluster { "cluster" } else { "directory" };
        let mut fields = output::object_with(dir, [("bytes", bytes.into()), ("source", word.into())]);
        if let InlineLimitSource::Directory { ino, path } = source {
            if let Some(path) = path {
                put_name(&mut fields, "directory", path.as_os_str().as_bytes());
            }
            fields.insert("directory_ino".to_owned(), ino.into());
        }
        if !reason.is_empty() {
            fields.insert("reason".to_owned(), reason.into());
        }
        return output::object(fields);
    }
    let place = match source {
        InlineLimitSource::Cluster => "the setting inline_limit of the cluster".to_owned(),
        InlineLimitSource::Directory { path: Some(path), .. } if path == dir => "set on this directory".to_owned(),
        InlineLimitSource::Directory { path: Some(path), .. } => {
            format!("set on {}", shown(path.as_os_str().as_bytes()))
        }
        InlineLimitSource::Directory { ino, path: None } => format!("set on the directory with inode number {ino}"),
    };
    let reason = if reason.is_empty() { reason } else { format!("; automatic: {reason}") };
    output::line(format!("{} ({place}{reason})", bytes_text(bytes)))
}
