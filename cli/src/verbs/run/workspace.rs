//! The clone of a job: its place, its source, and its promotion.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use pando_client::{
    Client, CloneLifetime, CloneOptions, Difference, DifferenceKind, Errno, FileKind, Metadata, Snapshot,
};
use pando_proto::rights::Squash;
use pando_proto::snapshots::DIRECTORY;

use super::namespaces::Users;
use crate::args::RunArgs;
use crate::failure::Failure;
use crate::output::text_of;
use crate::session::Session;
use crate::subtrees;
use crate::verbs::clone;

/// The bytes of the base's name that the name of the clone has.
const MAX_NAME_PART: usize = 200;
/// The permissions that the removal of a directory's entries needs.
const EMPTYING: u32 = 0o7;

pub struct Workspace {
    /// The top directory of the clone.
    pub top: Metadata,
    /// All in the clone belongs to the owner of `top`.
    pub has_one_owner: bool,
    /// For a promotion: the state of the base that was cloned.
    pub since: Option<Snapshot>,
}

/// Returns the path of the clone. It lies beside the base, or beside the directory that has the snapshot.
pub fn path_of_clone(args: &RunArgs, session: u64) -> Result<PathBuf, Failure> {
    let base = Path::new("/").join(&args.base);
    let living: PathBuf = base.components().take_while(|part| part.as_os_str() != DIRECTORY).collect();
    let parent = args.parent.as_deref().map(|dir| Path::new("/").join(dir));
    let parent = parent.or(living.file_name().and(living.parent()).map(Path::to_owned));
    let Some(parent) = parent.filter(|parent| living != base || !parent.starts_with(&base)) else {
        return Err(Failure::Usage("the clone needs a place outside of the base: name a directory with --in".into()));
    };
    let name = living.file_name().map_or(&b"root"[..], |name| name.as_bytes());
    let name = [&name[..name.len().min(MAX_NAME_PART)], format!(".run-{session}").as_bytes()].concat();
    Ok(parent.join(OsString::from_vec(name)))
}

/// Returns the path of the source in a snapshot, and that snapshot if a promotion needs it.
async fn source_of(session: &Session, client: &Client, args: &RunArgs) -> Result<(PathBuf, Option<Snapshot>), Failure> {
    let base = &args.base;
    let found = client.metadata(base).await;
    let found =
        found.map_err(|error| Failure::from(error).hint(Errno::ENOENT, "the base is a directory in the cluster"))?;
    let refusal = |text: &str| Err(Failure::Usage(format!("{}: {text}", text_of(base))));
    if !found.is_dir() {
        return refusal("the base is not a directory: name one");
    }
    if found.is_in_snapshot() && args.promote {
        return refusal("a snapshot cannot be changed: name the living directory, or leave --promote out");
    }
    if found.is_in_snapshot() {
        return Ok((base.clone(), None));
    }
    subtrees::make_room_for(session, client, base).await?;
    if args.promote {
        let since = client.snapshot_for_promotion(base).await?;
        return Ok((since.path_in(base), Some(since)));
    }
    let cure = "or name a snapshot as the base: DIR/.snapshots/NAME";
    let explained = |error| Failure::from(error).hint(Errno::EROFS, cure).hint(Errno::EPERM, cure);
    Ok((client.present_snapshot(base).await.map_err(explained)?.path_in(base), None))
}

