//! [`TreeListing`]: the entries at any depth below a directory in a snapshot, as a clone would have them (R157).
//!
//! One answer has a range of the directory's entries, each with its whole subtree. A subtree that is too large for an
//! answer, or whose size no index knows, becomes a *rest*, for which the client sends another request.

use std::collections::VecDeque;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::{Caller, IndexHead, ListTreeRequest, ListTreeResponse, Origin, TreeEntry, TreeRest};
use pando_proto::{Errno, Error, Ino, Result};
use prost::Message as _;

use super::index::{IndexRead, copy_of_entry};
use super::places::is_limited;
use super::slice::read_allowed;
use super::{IndexCache, Places, copy_for, removed, takers_of};
use crate::api::Limits;
use crate::features::excerpt::{Excerpt, for_shell};
use crate::operation::interrupt::{OpResult, collect_all, corrupt};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::ops::xattr::is_visible;
use crate::store::inode::{Inode, content_id, is_dir, is_file, job_ctime, unfilled};
use crate::store::records::IndexedDir;

/// The entries in one answer.
const MAX_ENTRIES: u64 = 4096;
/// An answer ends with the entry at which extended attributes and symlinks have so many bytes.
const MAX_DETAIL_BYTES: usize = 1 << 20;
/// A step reads directories until they have so many entries (R27).
const STEP_ENTRIES: u64 = 512;
/// The entries that a directory without an index reads in a step.
const UNINDEXED_ENTRIES: usize = 256;

/// A directory whose entries the answer still has to get.
#[derive(Debug)]
struct OpenDir {
    position: u32,
    /// Its field `after` has the last name that was read.
    origin: Origin,
    entries: u64,
}

/// Some entries of a directory, and the name after which further ones begin.
struct Page {
    /// Each entry has the number of its descendants, if an index knows it.
    entries: Vec<(Inode, Option<u64>)>,
    next: Option<Bytes>,
}

/// The reader of the answer to one `ListTree`.
#[derive(Debug, Default)]
pub struct TreeListing {
    snapshot: u32,
    caller: Option<Caller>,
    open: VecDeque<OpenDir>,
    answer: ListTreeResponse,
    max_entries: u64,
    /// The entries that the answer has, or will have below those.
    promised: u64,
    detail_bytes: usize,
}

impl TreeListing {
    /// Begins with a directory in an open snapshot.
    pub(super) fn new(
        request: &ListTreeRequest,
        snapshot: u32,
        dir: &Inode,
        limits: Option<&Limits>,
    ) -> OpResult<Self> {
        is_dir(dir).ok_or(Errno::ENOTDIR)?;
        let takers = takers_of(request.caller.as_ref(), request.takes_ownership, limits);
        let dir = copy_for(&takers, dir.clone()).ok_or(Errno::EACCES)?;
        // R115: the copy of a lost directory is a file.
        is_dir(&dir).ok_or_else(|| corrupt("directory in the snapshot", Ino(dir.inherited_ino)))?;
        let mut listing = Self {
            snapshot,
            // The owner of an inode could change its mode in a clone.
            caller: request.caller.clone().map(|caller| Caller { overrides_own_modes: true, ..caller }),
            max_entries: MAX_ENTRIES,
            ..Self::default()
        };
        if let Some(origin) = unfilled(&dir) {
            let origin = Origin { after: request.after.clone(), ..origin.clone() };
            listing.open.push_back(OpenDir { position: 0, origin, entries: dir.entries });
        }
        listing.add_entry(0, dir)?;
        Ok(listing)
    }

    /// Lowers the number of entries in the answer.
    #[must_use]
    pub fn with_max_entries(self, max_entries: u64) -> Self {
        Self { max_entries, ..self }
    }

    /// Returns the origin whose index the next step reads.
    pub fn origin(&self) -> Option<&Origin> {
        self.open.front().map(|dir| &dir.origin)
    }

    /// Returns true if the answer is complete.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the answer.
    pub fn into_answer(self) -> ListTreeResponse {
        self.answer
    }

    /// Adds a page of some directories. This is a reader of an [`Excerpt`].
    ///
    /// # Errors
    /// EPERM if the caller may not read an entry; ESTALE if the snapshot has ended; a record cannot be read.
    pub fn step(&mut self, excerpt: &mut Excerpt, map: &ClusterMap, cache: &mut IndexCache) -> Result<Option<()>> {
        // R108: the sweep deletes the records of a snapshot only after this rank has got a map in which it has ended.
        if map.open_snapshot(self.snapshot).is_none() {
            return Err(removed());
        }
        let mut step = || {
            let mut index = IndexRead { excerpt, cache };
            let mut pages = Vec::new();
            let mut entries = 0;
            for dir in &self.open {
                pages.push(read_page(&mut index, map, &dir.origin));
                entries += dir.entries;
                if entries >= STEP_ENTRIES {
                    break;
                }
            }
            for page in collect_all(pages)? {
                if let Some(dir) = self.open.pop_front() {
                    self.add_page(dir, page)?;
                }
            }
            Ok(())
        };
        for_shell(step())
    }

