//! [`Walk`]: the listings that find the files of a rule.
//!
//! Each request has a path from the root of a subtree, and follows no symlink. So a directory that leaves the tree is not
//! found again, and the rank checks the permissions on the whole way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Attr, DirEntry, Expiry, FileKind, ReaddirRequest, ReaddirResponse, Target};
use pando_proto::{Errno, Error, Ino, SubtreeId, holds_uploads};

use super::{Results, Round};
use crate::store::inode::MAX_LAG_NANOS;

/// The directories that are listed at the same time, and the entries in one page.
const PARALLEL_DIRS: usize = 8;
const PAGE_ENTRIES: u32 = 512;

/// The place of a file in the order from the oldest to the newest one: two times, and its inode.
pub(super) type Seniority = (i64, i64, u64);

/// The directory at which the paths of requests begin: the top of the walk, or the root of a subtree below.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Base {
    pub subtree: SubtreeId,
    pub route: u64,
    ino: Ino,
    /// The bytes that its path has, with the last slash.
    path_bytes: usize,
}

impl Base {
    fn new(map: &ClusterMap, subtree: SubtreeId, ino: Ino, path_bytes: usize) -> Self {
        Self { subtree, route: map.subtrees.get(&subtree).map_or(0, |it| it.route), ino, path_bytes }
    }

    /// Returns the target for a path from the top.
    pub fn target(&self, path: &Bytes) -> Target {
        Target { base: self.ino.0, path: path.slice(self.path_bytes..) }
    }
}

/// A file, symlink or the like that the user of the rule may remove.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    /// The path from the directory of the rule.
    pub path: Bytes,
    /// The size in bytes.
    pub size: u64,
    /// The later of its last change and the last rename of a directory above it, in nanoseconds since the Unix epoch.
    pub arrived_at: i64,
    /// The time at which it expires by its age.
    pub due_at: Option<i64>,
    pub(super) ino: u64,
    pub(super) version: u64,
    pub(super) nlink: u32,
    pub(super) is_open: bool,
    pub(super) changed_at: i64,
    pub(super) path_time: i64,
    pub(super) base: Base,
}

/// The things that a walk has seen, and that no rule removes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The files that the user may not remove, or whose inodes belong to another subtree.
    pub files: u64,
    /// The directories that the user may not list.
    pub unreadable_directories: u64,
}

/// A directory whose listing has not ended.
#[derive(Clone, Debug)]
struct Dir {
    base: Base,
    /// The path from the top. It is empty, or ends with a slash.
    path: Bytes,
    /// The path time of the directory above (R163).
    path_time: i64,
    after: Bytes,
}

/// See the [module](self). It goes depth first, so its memory does not grow with the size of the tree.
#[derive(Clone, Debug)]
pub(super) struct Walk {
    pub rule: Arc<Expiry>,
    spared: BTreeSet<SubtreeId>,
    waiting: Vec<Dir>,
    pub kept: Kept,
    /// The first directory that could not be listed, for another reason than its removal or its permissions.
    pub damage: Option<Error>,
}

impl Walk {
    /// Begins at a directory in a subtree. The walk does not enter the `spared` subtrees.
    pub fn new(map: &ClusterMap, rule: Arc<Expiry>, (subtree, top): (SubtreeId, Ino), spared: &[u64]) -> Self {
        let top = Dir { base: Base::new(map, subtree, top, 0), path: Bytes::new(), path_time: 0, after: Bytes::new() };
        let spared = spared.iter().copied().map(SubtreeId).collect();
        Self { rule, spared, waiting: vec![top], kept: Kept::default(), damage: None }
    }

    pub fn is_finished(&self) -> bool {
        self.waiting.is_empty()
    }

    fn first_of_round(&self) -> usize {
        self.waiting.len().saturating_sub(PARALLEL_DIRS)
    }

    /// Returns the next listings. There are none at the end.
    pub fn next_round(&self) -> Round {
        let listing = |dir: &Dir| {
            let request = ReaddirRequest {
                caller: Some(self.rule.caller()),
                target: Some(dir.base.target(&dir.path)),
                after: dir.after.clone(),
                limit: PAGE_ENTRIES,
                want_attrs: true,
                want_open: true,
                ..ReaddirRequest::default()
            };
            (dir.base.subtree, Op::Readdir(request))
        };
        self.waiting[self.first_of_round()..].iter().map(listing).collect()
    }