/// Makes the clone. It ends with the session.
pub async fn make(
    session: &Session,
    client: &Client,
    args: &RunArgs,
    users: Users,
    to: &Path,
) -> Result<Workspace, Failure> {
    if let Some(parent) = &args.parent {
        let found = client.metadata(parent).await;
        found.map_err(|error| Failure::from(error).hint(Errno::ENOENT, "--in names a directory in the cluster"))?;
    }
    let (from, since) = source_of(session, client, args).await?;
    let lifetime = CloneLifetime::AfterSession(args.keep_on_failure.unwrap_or_default());
    let options = CloneOptions::default().lifetime(Some(lifetime));
    let exact = match users {
        Users::All => Some(client.clone_tree_with(&from, to, options).await),
        Users::OnlyOwn => None,
    };
    let exact = exact.filter(|cloned| !cloned.as_ref().is_err_and(|error| error.errno() == Errno::EPERM));
    // A credential may limit root too.
    let is_exact = exact.is_some() && session.credential.is_none();
    let has_one_owner = exact.is_none() || client.mon().is_some_and(|mon| matches!(mon.squash(), Squash::All(_)));
    let cloned = match exact {
        Some(cloned) => cloned,
        None => clone::clone_as_own(session, client, &from, to, options).await.map(|(top, _)| top),
    };
    let cure = "--in names another directory for the clone";
    let top = cloned.map_err(|error| Failure::from(error).hint(Errno::EACCES, cure).hint(Errno::EROFS, cure))?;
    if let Some(since) = since.as_ref().filter(|_| !is_exact) {
        let checked = check_whole(client, &args.base, since, to).await;
        if checked.is_err() {
            // Without this call, the clone would stay as that of a failed job.
            let _ = client.release_clone(to, std::time::Duration::ZERO).await;
        }
        checked?;
    }
    Ok(Workspace { top, has_one_owner, since })
}

/// Checks that a promotion of the unchanged clone would lose nothing of the base, and leave nothing behind.
async fn check_whole(client: &Client, base: &Path, since: &Snapshot, clone: &Path) -> Result<(), Failure> {
    let top = client.metadata(clone).await?;
    let owner = top.uid();
    let before = client.metadata(base).await?;
    // Root loses no access to a base that somebody else gets. Neither does a group with the permissions of all others.
    let group_matters = before.gid() != 0 && before.mode() >> 3 & !before.mode() & 0o7 != 0;
    if ![0, owner].contains(&before.uid()) || group_matters && before.gid() != top.gid() {
        let text = format!("the promotion would give all of the base to {owner}:{}", top.gid());
        let cure = format!("add `--uid {} --gid {}`, with a credential that allows these", before.uid(), before.gid());
        return Err(Failure::Local(format!("{text}: {cure}")));
    }
    // Without an index, the walk copies all entries. It gives the same result.
    let _ = client.index_snapshot(base, &format!("@{}", since.number)).await;
    for Difference { path, kind, file_kind, .. } in client.diff_readable(since.path_in(base), clone).await?.0 {
        let in_base = base.join(&path);
        let fault = match kind {
            DifferenceKind::Removed => "would lose",
            _ if file_kind != FileKind::Directory || client.metadata(&in_base).await?.uid() == owner => continue,
            _ if client.access(&in_base, EMPTYING).await.is_ok() => continue,
            _ => "would keep an old copy of",
        };
        let text = format!("the base {fault} {}, for which this user lacks permissions", text_of(&path));
        return Err(Failure::Local(format!("{text}: promote as root, or change its owner or its mode")));
    }
    Ok(())
}

/// Puts the clone in the place of the base.
pub async fn promote(
    session: &Session,
    client: &Client,
    args: &RunArgs,
    clone: &Path,
    since: &Snapshot,
) -> Result<(), Failure> {
    subtrees::make_room_for(session, client, clone).await?;
    let promoted = client.promote(clone, &args.base, since).await;
    promoted.map_err(|error| Failure::from(error).hint(Errno::ECANCELED, "nothing was promoted: run the job again"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Args, Command};

    #[test]
    fn the_clone_lies_outside_of_its_base() {
        let place = |words: &[&str]| {
            let line = Args::parse_from([&["pando", "run", "--at", "/src"], words, &["--", "true"]].concat());
            let Some(Command::Run(args)) = line.command else { panic!("no job") };
            path_of_clone(&args, 7).map(|path| text_of(&path)).unwrap_or_default()
        };
        assert_eq!(place(&["ci/base/"]), "/ci/base.run-7");
        assert_eq!(place(&["/ci/base/.snapshots/v1/sub"]), "/ci/base.run-7");
        assert_eq!(place(&["/.snapshots/v1", "--in", "/jobs"]), "/jobs/root.run-7");
        for refused in [&["/"][..], &["/ci/base/.."], &["/ci/base", "--in", "ci/base/jobs"]] {
            assert_eq!(place(refused), "", "{refused:?}");
        }
    }
}
