//! [`Loader`]: a [`Tree`] from the answers to `ListTree` (R157), with the hard links that clones have split (R158).

use bytes::Bytes;
use pando_proto::mds::{FileKind, ListTreeResponse, TreeEntry};
use pando_proto::random::mix;
use pando_proto::{Errno, is_file_name};
use rustc_hash::FxHashMap;

use crate::Result;
use crate::blocks::Blocks;
use crate::directory::{Directory, Entry};
use crate::guesses::Guesses;
use crate::node::{Attributes, BaseName, Body, DIRECTORY_BYTES, FileBody, Node, NodeId};
use crate::numbers::{free_number, lower_bits};
use crate::tree::{Owner, Tree};
use crate::xattrs::Xattrs;

/// The memory of an entry beside its texts, with the free room in tables and the share of the allocator.
const ENTRY_BYTES: usize = size_of::<Node>() + 128;

/// The entries of a directory that a further request has to bring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    dir: NodeId,
    /// The path of the directory, from the top on.
    pub path: Vec<u8>,
    /// The entries begin after this name.
    pub after: Bytes,
}

impl Rest {
    /// Returns all entries of the top directory.
    pub fn of_top() -> Self {
        Self { dir: NodeId::TOP, path: Vec::new(), after: Bytes::new() }
    }
}

/// A tree that lacks entries yet.
pub struct Loader {
    tree: Tree,
    /// The inodes that may have further names, by their number, salt and attributes.
    links: FxHashMap<(u64, u64, Attributes), NodeId>,
    memory_bytes: usize,
}

impl Loader {
    /// Begins a tree. The numbers of its new inodes follow `seed`, which has to differ between jobs. With `only_owner`, all
    /// inodes show that owner.
    pub fn new(blocks: Blocks, only_owner: Option<Owner>, seed: u64) -> Self {
        let tree = Tree {
            nodes: FxHashMap::default(),
            blocks,
            last_number: seed,
            only_owner,
            change_count: 0,
            max_nodes: 0,
            has_lacked_nodes: false,
            guesses: Guesses::default(),
        };
        Self { tree, links: FxHashMap::default(), memory_bytes: 0 }
    }

    /// Adds a top directory without entries, for a job that has no base.
    pub fn add_empty_top(&mut self, Owner { uid, gid }: Owner, now: i64) {
        let mut entry = TreeEntry { mode: 0o755, uid, gid, atime: now, mtime: now, ctime: now, ..TreeEntry::default() };
        entry.set_kind(FileKind::Directory);
        let top = Node { is_changed: true, ..self.node_of(&entry, NodeId::TOP) };
        self.tree.nodes.insert(NodeId::TOP, Box::new(top));
    }

    /// Returns about the memory that the entries take.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Adds the answer for a rest, and returns the further ones. Answers may come in any order.
    ///
    /// # Errors
    /// EIO if the answer is malformed.
    pub fn add(&mut self, rest: &Rest, answer: &ListTreeResponse) -> Result<Vec<Rest>> {
        let (target, entries) = answer.entries.split_first().ok_or(Errno::EIO)?;
        if self.tree.nodes.is_empty() {
            let top = self.node_of(target, NodeId::TOP);
            self.tree.nodes.insert(NodeId::TOP, Box::new(top));
        }
        let mut ids = Vec::with_capacity(answer.entries.len());
        ids.push(rest.dir);
        for entry in entries {
            let dir = *ids.get(entry.parent as usize).ok_or(Errno::EIO)?;
            ids.push(self.add_entry(dir, entry).map_err(|_| Errno::EIO)?);
        }
        let mut rests = Vec::new();
        for further in &answer.rests {
            let dir = *ids.get(further.position as usize).ok_or(Errno::EIO)?;
            let path = if dir == NodeId::TOP { Vec::new() } else { self.tree.base_path(dir)? };
            rests.push(Rest { dir, path, after: Bytes::copy_from_slice(&further.after) });
        }
        Ok(rests)
    }

