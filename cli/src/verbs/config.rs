//! `pando config export`. JSON: `format`, `is_secured`, `settings`, `users`, `revoked_names`, `revoked_serials`, and
//! `directories`, each with `path`, `max_bytes`, `max_files`, `is_tracked`, `trash_seconds`, `schedule` and `rights`,
//! with locks `is_schedule_locked` and `locked_snapshots`, with an expiry rule `expiry`, and `trash_expires_early` if that is set.
//!
//! `pando config import`. JSON: the numbers `settings`, `users` and `directories`.

mod format;

use std::cmp::Reverse;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_client::internal::set_trash;
use pando_client::{Client, QuotaChange, SnapshotSchedule};
use pando_cluster_map::settings;
use pando_proto::access::Role;
use pando_proto::mon::{self, RevokeRequest};
use pando_proto::rights::{Right, User};
use pando_proto::{Epoch, Errno};

use self::format::{Config, Directory, ExpiryConfig, FORMAT, Schedule, UserConfig};
use crate::args::{ConfigCommand, QuotaLimits, RightArgs};
use crate::failure::{Failure, Failures, Result};
use crate::mount_paths;
use crate::output::{self, bytes_text, shown, text_of};
use crate::session::Session;
use crate::verbs::user;

/// Largest file that an import reads. An export needs about 100 bytes for each user and each right.
const MAX_FILE_BYTES: u64 = 32 << 20;

pub async fn run(session: &Session, command: ConfigCommand) -> Result<()> {
    match command {
        ConfigCommand::Export => {
            session.with_client(async |_, client, ()| output::line(export(session, client).await?), ()).await
        }
        ConfigCommand::Import { file, yes } => session.with_client(import, (read(&file)?, yes)).await,
    }
}

/// Returns the configuration of the cluster as JSON.
pub async fn export(session: &Session, client: &Client) -> Result<String> {
    let admin = session.admin()?;
    let access = admin.access_list().await?;
    let map = session.mon()?.get_map(Epoch(0)).await?;
    let users: Vec<_> = access.users.iter().map(|user| (&user.name, User::from_proto(user))).collect();
    let mut directories = Vec::new();
    for (id, subtree) in &map.subtrees {
        let of_user = |(name, user): &(&String, User)| Some(((*name).clone(), (*user.rights.get(id)?).into()));
        let locked = map.snapshots_of(*id).filter(|it| map.has_own_lock(it));
        let directory = Directory {
            max_bytes: subtree.quota.bytes,
            max_files: subtree.quota.files,
            max_snapshots: subtree.quota.snapshots,
            max_snapshot_bytes: subtree.quota.snapshot_bytes,
            max_unnamed_bytes: subtree.quota.unnamed_bytes,
            is_tracked: subtree.is_tracked,
            trash_seconds: subtree.trash_seconds,
            trash_expires_early: subtree.trash_expires_early && subtree.trash_seconds > 0,
            schedule: map
                .schedule_of(*id)
                .map(|it| Schedule { every_seconds: it.every_seconds, keep_seconds: it.keep_seconds }),
            is_schedule_locked: map.is_schedule_locked(*id),
            locked_snapshots: locked.map(|it| it.name.clone()).collect(),
            expiry: subtree.expiry.as_deref().map(ExpiryConfig::from),
            rights: users.iter().filter_map(of_user).collect(),
            ..Directory::default()
        };
        if directory != Directory::default() {
            directories.push(Directory { path: client.path_of_subtree(*id).await?.into(), ..directory });
        }
    }
    directories.sort_by_key(|directory| directory.path.to_path());
    let is_changed = |it: &mon::Setting| {
        settings::find(&it.name).is_none_or(|known| known.parse(&it.value) != Some(known.initial()))
    };
    let config = Config {
        format: FORMAT,
        is_secured: access.is_secured,
        settings: admin.list_settings().await?.into_iter().filter(is_changed).map(|it| (it.name, it.value)).collect(),
        users: access.users.iter().map(|user| (user.name.clone(), UserConfig::from(user))).collect(),
        revoked_names: access.revoked_names,
        revoked_serials: access.revoked_serials,
        directories,
    };
    let text = if session.json { serde_json::to_string(&config) } else { serde_json::to_string_pretty(&config) };
    text.map_err(|error| Failure::Local(error.to_string()))
}

