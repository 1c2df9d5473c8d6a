//! `pando trash on`, and `pando trash ls` without a path. JSON: `path`, `keep_seconds`, `expires_early`.
//!
//! `pando trash off|empty`. JSON: `path`.
//!
//! `pando trash ls PATH`. JSON: the keys of `pando ls`, `path`, `removed_at_ns`, `expires_ns`.
//!
//! `pando trash restore`. JSON: `path`, `files`, `directories`, `bytes`, `existing`, `older`, `forbidden`, `of_others`,
//! `separate`, `replaced`, `other_permissions`, `uncertain`, `changed_owners`, `may_be_incomplete`, `is_dry_run`. With
//! `--dry-run`, a line for each name comes first: `path`, `ino`, `is_dir`, `removed_at_ns`, `program` (null if unknown), and
//! `choice`, which is `restored`, `uncertain`, `separate`, `replaced`, `older`, `forbidden`, `existing`, `other_permissions`
//! or `too_deep`.

mod restore;

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use pando_client::{Client, TrashEntry};
use pando_grammar::duration;
use pando_proto::{Error, Reason};
use serde_json::{Map, Value};

use crate::args::TrashCommand;
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, nanos, object_with, text_of, time_text};
use crate::session::Session;
use crate::subtrees;

pub async fn run(session: &Session, client: &Client, command: TrashCommand) -> Result<()> {
    match command {
        TrashCommand::On { dir, keep, expire_early } => on(session, client, &dir, keep, expire_early).await,
        TrashCommand::Off { dir } => off(session, client, &dir).await,
        TrashCommand::Ls { path: None, .. } => list_trashes(session, client).await,
        TrashCommand::Ls { path: Some(path), recursive } => list_entries(session, client, &path, recursive).await,
        TrashCommand::Restore(args) => restore::run(session, client, args).await,
        TrashCommand::Empty { dir } => empty(session, client, &dir).await,
    }
}

fn trash_object(dir: &Path, keep: Duration, expires_early: bool) -> Map<String, Value> {
    object_with(dir, [("keep_seconds", keep.as_secs().into()), ("expires_early", expires_early.into())])
}

fn time_kept(keep: Duration, expires_early: bool) -> String {
    duration::show(keep) + if expires_early { ", or until space is low" } else { "" }
}

/// Returns the time for which the own trash of a directory keeps its entries.
async fn own_period(client: &Client, dir: &Path) -> Result<Option<Duration>> {
    let ino = client.metadata(dir).await?.ino();
    let map = client.map();
    let trash = map.subtrees.values().find(|subtree| subtree.root.0 == ino && subtree.trash_seconds > 0);
    Ok(trash.map(|trash| Duration::from_secs(trash.trash_seconds)))
}

async fn on(session: &Session, client: &Client, dir: &Path, keep: Option<Duration>, expires_early: bool) -> Result<()> {
    let keep = keep.or(own_period(client, dir).await?).unwrap_or(duration::DAY);
    pando_client::internal::set_trash(client, dir, Some(keep), expires_early).await?;
    let text = format!("Deletions in {} are kept for {}.", text_of(dir), time_kept(keep, expires_early));
    session.report(trash_object(dir, keep, expires_early), text)
}

async fn off(session: &Session, client: &Client, dir: &Path) -> Result<()> {
    if own_period(client, dir).await?.is_none() {
        let error = Error::new(Reason::UnknownId, "has no trash of its own: `pando trash ls` lists the directories");
        return Err(Failure::from(error).at(dir));
    }
    client.set_trash(dir, None).await?;
    let text = format!("Existing entries stay until they expire. `pando trash empty {}` deletes them.", text_of(dir));
    session.report(object_with(dir, []), text)
}

async fn empty(session: &Session, client: &Client, dir: &Path) -> Result<()> {
    client.empty_trash(dir).await?;
    session.report(object_with(dir, []), "The trash is empty. Its space becomes free in the background.")
}

async fn list_trashes(session: &Session, client: &Client) -> Result<()> {
    let mut trashes = client.own_trashes().await?;
    subtrees::update_paths(client, trashes.iter_mut().map(|trash| (trash.subtree, &mut trash.path))).await;
    trashes.sort_by(|one, other| one.path.cmp(&other.path));
    if session.json {
        return trashes.iter().try_for_each(|it| output::object(trash_object(&it.path, it.keep, it.expires_early)));
    }
    if trashes.is_empty() && !client.trashes().is_empty() {
        return output::line("None of your directories has a trash. An administrator can run `pando trash on DIR`.");
    }
    if trashes.is_empty() {
        return output::line("No directory has a trash. `pando trash on DIR` gives it one.");
    }
    let rows: Vec<_> =
        trashes.iter().map(|trash| vec![text_of(&trash.path), time_kept(trash.keep, trash.expires_early)]).collect();
    output::table(&["DIRECTORY", "KEEPS"], &rows)
}

async fn list_entries(session: &Session, client: &Client, path: &Path, descends: bool) -> Result<()> {
    let entries = client.list_trash(path, descends).await?;
    if session.json {
        return entries.iter().try_for_each(|entry| {
            let mut fields =
                output::file_object(entry.path.file_name().unwrap_or_default().as_bytes(), &entry.metadata, None);
            let times =
                [("removed_at_ns", nanos(entry.removed_at).into()), ("expires_ns", nanos(entry.expires).into())];
            fields.extend(object_with(&entry.path, times));
            output::object(fields)
        });
    }
    if entries.is_empty() {
        if let Some((_, meant)) = crate::mount_paths::meant_by(Some(path)) {
            return output::line(format!("{} is a path on a mount: use {}", text_of(path), text_of(&meant)));
        }
        return output::line(format!("No trash keeps anything from {}.", text_of(path)));
    }
    let row = |TrashEntry { path, removed_at, expires, metadata, .. }: &TrashEntry| {
        vec![
            time_text(nanos(*removed_at)),
            time_text(nanos(*expires)),
            metadata.uid().to_string(),
            if metadata.is_file() { bytes_text(metadata.len()) } else { "-".to_owned() },
            metadata.ino().to_string(),
            text_of(path) + if metadata.is_dir() { "/" } else { "" },
        ]
    };
    let rows = Vec::from_iter(entries.iter().map(row));
    output::table(&["DELETED (UTC)", "KEPT UNTIL", "USER", "SIZE", "INO", "PATH"], &rows)
}
