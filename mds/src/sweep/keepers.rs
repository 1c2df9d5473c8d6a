//! The paths of the clones that keep closed snapshots, for `pando quota ls`, `pando du` and the console (R120).

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::{Keeper, Keepers};
use pando_proto::{Error, Ino};

use super::Sweep;
use super::pins::Clones;
use crate::snapshots::places::Places;

/// The clones that get a name: of one snapshot, and in one pass.
const MAX_NAMED_OF_SNAPSHOT: usize = 4;
const MAX_NAMED: usize = 1024;
/// A longer path loses its beginning, so that the record stays small.
const MAX_PATH_BYTES: usize = 256;

impl Sweep {
    /// Returns the clones of each snapshot that is `kept`.
    pub(super) async fn name_keepers(
        &self,
        map: &ClusterMap,
        kept: Vec<u32>,
        clones: &BTreeMap<u32, Clones>,
    ) -> Result<BTreeMap<u32, Keepers>, Error> {
        let mut places = Places::new(&*self.deps.backends.records, map);
        let mut left = MAX_NAMED;
        let mut found = BTreeMap::new();
        for number in kept {
            let clones = clones.get(&number);
            let mut keepers = Keepers { count: clones.map_or(0, Clones::len) as u64, first: Vec::new() };
            for (first, member) in clones.into_iter().flatten().take(MAX_NAMED_OF_SNAPSHOT.min(left)) {
                left -= 1;
                keepers.first.extend(name_clone(&mut places, *first, *member).await?);
            }
            found.insert(number, keepers);
        }
        Ok(found)
    }
}

/// Names a clone by its first inode. A member that has left the clone is named instead.
async fn name_clone(places: &mut Places<'_>, first: Ino, member: Ino) -> Result<Option<Keeper>, Error> {
    let Some(of_member) = places.find(member).await? else { return Ok(None) };
    let place = match of_member.inos.contains(&first) {
        true => places.find(first).await?.unwrap_or(of_member),
        false => of_member,
    };
    let path = match place.path.len().checked_sub(MAX_PATH_BYTES) {
        Some(surplus @ 1..) => [b"...", &place.path[surplus..]].concat(),
        _ => place.path,
    };
    Ok(Some(Keeper { path: path.into(), subtree: place.subtree.0 }))
}