    /// Takes the results of a round, and returns the files in them.
    ///
    /// # Errors
    /// A rank is away, or a subtree has changed. The next round has the same listings.
    pub fn take(&mut self, map: &ClusterMap, results: Results) -> Result<Vec<Candidate>, Error> {
        if let Some(error) = results.iter().filter_map(|result| result.as_ref().err()).find(|it| it.is_retryable()) {
            return Err(error.clone());
        }
        let roots = map.subtrees.iter().map(|(id, subtree)| (subtree.root.0, *id)).collect();
        let mut found = Vec::new();
        for (dir, result) in self.waiting.split_off(self.first_of_round()).into_iter().zip(results) {
            match result {
                Ok(Reply::Readdir(page)) => self.take_page(map, &roots, dir, page, &mut found),
                Ok(_) => {}
                Err(error) if matches!(error.errno, Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::ESTALE) => {}
                Err(error) if matches!(error.errno, Errno::EACCES | Errno::ENAMETOOLONG) => {
                    self.kept.unreadable_directories += 1;
                }
                Err(error) => _ = self.damage.get_or_insert(error),
            }
        }
        Ok(found)
    }

    /// `roots` has the subtrees by the numbers of their root directories.
    fn take_page(
        &mut self,
        map: &ClusterMap,
        roots: &BTreeMap<u64, SubtreeId>,
        dir: Dir,
        page: ReaddirResponse,
        found: &mut Vec<Candidate>,
    ) {
        // Such a clone may be about to replace a base. Otherwise it goes as a whole.
        if page.is_temporary_clone && !dir.path.is_empty() {
            return;
        }
        let path_time = dir.path_time.max(page.path_time);
        if let (Some(last), false) = (page.entries.last(), page.end) {
            self.waiting.push(Dir { after: Bytes::copy_from_slice(&last.name), path: dir.path.clone(), ..dir });
        }
        for entry in page.entries {
            if entry.kind() != FileKind::Directory {
                found.extend(self.take_file(&dir, path_time, &entry));
                continue;
            }
            let path = Bytes::from([&dir.path[..], &entry.name, b"/"].concat());
            let own_subtree = roots.get(&entry.ino).copied();
            // Gateways abort uploads as a whole. One that loses a part cannot be completed.
            let is_spared = holds_uploads(&entry.name) || own_subtree.is_some_and(|id| self.spared.contains(&id));
            let is_empty = entry.attr.is_some_and(|attr| attr.entries == 0);
            if !is_spared && !is_empty && (self.rule.max_bytes > 0 || self.rule.shortest_age_in(&path).is_some()) {
                let base = own_subtree.map_or(dir.base, |id| Base::new(map, id, Ino(entry.ino), path.len()));
                self.waiting.push(Dir { base, path, path_time, after: Bytes::new() });
            }
        }
    }

    fn take_file(&mut self, dir: &Dir, path_time: i64, entry: &DirEntry) -> Option<Candidate> {
        let path = Bytes::from([&dir.path[..], &entry.name].concat());
        let age = self.rule.file_age(&path);
        if age.is_none() && self.rule.max_bytes == 0 {
            return None;
        }
        let (Some(attr @ Attr { ino, version, nlink, size, .. }), false) = (entry.attr, entry.is_protected) else {
            self.kept.files += 1;
            return None;
        };
        let changed_at = attr.changed_at();
        let arrived_at = changed_at.max(path_time);
        let due_at = age.map(|age| arrived_at.saturating_add(age.as_nanos() as i64).saturating_add(MAX_LAG_NANOS));
        let is_open = entry.is_open;
        let base = dir.base;
        Some(Candidate { path, size, arrived_at, due_at, ino, version, nlink, is_open, changed_at, path_time, base })
    }
}

impl Candidate {
    /// Returns the place among the oldest files. Those of a renamed directory have arrived together, and keep their order.
    pub fn seniority(&self) -> Seniority {
        (self.arrived_at, self.changed_at, self.ino)
    }
}
