//! `pando snapshot create|ls`. JSON: `path` (of the directory), `name`, `number`, `created_ns`, `expires_ns` (null unless
//! it expires), `is_temporary`, `held_files`, `held_bytes`, `is_locked`.
//!
//! `pando snapshot schedule`, and a schedule in `pando snapshot ls`. JSON: `path`, `every_seconds` and `keep_seconds` (null
//! without a schedule). `ls` adds `is_locked`, and `failure` (null while the schedule works).
//!
//! `pando snapshot ls PATH`, for each ancestor's snapshot that contains the path. JSON: `path` (in the snapshot),
//! `snapshot_dir`, `snapshot_name`, `created_ns`, `is_dir`, `size`, `mtime_ns`.
//!
//! `pando snapshot lock|unlock`. JSON: `path`, `locked_snapshots` (their names), `is_schedule_locked`.
//!
//! `pando snapshot rm|index`. JSON: `path`, `name`. `pando snapshot rollback` adds `kept`, the name of the new snapshot.

mod list;

use std::path::Path;

use pando_client::{Client, Snapshot, SnapshotSchedule};
use pando_cluster_map::mirrors::{Mark, Role};
use pando_grammar::duration;
use pando_proto::snapshots::DIRECTORY;

use crate::args::SnapshotCommand;
use crate::failure::{Failure, Failures, Result};
use crate::output::{self, nanos, object_with, text_of};
use crate::session::Session;

pub async fn run(session: &Session, client: &Client, command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Create { dir, name } => create(session, client, &dir, name).await,
        SnapshotCommand::Ls { dir } => list::run(session, client, dir.as_deref()).await,
        SnapshotCommand::Rm { dir, names, force } => {
            for_each_named(session, &dir, &names, async |dir, name| remove(client, dir, name, force).await).await
        }
        SnapshotCommand::Rollback { dir, name, split_links } => {
            roll_back(session, client, &dir, name.as_slice(), split_links).await
        }
        SnapshotCommand::Index { dir, names } => {
            for_each_named(session, &dir, &names, async |dir, name| client.index_snapshot(dir, name).await).await
        }
        SnapshotCommand::Schedule { dir, every, keep, .. } => {
            let wanted = every.zip(keep).map(|(every, keep)| SnapshotSchedule::new(every, keep));
            client.schedule_snapshots(&dir, wanted).await?;
            print_schedule(session, &dir, wanted)
        }
        SnapshotCommand::Lock { dir, names } => set_locks(session, client, &dir, &names, true).await,
        SnapshotCommand::Unlock { dir, names } => set_locks(session, client, &dir, &names, false).await,
    }
}

