//! `pando ls`

use std::fmt::Display;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pando_client::{Client, DirEntry, Metadata, ReadDirOptions};
use pando_proto::Errno;
use serde_json::json;

use crate::args::LsArgs;
use crate::failure::{Failure, Failures, Result};
use crate::output;
use crate::session::Session;

struct Lister<'a> {
    client: &'a Client,
    json: bool,
    long: bool,
}

pub async fn run(session: &Session, client: &Client, args: LsArgs) -> Result<()> {
    let lister = Lister { client, json: session.json, long: args.long };
    let mut failures = Failures::default();
    for (number, path) in args.paths.iter().enumerate() {
        if args.paths.len() > 1 && !session.json && !args.directory {
            let gap = if number > 0 { "\n" } else { "" };
            output::line(format!("{gap}{}:", output::shown(path.as_os_str().as_bytes())))?;
        }
        failures.note(lister.one(path, args.directory).await)?;
    }
    failures.finish()
}

impl Lister<'_> {
    async fn one(&self, path: &Path, itself: bool) -> Result<()> {
        let found = self.client.symlink_metadata(path).await?;
        if itself || !found.is_dir() {
            return self.print(path.as_os_str().as_bytes(), path.to_owned(), &found).await;
        }
        let options = ReadDirOptions { metadata: self.long, ..ReadDirOptions::default() };
        let mut listing = self.client.read_dir_with(path, options).await?;
        let mut closed = false;
        let mut lost = None;
        while let Some(entry) = listing.next_entry().await? {
            closed |= self.long && entry.metadata().is_none() && !entry.is_lost();
            if entry.is_lost() {
                lost = Some(path.join(entry.file_name()));
            }
            self.entry(path, &entry).await?;
        }
        if let Some(lost) = lost {
            // The error of the cluster has the cure.
            self.client.symlink_metadata(lost).await?;
        }
        if closed {
            let error = pando_proto::Error::posix(Errno::EACCES).at(path.as_os_str().as_bytes());
            let uid = pando_client::internal::uid_of(self.client);
            let text = format!("only names are shown: user {uid} has no permission to search the directory");
            return Err(Failure::from(error).saying(text));
        }
        Ok(())
    }

    async fn entry(&self, dir: &Path, entry: &DirEntry) -> Result<()> {
        match entry.metadata() {
            Some(metadata) => self.print(entry.name(), dir.join(entry.file_name()), metadata).await,
            None if self.json => {
                let rest = json!({"kind": output::kind_word(entry.kind()), "ino": entry.ino()});
                output::object(output::named("name", entry.name(), rest))
            }
            None if self.long => {
                let mode = output::mode_unknown(entry.kind());
                output::line(long_line(&mode, [&"?", &"?", &"?", &"?"], "?", &output::shown(entry.name())))
            }
            None => output::line(output::shown(entry.name())),
        }
    }

    async fn print(&self, name: &[u8], path: PathBuf, metadata: &Metadata) -> Result<()> {
        let target = match metadata.is_symlink() && (self.long || self.json) {
            true => self.client.read_link(&path).await.ok(),
            false => None,
        };
        let target = target.as_ref().map(|target| target.as_os_str().as_bytes());
        if self.json {
            return output::object(output::file_object(name, metadata, target));
        }
        let name = output::shown(name);
        if !self.long {
            return output::line(name);
        }
        let arrow = target.map(|target| format!(" -> {}", output::shown(target))).unwrap_or_default();
        output::line(long_line(
            &output::mode_text(metadata.kind(), metadata.mode()),
            [&metadata.nlink(), &metadata.uid(), &metadata.gid(), &metadata.len()],
            &output::time_text(metadata.as_proto().mtime),
            &format!("{name}{arrow}"),
        ))
    }
}

/// Formats a line of `ls -l`: mode; links, owner, group, size; time; name.
fn long_line(mode: &str, numbers: [&dyn Display; 4], time: &str, name: &str) -> String {
    let [links, owner, group, size] = numbers.map(ToString::to_string);
    format!("{mode} {links:>3} {owner:>5} {group:>5} {size:>12} {time:>19} {name}")
}
