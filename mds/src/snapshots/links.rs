//! The right to a file in a snapshot whose primary name is in another directory (R122).

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::FurtherName;
use pando_proto::mds::Taker;
use pando_proto::{Error, Ino, Reason};

use super::places::{Place, Places};
use super::records::AtSnapshot;
use crate::backends::Records;

/// A reader that remembers the directories which it has seen.
pub(super) struct Links<'a> {
    records: &'a dyn Records,
    map: &'a ClusterMap,
    /// Made at the first need, because most directories have no such files.
    places: Option<Places<'a>>,
    /// True for the directories that lie in the tree of their snapshot.
    is_inside: BTreeMap<FurtherName, bool>,
}

impl<'a> Links<'a> {
    pub fn new(records: &'a dyn Records, map: &'a ClusterMap) -> Self {
        Self { records, map, places: None, is_inside: BTreeMap::new() }
    }

    /// Returns true if an identity may read the file. `may_read` gives its right to a directory.
    pub async fn allow(&mut self, name: FurtherName, may_read: impl Fn(&Place) -> bool) -> Result<bool, Error> {
        let places = self.places.get_or_insert_with(|| Places::new(self.records, self.map));
        // In the living tree too, a file follows its remaining name when the primary one is gone (R15).
        if places.find(name.primary_dir).await?.is_none_or(|place| may_read(&place)) {
            return Ok(true);
        }
        if let Some(is_inside) = self.is_inside.get(&name) {
            return Ok(*is_inside);
        }
        let is_inside = self.was_inside(name).await?;
        self.is_inside.insert(name, is_inside);
        Ok(is_inside)
    }

    /// Returns true if all users who have made a clone may read the file.
    pub async fn allow_takers(&mut self, name: FurtherName, takers: &[Taker]) -> Result<bool, Error> {
        let is_limited = |roots: &&Vec<u64>| !roots.is_empty() && !roots.contains(&Ino::ROOT.0);
        for roots in takers.iter().map(|taker| &taker.readable_roots).filter(is_limited) {
            if !self.allow(name, |place| place.inos.iter().any(|dir| roots.contains(&dir.0))).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns true if the snapshot has the primary name too. Its directory may have been moved out since.
    async fn was_inside(&self, FurtherName { snapshot: number, primary_dir }: FurtherName) -> Result<bool, Error> {
        let Some(top) = self.map.all_snapshots().find(|snapshot| snapshot.number == number) else {
            return Err(Error::new(Reason::Unavailable, "this rank does not know the snapshot yet"));
        };
        let snapshot = AtSnapshot { records: self.records, number };
        let mut passed = Vec::new();
        let mut dir = primary_dir;
        while dir != Ino(top.root) && dir != Ino::ROOT && !passed.contains(&dir) {
            passed.push(dir);
            // A directory outside of the tree leaves no version when it changes, and so seems lost.
            match snapshot.inodes(&[dir]).await?.pop().filter(|inode| inode.lost_parts.is_none()) {
                Some(inode) => dir = Ino(inode.parent),
                None => return Ok(false),
            }
        }
        Ok(dir == Ino(top.root))
    }
}
