//! `pando quota set|ls`. JSON: `path`, `max_bytes` and `max_files` (null without a limit), `bytes`, `files` (including
//! directories, as the limit does), `is_complete`, `unnamed_bytes`, `max_unnamed_bytes`, `max_snapshots`,
//! `max_snapshot_bytes`, and the keys of snapshot usage.
//!
//! `pando quota rm`. JSON: `path`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use pando_client::{Client, QuotaChange, QuotaUsage};
use pando_proto::{Error, Reason};

use crate::args::{QuotaCommand, QuotaLimits};
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, object_with, or_dash, shown};
use crate::session::Session;
use crate::{snapshot_usage, subtrees};

/// `set` looks so often whether the directory is counted, with this pause, before it shows the usage.
const COUNT_CHECKS: u32 = 30;
const COUNT_PAUSE: Duration = Duration::from_millis(100);

pub async fn run(session: &Session, client: &Client, command: QuotaCommand) -> Result<()> {
    match command {
        QuotaCommand::Set { dir, limits } => set(session, client, &dir, limits).await,
        QuotaCommand::Ls { path } => ls(session, client, path.as_deref()).await,
        QuotaCommand::Rm { dir } => rm(session, client, &dir).await,
    }
}

/// Returns the quota of the directory itself.
async fn own_quota(client: &Client, dir: &Path) -> Result<Option<QuotaUsage>> {
    let ino = client.metadata(dir).await?.ino();
    let nearest = client.quotas_of(dir).await?.into_iter().next();
    Ok(nearest.filter(|quota| client.map().subtrees.get(&quota.subtree).is_some_and(|subtree| subtree.root.0 == ino)))
}

/// Returns the change that sets the named limits.
pub fn change_of(limits: QuotaLimits) -> QuotaChange {
    let mut change = QuotaChange::default();
    change = limits.bytes.map_or(change, |limit| change.bytes(limit));
    change = limits.files.map_or(change, |limit| change.files(limit));
    change = limits.snapshots.map_or(change, |limit| change.snapshots(limit));
    change = limits.snapshot_bytes.map_or(change, |limit| change.snapshot_bytes(limit));
    limits.unnamed_bytes.map_or(change, |limit| change.unnamed_bytes(limit))
}

async fn set(session: &Session, client: &Client, dir: &Path, limits: QuotaLimits) -> Result<()> {
    client.set_quota(dir, change_of(limits)).await?;
    let QuotaLimits { bytes, files, snapshots, snapshot_bytes, unnamed_bytes } = limits;
    let has_limit = [bytes, files, snapshots, snapshot_bytes, unnamed_bytes].iter().flatten().any(|limit| *limit > 0);
    let mut quota = own_quota(client, dir).await?;
    for _ in 0..COUNT_CHECKS {
        if quota.as_ref().map_or(!has_limit, |quota| quota.usage.is_complete) {
            break;
        }
        tokio::time::sleep(COUNT_PAUSE).await;
        quota = own_quota(client, dir).await?;
    }
    let Some(quota) = quota else { return session.confirm(object_with(dir, [])) };
    if state_of(&quota) == REACHED {
        let path = shown(dir.as_os_str().as_bytes());
        eprintln!(
            "pando: warning: {path} has reached this quota already: writers get EDQUOT until something is deleted"
        );
    }
    print(session, &[quota])
}

async fn ls(session: &Session, client: &Client, path: Option<&Path>) -> Result<()> {
    let mut quotas = match path {
        Some(path) => client.quotas_of(path).await?,
        None => client.quotas().await?,
    };
    subtrees::update_paths(client, quotas.iter_mut().map(|quota| (quota.subtree, &mut quota.path))).await;
    if path.is_none() {
        quotas.sort_by(|one, other| one.path.cmp(&other.path));
    }
    if quotas.is_empty() && !session.json {
        return output::line("No quota is in force. `pando quota set DIR --bytes SIZE` sets one.");
    }
    print(session, &quotas)
}

