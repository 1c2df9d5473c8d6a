//! `pando expiry set|ls|rm`. JSON: `path`, `ages` (each with `id`, `prefix`, `file_seconds`, `upload_seconds` and
//! `is_disabled`), `max_bytes` (0 for none), and for a directory with a rule `uid` and `obstacle` (null if the rule acts).
//! `set` and `rm` add `due_files` and `due_bytes`.
//!
//! `pando expiry preview`, and `--dry-run` of `set` and `rm`. JSON: a line for each file with `path`, `size`, `arrived_at_ns`
//! and `cause` (`age` or `size`); then one with `path`, `files`, `bytes`, `kept_files`, `unreadable_directories`, `obstacle`,
//! `rule_above` (null unless that deletes the files) and `is_partial`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead as _, BufReader, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pando_client::internal::expiry::{self, Candidate, Cause, Kept, Preview};
use pando_client::internal::uid_of;
use pando_client::{Client, Errno};
use pando_cluster_map::expiry::describe;
use pando_proto::mds::{AgeRule, Expiry, GetExpiryResponse, SetExpiryRequest};
use pando_proto::{Epoch, Error, Reason, shown};
use serde_json::{Map, Value, json};

use crate::args::{Consent, ExpiryCommand, ExpiryLimits};
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, object_with, text_of, time_text};
use crate::session::Session;

/// The files that a change names before it is made.
const MAX_NAMED_FILES: usize = 20;

pub async fn run(session: &Session, client: &Client, command: ExpiryCommand) -> Result<()> {
    match command {
        ExpiryCommand::Set { dir, limits, consent } => {
            change(session, client, (&dir, &expiry::read(client, &dir).await?), limits, consent).await
        }
        ExpiryCommand::Rm { dir, consent } => {
            let (state, _) = own_rule(client, &dir).await?;
            change(session, client, (&dir, &state), ExpiryLimits { age: Some(0), size: Some(0) }, consent).await
        }
        ExpiryCommand::Preview { dir } => {
            let (state, rule) = own_rule(client, &dir).await?;
            if ![0, rule.uid].contains(&uid_of(client)) {
                let text = format!("the rule acts as the user {}: only that user and root can preview it", rule.uid);
                return Err(Failure::from(Error::explained(Errno::EPERM, text)).at(&dir));
            }
            print_preview(session, &dir, &state, &expiry::preview(client, &state, Some(&rule)).await?)
        }
        ExpiryCommand::Ls { dir: Some(dir) } => list(session, &[(dir.clone(), own_rule(client, &dir).await?.0)]),
        ExpiryCommand::Ls { dir: None } => list(session, &readable_rules(session, client).await?),
    }
}

fn request_of(ExpiryLimits { age, size }: ExpiryLimits) -> SetExpiryRequest {
    expiry::request_for(age, size)
}

async fn own_rule(client: &Client, dir: &Path) -> Result<(GetExpiryResponse, Expiry)> {
    let state = expiry::read(client, dir).await?;
    let Some(rule) = state.expiry.as_deref().cloned() else {
        let text = "has no expiry rule of its own: `pando expiry ls` lists the directories";
        return Err(Failure::from(Error::new(Reason::UnknownId, text)).at(dir));
    };
    Ok((state, rule))
}

async fn readable_rules(session: &Session, client: &Client) -> Result<Vec<(PathBuf, GetExpiryResponse)>> {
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

fn rule_object(dir: &Path, state: &GetExpiryResponse) -> Map<String, Value> {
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
    fields
}

fn warn_of_obstacle(dir: &Path, state: &GetExpiryResponse) {
    if !state.obstacle.is_empty() {
        eprintln!("pando: warning: {}: {}", text_of(dir), shown(state.obstacle.as_bytes()));
    }
}

/// Shows what is due at once, and fails unless the user agrees to it.
fn confirm(session: &Session, dir: &Path, due: &Preview, is_agreed: bool, may_ask: bool) -> Result<()> {
    if due.files.is_empty() && !due.is_partial {
        return Ok(());
    }
    let has_terminal = may_ask && std::io::stderr().is_terminal();
    if !session.json {
        print_files(dir, due, MAX_NAMED_FILES)?;
        output::line(summary("Due for deletion", dir, due))?;
    }
    if let (Some(above), false) = (&due.above, is_agreed) {
        let verb = if due.files.is_empty() { "may" } else { "would" };
        let text = format!(
            "without its rule, the rule of {} {verb} delete files: pass --yes to allow that, or keep a rule with a long --age",
            text_of(above)
        );
        return Err(Failure::from(Error::explained(Errno::ECANCELED, text)).at(dir));
    }
    if is_agreed || !has_terminal {
        return Ok(());
    }
    eprint!("Delete {} files? [y/N] ", due.files.len());
    let mut answer = String::new();
    let _ = File::open("/dev/tty").and_then(|terminal| BufReader::new(terminal).read_line(&mut answer));
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Failure::Local(format!("{}: the rule is as before: answer `y`, or pass --yes", text_of(dir))))
}

/// Returns the files that a change would delete at once.
async fn due_after(
    client: &Client,
    state: &GetExpiryResponse,
    request: SetExpiryRequest,
    consent: Consent,
) -> Result<Preview> {
    let wanted = expiry::planned(client, state, request)?;
    match expiry::preview(client, state, wanted.as_ref()).await {
        // A damaged directory must not keep anybody from relaxing a rule.
        Err(error) if consent.yes && !consent.dry_run && !error.is_retryable() => {
            eprintln!("pando: warning: cannot list the files that are due: {}", shown(error.to_string().as_bytes()));
            Ok(Preview::default())
        }
        due => Ok(due?),
    }
}

