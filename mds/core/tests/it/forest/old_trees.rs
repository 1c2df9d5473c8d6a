//! The standings of subtrees, and the refusal of new data in replaced trees (R132).

use pando_cluster_map::{Command, InheritedLimit, SetInheritedLimits, Standing};
use pando_proto::mds::Target;
use pando_proto::{Errno, Ino, SubtreeId};

use super::Forest;
use crate::rig::{mkdir, symlink, write_file};

const WAITER: u64 = u64::MAX - 1;

impl Forest {
    /// Lets each subtree report its children, and compares the map with the model.
    pub(super) fn report_standings(&mut self) {
        for parent in self.subtrees() {
            let replaced = loop {
                match self.at(parent).ns.replaced_children() {
                    Ok(replaced) => break replaced,
                    Err(fetches) => self.fetch(parent, &fetches, Some(WAITER)),
                }
            };
            self.at(parent).ns.unpin(WAITER);
            let limits = Vec::from_iter(self.cluster.children(parent).map(|(child, _)| {
                let standing = if replaced.contains(&child) { Standing::Replaced } else { Standing::Living };
                InheritedLimit { subtree: child.0, standing: Some(standing.into()), ..Default::default() }
            }));
            let parent_epoch = self.cluster.subtrees[&parent].epoch.0;
            self.command(&Command::SetInheritedLimits(SetInheritedLimits { parent: parent.0, parent_epoch, limits }));
        }
        for (subtree, entry) in self.map.clone() {
            let is_old = self.path_of_id(entry.id).is_none();
            assert_eq!(self.cluster.standing_of(subtree) == Standing::Replaced, is_old, "R132: {subtree}");
        }
    }

    /// Checks that a directory takes no new name.
    pub(super) fn check_is_old(&mut self, subtree: SubtreeId, dir: Ino) {
        for mut op in [mkdir(""), write_file("", b"lost"), symlink("", "text")] {
            **op.fields_mut().1[0].as_mut().unwrap() = Some(Target { base: dir.0, path: "late".into() });
            let result = self.follow(0, 0, op.clone(), subtree, vec![None]);
            assert_eq!(result.map_err(|error| error.errno), Err(Errno::ESTALE), "R132: {op:?}");
        }
    }
}
