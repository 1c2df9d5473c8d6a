//! Trees of directories without a key. S3 clients do not see them, so they must not block a key or a bucket (R149).

use pando_client::{Condition, Errno, FileKind};
use pando_proto::UPLOADS_PREFIX;
use pando_proto::mds::Attr;

use super::{Bucket, is_directory_object};
use crate::error::{Code, Result, if_present};

/// The directories of a tree, each before its children.
pub(super) struct EmptyTree(Vec<(String, Attr)>);

impl Bucket {
    /// Returns the directories from `top` down, unless there is anything else but uploads. `top` is empty, or ends with a slash.
    pub(super) async fn find_empty_tree(&self, top: &str) -> Result<Option<EmptyTree>> {
        let mut waiting = vec![top.to_owned()];
        let mut dirs = Vec::new();
        while let Some(dir) = waiting.pop() {
            let Some(attr) = self.stat(&dir).await? else { continue };
            if is_directory_object(&attr) && !dir.is_empty() {
                return Ok(None);
            }
            let Some(mut listing) = if_present(self.client.read_dir(self.path(&dir)).await)? else { continue };
            while let Some(entry) = listing.next_entry().await? {
                let (FileKind::Directory, Ok(name)) = (entry.kind(), str::from_utf8(entry.name())) else {
                    return Ok(None);
                };
                if !name.starts_with(UPLOADS_PREFIX) {
                    waiting.push(format!("{dir}{name}/"));
                }
            }
            dirs.push((dir, attr));
        }
        Ok(Some(EmptyTree(dirs)))
    }

    /// Removes a tree from the bottom up. Returns false if it has got an entry or a key meanwhile.
    pub(super) async fn remove_empty_tree(&self, tree: EmptyTree) -> Result<bool> {
        for (dir, _) in tree.0.into_iter().rev() {
            // The removal of its children has changed the tag of the directory.
            let Some(found) = self.stat(&dir).await? else { continue };
            if is_directory_object(&found) && !dir.is_empty() {
                return Ok(false);
            }
            match self.client.remove_dir_if(self.path(&dir), Condition::tagged(found.tag())).await {
                Err(error) if matches!(error.errno(), Errno::ENOTEMPTY | Errno::ECANCELED) => return Ok(false),
                outcome => _ = if_present(outcome)?,
            }
        }
        Ok(true)
    }

    /// Removes the directories that have the name of a key. Returns false if there is something in them.
    pub(super) async fn clear_name(&self, key: &str) -> Result<bool> {
        let Some(tree) = self.find_empty_tree(&format!("{key}/")).await? else { return Ok(false) };
        // A directory with a quota, a trash, snapshots or a right is the root of a subtree. A rank refuses its removal before it
        // looks at the entries, so an early attempt keeps these too.
        let map = self.client.map();
        let cleanup = self.for_cleanup();
        for (dir, attr) in tree.0.iter().filter(|(_, attr)| map.subtrees.values().any(|it| it.root.0 == attr.ino)) {
            if let Err(error) = cleanup.client.remove_dir_if(self.path(dir), Condition::tagged(attr.tag())).await {
                match error.errno() {
                    Errno::ENOTEMPTY | Errno::ECANCELED | Errno::ENOENT => {}
                    Errno::EBUSY => return Err(Code::KeyConflict.because(format!("{error}; or use another key"))),
                    _ => return Err(error.into()),
                }
            }
        }
        cleanup.remove_empty_tree(tree).await
    }
}
