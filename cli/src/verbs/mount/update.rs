//! `pando update-mount`: asks the keepers of mounts for a new worker.

use std::collections::BTreeSet;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use pando_fuse::MountEntry;

use super::child::open_program;
use super::control;
use super::messages::{Answer, Update};
use crate::args::{MountArgs, UpdateMountArgs};
use crate::failure::{Failure, Failures};
use crate::output;
use crate::session::Session;
use crate::verbs::umount;

/// Attempts for a mount whose worker dies meanwhile.
const MAX_ATTEMPTS: usize = 3;
const NO_KEEPER: &str = "this mount cannot hand over: it is of release 0.4 or older, has ended, or is not from `pando mount`. \
                         Unmount, and mount again. If it only runs in another network namespace, use `nsenter --net`";

enum Outcome {
    /// The mount has this version now.
    Updated(String),
    /// The mount is none for this program, for this reason.
    Left(String),
}

pub async fn run(session: &Session, args: UpdateMountArgs) -> Result<(), Failure> {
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
        join_all(mounts.iter().map(|(_, entry)| update(entry, &request, &program, session.call_limit()))).await;
    let mut failures = Failures::default();
    for ((dir, _), outcome) in mounts.iter().zip(outcomes) {
        let dir = output::shown(dir.as_os_str().as_encoded_bytes());
        let print = |object: serde_json::Value, text: String| {
            output::line(&if session.json { object.to_string() } else { text })
        };
        failures.note(match outcome {
            Ok(Outcome::Updated(version)) => print(
                serde_json::json!({"dir": dir, "version": version}),
                format!("{dir} is updated, and runs version {version}."),
            ),
            Ok(Outcome::Left(reason)) if args.all => {
                print(serde_json::json!({"dir": dir, "skipped": reason}), format!("{dir} is skipped: {reason}."))
            }
            Ok(Outcome::Left(reason)) | Err(reason) => Err(Failure::Local(format!("{dir} is not updated: {reason}"))),
        })?;
    }
    failures.finish()
}

fn own_mounts() -> Result<Vec<(PathBuf, MountEntry)>, Failure> {
    let user = rustix::process::geteuid();
    let mut mounts = MountEntry::all().map_err(|error| Failure::local("/proc", &error))?;
    mounts.retain(|(_, entry)| entry.is_pando() && (user.is_root() || entry.owner == Some(user.as_raw())));
    Ok(mounts)
}

fn find(dir: &Path) -> Result<(PathBuf, MountEntry), Failure> {
    Ok((dir.to_owned(), umount::check_is_pando(dir)?))
}

/// `limit` is the longest wait for a keeper that replaces its worker already.
async fn update(entry: &MountEntry, request: &Update, program: &OwnedFd, limit: Duration) -> Result<Outcome, String> {
    let device = rustix::fs::fstat(program).map_err(|error| error.to_string())?.st_dev;
    if entry.device == format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device)) {
        return Err("the new program lies on this mount, and would wait for itself: copy it to a local disk".to_owned());
    }
    let mut outcome = Ok(Outcome::Left(NO_KEEPER.to_owned()));
    for keeper in (0..MAX_ATTEMPTS).flat_map(|_| control::connect(entry)) {
        let greeting = tokio::time::timeout(limit, keeper.receive()).await;
        let silent = |_| "the mount is stopped, or waits for the cluster: see `pando status`, and try again";
        let Ok((mut answer, _)) = greeting.map_err(silent)? else { continue };
        loop {
            match answer {
                Answer::Ready => drop(keeper.send(request, &[program.as_fd()]).await),
                Answer::Updated { version } => return Ok(Outcome::Updated(version)),
                Answer::Skipped(path) => {
                    return Ok(Outcome::Left(format!("it runs another program, {}", path.display())));
                }
                Answer::Interrupted => {
                    outcome = Err("the mount or its process has ended meanwhile: see its log".to_owned());
                    break;
                }
                Answer::Refused(reason) => return Err(reason),
            }
            answer = keeper.receive().await.map_err(|_| "the mount has ended meanwhile: see its log")?.0;
        }
    }
    outcome
}
