//! Subtrees on the command line: finds a subtree and its owner, and asks the owner to split or merge.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use pando_client::Client;
use pando_proto::{Epoch, Errno, Error, Reason, SubtreeId};

use crate::args::SubtreeName;
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::{Session, finish};

/// Largest number of symlinks in a path, as in Linux.
const MAX_LINKS: usize = 40;
/// Paths of subtrees that are looked up at the same time, and the time for all of them.
const PARALLEL_PATHS: usize = 32;
const PATHS_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(50);

/// Returns true if a retry may help, perhaps at another rank.
fn is_temporary(error: &Error) -> bool {
    matches!(error.reason, Reason::NotOwner | Reason::Unavailable | Reason::Overloaded)
}

/// Finds a subtree by its number or by the path of its root directory.
///
/// # Errors
/// The path is not the root of a subtree, or cannot be resolved.
pub async fn resolve(session: &Session, name: &SubtreeName) -> Result<SubtreeId> {
    let path = match name {
        SubtreeName::Id(id) => return Ok(SubtreeId(*id)),
        SubtreeName::Path(path) => path,
    };
    session.with_client(async |_, client, path| root_at(client, path).await, path.as_path()).await
}

async fn root_at(client: &Client, path: &Path) -> Result<SubtreeId> {
    let at = client.locate(path).await.map_err(|error| Failure::from(error).at(path))?;
    let map = client.map();
    let subtree = map.subtrees.get(&at.subtree);
    if subtree.is_some_and(|subtree| subtree.root == at.ino) {
        return Ok(at.subtree);
    }
    let hint = output::shown(&map.path_of(at.subtree));
    let text = format!("is in {} ({hint}) and is no subtree of its own: `pando subtree split` makes one", at.subtree);
    Err(Failure::from(Error::new(Reason::UnknownId, text)).at(path))
}

/// Asks the owner of a directory to make it a subtree. Returns the epoch of a map with the new subtree.
///
/// # Errors
/// The path is not a directory or already the root of a subtree, or the owner refuses.
pub async fn split(session: &Session, path: &Path) -> Result<(SubtreeId, Epoch)> {
    let client = session.client().await?;
    let outcome = split_by(session, &client, path).await;
    finish(client, outcome).await.map_err(|failure| failure.at(path))
}

async fn split_by(session: &Session, client: &Client, path: &Path) -> Result<(SubtreeId, Epoch)> {
    if root_at(client, path).await.is_ok() {
        return Err(Error::new(Reason::InvalidRequest, "this is the root of a subtree already").into());
    }
    let subtree = client.split_subtree(path).await?;
    Ok((subtree, session.mon()?.get_map(Epoch(0)).await?.epoch))
}

/// Returns the refusal of a directory in a snapshot, which cannot become a subtree.
pub fn in_snapshot() -> Failure {
    let text = "is in a snapshot, which cannot be changed: name the live directory";
    Error::explained(Errno::EROFS, text.to_owned()).into()
}

/// Asks the owner of a subtree to merge it into its parent. Returns the epoch of a map without the subtree.
///
/// # Errors
/// The subtree is unknown, has no parent, has children, or its parent has another owner.
pub async fn merge(session: &Session, subtree: SubtreeId) -> Result<Epoch> {
    let net = session.net()?;
    Ok(session.admin()?.merge_subtree(&net, subtree, session.call_limit(), BACKOFF, is_temporary).await?)
}

/// Replaces paths from the map by the present ones, as far as the user may read them. The map lags behind a rename.
pub async fn update_paths(client: &Client, listed: impl Iterator<Item = (SubtreeId, &mut PathBuf)>) {
    let updating = stream::iter(listed).for_each_concurrent(PARALLEL_PATHS, |(subtree, path)| async move {
        if let Ok(present) = client.path_of_subtree(subtree).await {
            *path = present;
        }
    });
    // A list also has to work while a rank is away.
    let _ = tokio::time::timeout(PATHS_TIMEOUT, updating).await;
}

/// Resolves symlinks and `..` in a path.
pub async fn without_links(client: &Client, path: &Path) -> Result<PathBuf> {
    let parts = |path: &Path| -> Vec<OsString> {
        path.components().map(|component| component.as_os_str().to_owned()).collect()
    };
    let mut ahead: VecDeque<OsString> = parts(path).into();
    let (mut done, mut links) = (PathBuf::from("/"), 0);
    while let Some(part) = ahead.pop_front() {
        match Path::new(&part).components().next() {
            Some(Component::RootDir) => done = "/".into(),
            Some(Component::ParentDir) => {
                done.pop();
            }
            Some(Component::Normal(name)) => {
                let at = done.join(name);
                if !client.symlink_metadata(&at).await?.is_symlink() {
                    done = at;
                    continue;
                }
                links += 1;
                if links > MAX_LINKS {
                    return Err(Error::posix(Errno::ELOOP).into());
                }
                parts(&client.read_link(&at).await?).into_iter().rev().for_each(|part| ahead.push_front(part));
            }
            _ => {}
        }
    }
    Ok(done)
}