fn read(file: &Path) -> Result<Config> {
    let local = |error| Failure::local(file, &error);
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(File::open(file).map_err(local)?) };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(local)?;
    let parsed = match std::str::from_utf8(&bytes) {
        _ if bytes.len() as u64 > MAX_FILE_BYTES => Err(format!("has more than {}", bytes_text(MAX_FILE_BYTES))),
        // People edit these files, and editors on Windows add a byte order mark.
        Ok(text) => Config::parse(text.trim_start_matches('\u{feff}')),
        Err(_) => Err("is no text in UTF-8".to_owned()),
    };
    parsed.map_err(|cause| {
        let cause = shown(cause.as_bytes());
        Failure::Local(format!("{}: {cause}; use the output of `pando config export`", text_of(file)))
    })
}

/// Applies all parts. An error in one does not stop the others.
async fn import(session: &Session, client: &Client, (config, yes): (Config, bool)) -> Result<()> {
    for directory in &config.directories {
        mount_paths::check_plain(&directory.path.to_path())?;
    }
    let admin = session.admin()?;
    let before = admin.access_list().await?;
    let is_new = |name: &String| before.users.iter().all(|user| user.name != *name);
    if config.is_secured && !before.is_secured {
        eprintln!(
            "pando: warning: this cluster is not secured, so the rights have no effect: see `pando secure --help`"
        );
    }
    let mut failures = Failures::default();
    for (name, value) in &config.settings {
        failures.note(admin.set_setting(name, value).await.map(drop).map_err(Failure::from))?;
    }
    let mut failed_dirs = Vec::new();
    for directory in &config.directories {
        let outcome = import_directory(client, directory).await;
        failures.note(outcome.inspect_err(|_| failed_dirs.push(directory.path.to_path())))?;
    }
    for (name, wanted) in &config.users {
        let adding = async {
            let present = before.users.iter().find(|user| user.name == *name).map(User::from_proto);
            let mut rights = Vec::new();
            for directory in &config.directories {
                let Some(right) = directory.rights.get(name).map(|right| Right::from(*right)) else { continue };
                let args = RightArgs {
                    paths: vec![directory.path.to_path()],
                    rw: right == Right::Write,
                    ..RightArgs::default()
                };
                // Without `--ro`, a right to write stays.
                rights.extend(user::rights_of(session, &args, present.as_ref()).await?);
            }
            let user = wanted.to_proto(name, rights);
            Ok(admin.add_user(if is_new(name) { user.for_new_user() } else { user }).await.map(drop)?)
        };
        failures.note(adding.await)?;
    }
    for name in config.revoked_names.iter().filter(|name| !before.revoked_names.contains(name)) {
        // This cluster may need the name for a daemon of its own.
        if Role::in_name(name) != Ok(None) {
            let name = shown(name.as_bytes());
            eprintln!("pando: warning: with the earlier authority, also run `pando user revoke {name}`");
            continue;
        }
        let revoking = async {
            if is_new(name) {
                admin.add_user(mon::User::client(name).for_new_user()).await?;
            }
            Ok(admin.revoke(RevokeRequest { name: name.clone(), ..Default::default() }).await.map(drop)?)
        };
        failures.note(revoking.await)?;
    }
    for serial in &config.revoked_serials {
        let request = RevokeRequest { serial: serial.clone(), ..Default::default() };
        failures.note(admin.revoke(request).await.map(drop).map_err(Failure::from))?;
    }
    import_rules(session, client, &config.directories, yes, failed_dirs, &mut failures).await?;
    failures.finish()?;
    let [settings, users, directories] = [config.settings.len(), config.users.len(), config.directories.len()];
    output::line(match session.json {
        true => serde_json::json!({"settings": settings, "users": users, "directories": directories}).to_string(),
        false => format!("Imported: settings {settings}, users {users}, directories {directories}."),
    })
}