async fn rm(session: &Session, client: &Client, dir: &Path) -> Result<()> {
    if own_quota(client, dir).await?.is_none() {
        let error = Error::new(Reason::UnknownId, "has no quota of its own: `pando quota ls` lists the directories");
        return Err(Failure::from(error).at(dir));
    }
    client.set_quota(dir, QuotaChange::removal()).await?;
    session.confirm(object_with(dir, []))
}

const REACHED: &str = "reached";

/// Returns the used parts of the two limits, in percent.
fn percents(quota: &QuotaUsage) -> [Option<u128>; 2] {
    let percent = |used: u64, limit: Option<u64>| limit.map(|limit| u128::from(used) * 100 / u128::from(limit));
    [percent(quota.usage.bytes, quota.max_bytes), percent(quota.usage.inodes(), quota.max_files)]
}

fn state_of(quota: &QuotaUsage) -> &'static str {
    let is_at = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used >= limit);
    let snapshots = &quota.snapshots;
    match percents(quota).into_iter().flatten().max() {
        Some(100..) => REACHED,
        _ if is_at(quota.usage.unnamed_bytes, quota.max_unnamed_bytes) => REACHED,
        _ if is_at(snapshots.count, quota.max_snapshots) || is_at(snapshots.held_bytes, quota.max_snapshot_bytes) => {
            "no more snapshots"
        }
        _ if !quota.usage.is_complete => "counting",
        Some(90..) => "nearly reached",
        _ => "",
    }
}

fn print(session: &Session, quotas: &[QuotaUsage]) -> Result<()> {
    if session.json {
        return quotas.iter().try_for_each(|quota| {
            let mut fields = object_with(&quota.path, []);
            fields.insert("max_bytes".to_owned(), quota.max_bytes.into());
            fields.insert("max_files".to_owned(), quota.max_files.into());
            fields.insert("bytes".to_owned(), quota.usage.bytes.into());
            fields.insert("files".to_owned(), quota.usage.inodes().into());
            fields.insert("is_complete".to_owned(), quota.usage.is_complete.into());
            fields.insert("max_unnamed_bytes".to_owned(), quota.max_unnamed_bytes.into());
            fields.insert("unnamed_bytes".to_owned(), quota.usage.unnamed_bytes.into());
            fields.insert("max_snapshots".to_owned(), quota.max_snapshots.into());
            fields.insert("max_snapshot_bytes".to_owned(), quota.max_snapshot_bytes.into());
            snapshot_usage::put(&mut fields, &quota.snapshots);
            output::object(fields)
        });
    }
    let row = |quota: &QuotaUsage| {
        let [of_bytes, of_files] = percents(quota).map(|percent| or_dash(percent.map(|percent| format!("{percent}%"))));
        vec![
            shown(quota.path.as_os_str().as_bytes()),
            bytes_text(quota.usage.bytes),
            or_dash(quota.max_bytes.map(bytes_text)),
            of_bytes,
            quota.usage.inodes().to_string(),
            or_dash(quota.max_files.map(|limit| limit.to_string())),
            of_files,
            used_of(quota.snapshots.count, quota.max_snapshots, |count| count.to_string()),
            used_of(quota.snapshots.held_bytes, quota.max_snapshot_bytes, bytes_text),
            used_of(quota.usage.unnamed_bytes, quota.max_unnamed_bytes, bytes_text),
            state_of(quota).to_owned(),
        ]
    };
    let head =
        ["DIRECTORY", "BYTES", "LIMIT", "USED", "FILES", "LIMIT", "USED", "SNAPSHOTS", "HELD", "UNNAMED", "STATE"];
    output::table(&head, &quotas.iter().map(row).collect::<Vec<_>>())?;
    for quota in quotas {
        for line in snapshot_usage::lines_of_kept(&quota.snapshots) {
            output::line(format!("{}: {line}", output::text_of(&quota.path)))?;
        }
    }
    Ok(())
}

/// Returns a cell with a figure and its limit.
fn used_of(used: u64, limit: Option<u64>, text: fn(u64) -> String) -> String {
    match limit {
        Some(limit) => format!("{} of {}", text(used), text(limit)),
        None if used == 0 => "-".to_owned(),
        None => text(used),
    }
}
