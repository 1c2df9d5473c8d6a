//! Comparison of the paths that subtrees report for their children with the model (R124).

use pando_proto::SubtreeId;

use super::Forest;

const WAITER: u64 = u64::MAX - 1;

impl Forest {
    pub fn check_child_paths(&mut self) {
        for (child, entry) in self.map.clone() {
            let Some((parent, _)) = entry.parent else { continue };
            let paths = loop {
                match self.at(parent).ns.child_paths() {
                    Ok(paths) => break paths,
                    Err(fetches) => self.fetch(parent, &fetches, Some(WAITER)),
                }
            };
            self.at(parent).ns.unpin(WAITER);
            assert_eq!(paths[&child], self.path_in_model(parent, child));
        }
    }

    /// Returns the path from the root of a subtree to the directory with the name of its child.
    fn path_in_model(&self, parent: SubtreeId, child: SubtreeId) -> String {
        let mut path = String::new();
        let mut at = self.model.node(self.map[&child].id).parent;
        while at != self.map[&parent].id {
            let above = self.model.node(at).parent;
            let (name, _) = self.model.node(above).names.iter().find(|(_, id)| **id == at).unwrap();
            path = format!("/{name}{path}");
            at = above;
        }
        path
    }
}
