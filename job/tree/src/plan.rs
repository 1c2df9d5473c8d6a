//! The steps that give a clone of the base the changes of a job (R160).
//!
//! 1. Each inode of the base that lives on under other names is *parked*: it gets a temporary name in the top directory.
//! 2. The other names that are gone or replaced are removed.
//! 3. Level by level, parked inodes get their names, and new ones are created with their attributes.
//! 4. Changed files of the base get their bytes. A changed inode gets its further names as real links.
//! 5. Each other inode that these steps or the job have changed gets its attributes. So do new directories and new inodes
//!    with several names, because the later steps have changed their times.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rustc_hash::FxHashMap;

use crate::node::BaseName;
use crate::{NodeId, Result, Tree};

/// One change of the clone. Paths begin at its top.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Step {
    /// Moves an inode to a free name.
    Rename { from: Vec<u8>, to: Vec<u8> },
    /// Removes a name, and all below a directory.
    Remove { path: Vec<u8>, is_dir: bool },
    /// Creates a new inode with its bytes, and without inherited ACLs. Unless it is a directory, it gets its attributes.
    Create { path: Vec<u8>, node: NodeId },
    /// Gives a file of the base its [changes](Tree::file_changes).
    Rewrite { path: Vec<u8>, node: NodeId },
    /// Gives an inode a further name.
    Link { from: Vec<u8>, to: Vec<u8> },
    /// Removes the extended attributes that the inode may have in the clone only. Then sets all attributes.
    Finish { path: Vec<u8>, node: NodeId, stale_xattrs: Vec<Bytes> },
}

/// A name in the job's tree.
struct Name {
    path: Vec<u8>,
    depth: usize,
    dir: NodeId,
    /// Set if the base has the same inode under this name.
    in_base: Option<BaseName>,
}

/// The names that a plan needs.
#[derive(Default)]
struct Survey {
    /// The names of each changed inode.
    changed: BTreeMap<NodeId, Vec<Name>>,
    /// The path of each directory.
    dirs: FxHashMap<NodeId, Vec<u8>>,
}

fn survey(tree: &Tree) -> Result<Survey> {
    let mut survey = Survey::default();
    let mut waiting = vec![(NodeId::TOP, Vec::new(), 0)];
    while let Some((dir, dir_path, depth)) = waiting.pop() {
        let directory = tree.node(dir)?.directory()?;
        for (_, name, id) in directory.entries_after(0) {
            let node = tree.node(id)?;
            if !node.is_changed && !node.is_dir() {
                continue;
            }
            let path = if dir_path.is_empty() { name.to_vec() } else { [&dir_path[..], name].join(&b'/') };
            if node.is_dir() {
                waiting.push((id, path.clone(), depth + 1));
            }
            if node.is_changed {
                let index = directory.base_index(name).filter(|index| directory.base[*index].node == id);
                let in_base = index.map(|index| BaseName { dir, index: index as u32 });
                survey.changed.entry(id).or_default().push(Name { path, depth, dir, in_base });
            }
        }
        survey.dirs.insert(dir, dir_path);
    }
    Ok(survey)
}

/// The steps so far, by their stages.
#[derive(Default)]
struct Planner {
    /// By their depths in the base.
    parkings: BTreeMap<usize, Vec<Step>>,
    removals: Vec<Step>,
    /// By their depths in the job's tree.
    placements: BTreeMap<usize, Vec<Step>>,
    completions: Vec<Step>,
    finishes: Vec<Step>,
    /// For each changed inode of the base that lives on, the name whose inode in the clone stands for it.
    kept: FxHashMap<NodeId, BaseName>,
    parked: FxHashMap<NodeId, Vec<u8>>,
    /// The directories whose times the steps change.
    touched: BTreeSet<NodeId>,
}

impl Planner {
    /// Plans all names of a changed inode.
    fn place(&mut self, tree: &Tree, id: NodeId, names: &[Name], parking_prefix: &str) -> Result<()> {
        let node = tree.node(id)?;
        let first = names.iter().find(|name| name.in_base.is_some()).unwrap_or(&names[0]);
        let path = first.path.clone();
        let mut stale_xattrs = node.xattrs.removed().to_vec();
        match (first.in_base, node.base_name) {
            (Some(name), _) => drop(self.kept.insert(id, name)),
            (None, Some(name)) => {
                let from = tree.base_path(id)?;
                let temporary = format!("{parking_prefix}{}", self.parked.len()).into_bytes();
                let depth = from.iter().filter(|byte| **byte == b'/').count();
                self.parkings.entry(depth).or_default().push(Step::Rename { from, to: temporary.clone() });
                let rename = Step::Rename { from: temporary.clone(), to: path.clone() };
                self.placements.entry(first.depth).or_default().push(rename);
                self.kept.insert(id, name);
                self.parked.insert(id, temporary);
                self.touched.extend([NodeId::TOP, name.dir, first.dir]);
            }
            (None, None) => {
                self.placements.entry(first.depth).or_default().push(Step::Create { path: path.clone(), node: id });
                if !node.is_dir() && names.len() == 1 {
                    return Ok(());
                }
                stale_xattrs.clear();
            }
        }
        if node.base_name.is_some() && node.file().is_ok_and(|file| file.changed.is_some()) {
            self.completions.push(Step::Rewrite { path: path.clone(), node: id });
        }
        for further in names.iter().filter(|name| name.path != path) {
            self.completions.push(Step::Link { from: path.clone(), to: further.path.clone() });
            self.touched.insert(further.dir);
        }
        self.finishes.push(Step::Finish { path, node: id, stale_xattrs });
        Ok(())
    }

    /// Removes the entries that a living directory has in the base, unless their inodes in the clone are still needed.
    fn remove_from(&mut self, tree: &Tree, dir: NodeId) -> Result<()> {
        for (index, entry) in tree.node(dir)?.directory()?.base.iter().enumerate() {
            let name = BaseName { dir, index: index as u32 };
            // An inode changes with each of its names.
            let node = tree.node(entry.node)?;
            if node.is_changed && self.kept.get(&entry.node) != Some(&name) {
                let path = tree.path_of(name, |dir| self.parked.get(&dir).cloned())?;
                self.removals.push(Step::Remove { path, is_dir: node.is_dir() });
            }
        }
        Ok(())
    }
}

/// Returns the stages that turn a clone of the base into this tree. The steps of one stage may run at the same time. No
/// name in the top directory may begin with `parking_prefix`.
///
/// # Errors
/// The tree is inconsistent.
pub fn plan(tree: &Tree, parking_prefix: &str) -> Result<Vec<Vec<Step>>> {
    let Survey { changed, dirs } = survey(tree)?;
    let mut planner = Planner::default();
    for (id, names) in &changed {
        planner.place(tree, *id, names, parking_prefix)?;
    }
    for dir in dirs.keys() {
        planner.remove_from(tree, *dir)?;
    }
    if tree.node(NodeId::TOP)?.is_changed {
        planner.touched.insert(NodeId::TOP);
    }
    let Planner { parkings, removals, placements, completions, mut finishes, touched, .. } = planner;
    for dir in touched.into_iter().filter(|dir| !changed.contains_key(dir)) {
        let Some(path) = dirs.get(&dir).cloned() else { continue };
        finishes.push(Step::Finish { path, node: dir, stale_xattrs: tree.node(dir)?.xattrs.removed().to_vec() });
    }
    // The deepest inodes are parked first, so that the paths of the base still lead to the others.
    let stages = parkings.into_values().rev().chain([removals]).chain(placements.into_values());
    Ok(stages.chain([completions, finishes]).filter(|stage| !stage.is_empty()).collect())
}
