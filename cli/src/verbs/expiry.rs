//! `pando expiry set|ls|rm`. JSON: `path`, `ages` (each with `id`, `prefix`, `file_seconds`, `upload_seconds` and
//! `is_disabled`), `max_bytes` (0 for none), and for a directory with a rule `uid` and `obstacle` (null if the rule acts).
//!
//! `pando expiry preview` and `pando expiry set --dry-run`. JSON: a line for each file with `path`, `size`, `arrived_at_ns`
//! and `cause` (`age` or `size`); then one with `path`, `files`, `bytes`, `kept_files`, `unreadable_directories` and `obstacle`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pando_client::internal::expiry::{self, Candidate, Cause, Kept};
use pando_client::internal::uid_of;
use pando_client::{Client, Errno};
use pando_cluster_map::expiry::describe;
use pando_proto::mds::{AgeRule, AgeRules, Expiry, GetExpiryResponse, SetExpiryRequest};
use pando_proto::{Epoch, Error, Reason, shown};
use serde_json::{Value, json};

use crate::args::{ExpiryCommand, ExpiryLimits};
use crate::failure::Failure;
use crate::output::{self, bytes_text, object_with, text_of, time_text};
use crate::session::Session;

pub async fn run(session: &Session, client: &Client, command: ExpiryCommand) -> Result<(), Failure> {
    match command {
        ExpiryCommand::Set { dir, limits, dry_run: true } => {
            let state = expiry::read(client, &dir).await?;
            let rule = expiry::planned(client, &state, request_of(limits))?.unwrap_or_default();
            preview(session, client, &dir, &state, &rule).await
        }
        ExpiryCommand::Set { dir, limits, .. } => change(session, client, &dir, limits).await,
        ExpiryCommand::Rm { dir } => {
            own_rule(client, &dir).await?;
            change(session, client, &dir, ExpiryLimits { age: Some(0), size: Some(0) }).await
        }
        ExpiryCommand::Preview { dir } => {
            let (state, rule) = own_rule(client, &dir).await?;
            if ![0, rule.uid].contains(&uid_of(client)) {
                let text = format!("the rule acts as the user {}: only that user and root can preview it", rule.uid);
                return Err(Failure::from(Error::explained(Errno::EPERM, text)).at(&dir));
            }
            preview(session, client, &dir, &state, &rule).await
        }
        ExpiryCommand::Ls { dir: Some(dir) } => list(session, &[(dir.clone(), own_rule(client, &dir).await?.0)]),
        ExpiryCommand::Ls { dir: None } => list(session, &readable_rules(session, client).await?),
    }
}

fn request_of(ExpiryLimits { age, size }: ExpiryLimits) -> SetExpiryRequest {
    let rules_for = |file_seconds| match file_seconds {
        0 => AgeRules::default(),
        _ => AgeRules { list: vec![AgeRule { file_seconds, ..AgeRule::default() }] },
    };
    SetExpiryRequest { ages: age.map(rules_for), max_bytes: size, ..SetExpiryRequest::default() }
}

async fn own_rule(client: &Client, dir: &Path) -> Result<(GetExpiryResponse, Expiry), Failure> {
    let state = expiry::read(client, dir).await?;
    let Some(rule) = state.expiry.as_deref().cloned() else {
        let text = "has no expiry rule of its own: `pando expiry ls` lists the directories";
        return Err(Failure::from(Error::new(Reason::UnknownId, text)).at(dir));
    };
    Ok((state, rule))
}

async fn readable_rules(session: &Session, client: &Client) -> Result<Vec<(PathBuf, GetExpiryResponse)>, Failure> {
    let map = session.mon()?.get_map(Epoch(0)).await?;
    let mut rules = Vec::new();
    for (id, _) in map.subtrees.iter().filter(|(_, subtree)| subtree.expiry.is_some()) {
        // A user with a right to one directory may not look at those above it.
        let dir = client.path_of_subtree(*id).await.unwrap_or_else(|_| OsStr::from_bytes(&map.path_of(*id)).into());
        match expiry::read(client, &dir).await {
            Ok(state) if state.expiry.is_some() => rules.push((dir, state)),
            Err(error) if error.is_retryable() => return Err(error.into()),
            _ => {}
        }
    }
    rules.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(rules)
}

fn obstacle_json(state: &GetExpiryResponse) -> Value {
    if state.obstacle.is_empty() { Value::Null } else { state.obstacle.clone().into() }
}

