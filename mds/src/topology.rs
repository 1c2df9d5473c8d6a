//! Tree of the subtrees in the map. All subtrees of a rank share one copy.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use pando_cluster_map::{ClusterMap, Subtree};
use pando_mds_core::{DirectoryLimit, SubtreeBounds, SubtreeIndex};
use pando_proto::{Epoch, Ino, SubtreeId};

/// The topologies of the maps that the subtrees of this rank use. Clones share them.
///
/// While the map changes quickly, most actors are a few maps behind. If each of them built its own topology, the work
/// would grow with the square of the number of subtrees, and delay the rank's heartbeats.
#[derive(Clone, Default)]
pub(crate) struct TopologyCache(Rc<RefCell<Topologies>>);

#[derive(Default)]
struct Topologies {
    newest: Option<(Arc<ClusterMap>, Rc<Topology>)>,
    /// An entry stays while its map is in use.
    by_epoch: BTreeMap<Epoch, (Weak<ClusterMap>, Rc<Topology>)>,
}

/// Parents, children and roots of all subtrees. Two maps with the same topology share one value.
#[derive(Debug)]
pub(crate) struct Topology {
    forest: Arc<SubtreeIndex>,
    children: BTreeMap<SubtreeId, Vec<(SubtreeId, Ino)>>,
}

impl TopologyCache {
    pub fn of(&self, map: &Arc<ClusterMap>) -> Rc<Topology> {
        let Topologies { newest, by_epoch } = &mut *self.0.borrow_mut();
        if let Some((_, topology)) = by_epoch.get(&map.epoch) {
            return Rc::clone(topology);
        }
        let topology = match &*newest {
            Some((known_map, topology)) if is_same_topology(known_map, map) => Rc::clone(topology),
            _ => Rc::new(Topology::new(map)),
        };
        if newest.as_ref().is_none_or(|(known_map, _)| known_map.epoch < map.epoch) {
            *newest = Some((Arc::clone(map), Rc::clone(&topology)));
        }
        by_epoch.retain(|_, (map, _)| map.strong_count() > 0);
        by_epoch.insert(map.epoch, (Arc::downgrade(map), Rc::clone(&topology)));
        topology
    }
}

impl Topology {
    fn new(map: &ClusterMap) -> Self {
        let merges = map.lineage.iter().filter(|lineage| lineage.merged);
        let forest = SubtreeIndex {
            roots: map.subtrees.iter().map(|(id, subtree)| (subtree.root, *id)).collect(),
            merged: merges.map(|lineage| (lineage.child, lineage.parent)).collect(),
        };
        let mut children: BTreeMap<SubtreeId, Vec<(SubtreeId, Ino)>> = BTreeMap::new();
        for (id, subtree) in &map.subtrees {
            if let Some((parent, dir)) = subtree.parent.zip(subtree.parent_dir) {
                children.entry(parent).or_default().push((*id, dir));
            }
        }
        Self { forest: Arc::new(forest), children }
    }

    /// Returns the bounds of one subtree. `map` is the map of this topology.
    pub fn view_of(&self, subtree: SubtreeId, map: &ClusterMap) -> SubtreeBounds {
        let own = map.subtrees.get(&subtree);
        let limit = own.and_then(|own| own.inherited_limit);
        SubtreeBounds {
            subtree,
            parent: own.and_then(|own| own.parent.zip(own.parent_dir)),
            index: Arc::clone(&self.forest),
            children: self.children.get(&subtree).cloned().unwrap_or_default(),
            inherited_limit: limit.map(|(bytes, directory)| DirectoryLimit { bytes, directory }),
        }
    }
}

/// Returns true if two maps have the same subtrees with the same roots, parents, inherited limits and standings.
fn is_same_topology(one: &ClusterMap, other: &ClusterMap) -> bool {
    let place = |subtree: &Subtree| (subtree.root, subtree.parent, subtree.parent_dir);
    let shape = |subtree: &Subtree| (place(subtree), subtree.inherited_limit, subtree.standing);
    let mut differing = one.subtrees.differing_keys(&other.subtrees);
    differing.all(|id| one.subtrees.get(id).map(shape) == other.subtrees.get(id).map(shape))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Ino = Ino(7 << 40);

    fn map(epoch: u64, child_of: u64) -> Arc<ClusterMap> {
        let mut map = ClusterMap { epoch: Epoch(epoch), ..ClusterMap::default() };
        for id in 1..4_u64 {
            let parent = match id {
                1 => None,
                3 => Some(SubtreeId(child_of)),
                _ => Some(SubtreeId(1)),
            };
            let root = Ino(id << 40);
            let subtree = Subtree { root, parent, parent_dir: parent.map(|_| DIR), ..Subtree::default() };
            map.subtrees.insert(SubtreeId(id), subtree);
        }
        Arc::new(map)
    }

    #[test]
    fn i8_all_subtrees_of_a_rank_share_one_index() {
        let cache = TopologyCache::default();
        let first = cache.of(&map(1, 1));
        let (one, two) = (first.view_of(SubtreeId(1), &map(1, 1)), first.view_of(SubtreeId(2), &map(1, 1)));
        assert!(Arc::ptr_eq(&one.index, &two.index));
        assert_eq!(one.index.roots.len(), 3);
        assert_eq!((one.children, one.parent), (vec![(SubtreeId(2), DIR), (SubtreeId(3), DIR)], None));
        assert_eq!((two.children, two.parent), (vec![], Some((SubtreeId(1), DIR))));
        // A map with another change keeps the topology.
        assert!(Rc::ptr_eq(&first, &cache.of(&map(2, 1))));
        let moved = cache.of(&map(3, 2));
        assert_eq!(moved.view_of(SubtreeId(2), &map(3, 2)).children, [(SubtreeId(3), DIR)]);
        // An actor with an older map does not replace the newest topology.
        let late = cache.of(&map(2, 1));
        assert_eq!(late.view_of(SubtreeId(2), &map(2, 1)).children, []);
        assert!(Rc::ptr_eq(&moved, &cache.of(&map(4, 2))));
    }

    #[test]
    fn actors_with_an_older_map_share_its_topology_until_the_map_is_dropped() {
        let (cache, older) = (TopologyCache::default(), map(1, 1));
        cache.of(&map(2, 2));
        let shared = cache.of(&older);
        assert!(Rc::ptr_eq(&shared, &cache.of(&older)));
        drop(older);
        cache.of(&map(3, 2));
        assert_eq!(Rc::strong_count(&shared), 1);
    }
}
