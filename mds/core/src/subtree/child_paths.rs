//! Paths from the root of a subtree to the directories that contain its child subtrees (R124).

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::{Ino, MAX_REPORTED_PATH_BYTES, SubtreeId};
use smallvec::SmallVec;

use crate::Namespace;
use crate::api::Fetch;
use crate::operation::interrupt::OpResult;
use crate::operation::view::{View, filter_map_children};

/// The start of a path that has lost its first names.
const OMITTED: &[u8] = b"/...";

impl Namespace {
    /// Returns for each child subtree the path of the directory with its name, as `/a/b`. It is empty for the root. The
    /// result may change when [`limits_version`](Self::limits_version) rises.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn child_paths(&mut self) -> Result<BTreeMap<SubtreeId, Bytes>, SmallVec<Fetch, 2>> {
        let mut by_directory = BTreeMap::new();
        filter_map_children(self, |view, child, dir| {
            let path = by_directory.entry(dir).or_insert_with(|| path_from_root(view, dir).ok().flatten());
            Some((child, path.clone()?))
        })
    }
}

/// Returns `None` for a directory outside the subtree, which a map may name while a split or a rename is under way.
fn path_from_root(view: &mut View<'_>, mut at: Ino) -> OpResult<Option<Bytes>> {
    let mut path = Vec::new();
    while at != view.root() {
        if !at.is_valid() || view.foreign_root(at).is_some() {
            return Ok(None);
        }
        let Some(dir) = view.peek_inode(at)? else { return Ok(None) };
        if OMITTED.len() + 1 + dir.name.len() + path.len() > MAX_REPORTED_PATH_BYTES {
            return Ok(Some([OMITTED, &path[..]].concat().into()));
        }
        path = [&b"/"[..], &dir.name[..], &path[..]].concat();
        at = Ino(dir.parent);
    }
    Ok(Some(path.into()))
}