fn print_json(dir: &Path, state: &GetExpiryResponse) -> Result<(), Failure> {
    let rule = state.expiry.as_deref().cloned().unwrap_or_default();
    let of_age = |age: &AgeRule| {
        json!({
            "id": age.id,
            "prefix": String::from_utf8_lossy(&age.prefix),
            "file_seconds": age.file_seconds,
            "upload_seconds": age.upload_seconds,
            "is_disabled": age.is_disabled,
        })
    };
    let ages = Vec::from_iter(rule.ages.iter().map(of_age));
    let mut fields = object_with(dir, [("ages", ages.into()), ("max_bytes", rule.max_bytes.into())]);
    if state.expiry.is_some() {
        fields.extend(object_with(dir, [("uid", rule.uid.into()), ("obstacle", obstacle_json(state))]));
    }
    output::object(fields)
}

fn warn_of_obstacle(dir: &Path, state: &GetExpiryResponse) {
    if !state.obstacle.is_empty() {
        eprintln!("pando: warning: {}: {}", text_of(dir), shown(state.obstacle.as_bytes()));
    }
}

async fn change(session: &Session, client: &Client, dir: &Path, limits: ExpiryLimits) -> Result<(), Failure> {
    let rule = expiry::change(client, dir, request_of(limits)).await?;
    let state = GetExpiryResponse { expiry: rule.map(Box::new), ..expiry::read(client, dir).await.unwrap_or_default() };
    if session.json {
        return print_json(dir, &state);
    }
    let Some(rule) = &state.expiry else { return output::line(format!("{} has no expiry rule.", text_of(dir))) };
    warn_of_obstacle(dir, &state);
    output::line(format!("Files in {} expire: {}.", text_of(dir), describe(rule)))?;
    if rule.uid != uid_of(client) {
        output::line(format!("The rule still acts as the user {}. Give both limits to take it over.", rule.uid))?;
    }
    Ok(())
}

fn list(session: &Session, rules: &[(PathBuf, GetExpiryResponse)]) -> Result<(), Failure> {
    if session.json {
        return rules.iter().try_for_each(|(dir, state)| print_json(dir, state));
    }
    if rules.is_empty() {
        return output::line("None of your directories has an expiry rule. `pando expiry set DIR` gives it one.");
    }
    let row = |(dir, state): &(PathBuf, GetExpiryResponse)| {
        let rule = state.expiry.as_deref().cloned().unwrap_or_default();
        let usage = state.usage.filter(|usage| usage.is_complete);
        let size = usage.map_or_else(|| "-".to_owned(), |it| bytes_text(it.bytes.saturating_add(it.shared_bytes)));
        vec![text_of(dir), size, rule.uid.to_string(), describe(&rule)]
    };
    output::table(&["DIRECTORY", "SIZE", "USER", "FILES EXPIRE"], &Vec::from_iter(rules.iter().map(row)))?;
    for (dir, state) in rules {
        warn_of_obstacle(dir, state);
    }
    Ok(())
}

async fn preview(
    session: &Session,
    client: &Client,
    dir: &Path,
    state: &GetExpiryResponse,
    rule: &Expiry,
) -> Result<(), Failure> {
    let (files, kept) = expiry::preview(client, state, rule).await?;
    let Kept { files: kept_files, unreadable_directories, .. } = kept;
    let path_of = |file: &Candidate| dir.join(OsStr::from_bytes(&file.path));
    let word_of = |cause| if cause == Cause::Age { "age" } else { "size" };
    let bytes = files.iter().fold(0_u64, |sum, (file, _)| sum.saturating_add(file.size));
    if session.json {
        for (file, cause) in &files {
            let fields = [
                ("size", file.size.into()),
                ("arrived_at_ns", file.arrived_at.into()),
                ("cause", word_of(*cause).into()),
            ];
            output::object(object_with(&path_of(file), fields))?;
        }
        let counts = [
            ("files", files.len().into()),
            ("bytes", bytes.into()),
            ("kept_files", kept_files.into()),
            ("unreadable_directories", unreadable_directories.into()),
            ("obstacle", obstacle_json(state)),
        ];
        return output::object(object_with(dir, counts));
    }
    let row = |(file, cause): &(Candidate, Cause)| {
        vec![word_of(*cause).to_owned(), time_text(file.arrived_at), bytes_text(file.size), text_of(&path_of(file))]
    };
    if !files.is_empty() {
        output::table(&["CAUSE", "ARRIVED (UTC)", "SIZE", "PATH"], &Vec::from_iter(files.iter().map(row)))?;
    }
    output::line(format!("Would delete from {}: files {} ({}).", text_of(dir), files.len(), bytes_text(bytes)))?;
    if kept_files > 0 {
        let uid = rule.uid;
        output::line(format!(
            "Kept because the user {uid} may not delete them, or they are hard links from elsewhere: {kept_files}."
        ))?;
    }
    if unreadable_directories > 0 {
        output::line(format!("Directories that the user {} may not list: {unreadable_directories}.", rule.uid))?;
    }
    warn_of_obstacle(dir, state);
    Ok(())
}
