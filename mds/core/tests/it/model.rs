//! Simple POSIX file system in memory, for comparison.

pub mod acl;
mod attributes;
mod copies;
mod files;
mod names;
mod paths;

use std::collections::BTreeMap;
use std::rc::Rc;

use pando_proto::Errno;
use pando_proto::mds::{Digest, FileKind};

pub type Id = u64;
pub const ROOT: Id = 1;

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub kind: FileKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub nlink: u32,
    pub data: Vec<u8>,
    pub digest: Option<Digest>,
    /// A number that only the last write has, if there was one after the creation.
    pub last_write: u64,
    pub target: String,
    pub names: BTreeMap<String, Id>,
    pub parent: Id,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
    pub xattrs: BTreeMap<String, Vec<u8>>,
    /// A clone has made the node.
    pub is_cloned: bool,
    /// The node from which the first clone on the way to this one was made. A directory has none.
    pub first_source: Option<Id>,
    /// A clone has split the hard links of the source.
    pub was_linked: bool,
    /// Differs between the clones through which such a node has come.
    pub link_salt: u64,
    /// The last user who has cloned the node with limits, and whether root has made an exact copy since.
    pub taker: Option<(u32, bool)>,
    /// A clone has left out entries of this directory. Its counts include them until it is filled.
    pub lacks_entries: bool,
}

/// A name that was removed or replaced.
#[derive(Clone, Debug)]
pub struct Removed {
    pub dir: Id,
    pub name: String,
    pub id: Id,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Open {
    pub id: Id,
    pub read: bool,
    pub write: bool,
    pub root: bool,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub nodes: BTreeMap<Id, Node>,
    pub handles: BTreeMap<(u64, u64), Open>,
    /// The removed names that the test has not taken yet.
    pub removed: Vec<Removed>,
    /// The last state of each node that has neither a name nor a handle.
    pub ended: BTreeMap<Id, Rc<Node>>,
    /// The directory of the name that each node has lost last.
    pub last_directories: BTreeMap<Id, Id>,
    /// The time at which each node has got its last name, or another tree.
    pub placed_at: BTreeMap<Id, i64>,
    /// The top directory, if this is a snapshot. No path leaves it.
    pub top: Option<Id>,
    next: Id,
    writes: u64,
}

type Res<T> = Result<T, Errno>;

/// End of a path.
enum Spot {
    Node(Id, Errno),
    Name { dir: Id, name: String, found: Option<Id>, slash: bool },
}

/// Returns true if these permission bits allow an access by a user other than root. Each user has a group of his number.
pub fn mode_allows(node: &Node, mode: u32, uid: u32, mask: u32) -> bool {
    let shift = if uid == node.uid {
        6
    } else if uid == node.gid {
        3
    } else {
        0
    };
    (mode >> shift) & mask == mask
}

impl Model {
    pub fn new() -> Self {
        let root = Node {
            kind: FileKind::Directory,
            mode: 0o755,
            uid: 0,
            gid: 0,
            nlink: 2,
            data: Vec::new(),
            digest: None,
            last_write: 0,
            target: String::new(),
            names: BTreeMap::new(),
            parent: ROOT,
            atime: 0,
            mtime: 0,
            ctime: 0,
            xattrs: BTreeMap::new(),
            is_cloned: false,
            first_source: None,
            was_linked: false,
            link_salt: 0,
            taker: None,
            lacks_entries: false,
        };
        let nodes = BTreeMap::from([(ROOT, root)]);
        Self {
            nodes,
            handles: BTreeMap::new(),
            removed: Vec::new(),
            ended: BTreeMap::new(),
            last_directories: BTreeMap::new(),
            placed_at: BTreeMap::new(),
            top: None,
            next: 2,
            writes: 0,
        }
    }

    pub fn node(&self, id: Id) -> &Node {
        &self.nodes[&id]
    }

    pub fn edit(&mut self, id: Id) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn is_dir(&self, id: Id) -> bool {
        self.node(id).kind == FileKind::Directory
    }

    pub fn may(&self, uid: u32, id: Id, mask: u32) -> bool {
        let node = self.node(id);
        if uid == 0 {
            return mask & 1 == 0 || self.is_dir(id) || node.mode & 0o111 != 0;
        }
        node.acl_allows(uid, mask).unwrap_or_else(|| mode_allows(node, node.mode, uid, mask))
    }

    pub fn check(&self, uid: u32, id: Id, mask: u32) -> Res<()> {
        if self.may(uid, id, mask) { Ok(()) } else { Err(Errno::EACCES) }
    }

    fn check_delete(&self, uid: u32, dir: Id, victim: Id) -> Res<()> {
        self.check(uid, dir, 3)?;
        let sticky = self.node(dir).mode & 0o1000 != 0;
        let owns = uid == 0 || self.node(dir).uid == uid || self.node(victim).uid == uid;
        if sticky && !owns { Err(Errno::EPERM) } else { Ok(()) }
    }

    pub fn list(&self, uid: u32, path: &str) -> Res<Vec<(String, FileKind)>> {
        let id = self.find(uid, path, true)?;
        if !self.is_dir(id) {
            return Err(Errno::ENOTDIR);
        }
        self.check(uid, id, 4)?;
        Ok(self.node(id).names.iter().map(|(name, id)| (name.clone(), self.node(*id).kind)).collect())
    }
}
