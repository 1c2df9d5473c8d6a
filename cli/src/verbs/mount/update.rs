//! `pando update-mount`: asks the supervisors of mounts for a new worker.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use pando_fuse::MountEntry;
use pando_fuse::supervisor::{Update, UpdateOutcome as Outcome, open_program, request_update};

use crate::args::{MountArgs, UpdateMountArgs};
use crate::failure::{Failure, Failures, Result};
use crate::output;
use crate::session::Session;
use crate::verbs::umount;

pub async fn run(session: &Session, args: UpdateMountArgs) -> Result<()> {
    let named = args.program.as_deref().unwrap_or(Path::new("/proc/self/exe"));
    let program = open_program(named).map_err(|error| Failure::local(named, &error))?;
    let request = Update {
        path: named.canonicalize().map_err(|error| Failure::local(named, &error))?.into(),
        needs_same_path: args.all,
        options: MountArgs::with_absolute_paths(&args.options).map_err(Failure::Usage)?,
        accepts_loss: args.accept_loss,
    };
    let mut mounts =
        if args.all { own_mounts()? } else { args.dirs.iter().map(|dir| find(dir)).collect::<Result<_, _>>()? };
    // The binds of a mount have its device number.
    let mut devices = BTreeSet::new();
    mounts.retain(|(_, entry)| devices.insert(entry.device.clone()));
    let outcomes =
        join_all(mounts.iter().map(|(_, entry)| request_update(entry, &request, &program, session.call_limit()))).await;
    let mut failures = Failures::default();
    for ((dir, _), outcome) in mounts.iter().zip(outcomes) {
        let dir = output::shown(dir.as_os_str().as_encoded_bytes());
        failures.note(match outcome {
            Ok(Outcome::Updated(version)) => session.report(
                serde_json::json!({"dir": dir, "version": version}),
                format!("{dir} is updated, and runs version {version}."),
            ),
            Ok(Outcome::Left(reason)) if args.all => session
                .report(serde_json::json!({"dir": dir, "skipped": reason}), format!("{dir} is skipped: {reason}.")),
            Ok(Outcome::Left(reason)) | Err(reason) => Err(Failure::Local(format!("{dir} is not updated: {reason}"))),
        })?;
    }
    failures.finish()
}

fn own_mounts() -> Result<Vec<(PathBuf, MountEntry)>> {
    let user = rustix::process::geteuid();
    let mut mounts = MountEntry::all().map_err(|error| Failure::local("/proc", &error))?;
    mounts.retain(|entry| entry.is_pando() && (user.is_root() || entry.owner == Some(user.as_raw())));
    Ok(mounts.into_iter().map(|entry| (entry.point.clone(), entry)).collect())
}

fn find(dir: &Path) -> Result<(PathBuf, MountEntry)> {
    Ok((dir.to_owned(), umount::check_is_pando(dir)?))
}
