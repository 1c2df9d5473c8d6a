//! `pando backup`: a program runs in a mounted snapshot.
//!
//! The snapshot belongs to the session of this command. So it also ends if the command is killed.

pub(crate) mod tar;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pando_client::Client;
use pando_fuse::{Frame, Mount, MountEntry, MountOptions};
use pando_launcher::{Program, Signals};
use pando_proto::Errno;
use pando_proto::checksum::crc32c;
use pando_proto::snapshots::DIRECTORY;
use rustix::process::geteuid;

use super::{config, mount, snapshot, umount};
use crate::args::{BackupArgs, UmountArgs};
use crate::failure::{Failure, Result};
use crate::output::text_of;
use crate::session::{Session, finish};

const CONFIG_FILE: &str = "config.json";
/// The variable with the path of the exported configuration.
const CONFIG_VARIABLE: &str = "PANDO_BACKUP_CONFIG";
/// The time after which a call that waits is worth a warning. Backups run unattended, and beside other load.
const SLOW_TIME: Duration = Duration::from_secs(60);
/// The time for which processes that the program has left behind may still use the mount.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// Returns the mount point of a backup, and the place of the files in it, which has the name of the directory. Both are the same
/// for all snapshots of the directory, because restic and tar compare paths.
fn places(args: &BackupArgs) -> Result<(PathBuf, PathBuf)> {
    let base = match (&args.at, std::env::var_os("XDG_RUNTIME_DIR")) {
        (Some(dir), _) => std::path::absolute(dir).map_err(|error| Failure::local(dir, &error))?,
        _ if geteuid().is_root() => PathBuf::from("/run"),
        (None, Some(dir)) => dir.into(),
        (None, None) => return Err(Failure::Usage("$XDG_RUNTIME_DIR is not set: name a directory with --at".into())),
    };
    let mut names = Vec::new();
    for part in args.dir.components() {
        match part {
            Component::Normal(name) => names.push(name),
            Component::ParentDir => names.truncate(names.len().saturating_sub(1)),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    if let Some(at) = names.iter().position(|name| *name == DIRECTORY) {
        names.drain(at..names.len().min(at + 2));
    }
    let path: PathBuf = names.iter().collect();
    let place = base.join(format!("pando-backup-{:08x}", crc32c(path.as_os_str().as_encoded_bytes())));
    let files = place.join(path.file_name().filter(|name| *name != CONFIG_FILE).unwrap_or("files".as_ref()));
    Ok((place, files))
}

/// Creates the mount point.
fn prepare(place: &Path) -> Result<()> {
    // A killed backup leaves its mount.
    umount::run(&UmountArgs { dir: place.to_owned(), lazy: true, force: false, if_dead: true })?;
    let local = |error| Failure::local(place, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(place).map_err(local)?;
    let shown = text_of(place);
    if MountEntry::at(place).map_err(local)?.is_some() {
        return Err(Failure::Local(format!(
            "another backup uses {shown}: wait for it to finish, or name a directory with --at"
        )));
    }
    if fs::symlink_metadata(place).is_ok_and(|found| found.uid() != geteuid().as_raw()) {
        return Err(Failure::Local(format!("{shown} belongs to another user: name a directory with --at")));
    }
    Ok(())
}

pub async fn run(session: &Session, args: &BackupArgs) -> Result<()> {
    let signals = Signals::block().map_err(signal_failure)?;
    let client = tokio::select! {
        client = session.client() => client?,
        number = signals.cancellation() => return Err(number.map_or_else(signal_failure, Failure::by_signal)),
    };
    let outcome = back_up(session, &client, args, &signals).await;
    finish(client, outcome).await
}

fn signal_failure(error: io::Error) -> Failure {
    Failure::local("signals", &error)
}

async fn back_up(session: &Session, client: &Client, args: &BackupArgs, signals: &Signals) -> Result<()> {
    let found = client.metadata(&args.dir).await?;
    let (place, files) = places(args)?;
    prepare(&place)?;
    // A relative path would be looked up in the snapshot.
    let mut words = args.command.clone();
    if words[0].as_encoded_bytes().contains(&b'/')
        && let Ok(absolute) = std::path::absolute(&words[0])
    {
        words[0] = absolute.into();
    }
    // As in `pando config export`, only the role of the credential decides.
    let file = match config::export(session, &client.as_user(0, 0, [])).await {
        Ok(text) => Some((CONFIG_FILE.into(), text.into())),
        Err(failure) if matches!(failure.errno(), Some(Errno::EACCES | Errno::EPERM)) => {
            eprintln!("pando: warning: the backup has no config.json, because only an administrator can export it");
            None
        }
        Err(failure) => return Err(failure),
    };
    let variables = vec![
        ("PWD".into(), Some(files.clone().into())),
        (tar::VARIABLE.into(), Some(tar::options())),
        (CONFIG_VARIABLE.into(), file.is_some().then(|| place.join(CONFIG_FILE).into())),
    ];

    let (source, made) = if found.is_in_snapshot() {
        (args.dir.clone(), None)
    } else {
        let name = format!("backup-{}-{}", snapshot::name_by_time(), client.id().0);
        let made = client.create_temporary_snapshot(&args.dir, &name).await?;
        (made.path_in(&args.dir), Some(made))
    };
    let ended = || {
        Failure::Local(
            "the snapshot expired or was deleted during the backup, which may be incomplete: run it again".into(),
        )
    };
    let top = client.find_with_place(&source).await?.1.ok_or_else(ended)?;
    let snapshot = if made.is_some() { made } else { top.snapshot(client).await.ok().flatten() };
    // Without the time, tar saves all files in its next run.
    let moment = snapshot.map_or(UNIX_EPOCH, |snapshot| snapshot.created);
    let name = files.file_name().unwrap_or_default().as_encoded_bytes().to_vec();
    let user = session.user();
    let is_root = (user.uid, user.gid) == (0, 0);
    let options = MountOptions {
        credential: session.credential.clone(),
        frame: Some(Frame { name, file }),
        reader: (!is_root).then(|| (user.uid, user.gid, user.groups.clone())),
        slow_time: Some(SLOW_TIME),
        stop_wait: Some(STOP_WAIT),
        ..Default::default()
    };
    let mount = mount::start(&session.mons(), &source, &place, &options).await?;
    let indexes = tar::Indexes::watch(&mount);
    let ending = match signals.take_cancellation() {
        Ok(None) => {
            let running = Program::run_in(files, words, variables, signals.clone());
            running.await.map_err(|error| Failure::local(&args.command[0], &error))
        }
        Ok(Some(number)) => Err(Failure::by_signal(number)),
        Err(error) => Err(signal_failure(error)),
    };
    let unmounted = unmount(mount, signals).await;
    indexes.set_back_to(moment)?;

    let code = ending?.code();
    // A program may skip the files that it cannot read.
    match top.metadata(client).await {
        Err(error) if error.errno() != Errno::ESTALE => return Err(error.into()),
        Ok(found) if found.is_in_snapshot() => {}
        _ => return Err(ended()),
    }
    if code == 0 { unmounted.map_err(|error| Failure::local(&place, &error)) } else { Err(Failure::Printed(code)) }
}

/// Ends the mount. It has no changes, so only a process that still reads is worth a word.
async fn unmount(mount: Mount, signals: &Signals) -> io::Result<()> {
    let mount_point = mount.mount_point();
    let was_read = tokio::select! {
        was_read = mount.unmount_snapshot() => was_read?,
        _ = signals.cancellation() => {
            mount_point.abort().await;
            return Err(io::Error::other("the unmount was interrupted"));
        }
    };
    if was_read {
        eprintln!(
            "pando: warning: a process still reads the snapshot, and now gets errors: let the program wait for it"
        );
    }
    Ok(())
}
