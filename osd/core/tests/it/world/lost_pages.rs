//! Objects that some copies, or all, cannot read (R183).

use pando_osd_core::Stored;

use super::*;

/// An object for each set of copies that can lose it. The bits of its index name them.
fn damaged_object(copies: usize) -> ObjectKey {
    ObjectKey { ino: Ino(90), index: copies as u64 }
}

impl World {
    /// Adds the objects to a settled world, and lets the work go on.
    pub fn lose_pages(&mut self, has_faults: bool) {
        for (at, node) in self.nodes.iter_mut().enumerate() {
            for copies in 1..1 << NODES {
                let object = damaged_object(copies);
                node.disk.apply(&[Change::write(object, 0, number(copies as u64))]);
                if copies >> at & 1 == 1 {
                    node.disk.damage(object);
                }
            }
            node.history.clear();
        }
        // The logs in memory would bring a new copy all writes, but not these objects.
        (0..NODES).for_each(|node| self.crash(node));
        (0..NODES).for_each(|node| self.restart(node));
        self.scrub.has_damage = true;
        (self.faults, self.ending) = (has_faults, false);
    }

    /// Gives one OSD of a settled world an empty disk. Returns its number.
    pub fn replace_a_disk(&mut self) -> usize {
        self.settle();
        let node = self.dice.below(NODES);
        self.crash(node);
        self.demote(id(node), self.map.config);
        self.nodes[node].disk = Disk::default();
        self.nodes[node].history.clear();
        self.restart(node);
        node
    }

    /// Makes one OSD of a settled world forget how far its content is right, so that it is compared in full.
    pub fn forget_a_position(&mut self) {
        self.settle();
        let node = self.dice.below(NODES);
        self.crash(node);
        self.demote(id(node), self.map.config);
        let disk = &mut self.nodes[node].disk;
        disk.apply(&[Stored { incomplete: true, progress: <_>::default(), ..disk.stored() }.to_change()]);
        self.restart(node);
    }

    /// Checks that a new copy lacks only the objects that no other member can read.
    pub fn check_new_copy(&self, node: usize) {
        for object in self.nodes[node].disk.lost.keys() {
            assert!(self.nodes.iter().all(|other| other.disk.lost.contains_key(object)), "a member has {object}");
        }
    }

    /// Checks that each object is right or unreadable, and right if one of the `kept` copies could read it.
    pub fn check_lost_pages(&self, kept: usize) {
        for (node, copies) in self.nodes.iter().flat_map(|node| (1..1 << NODES).map(move |copies| (node, copies))) {
            let object = damaged_object(copies);
            if node.disk.lost.contains_key(&object) {
                assert_eq!(kept & !copies, 0, "the last good copy of {object} is gone");
            } else {
                assert_eq!(node.disk.objects[&object].1, number(copies as u64));
            }
        }
    }
}
