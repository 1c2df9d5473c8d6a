//! Paths that a user means locally, on a mount. Commands take each path from the root of the cluster.
//!
//! The checks read the parsed command line, so they cover each new command and argument. The tables have the
//! exceptions.

use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use clap::ArgMatches;
use pando_fuse::MountEntry;
use pando_proto::Errno;

use crate::args::SubtreeName;
use crate::failure::{Failure, Result};
use crate::output::text_of;

/// Commands all of whose paths are local.
const LOCAL_COMMANDS: [&str; 13] = [
    "up",
    "init",
    "join",
    "daemon",
    "mount",
    "umount",
    "update-mount",
    "csi",
    "warm",
    "bench",
    "secure",
    "man",
    "config",
];
/// The last words of the commands that change nothing in the cluster.
const READING_COMMANDS: [&str; 10] = ["status", "ls", "list", "cat", "get", "stat", "du", "find", "diff", "explain"];
/// The commands that delete or replace a tree, now or later. So does `clone --keep` for an existing clone.
const DELETING_COMMANDS: [&[&str]; 14] = [
    &["rm"],
    &["run"],
    &["workspace", "open"],
    &["expiry", "set"],
    &["expiry", "rm"],
    &["trash", "on"],
    &["trash", "off"],
    &["trash", "empty"],
    &["trash", "restore"],
    &["snapshot", "rm"],
    &["snapshot", "rollback"],
    &["snapshot", "schedule"],
    &["mirror", "run"],
    &["mirror", "promote"],
];

/// The paths in the cluster that the user has typed. Global, because each error that is printed needs them.
static TYPED: OnceLock<Vec<PathBuf>> = OnceLock::new();

/// The last subcommand of a command line.
struct Verb<'a> {
    /// The names from the first subcommand on.
    names: Vec<&'a str>,
    arguments: &'a ArgMatches,
}

impl<'a> Verb<'a> {
    fn of(mut arguments: &'a ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = arguments.subcommand() {
            names.push(name);
            arguments = inner;
        }
        Self { names, arguments }
    }

    fn has_flag(&self, id: &str) -> bool {
        matches!(self.arguments.try_get_one::<bool>(id), Ok(Some(true)))
    }

    fn only_reads(&self) -> bool {
        let is_listed = self.names.last().is_some_and(|name| READING_COMMANDS.contains(name));
        is_listed && !self.has_flag("track") && !self.has_flag("untrack") || self.has_flag("list")
    }

    fn can_delete(&self) -> bool {
        let has = |id| self.arguments.contains_id(id);
        DELETING_COMMANDS.contains(&&self.names[..]) || self.names == ["clone"] && has("keep") && !has("to")
    }

    fn is_local(&self, id: &str) -> bool {
        match (self.names.first().copied(), id) {
            (_, "credential" | "to_credential" | "http_cert")
            | (Some("put" | "get"), "local")
            | (Some("backup" | "run" | "workspace"), "at")
            | (Some("user"), "dir") => true,
            // The target of a symlink is only a text.
            (Some("ln"), "target") => self.has_flag("symbolic"),
            (name, _) => name.is_none_or(|name| LOCAL_COMMANDS.contains(&name)),
        }
    }

    fn paths_in_cluster(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for id in self.arguments.ids().map(clap::Id::as_str).filter(|id| !self.is_local(id)) {
            if let Ok(Some(values)) = self.arguments.try_get_many::<PathBuf>(id) {
                paths.extend(values.cloned());
            }
            for subtree in self.arguments.try_get_many::<SubtreeName>(id).ok().flatten().into_iter().flatten() {
                if let SubtreeName::Path(path) = subtree {
                    paths.push(path.clone());
                }
            }
        }
        paths
    }
}

/// Refuses a change at a path that may name something else than the user thinks. Returns true if the command can delete a tree.
pub fn check(line: &ArgMatches) -> Result<bool> {
    let verb = Verb::of(line);
    let paths = TYPED.get_or_init(|| verb.paths_in_cluster());
    if !verb.only_reads() {
        check_working_directory(paths)?;
    }
    if verb.can_delete() {
        paths.iter().try_for_each(|path| check_plain(path))?;
    }
    Ok(verb.can_delete())
}

