//! The places at which two snapshots of one directory may differ (R145).
//!
//! 1. A scan of all versions finds the inodes of the earlier snapshot that have changed before the later one.
//! 2. Each of them, and each directory above, gets its names in the later snapshot (`names`).
//! 3. Each changed directory in the tree gets its new and its removed names.
//!
//! `directories` collects the result. `scope` has the part of the client. `links` uses the same scans for another question.

mod directories;
mod links;
mod names;
mod scans;
mod scope;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::Ino;
use pando_proto::mds::{
    Caller, FileKind, ListChangesRequest, ListChangesResponse, NameVersionRecord, Readers, VersionRecord,
};
use prost::Message as _;

use self::directories::{Directories, Directory};
pub(super) use self::links::LinkSearch;
use self::names::{NameSearch, Place};
use self::scans::{PAGE_RECORDS, Scans, take_step};
pub use self::scope::{Changes, Scope};
use super::numbers::inode_behind;
use super::{AtSnapshot, removed, shown_number};
use crate::features::excerpt::{Excerpt, ReadContext};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::store::inode::{Inode, is_dir, is_linked, lasting_ino};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, VersionKind};

/// The inodes that one step reads, and the directories that it lists.
const STEP_INODES: usize = 256;
const STEP_LISTINGS: usize = 16;
/// The limits of one request (I8, R87). Beyond one of them, the answer is incomplete.
const MAX_DIRECTORIES: usize = 100_000;
const MAX_FOUND_NAMES: usize = 200_000;
const MAX_SEARCHES: u32 = 64;
const MAX_SCANNED_RECORDS: usize = 50_000_000;
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// A search for names begins at the latest when it has so many inodes.
const SEARCH_INODES: usize = 16_384;

/// The answer to a `ListChanges`, step by step. A step changes nothing until it has all its records.
#[derive(Debug)]
pub(super) struct ChangesRead {
    /// The map from the begin of the request.
    map: Arc<ClusterMap>,
    /// The subtree that has the snapshots, and their numbers.
    subtree: u64,
    earlier: u32,
    later: u32,
    /// The number that the directory of the request shows, and its inode if a change has led there.
    shown_top: Ino,
    top: Option<Ino>,
    caller: Option<Caller>,
    /// The versions that are not read yet: first those of all inodes, and then those of names.
    versions: Scans,
    /// The inodes that are not read yet.
    unread: Vec<Ino>,
    /// The inodes for the next search, each with the number of its names.
    unplaced: BTreeMap<Ino, usize>,
    search: Option<NameSearch>,
    /// The directories whose new names are not known yet, each with its cursor. `None` before step 3.
    listings: Option<Vec<(Ino, Bytes)>>,
    directories: Directories,
    may_have_moves: bool,
    /// A directory above a change is missing in a cluster that has lost records. Only a walk reports that (R115).
    may_be_damaged: bool,
    search_count: u32,
    scanned_count: usize,
}

impl ChangesRead {
    /// Begins the read for the directory that shows the number `shown_top` in the snapshot `later`.
    pub fn new(map: &Arc<ClusterMap>, later: u32, shown_top: Ino, request: &ListChangesRequest) -> OpResult<Self> {
        let subtree_of = |number| map.open_snapshot(number).map(|snapshot| snapshot.subtree).ok_or_else(removed);
        let subtree = subtree_of(later)?;
        if request.since > later || subtree_of(request.since)? != subtree {
            return Err(invalid("`since` is the number of an earlier snapshot of the same directory"));
        }
        Ok(Self {
            map: Arc::clone(map),
            subtree,
            earlier: request.since,
            later,
            shown_top,
            top: None,
            caller: request.caller.clone(),
            versions: if request.since < later { Scans::of_kind(map, b'm') } else { Scans::default() },
            unread: request.files.iter().filter_map(|shown| inode_behind(map, later, Ino(*shown))).collect(),
            unplaced: BTreeMap::new(),
            search: None,
            listings: None,
            directories: Directories::default(),
            may_have_moves: false,
            may_be_damaged: false,
            search_count: 0,
            scanned_count: 0,
        })
    }