    fn add_entry(&mut self, dir: NodeId, entry: &TreeEntry) -> Result<NodeId> {
        let siblings = &self.tree.node(dir)?.directory()?.base;
        if !is_file_name(&entry.name) || siblings.last().is_some_and(|last| *last.name >= *entry.name) {
            return Err(Errno::EIO);
        }
        let base_name = Some(BaseName { dir, index: siblings.len() as u32 });
        let node = Node { base_name, ..self.node_of(entry, dir) };
        let is_dir = node.is_dir();
        // The shown owner may be the same for inodes of different users.
        let real = Attributes { uid: entry.uid, gid: entry.gid, ..node.attributes };
        let link = if is_dir { None } else { entry.link_salt.map(|salt| (entry.number, salt, real)) };
        let id = match link.and_then(|link| self.links.get(&link)) {
            Some(&id) => {
                self.tree.node_mut(id)?.attributes.links += 1;
                id
            }
            None => self.add_node(entry.number, node),
        };
        self.links.extend(link.map(|link| (link, id)));
        let parent = self.tree.node_mut(dir)?;
        parent.attributes.links += u32::from(is_dir);
        parent.directory_mut()?.base.push(Entry { name: entry.name[..].into(), node: id });
        let xattr_bytes: usize = entry.xattrs.iter().map(|it| ENTRY_BYTES + it.name.len() + it.value.len()).sum();
        self.memory_bytes += ENTRY_BYTES + entry.name.len() + entry.link_target.len() + xattr_bytes;
        Ok(id)
    }

    /// Adds an inode under its number. If another inode has that, this one gets a free number, which a promotion stores.
    fn add_node(&mut self, number: u64, mut node: Node) -> NodeId {
        let seed = number ^ node.base_name.map_or(0, |name| mix(name.dir.0) ^ u64::from(name.index));
        let id = NodeId(free_number(number, seed, |number| self.tree.nodes.contains_key(&NodeId(number))));
        node.is_changed |= id.0 != lower_bits(number);
        self.tree.nodes.insert(id, Box::new(node));
        id
    }

    fn node_of(&self, entry: &TreeEntry, dir: NodeId) -> Node {
        let TreeEntry {
            mode,
            uid,
            gid,
            device,
            size,
            hole_bytes,
            atime,
            mtime,
            ctime,
            content,
            ref xattrs,
            ref link_target,
            // `TreeEntry::kind` decodes it.
            kind: _,
            // `add_entry` finds the place and the inode of the entry by these.
            parent: _,
            name: _,
            number: _,
            link_salt: _,
        } = *entry;
        let Owner { uid, gid } = self.tree.only_owner.unwrap_or(Owner { uid, gid });
        let kind = entry.kind();
        let (body, size) = match kind {
            FileKind::File => {
                let base_stored_bytes = size.saturating_sub(hole_bytes);
                (Body::File(FileBody { id: content, base_stored_bytes, ..FileBody::default() }), size)
            }
            FileKind::Directory => (Body::Directory(Directory::new(dir)), DIRECTORY_BYTES),
            FileKind::Symlink => (Body::Symlink(link_target[..].into()), link_target.len() as u64),
            _ => (Body::Special, 0),
        };
        let links = if kind == FileKind::Directory { 2 } else { 1 };
        let attributes = Attributes { kind, mode, uid, gid, links, device, size, atime, mtime, ctime };
        Node { attributes, body, xattrs: Xattrs::of(xattrs), base_name: None, is_changed: false, lookups: 0 }
    }

    /// Returns the tree, after the answers for all rests. The job can have so many inodes of its own at one time.
    pub fn finish(mut self, new_nodes: usize) -> Tree {
        self.tree.max_nodes = self.tree.nodes.len().saturating_add(new_nodes);
        for directory in self.tree.nodes.values_mut().filter_map(|node| node.directory_mut().ok()) {
            directory.base.shrink_to_fit();
        }
        self.tree
    }
}