/// Refuses a path that is relative or has `..`. Without symlinks, any other one is the real path of its directory.
pub fn check_plain(path: &Path) -> Result<()> {
    if path.is_absolute() && path.components().all(|part| part != Component::ParentDir) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "`{}`: this command can delete files, so it needs the whole path in the cluster: begin it with `/`, and use no `..`",
        text_of(path)
    )))
}

/// Adds the fix to the error of a client that refuses symlinks.
pub fn explain_symlink(failure: Failure) -> Failure {
    if failure.errno() != Some(Errno::ELOOP) {
        return failure;
    }
    failure.saying("the path has a symlink, which a command that can delete does not follow: name the directory itself")
}

/// Refuses a relative path that names something else in the working directory, if that is on a mount or in a job's tree.
fn check_working_directory(paths: &[PathBuf]) -> Result<()> {
    let mut relative = paths.iter().filter(|path| path.is_relative()).peekable();
    let Some(first) = relative.peek() else { return Ok(()) };
    let Some(here) = working_directory() else { return Ok(()) };
    if MountEntry::is_in_job(&here) {
        let cure = "use ordinary programs for the job's files, and begin a path in the cluster with `/`";
        let path = text_of(first);
        return Err(Failure::Usage(format!(
            "{path}: a path starts at the root of the cluster, not in the job: {cure}"
        )));
    }
    if MountEntry::path_in_cluster(&here).is_none() {
        return Ok(());
    }
    for path in relative {
        let (start, rest) = without_leading_dots(&here, path);
        let cure = match MountEntry::path_in_cluster(&start) {
            Some(start) if start == Path::new("/") => continue,
            Some(start) => format!("use {}", text_of(&joined(start, rest))),
            None => "it leads out of this mount, so write the path in the cluster, with `/` at its start".to_owned(),
        };
        let path = text_of(path);
        return Err(Failure::Usage(format!(
            "{path}: a path starts at the root of the cluster, not in the working directory: {cure}"
        )));
    }
    Ok(())
}

/// Returns the typed path that an ENOENT at `missing` is about, and its path in the cluster, if it is one on a mount.
pub fn meant_by(missing: Option<&Path>) -> Option<(&'static Path, PathBuf)> {
    let from_root = |path: &Path| Path::new("/").join(path);
    // An error may name a directory above the typed path, or an entry below it.
    let is_concerned = |typed: &&PathBuf| {
        missing.map(from_root).is_none_or(|it| it.starts_with(from_root(typed)) || from_root(typed).starts_with(it))
    };
    TYPED.get()?.iter().filter(is_concerned).find_map(|typed| {
        let meant = on_mount(typed).filter(|meant| *meant != from_root(typed))?;
        Some((typed.as_path(), meant))
    })
}

/// Returns the path in the cluster for a local path, if that leads to a mount. Its end need not exist.
fn on_mount(path: &Path) -> Option<PathBuf> {
    let local = if path.is_absolute() { path.to_owned() } else { working_directory()?.join(path) };
    let (existing, real) = local.ancestors().find_map(|dir| Some((dir, std::fs::canonicalize(dir).ok()?)))?;
    MountEntry::path_in_cluster(&joined(real, local.strip_prefix(existing).ok()?))
}

/// Returns the working directory, also if it was removed. A user may want to restore it.
fn working_directory() -> Option<PathBuf> {
    std::env::current_dir().ok().or_else(|| {
        let link = std::fs::read_link(pando_rpc::procfs::path("self", "cwd")).ok()?;
        Some(link.to_str()?.strip_suffix(" (deleted)")?.into())
    })
}

/// Applies the `.` and `..` at the start of a path to a directory. Returns the directory, and the rest of the path.
fn without_leading_dots<'a>(dir: &Path, path: &'a Path) -> (PathBuf, &'a Path) {
    let mut dir = dir.to_owned();
    let mut rest = path.components();
    while let Some(dots @ (Component::CurDir | Component::ParentDir)) = rest.clone().next() {
        if dots == Component::ParentDir {
            dir.pop();
        }
        rest.next();
    }
    (dir, rest.as_path())
}

/// Joins two paths. An empty `rest` adds no slash.
fn joined(mut dir: PathBuf, rest: &Path) -> PathBuf {
    dir.extend(rest);
    dir
}
