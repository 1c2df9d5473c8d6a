//! The clone in which a job stores its tree.

use std::path::{Path, PathBuf};

use pando_client::{Client, CloneOptions, Errno};
use pando_grammar::duration;

use crate::args::TreeArgs;
use crate::error::{JobError, Result};
use crate::place::{MAX_NAMES, Place};

/// Returns the place for the clone of a job.
pub async fn find_place(client: &Client, args: &TreeArgs, has_credential: bool) -> Result<Place> {
    let mut place = Place::of(args, client.id().0)?;
    place.has_rights = has_credential;
    if let Some(parent) = &args.parent {
        let found = client.metadata(parent).await;
        found.map_err(|error| JobError::from(error).hint(Errno::ENOENT, "--in names a directory in the cluster"))?;
    }
    Ok(place)
}

/// Adds the fix to the refusal of a job's clone.
pub fn clone_failure(error: pando_client::Error) -> JobError {
    let cure = "--in names another directory for the clone";
    JobError::from(error).hint(Errno::EACCES, cure).hint(Errno::EROFS, cure)
}

/// Makes the clone under a free name. Returns its path.
pub async fn clone_at(
    maker: &Client,
    source: &Path,
    place: &Place,
    options: CloneOptions,
) -> pando_client::Result<PathBuf> {
    let dir = place.directory(maker).await?;
    let mut number = 0;
    loop {
        let path = dir.join(place.name(number));
        number += 1;
        match maker.clone_tree_with(source, &path, options).await {
            Err(error) if error.errno() == Errno::EEXIST && number < MAX_NAMES => {}
            cloned => return cloned.map(|_| path),
        }
    }
}

/// Does the same for a job that has begun with an empty tree.
pub async fn empty_clone(maker: &Client, place: &Place, options: CloneOptions) -> pando_client::Result<PathBuf> {
    let source = place.directory(maker).await?.join(place.name(MAX_NAMES));
    maker.create_dir(&source).await?;
    let cloned = clone_at(maker, &source, place, options).await;
    maker.remove_dir(&source).await.and(cloned)
}

/// Returns the failure of a job whose tree cannot be reached.
pub fn lost(args: &TreeArgs, error: pando_client::Error) -> JobError {
    JobError::Local(if error.is_retryable() {
        let time = duration::show(args.max_outage);
        format!("the cluster has not answered for {time} (--max-outage): run the job again when `pando status` works")
    } else {
        format!("the job has lost its tree: {error}: run the job again")
    })
}
