//! The rule that no base contains another one (R176). A promotion of the outer base would replace the inner one.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_client::internal::NoneIf;
use pando_client::{Client, CloneEnd, Errno, Error};

use crate::args::TreeArgs;
use crate::base::renew_once;
use crate::error::text_of;
use crate::error::{JobError, Result};
use crate::place::living_dir;

/// The directories that are asked for their snapshots at the same time.
const PARALLEL_DIRS: usize = 16;
const CURE: &str = "check for an empty variable, and pass the name of a branch with --branch";

fn refusal(outer: &Path, inner: &Path, further_cure: &str) -> JobError {
    let [outer, inner] = [outer, inner].map(text_of);
    JobError::Usage(format!("the base {outer} would contain the base {inner}: {CURE}{further_cure}"))
}

/// Refuses a base that contains one of its fallbacks, or lies in one.
pub fn check_fallbacks(args: &TreeArgs) -> Result<()> {
    let base = living_dir(&args.base);
    for fallback in args.fallbacks.iter().map(|path| living_dir(path)) {
        let (outer, inner) = if base.starts_with(&fallback) { (&fallback, &base) } else { (&base, &fallback) };
        if inner != outer && inner.starts_with(outer) {
            return Err(refusal(outer, inner, ""));
        }
    }
    Ok(())
}

/// Treats a directory that this user cannot ask about, or that the cluster is removing, as one that is no base.
fn or_no_base<T: Default>(answer: Result<T, Error>) -> Result<T, Error> {
    let errnos =
        [Errno::ENOENT, Errno::ENOTDIR, Errno::EINVAL, Errno::EACCES, Errno::EPERM, Errno::EROFS, Errno::ESTALE];
    Ok(answer.none_if(&errnos)?.unwrap_or_default())
}

/// Refuses two nested directories if jobs have started from `other`, which is one of them.
async fn check_unused(client: &Client, other: &Path, outer: &Path, inner: &Path) -> Result<()> {
    let snapshots = or_no_base(client.snapshots(other).await.map(|list| list.snapshots))?;
    let Some(found) = snapshots.iter().find(|snapshot| pando_client::internal::is_for_jobs(snapshot)) else {
        return Ok(());
    };
    let other = text_of(other);
    Err(refusal(outer, inner, &format!("; if {other} is no base, run `pando snapshot rm {other} {}`", found.name)))
}

/// Refuses to create a base inside another one. A directory that has a fallback in it is none, even if a job has run there.
pub async fn check_new(client: &Client, args: &TreeArgs) -> Result<()> {
    let base = living_dir(&args.base);
    let has_fallback = |dir: &Path| args.fallbacks.iter().any(|fallback| living_dir(fallback).starts_with(dir));
    for above in base.ancestors().skip(1).take_while(|above| !has_fallback(above)) {
        check_unused(client, above, above, &base).await?;
        // The base of a branch has no snapshot before its second job.
        if or_no_base(renew_once(client, above).await)?.is_some() {
            return Err(refusal(above, &base, ""));
        }
    }
    Ok(())
}

/// Refuses to replace a base that contains another one. Only the root of a subtree has snapshots.
pub async fn check_replaced(client: &Client, base: &Path) -> Result<()> {
    let ino = client.metadata(base).await?.ino();
    let map = client.map();
    let top = map.subtrees.iter().find(|(_, subtree)| subtree.root.0 == ino).map(|(id, _)| *id);
    let check = async |id| {
        let path = map.path_of(id);
        let inner = Path::new(OsStr::from_bytes(&path));
        check_unused(client, inner, &living_dir(base), inner).await
    };
    let below = map.with_descendants(top).into_iter().filter(|id| Some(*id) != top);
    stream::iter(below).map(check).buffered(PARALLEL_DIRS).try_collect::<()>().await?;
    for clone in client.clones(base).await? {
        if matches!(clone.end, CloneEnd::At(_))
            && or_no_base(client.metadata(&clone.path).await.map(|found| found.ino() != ino))?
            && or_no_base(renew_once(client, &clone.path).await)?.is_some()
        {
            return Err(refusal(&living_dir(base), &clone.path, ""));
        }
    }
    Ok(())
}