    /// Goes on until records are missing, or until the answer is there.
    pub fn run(&mut self, context: &mut ReadContext<'_>) -> OpResult<ListChangesResponse> {
        // R108: the sweep deletes the versions of a snapshot only after this rank has got a map in which it has ended.
        if [self.earlier, self.later].iter().any(|number| context.map.open_snapshot(*number).is_none()) {
            return Err(removed().into());
        }
        while !context.map.has_unchecked_loss() && !self.may_be_damaged && self.is_within_limits() {
            if !self.step(context.excerpt)? {
                let directories = self.directories.to_proto();
                let answer =
                    ListChangesResponse { is_complete: true, directories, may_have_moves: self.may_have_moves };
                return Ok(if answer.encoded_len() > MAX_ANSWER_BYTES {
                    ListChangesResponse::default()
                } else {
                    answer
                });
            }
            *context.excerpt = Excerpt::default();
        }
        Ok(ListChangesResponse::default())
    }

    fn is_within_limits(&self) -> bool {
        self.directories.by_ino.len() <= MAX_DIRECTORIES
            && self.unread.len() <= MAX_FOUND_NAMES + MAX_DIRECTORIES
            && self.search.as_ref().is_none_or(|search| search.found_count <= MAX_FOUND_NAMES)
            && self.search_count <= MAX_SEARCHES
            && self.scanned_count <= MAX_SCANNED_RECORDS
    }

    /// Does the next piece of work. Returns false if none is left. The order keeps the lists short.
    fn step(&mut self, excerpt: &mut Excerpt) -> OpResult<bool> {
        if let Some(search) = self.search.take_if(|search| search.is_finished()) {
            self.end_search(search);
        } else if let Some(search) = &mut self.search {
            self.scanned_count += search.step(excerpt, &self.map, AtSnapshot(self.later))?;
        } else if !self.unread.is_empty() && self.unplaced.len() < SEARCH_INODES {
            self.read_inodes(excerpt)?;
        } else if !self.versions.is_finished() && self.unplaced.len() < SEARCH_INODES {
            for (key, value) in self.versions.step(excerpt)? {
                self.add_version(key, &value)?;
            }
        } else if !self.unplaced.is_empty() {
            self.search_count += 1;
            self.search = Some(NameSearch::new(&self.map, std::mem::take(&mut self.unplaced)));
        } else if self.listings.is_none() {
            self.begin_listings();
        } else {
            return self.list_new_names(excerpt);
        }
        Ok(true)
    }

    /// Returns true if the earlier snapshot may read a version with this stamp.
    fn is_of_earlier(&self, stamp: u32, readers: Option<&Readers>) -> bool {
        stamp < self.earlier && readers.is_none_or(|it| it.tops.is_empty() || it.tops.contains(&self.subtree))
    }

