//! Search for directories that are below themselves, with memory for one part at a time.
//!
//! Each directory has a pointer to an ancestor, at first to its parent. A round moves each pointer on to the ancestor's
//! pointer, which doubles its distance. A directory whose ancestor has no pointer is in no loop, and leaves the search. So
//! a tree with a depth of 1,000 needs ten rounds.

use std::collections::{BTreeMap, HashMap};

use pando_proto::{Ino, Result};

use crate::parts::{Item, PartFile, Parts};

/// So many directories are searched in memory.
const MAX_IN_MEMORY: u64 = 1 << 16;

/// The directories that may be in a loop.
pub(crate) struct Suspects {
    parts: Parts,
    count: u64,
}

impl Suspects {
    pub fn new() -> Self {
        Self { parts: Parts::new(), count: 0 }
    }

    /// Adds directories, each with its parent.
    pub fn extend(&mut self, parents: impl IntoIterator<Item = (Ino, Ino)>) -> Result<()> {
        parents.into_iter().try_for_each(|(ino, parent)| self.add(ino, parent, parent))
    }

    fn add(&mut self, ino: Ino, parent: Ino, ancestor: Ino) -> Result<()> {
        // The root is its own parent.
        if ino == Ino::ROOT || ancestor == Ino::ROOT {
            return Ok(());
        }
        self.count += 1;
        self.parts.add(&Item::Directory { ino, parent, ancestor })
    }

    /// Returns a few directories with their parents. All directories that are in or below a loop are among them.
    pub async fn narrow_down(mut self) -> Result<BTreeMap<Ino, Ino>> {
        // A chain that ends loses its last directory in each round. So only loops remain if none has left.
        let mut count_before = u64::MAX;
        while self.count > MAX_IN_MEMORY && self.count < count_before {
            count_before = self.count;
            self = self.next_round().await?;
        }
        let mut parents = BTreeMap::new();
        while let Some(mut file) = self.parts.take()? {
            read_directories(&mut file, |[ino, parent, _]| {
                parents.insert(ino, parent);
                Ok(())
            })?;
        }
        Ok(parents)
    }

    async fn next_round(mut self) -> Result<Self> {
        let mut next = Self::new();
        while let Some(mut file) = self.parts.take()? {
            // The part has the pointers of its own directories, and any number of pointers to them.
            let part = file.part;
            let mut ancestors = HashMap::new();
            read_directories(&mut file, |[ino, _, ancestor]| {
                ancestors.extend(part.contains(ino).then_some((ino, ancestor)));
                Ok(())
            })?;
            read_directories(&mut file, |[ino, parent, ancestor]| {
                ancestors.get(&ancestor).map_or(Ok(()), |further| next.add(ino, parent, *further))
            })?;
            // The connections and the watch of the map run on this thread too.
            tokio::task::yield_now().await;
        }
        Ok(next)
    }
}

/// Passes the directories of a part to `visit`, each with its parent and its ancestor.
fn read_directories(file: &mut PartFile, mut visit: impl FnMut([Ino; 3]) -> Result<()>) -> Result<()> {
    file.read(|item| match item {
        Item::Directory { ino, parent, ancestor } => visit([ino, parent, ancestor]),
        _ => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use pando_mds_core::check::{Finding, TreeCheck};

    use super::*;

    /// Returns the loops among these directories, and how many directories were in memory for that.
    async fn loops(parents: impl Iterator<Item = (u64, u64)>) -> (Vec<Finding>, u64) {
        let mut suspects = Suspects::new();
        suspects.extend(parents.map(|(ino, parent)| (Ino(ino), Ino(parent)))).unwrap();
        let mut check = TreeCheck::default();
        check.parents = suspects.narrow_down().await.unwrap();
        let count = check.parents.len() as u64;
        (check.end_records(), count)
    }

    #[tokio::test]
    async fn a_loop_is_found_beside_a_large_tree_that_is_never_in_memory() {
        let tree = (Ino::ROOT.0..2 * MAX_IN_MEMORY).map(|ino| (ino, (ino / 3).max(Ino::ROOT.0)));
        let (found, in_memory) = loops(tree.chain((0..5).map(|at| (1 << 40 | at, 1 << 40 | ((at + 1) % 5))))).await;
        assert_eq!(found, [Finding::Loop(Ino(1 << 40))]);
        assert!(in_memory <= MAX_IN_MEMORY, "{in_memory}");
    }

    #[tokio::test]
    async fn the_search_ends_if_a_large_tree_is_below_a_loop() {
        let tree = (11..MAX_IN_MEMORY + 20).map(|ino| (ino, (ino / 3).max(10)));
        assert_eq!(loops(tree.chain([(10, 10)])).await.0, [Finding::Loop(Ino(10))]);
    }
}