/// Returns the present time as the name of a snapshot.
pub fn name_by_time() -> String {
    jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn print_json(dir: &Path, snapshot: &Snapshot) -> Result<()> {
    let fields = [
        ("name", snapshot.name.clone().into()),
        ("number", snapshot.number.into()),
        ("created_ns", nanos(snapshot.created).into()),
        ("expires_ns", snapshot.expires.map(nanos).into()),
        ("is_temporary", snapshot.is_temporary.into()),
        ("held_files", snapshot.held_files.into()),
        ("held_bytes", snapshot.held_bytes.into()),
        ("is_locked", snapshot.is_locked.into()),
    ];
    output::object(object_with(dir, fields))
}

async fn create(session: &Session, client: &Client, dir: &Path, name: Option<String>) -> Result<()> {
    let snapshot = client.create_snapshot(dir, &name.unwrap_or_else(name_by_time)).await?;
    let mut path = dir.join(DIRECTORY).join(&snapshot.name);
    if client.symlink_metadata(dir.join(DIRECTORY)).await.is_ok_and(|found| !found.is_in_snapshot()) {
        eprintln!("pando: warning: the real entry {DIRECTORY} hides the names of the snapshots: rename it");
        path = snapshot.path_in(dir);
    }
    if session.json { print_json(dir, &snapshot) } else { output::line(text_of(&path)) }
}

async fn remove(client: &Client, dir: &Path, name: &str, is_forced: bool) -> pando_client::Result<()> {
    let is_base = match Mark::parse(name) {
        Some(mark) => {
            let mirrors = pando_mirror::mirrors_in(client, dir).await?.all;
            mirrors.iter().any(|status| status.role == Role::Source && status.complete == Some(mark))
        }
        None => false,
    };
    match is_forced {
        true => pando_mirror::force_removal(client, dir, name).await?,
        false => client.remove_snapshot(dir, name).await?,
    }
    if is_base {
        let cost = "it can continue only with --discard-changes, which compares all bytes at both sites";
        eprintln!("pando: warning: {name} was the last complete state of a mirror: {cost}");
    }
    Ok(())
}

async fn roll_back(session: &Session, client: &Client, dir: &Path, name: &[String], splits_links: bool) -> Result<()> {
    let [(dir, name)] = crate::snapshot_paths::all_named(dir, name)?[..] else {
        return Err(Failure::Usage("a rollback needs one snapshot: name either its path, or DIR and NAME".to_owned()));
    };
    let kept = if splits_links {
        client.roll_back_and_split_links(dir, name).await?
    } else {
        client.roll_back(dir, name).await?
    };
    let kept = kept.name;
    let shown = text_of(dir);
    let text = format!("{shown} has the state of {name} again. The snapshot {kept} has the state from before.");
    session.report(object_with(dir, [("name", name.into()), ("kept", kept.into())]), text)
}

/// Makes a call for each snapshot that a command line names. A failure does not stop the others.
async fn for_each_named(
    session: &Session,
    dir: &Path,
    names: &[String],
    call: impl AsyncFn(&Path, &str) -> pando_client::Result<()>,
) -> Result<()> {
    let mut failures = Failures::default();
    for (dir, name) in crate::snapshot_paths::all_named(dir, names)? {
        let outcome = call(dir, name).await.map_err(Failure::from);
        let outcome = if session.can_delete { outcome.map_err(crate::mount_paths::explain_symlink) } else { outcome };
        if outcome.is_ok() && session.json {
            output::object(object_with(dir, [("name", name.into())]))?;
        }
        failures.note(outcome)?;
    }
    failures.finish()
}

fn print_schedule(session: &Session, dir: &Path, schedule: Option<SnapshotSchedule>) -> Result<()> {
    let shown = text_of(dir);
    let text = match schedule.map(|it| [it.every, it.keep].map(duration::show)) {
        Some([every, keep]) => format!("{shown} gets a snapshot every {every}, which is kept for {keep}."),
        None => format!("{shown} has no schedule. Its snapshots stay until they expire."),
    };
    let (every, keep) = schedule.map(|it| (it.every.as_secs(), it.keep.as_secs())).unzip();
    session.report(object_with(dir, [("every_seconds", every.into()), ("keep_seconds", keep.into())]), text)
}

async fn set_locks(session: &Session, client: &Client, dir: &Path, names: &[String], locks: bool) -> Result<()> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if locks {
        client.lock_snapshots(dir, &names).await?
    } else {
        client.unlock_snapshots(dir, &names).await?
    }
    let list = client.snapshots(dir).await?;
    let locked: Vec<&str> = list.snapshots.iter().filter(|it| it.is_locked).map(|it| it.name.as_str()).collect();
    if session.json {
        let fields = [("locked_snapshots", locked.into()), ("is_schedule_locked", list.is_schedule_locked.into())];
        return output::object(object_with(dir, fields));
    }
    let schedule = match (list.schedule, list.is_schedule_locked) {
        (None, _) => "",
        (Some(_), true) => " The schedule is locked, with the snapshots that it makes.",
        (Some(_), false) => " The schedule is not locked.",
    };
    output::line(format!(
        "Locked snapshots of {}: {} of {}.{schedule}",
        text_of(dir),
        locked.len(),
        list.snapshots.len()
    ))
}