    fn add_page(&mut self, mut dir: OpenDir, page: Page) -> OpResult<()> {
        for (inode, descendants) in page.entries {
            let descendants = descendants.filter(|count| *count < self.max_entries);
            // The entries below the target's own ones were counted together with these.
            let needed = if dir.position == 0 { 1 + descendants.unwrap_or(0) } else { 0 };
            if self.promised + needed > self.max_entries || self.has_enough_details() {
                self.answer.rests.push(TreeRest { position: dir.position, after: dir.origin.after });
                return Ok(());
            }
            self.promised += needed;
            let position = self.answer.entries.len() as u32;
            match (unfilled(&inode), descendants) {
                (Some(origin), Some(_)) => {
                    self.open.push_back(OpenDir { position, origin: origin.clone(), entries: inode.entries });
                }
                (Some(_), None) => self.answer.rests.push(TreeRest { position, after: Bytes::new() }),
                (None, _) => {}
            }
            dir.origin.after = inode.name.clone();
            self.add_entry(dir.position, inode)?;
        }
        if let Some(next) = page.next {
            dir.origin.after = next;
            self.open.push_back(dir);
        }
        Ok(())
    }

    /// The target alone never fills an answer, so each request makes progress.
    fn has_enough_details(&self) -> bool {
        self.detail_bytes >= MAX_DETAIL_BYTES && self.answer.entries.len() > 1
    }

    fn add_entry(&mut self, parent: u32, mut inode: Inode) -> OpResult<()> {
        let who = Credentials::new(self.caller.as_ref());
        let needed = if is_dir(&inode) { READ | EXECUTE } else { READ };
        if (is_dir(&inode) || is_file(&inode)) && !who.may(&inode, needed) {
            let text = "the tree has entries that this user may not read: take it over, which leaves them out";
            return Err(Error::explained(Errno::EPERM, text.to_owned()).into());
        }
        inode.xattrs.retain(|xattr| is_visible(who, &xattr.name));
        self.detail_bytes += inode.link_target.len() + inode.xattrs.iter().map(|it| it.encoded_len()).sum::<usize>();
        self.answer.entries.push(tree_entry(parent, inode));
        Ok(())
    }
}

/// Returns what a job knows about an inode.
#[rustfmt::skip]
fn tree_entry(parent: u32, inode: Inode) -> TreeEntry {
    // Without the id of its source, a copy would show an id that other files have too (R136).
    let has_content_id = inode.origin.as_ref().is_some_and(|origin| origin.version > 0);
    let content = if has_content_id { content_id(Ino(0), &inode) } else { None };
    let ctime = job_ctime(&inode);
    let Inode {
        kind, mode, uid, gid, size, hole_bytes, device, atime, mtime, inherited_ino, was_linked, link_salt, name, xattrs,
        link_target,
        // The time and the id of the content are made from these.
        ctime: _, job_ctime: _, origin: _, version: _,
        // The job counts these itself, or has no use for them. What it leaves unchanged keeps them in a promotion.
        parent: _, nlink: _, entries: _, birth_time: _, tag_version: _, tag_ino: _, received_at: _, is_guarded_link: _,
        digest: _, inline_limit_plus_one: _, lost_parts: _, locks: _, clone_state: _, placed_at: _, unfilled_ino: _,
        // A read of the file returns its placement.
        home: _, pool: _, object_size: _, max_size: _, truncate_seq: _, generation: _, inline_version: _, object_history: _,
        // Only ranks need these.
        spill_generation: _, body_shard: _, body_vintage: _, is_being_written: _, dead: _, orphan_of: _, is_linkable: _,
        stamp: _, owed_to: _, retention: _, other_retentions: _, replaced: _, first_after_promotion: _,
    } = inode;
    TreeEntry {
        parent, kind, mode, uid, gid, size, hole_bytes, device, atime, mtime, ctime, content, name, xattrs, link_target,
        number: inherited_ino,
        link_salt: was_linked.then_some(link_salt),
    }
}

/// Reads the next entries of a directory, from its index if that has all that the takers may see, and no more (R122).
fn read_page(index: &mut IndexRead<'_>, map: &ClusterMap, origin: &Origin) -> OpResult<Page> {
    let source = IndexedDir::of(origin, map.last_loss());
    let head = index.head(source);
    if head.is_err() && origin.after.is_empty() {
        // Most directories have one page, which so comes in the same round.
        drop(index.page(source, 0));
    }
    let is_usable =
        |head: &IndexHead| !(head.is_unusable || head.has_outside_links && origin.takers.iter().any(is_limited));
    let Some(head) = head?.filter(is_usable) else {
        let (copies, next) = read_allowed(index.excerpt, &mut Places::new(map), origin, UNINDEXED_ENTRIES)?;
        return Ok(Page { entries: copies.into_iter().map(|inode| (inode, None)).collect(), next });
    };
    // A step that has read a whole page continues after its last name, and so with the page that follows.
    let mut position = head.pages.partition_point(|page| page.name <= origin.after).saturating_sub(1);
    loop {
        let page = index.page(source, position)?.ok_or_else(|| corrupt("index of the snapshot", source.dir))?;
        position += 1;
        let is_last = position >= head.pages.len();
        let last_name = page.entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
        if last_name <= origin.after && !is_last {
            continue;
        }
        let mut entries = Vec::with_capacity(page.entries.len());
        for entry in page.entries.iter().filter(|entry| entry.name > origin.after) {
            entries.extend(copy_of_entry(origin, entry)?.map(|inode| (inode, Some(entry.descendants))));
        }
        return Ok(Page { entries, next: (!is_last).then_some(last_name) });
    }
}