/// Sets the rule of an exported configuration.
pub async fn import(
    session: &Session,
    client: &Client,
    dir: &Path,
    request: SetExpiryRequest,
    yes: bool,
) -> Result<()> {
    let state = expiry::read(client, dir).await?;
    let due = due_after(client, &state, request.clone(), Consent { dry_run: false, yes }).await?;
    // The standard input may be the configuration.
    confirm(session, dir, &due, yes, true)?;
    Ok(expiry::change(client, dir, request).await.map(drop)?)
}

async fn change(
    session: &Session,
    client: &Client,
    (dir, state): (&Path, &GetExpiryResponse),
    limits: ExpiryLimits,
    consent: Consent,
) -> Result<()> {
    let due = due_after(client, state, request_of(limits), consent).await?;
    if consent.dry_run {
        return print_preview(session, dir, state, &due);
    }
    confirm(session, dir, &due, consent.yes, std::io::stdin().is_terminal())?;
    let rule = expiry::change(client, dir, request_of(limits)).await?;
    let state = GetExpiryResponse { expiry: rule.map(Box::new), ..expiry::read(client, dir).await.unwrap_or_default() };
    if session.json {
        let mut fields = rule_object(dir, &state);
        fields.extend(object_with(dir, [("due_files", due.files.len().into()), ("due_bytes", bytes_of(&due).into())]));
        return output::object(fields);
    }
    if let Some(above) = &due.above {
        return output::line(format!("{} is now under the expiry rule of {}.", text_of(dir), text_of(above)));
    }
    let Some(rule) = &state.expiry else { return output::line(format!("{} has no expiry rule.", text_of(dir))) };
    warn_of_obstacle(dir, &state);
    output::line(format!("Files in {} expire: {}.", text_of(dir), describe(rule)))?;
    if rule.uid != uid_of(client) {
        output::line(format!("The rule still acts as the user {}. Give both limits to take it over.", rule.uid))?;
    }
    Ok(())
}

fn list(session: &Session, rules: &[(PathBuf, GetExpiryResponse)]) -> Result<()> {
    if session.json {
        return rules.iter().try_for_each(|(dir, state)| output::object(rule_object(dir, state)));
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

fn bytes_of(due: &Preview) -> u64 {
    due.files.iter().fold(0, |sum, (file, _)| sum.saturating_add(file.size))
}

fn path_of(dir: &Path, due: &Preview, file: &Candidate) -> PathBuf {
    due.above.as_deref().unwrap_or(dir).join(OsStr::from_bytes(&file.path))
}

fn summary(verb: &str, dir: &Path, due: &Preview) -> String {
    let place = match &due.above {
        Some(above) => format!("by the rule of {}", text_of(above)),
        None => format!("from {}", text_of(dir)),
    };
    let rest = if due.is_partial { ", and perhaps more that you may not list" } else { "" };
    format!("{verb} {place}: files {} ({}){rest}.", due.files.len(), bytes_text(bytes_of(due)))
}

fn print_files(dir: &Path, due: &Preview, most: usize) -> Result<()> {
    let row = |(file, cause): &(Candidate, Cause)| {
        let path = text_of(&path_of(dir, due, file));
        vec![cause.to_string(), time_text(file.arrived_at), bytes_text(file.size), path]
    };
    let rows = Vec::from_iter(due.files.iter().take(most).map(row));
    if !rows.is_empty() {
        output::table(&["CAUSE", "ARRIVED (UTC)", "SIZE", "PATH"], &rows)?;
    }
    match due.files.len() - rows.len() {
        0 => Ok(()),
        more => output::line(format!("and {more} more")),
    }
}

fn print_preview(session: &Session, dir: &Path, state: &GetExpiryResponse, due: &Preview) -> Result<()> {
    let Kept { files: kept_files, unreadable_directories } = due.kept;
    if session.json {
        for (file, cause) in &due.files {
            let fields = [
                ("size", file.size.into()),
                ("arrived_at_ns", file.arrived_at.into()),
                ("cause", cause.to_string().into()),
            ];
            output::object(object_with(&path_of(dir, due, file), fields))?;
        }
        let counts = [
            ("files", due.files.len().into()),
            ("bytes", bytes_of(due).into()),
            ("kept_files", kept_files.into()),
            ("unreadable_directories", unreadable_directories.into()),
            ("obstacle", obstacle_json(state)),
            ("rule_above", due.above.as_deref().map(Path::to_string_lossy).into()),
            ("is_partial", due.is_partial.into()),
        ];
        return output::object(object_with(dir, counts));
    }
    print_files(dir, due, usize::MAX)?;
    output::line(summary("Would delete", dir, due))?;
    let uid = due.uid;
    if kept_files > 0 {
        output::line(format!(
            "Kept because the user {uid} may not delete them, or they are hard links from elsewhere: {kept_files}."
        ))?;
    }
    if unreadable_directories > 0 {
        output::line(format!("Directories that the user {uid} may not list: {unreadable_directories}."))?;
    }
    warn_of_obstacle(dir, state);
    Ok(())
}