    fn add_version(&mut self, key: Key, value: &Bytes) -> OpResult<()> {
        self.scanned_count += 1;
        let between = self.earlier..self.later;
        match key {
            Key::Version(ino, VersionKind::Until(until)) if between.contains(&until) => {
                let VersionRecord { inode, readers, .. } = decode_record(value)?;
                match inode.filter(|inode| self.is_of_earlier(inode.stamp, readers.as_ref())) {
                    Some(inode) if is_dir(&inode) => {
                        self.directory(ino).is_changed = true;
                        // The names that an unfilled clone has shown have no versions.
                        if inode.origin.is_some() || inode.replaced.as_ref().is_some_and(|it| it.next.is_some()) {
                            self.may_have_moves = true;
                            self.directories.make_whole(ino);
                        }
                    }
                    Some(_) => self.unread.push(ino),
                    None => {}
                }
            }
            Key::NameVersion(dir, name, until) if between.contains(&until) => {
                let NameVersionRecord { dentry, readers } = decode_record(value)?;
                let Some(dentry) = dentry.filter(|it| self.is_of_earlier(it.stamp, readers.as_ref())) else {
                    return Ok(());
                };
                self.may_have_moves |= dentry.kind() == FileKind::Directory;
                // Only a listing shows whether another user may see this name in the earlier snapshot.
                if Credentials::new(self.caller.as_ref()).is_root() {
                    self.directories.add_name(dir, &name);
                } else {
                    self.directories.make_whole(dir);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the facts about a directory. A new one is read later.
    fn directory(&mut self, ino: Ino) -> &mut Directory {
        self.directories.by_ino.entry(ino).or_insert_with(|| {
            self.unread.push(ino);
            Directory::default()
        })
    }

    /// Reads inodes in the later snapshot, and follows each one to its directory.
    fn read_inodes(&mut self, excerpt: &mut Excerpt) -> OpResult<()> {
        let at = AtSnapshot(self.later);
        let is_top = |ino: Ino, shown_top: Ino| shown_number(at.0, ino) == shown_top;
        // A removed inode comes as a stand-in without a name.
        let has_name = |inode: &Inode| !inode.dead && !inode.name.is_empty() && Ino(inode.parent).is_valid();
        let read = |ino: &Ino| {
            let inode = at.inode(excerpt, *ino)?;
            let is_misnamed = is_dir(&inode)
                && has_name(&inode)
                && !is_top(*ino, self.shown_top)
                && at.dentry(excerpt, Ino(inode.parent), &inode.name)?.is_none_or(|dentry| dentry.ino != ino.0);
            Ok((inode, is_misnamed))
        };
        for (ino, (inode, is_misnamed)) in take_step(&mut self.unread, STEP_INODES, read)? {
            if let Some(dir) = self.directories.by_ino.get_mut(&ino) {
                dir.lasting_ino = lasting_ino(ino, &inode).0;
                dir.is_open = [READ, EXECUTE].iter().all(|it| Credentials::new(self.caller.as_ref()).may(&inode, *it));
                // R130: the stored names of a replaced root are not those that its mode protects.
                dir.is_open &= inode.origin.is_none() && (inode.entries > 0 || inode.replaced.is_none());
            }
            if is_top(ino, self.shown_top) {
                self.top = Some(ino);
            } else if !has_name(&inode) {
                self.directories.make_whole(ino);
                let is_parent = self.directories.by_ino.remove(&ino).is_some_and(|dir| !dir.is_changed);
                self.may_be_damaged |= is_parent && inode.lost_parts.is_some() && self.map.loss_number() > 0;
            } else if is_misnamed {
                self.unplaced.insert(ino, 1);
            } else if is_linked(&inode) {
                self.unplaced.insert(ino, inode.nlink as usize);
            } else {
                self.add_place(ino, (Ino(inode.parent), Bytes::copy_from_slice(&inode.name)));
            }
        }
        Ok(())
    }

    fn add_place(&mut self, ino: Ino, (parent, name): Place) {
        self.directory(parent);
        match self.directories.by_ino.get_mut(&ino) {
            Some(dir) => dir.place = Some((parent, name)),
            None => self.directories.add_name(parent, &name),
        }
    }

    fn end_search(&mut self, search: NameSearch) {
        for (ino, wanted) in search.wanted {
            if wanted.is_uncertain() {
                self.unread.push(ino);
            }
            for place in wanted.found {
                self.add_place(ino, place);
            }
        }
    }

    fn begin_listings(&mut self) {
        self.directories.keep_reachable(self.top);
        let changed = || self.directories.changed().map(|(ino, _)| *ino);
        self.versions = Scans::of(changed().map(|dir| (dir.shard(), Key::name_versions(dir, b"", None))));
        self.listings = Some(changed().map(|dir| (dir, Bytes::new())).collect());
    }

    /// Reads pages of changed directories, and takes the names that are younger than the earlier snapshot. Returns false
    /// if no page is left.
    fn list_new_names(&mut self, excerpt: &mut Excerpt) -> OpResult<bool> {
        let Some(listings) = self.listings.as_mut().filter(|listings| !listings.is_empty()) else { return Ok(false) };
        let list = |(dir, after): &(Ino, Bytes)| match self.directories.by_ino[dir].is_whole {
            true => Ok((Vec::new(), None)),
            false => AtSnapshot(self.later).names(excerpt, *dir, after, PAGE_RECORDS),
        };
        for ((dir, _), (names, next)) in take_step(listings, STEP_LISTINGS, list)? {
            self.scanned_count += names.len();
            for (name, _) in names.iter().filter(|(_, dentry)| dentry.stamp >= self.earlier) {
                self.directories.add_name(dir, name);
            }
            listings.extend(next.map(|after| (dir, after)));
        }
        Ok(true)
    }
}