/// Sets the expiry rules from the deepest one up, because a rule deletes at once in each directory below that has none yet.
async fn import_rules(
    session: &Session,
    client: &Client,
    directories: &[Directory],
    yes: bool,
    mut failed_dirs: Vec<PathBuf>,
    failures: &mut Failures,
) -> Result<()> {
    let mut rules = Vec::from_iter(directories.iter().filter_map(|it| Some((it.path.to_path(), it.expiry.as_ref()?))));
    rules.sort_by_key(|(path, _)| Reverse(path.components().count()));
    for (path, rule) in rules {
        let outcome = match failed_dirs.iter().find(|failed| failed.starts_with(&path)) {
            Some(failed) => Err(Failure::Local(format!(
                "{}: its expiry rule is not set, because {} has failed: fix that, and import again",
                text_of(&path),
                text_of(failed)
            ))),
            None => super::expiry::import(session, &client.refusing_symlinks()?, &path, rule.to_request(), yes).await,
        };
        failures.note(outcome.inspect_err(|_| failed_dirs.push(path)))?;
    }
    Ok(())
}

async fn import_directory(client: &Client, wanted: &Directory) -> Result<()> {
    let path = wanted.path.to_path();
    // A user may have put a symlink where the directory was.
    match user::walk_without_links(client, &path).await {
        Err(failure) if failure.errno() == Some(Errno::ENOENT) => client.create_dir_all(&path).await?,
        walked => _ = walked.map_err(|failure| failure.at(&path))?,
    }
    user::walk_without_links(client, &path).await.map_err(|failure| failure.at(&path))?;
    // A limit that the file does not name stays.
    let named = |limit: u64| Some(limit).filter(|limit| *limit > 0);
    let quota = super::quota::change_of(QuotaLimits {
        bytes: named(wanted.max_bytes),
        files: named(wanted.max_files),
        snapshots: named(wanted.max_snapshots),
        snapshot_bytes: named(wanted.max_snapshot_bytes),
        unnamed_bytes: named(wanted.max_unnamed_bytes),
    });
    if quota != QuotaChange::default() {
        client.set_quota(&path, quota).await?;
    }
    if wanted.is_tracked {
        client.track_usage(&path, true).await?;
    }
    if wanted.trash_seconds > 0 {
        set_trash(client, &path, Some(Duration::from_secs(wanted.trash_seconds)), wanted.trash_expires_early).await?;
    }
    if let Some(Schedule { every_seconds, keep_seconds }) = wanted.schedule {
        let [every, keep] = [every_seconds, keep_seconds].map(Duration::from_secs);
        client.schedule_snapshots(&path, Some(SnapshotSchedule::new(every, keep))).await?;
    }
    import_locks(client, &path, wanted).await
}

async fn import_locks(client: &Client, path: &Path, wanted: &Directory) -> Result<()> {
    if wanted.is_schedule_locked {
        client.lock_schedule(path).await?;
    }
    if wanted.locked_snapshots.is_empty() {
        return Ok(());
    }
    let snapshots = client.snapshots(path).await?.snapshots;
    let names = wanted.locked_snapshots.iter().map(String::as_str);
    let (present, missing): (Vec<_>, Vec<_>) = names.partition(|name| snapshots.iter().any(|it| it.name == *name));
    if !missing.is_empty() {
        let missing = pando_proto::shown(missing.join(", ").as_bytes());
        eprintln!("pando: warning: {} lacks these snapshots, so they get no lock: {missing}", text_of(path));
    }
    if !present.is_empty() {
        client.lock_snapshots(path, &present).await?;
    }
    Ok(())
}
