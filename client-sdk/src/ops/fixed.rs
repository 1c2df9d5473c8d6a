//! The search for directories that cannot be removed, before the removal of a tree begins.
//!
//! Such a directory has a quota, a trash, snapshots or a right, so it is the root of a subtree. Its rank refuses a
//! removal with EBUSY before it looks whether the directory is empty.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use pando_proto::{Errno, Ino, SubtreeId};

use crate::path::{Base, Checked};
use crate::{Client, Dir, Result};

/// The directories of which a search knows whether they lie in the tree.
pub(super) struct Tree<'a> {
    pub client: &'a Client,
    pub known: BTreeMap<u64, bool>,
}

impl Tree<'_> {
    /// Follows the parents of a directory up to a known one. A directory that the user cannot reach counts as outside.
    pub async fn contains(&mut self, mut dir: Base) -> Result<bool> {
        let mut passed = Vec::new();
        let is_inside = loop {
            if let Some(is_inside) = self.known.get(&dir.ino) {
                break *is_inside;
            }
            // This entry also ends a cycle, which renames during the search could show.
            self.known.insert(dir.ino, false);
            passed.push(dir.ino);
            match self.client.stat(&Checked::default().relative_to(dir), false).await {
                Ok(found) => dir.ino = found.as_proto().parent,
                Err(error) if error.is_retryable() => return Err(error),
                Err(_) => break false,
            }
        };
        self.known.extend(passed.into_iter().map(|ino| (ino, is_inside)));
        Ok(is_inside)
    }
}

impl Client {
    /// Fails with EBUSY if a directory of a tree cannot be removed. The check removes empty roots of subtrees, and returns
    /// true if the top was one.
    pub(super) async fn check_removable(&self, parent: &Dir, name: &OsStr) -> Result<bool> {
        let map = self.map();
        if map.subtrees.len() < 2 {
            return Ok(false);
        }
        let path = parent.entry(name)?;
        // The removal itself reports what is wrong with the path.
        let (top, lasting) = match self.stat_with_path(&path, false).await {
            Err(error) if error.is_retryable() => return Err(error),
            Ok((top, lasting)) if top.is_dir() && !top.is_in_snapshot() => (top, lasting),
            _ => return Ok(false),
        };
        let own = lasting.start();
        let own_root = map.subtrees.get(&own).map(|subtree| subtree.root.0);
        if own_root.is_none_or(|root| root == top.ino()) && self.try_rmdir(&path).await? {
            return Ok(true);
        }
        if top.nlink() <= 2 {
            return Ok(false);
        }
        let mut known = BTreeMap::from([(Ino::ROOT.0, false), (parent.ino(), false)]);
        known.extend(own_root.map(|root| (root, false)));
        known.insert(top.ino(), true);
        let mut tree = Tree { client: self, known };
        let mut children = Vec::new();
        for (id, child) in map.children(own) {
            if let Some(dir) = child.parent_dir
                && tree.contains(Base { ino: dir.0, subtree: own }).await?
            {
                children.push(id);
            }
        }
        // The map of a client shows all causes but rights. Those go first, so that a refusal leaves empty directories too.
        let mut below: Vec<SubtreeId> = map.with_descendants(children).into_iter().collect();
        below.sort_by_key(|id| map.check_not_fixed(*id).is_ok());
        for id in below {
            let Some(subtree) = map.subtrees.get(&id) else { continue };
            let Some((above, dir)) = subtree.parent.zip(subtree.parent_dir) else { continue };
            let base = Base { ino: dir.0, subtree: above };
            // The map may be older than a rename.
            if tree.contains(base).await?
                && let Err(error) = self.try_rmdir(&Checked::default().relative_to(base).join(&subtree.name)).await
            {
                let path =
                    self.path_of_subtree(id).await.unwrap_or_else(|_| OsStr::from_bytes(&map.path_of(id)).into());
                return Err(error.only_at(path.as_os_str().as_bytes()));
            }
        }
        Ok(false)
    }

    /// Returns true if the directory was removed. Fails only with EBUSY, or without a cluster.
    async fn try_rmdir(&self, dir: &Checked) -> Result<bool> {
        let mut outcome = self.rmdir(dir, false).await;
        // Nobody has asked for the snapshots that `pando run` leaves, so they do not protect a directory.
        if outcome.as_ref().is_err_and(|error| error.errno() == Errno::EBUSY)
            && self.remove_snapshots_of_jobs(dir).await.unwrap_or(false)
        {
            outcome = self.rmdir(dir, false).await;
        }
        match outcome {
            Err(error) if error.errno() == Errno::EBUSY || error.is_retryable() => Err(error),
            outcome => Ok(outcome.is_ok()),
        }
    }
}
