//! The check of the two directories of `pando mirror run`.

use std::path::{Path, PathBuf};

use pando_client::{Client, Errno};
use pando_mirror::End;

use crate::args::MirrorArgs;
use crate::failure::{Failure, Result};
use crate::output::text_of;
use crate::{snapshot_paths, subtrees};

/// Returns the start of the target's paths in messages.
pub fn cluster_of_target(args: &MirrorArgs) -> String {
    format!("pando://{}", args.target.mons.join(","))
}

/// Resolves the symlinks in a path whose last names need not exist.
async fn resolved(client: &Client, path: &Path) -> Result<PathBuf> {
    for start in path.ancestors() {
        match subtrees::without_links(client, start).await {
            Err(failure) if failure.errno() == Some(Errno::ENOENT) => {}
            // R74: the credential may have no right to the directories above.
            Err(failure) if failure.errno() == Some(Errno::EACCES) => break,
            found => return Ok(found?.join(path.strip_prefix(start).unwrap_or(path))),
        }
    }
    Ok(Path::new("/").join(path))
}

/// Refuses a directory below the target of another mirror, as far as the credential may look there.
async fn check_outside_of_targets(client: &Client, cluster: &str, dir: &Path) -> Result<()> {
    for above in dir.ancestors().skip(1) {
        if pando_mirror::is_target(client, above).await? {
            let [dir, above] = [dir, above].map(text_of);
            return Err(Failure::Usage(format!(
                "{cluster}{dir} is in {above}, the target of another mirror: name a directory outside"
            )));
        }
    }
    Ok(())
}

/// Finds the target. Creates it if only its last name is missing.
pub async fn open_target(source: &Client, target: &Client, args: &MirrorArgs) -> Result<End> {
    let dir = &args.target.dir;
    let cluster = cluster_of_target(args);
    let at_target = |failure: Failure| failure.at(&Path::new(&cluster).join(dir.strip_prefix("/").unwrap_or(dir)));
    if snapshot_paths::split(dir).is_some() {
        return Err(at_target(subtrees::in_snapshot()));
    }
    if source.map().cluster_id == target.map().cluster_id {
        let one = resolved(source, &args.source).await?;
        let other = resolved(target, dir).await?;
        if one.starts_with(&other) || other.starts_with(&one) {
            let cure = "name the mons of another cluster, or a directory outside";
            return Err(Failure::Usage(format!(
                "{cluster} is the cluster of the source, and one directory contains the other: {cure}"
            )));
        }
    }
    check_outside_of_targets(source, "", &args.source).await?;
    check_outside_of_targets(target, &cluster, dir).await?;
    crate::mount_paths::check_plain(dir)?;
    // A round deletes in the target.
    let target = &target.refusing_symlinks()?;
    match End::open(target, &cluster, dir).await {
        Err(error) if error.errno() == Some(Errno::ENOENT) => {
            let hint = "create the directory above it with `pando mkdir -p`";
            let created = target.create_dir_with_mode(dir, 0o700).await;
            created.map_err(|it| at_target(it.into()).hint(Errno::ENOENT, hint))?;
            Ok(End::open(target, &cluster, dir).await?)
        }
        found => found.map_err(|error| crate::mount_paths::explain_symlink(error.into())),
    }
}
