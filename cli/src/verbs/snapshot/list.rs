//! `pando snapshot ls`: the snapshots and schedules of directories, and the snapshots that have a path.

use std::path::{Path, PathBuf};

use pando_client::{Client, Snapshot, SnapshotList, SnapshotVersion, SnapshotVersions};
use pando_proto::Errno;

use super::{print_json, print_schedule};
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, nanos, object_with, text_of, time_text};
use crate::session::Session;

pub async fn run(session: &Session, client: &Client, path: Option<&Path>) -> Result<()> {
    let Some(path) = path else {
        let lists = client.all_snapshots().await?;
        if !session.json && lists.iter().all(|list| list.snapshots.is_empty()) {
            output::line("There are no snapshots. `pando snapshot create DIR NAME` makes one.")?;
        }
        return print_lists(session, &lists);
    };
    let own = match client.snapshots(path).await {
        Err(error) if !matches!(error.errno(), Errno::ENOENT | Errno::ENOTDIR) => return Err(error.into()),
        own => own,
    };
    let above = client.snapshot_versions(path).await?;
    let lists = match own {
        Ok(list) => vec![list],
        Err(_) if !above.versions.is_empty() || client.symlink_metadata(path).await.is_ok() => Vec::new(),
        Err(error) if above.searched.is_empty() && above.forbidden.is_empty() => return Err(error.into()),
        Err(error) => return Err(Failure::from(error).saying(format!("does not exist, and {}", absence_text(&above)))),
    };
    let has_own = lists.iter().any(|list| !list.snapshots.is_empty());
    if !session.json && !has_own && above.versions.is_empty() {
        output::line(match above.searched.is_empty() && above.forbidden.is_empty() {
            true => "There are no snapshots. `pando snapshot create DIR NAME` makes one.".to_owned(),
            false => format!("{} has no snapshots of its own, and {}.", text_of(path), absence_text(&above)),
        })?;
    }
    print_lists(session, &lists)?;
    print_versions(session, path, &above.versions)
}

/// Says where a path was not found.
fn absence_text(above: &SnapshotVersions) -> String {
    let joined = |dirs: &[PathBuf]| dirs.iter().map(|dir| text_of(dir)).collect::<Vec<_>>().join(", ");
    if above.forbidden.is_empty() {
        return format!(
            "no snapshot of {} has this path; earlier ones may have it under an old name",
            joined(&above.searched)
        );
    }
    format!(
        "you may not search the snapshots of {}: ask an administrator whether one has this path",
        joined(&above.forbidden)
    )
}

fn print_lists(session: &Session, lists: &[SnapshotList]) -> Result<()> {
    let mut all = lists.iter().flat_map(|list| list.snapshots.iter().map(|snapshot| (&list.path, snapshot)));
    if session.json {
        all.try_for_each(|(dir, snapshot)| print_json(dir, snapshot))?;
    } else if lists.iter().any(|list| !list.snapshots.is_empty()) {
        let rows: Vec<_> = all.map(|(dir, snapshot)| row(dir, snapshot)).collect();
        output::table(&["DIRECTORY", "NAME", "CREATED (UTC)", "HOLDS", "IN FILES", "EXPIRES"], &rows)?;
    }
    lists.iter().try_for_each(|list| print_schedule_state(session, list))
}

fn row(dir: &Path, snapshot: &Snapshot) -> Vec<String> {
    let ends = match snapshot.expires {
        Some(time) if snapshot.is_locked => format!("{} (locked)", time_text(nanos(time))),
        Some(time) => time_text(nanos(time)),
        None if snapshot.is_temporary => "with its program".to_owned(),
        None if snapshot.is_locked => "locked".to_owned(),
        None => "-".to_owned(),
    };
    let created = time_text(nanos(snapshot.created));
    let held = [bytes_text(snapshot.held_bytes), snapshot.held_files.to_string()];
    [text_of(dir), snapshot.name.clone(), created].into_iter().chain(held).chain([ends]).collect()
}

fn print_schedule_state(session: &Session, list: &SnapshotList) -> Result<()> {
    let Some(schedule) = list.schedule else { return Ok(()) };
    if session.json {
        let fields = [
            ("every_seconds", schedule.every.as_secs().into()),
            ("keep_seconds", schedule.keep.as_secs().into()),
            ("is_locked", list.is_schedule_locked.into()),
            ("failure", list.schedule_failure.clone().into()),
        ];
        return output::object(object_with(&list.path, fields));
    }
    print_schedule(session, &list.path, list.schedule)?;
    if list.is_schedule_locked {
        output::line("An administrator has locked this schedule.")?;
    }
    match &list.schedule_failure {
        Some(cause) => output::line(format!("This schedule FAILS to make snapshots, because {cause}.")),
        None => Ok(()),
    }
}

/// Prints the versions of a path. Their JSON has no `name`, so that no script takes them for snapshots of the path itself.
fn print_versions(session: &Session, path: &Path, versions: &[SnapshotVersion]) -> Result<()> {
    if session.json {
        return versions.iter().try_for_each(|SnapshotVersion { dir, snapshot, path, metadata, .. }| {
            let fields = [
                ("snapshot_dir", dir.to_string_lossy().into_owned().into()),
                ("snapshot_name", snapshot.name.clone().into()),
                ("created_ns", nanos(snapshot.created).into()),
                ("is_dir", metadata.is_dir().into()),
                ("size", metadata.len().into()),
                ("mtime_ns", nanos(metadata.modified()).into()),
            ];
            output::object(object_with(path, fields))
        });
    }
    if versions.is_empty() {
        return Ok(());
    }
    output::line(format!("These snapshots of directories above have {}:", text_of(path)))?;
    let row = |SnapshotVersion { snapshot, path, metadata, .. }: &SnapshotVersion| {
        let size = if metadata.is_file() { bytes_text(metadata.len()) } else { "-".to_owned() };
        vec![time_text(nanos(snapshot.created)), time_text(nanos(metadata.modified())), size, text_of(path)]
    };
    output::table(&["SNAPSHOT (UTC)", "MODIFIED", "SIZE", "PATH"], &versions.iter().map(row).collect::<Vec<_>>())
}
