//! Open files, and the sources of their reads (R33, R64).

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use pando_crash_records::{Stored, kinds};
use pando_mds_core::api::BatchId;
use pando_mds_core::object_history::sparse_objects;
use pando_proto::mds::{Acquire, ContentId, FileKind, InodeRecord, Placement};
use pando_proto::osd::ObjectToken;
use pando_proto::{Errno, Ino};

use super::CacheState;
use super::parts::effects::Effect;
use super::parts::leases::Lease;
use crate::cache::prefetch::walks::VISIT_TIME;
use crate::cache::types::{ContentVersion, Coverage, Need};
use crate::{Error, Result};

/// Largest number of different files that are open or mapped. Distributions set `vm.max_map_count` to this value at most.
/// Each file may need two handles, which a rank allows.
const MAX_OPEN_INODES: usize = 1 << 20;

/// A file that is open through the cache.
#[derive(Default)]
pub(super) struct OpenInode {
    /// The number of opens.
    pub count: usize,
    /// A handle keeps the file after its removal, so that no lease has to (R33).
    pub has_handle: bool,
    /// The number of opens through which the file runs as a program.
    pub runs: usize,
    /// A handle tells the rank that the file runs (R89).
    pub is_registered_program: bool,
    /// The last time at which the file was created, or got a buffer.
    pub written_at: Option<Duration>,
    /// The last time at which the cache has changed a lock on the file.
    pub locked_at: Option<Duration>,
    /// A lock on the file was lost with a log.
    pub lost_locks: Option<Stored<kinds::LostLocks>>,
    /// The file was removed with data that waited for space. Its content is wrong, so reads and writes fail (R61).
    pub discarded: Option<Stored<kinds::ScratchWrites>>,
    /// The change by which this cache has created the file, while the file has only its first name.
    pub created_by: Option<BatchId>,
    /// The file has lost its name before another session could see it (R94).
    pub scratch: Option<Stored<kinds::Scratch>>,
}

/// The sources of one read.
pub(in crate::cache) struct ReadPlan {
    pub range: Range<u64>,
    /// The whole inline body.
    pub body: Bytes,
    /// The key in the disk cache, if the read may use one.
    pub content: Option<ContentId>,
    /// The placement of the objects, and the number of bytes to read from them.
    pub objects: Option<(Placement, u64)>,
    /// The written data that are not stored yet.
    pub parts: Vec<(u64, Bytes)>,
    /// The version of the objects, if data may be read ahead.
    pub ahead: Option<ContentVersion>,
}

impl CacheState {
    /// Fails with ENFILE if the cache cannot open this file in addition to the others.
    pub fn check_open_limit(&self, ino: Ino) -> Result<()> {
        let has_room = self.open.len() < MAX_OPEN_INODES || self.open.contains_key(&ino);
        if has_room { Ok(()) } else { Err(Error::posix(Errno::ENFILE)) }
    }

    /// Checks that a file can be opened under a lease. The caller checks the permissions.
    pub fn check_open(&mut self, ino: Ino, is_writable: bool) -> Result<(), Need> {
        let (inode, lease) = self.leased_inode(ino)?;
        // R74: the rank refuses the open, with its own error.
        let is_refused = is_writable && self.streams.get(&lease.subtree).is_some_and(|stream| stream.is_read_only);
        let is_guarded = is_writable && inode.is_guarded_link;
        if inode.kind() != FileKind::File || is_refused || is_guarded { Err(Need::Rank) } else { Ok(()) }
    }

    /// Counts an open of a file. Returns the number of the file's losses that this open need not report.
    pub fn open_file(&mut self, ino: Ino) -> u64 {
        self.open.entry(ino).or_default().count += 1;
        // A recall looks for open files only among the inodes that were shown under the lease.
        self.copy.show(ino);
        self.losses.open(ino)
    }

    /// Notes that the last change has created an open file.
    pub fn note_created(&mut self, ino: Ino) {
        self.open.entry(ino).or_default().created_by = Some(self.last_batch);
        self.note_writing(ino);
    }

    /// Notes that calls may use a file through a handle, past the cache. It cannot become a scratch file then.
    pub fn note_uncached(&mut self, ino: Ino) {
        if let Some(open) = self.open.get_mut(&ino) {
            open.created_by = None;
        }
    }

    /// Returns true if the cache has created an open file under the exclusive lease that still covers it.
    pub(super) fn is_unseen(&self, ino: Ino) -> bool {
        let created_by = self.open.get(&ino).and_then(|open| open.created_by);
        self.lease_of(ino).is_some_and(|lease| lease.grant.exclusive && created_by > Some(lease.last_batch_before))
    }

    /// Makes a scratch file of a file without a name that no other session has seen, unless the file was closed
    /// meanwhile, or is used through a handle.
    pub fn begin_scratch(&mut self, ino: Ino) {
        if let Some(open) = self.open.get_mut(&ino).filter(|open| open.created_by.is_some()) {
            open.scratch = Some(self.unstored.crash_records.add(&kinds::Scratch { ino: ino.0 }));
            self.effects.push(Effect::BeginScratch(ino));
        }
    }

    /// Notes that a scratch file has got a name.
    pub fn end_scratch(&mut self, ino: Ino) {
        if let Some(open) = self.open.get_mut(&ino) {
            open.scratch = None;
            self.effects.push(Effect::EndScratch(ino));
        }
    }

    /// Returns true if no other session can have an open file, because it has lost its name before (R94).
    pub fn is_scratch(&self, ino: Ino) -> bool {
        self.open.get(&ino).is_some_and(|open| open.scratch.is_some())
    }

    /// Counts the end of an open.
    pub fn close_file(&mut self, ino: Ino) {
        let Some(open) = self.open.get_mut(&ino) else { return };
        open.count -= 1;
        if open.count == 0 {
            if open.has_handle {
                self.effects.push(Effect::CloseHandle(ino));
            }
            if open.scratch.is_some() {
                self.effects.push(Effect::EndScratch(ino));
            }
            self.losses.close(ino);
            self.open.remove(&ino);
        }
    }

    /// Notes a new handle for a file. Returns false if the handle is not needed: the file was closed meanwhile, or has one.
    pub fn accept_handle(&mut self, ino: Ino) -> bool {
        let Some(open) = self.open.get_mut(&ino).filter(|open| !open.has_handle) else { return false };
        open.has_handle = true;
        true
    }

    /// Counts a run of an open file. Returns true if the rank has to learn of it now, because no recall will tell it.
    pub fn begin_run(&mut self, ino: Ino) -> bool {
        let is_leased = self.leased_inode(ino).is_ok();
        self.copy.show(ino);
        let Some(open) = self.open.get_mut(&ino) else { return false };
        open.runs += 1;
        !is_leased && !open.is_registered_program
    }

    /// Counts the end of a run.
    pub fn end_run(&mut self, ino: Ino) {
        let Some(open) = self.open.get_mut(&ino) else { return };
        open.runs -= 1;
        if open.runs == 0 && std::mem::take(&mut open.is_registered_program) {
            self.effects.push(Effect::EndProgram(ino));
        }
    }

    /// Returns the programs in these directories of which the rank does not know that they run.
    pub fn unregistered_programs_in(&self, dirs: &[Ino]) -> Vec<Ino> {
        let is_unknown =
            |ino: &Ino| self.open.get(ino).is_some_and(|open| open.runs > 0 && !open.is_registered_program);
        self.inodes_in(dirs).filter(is_unknown).collect()
    }

    /// Notes a new handle for a program. Returns false if the handle is not needed any more.
    pub fn accept_program(&mut self, ino: Ino) -> bool {
        let running = self.open.get_mut(&ino).filter(|open| open.runs > 0);
        running.is_some_and(|open| !std::mem::replace(&mut open.is_registered_program, true))
    }

    /// Returns the size of a file, if no other session can change it now.
    pub fn exclusive_size(&mut self, ino: Ino) -> Option<u64> {
        let (inode, lease) = self.leased_inode(ino).ok()?;
        let is_own = lease.grant.exclusive && !self.leases.is_recalled(Ino(lease.grant.dir));
        is_own.then(|| self.buffers.size_of(ino).unwrap_or(inode.size))
    }

    /// Returns true if a lock on an open file may have been lost with a log (R49).
    pub fn has_lost_locks(&self, ino: Ino) -> bool {
        self.open.get(&ino).is_some_and(|open| open.lost_locks.is_some())
    }

    /// Forgets a signed token that an OSD has refused, so that the next read asks for a new one (R76).
    pub fn forget_read_token(&mut self, refused: &ObjectToken) {
        self.tokens.forget_for_reads(refused);
    }

    /// Fails for a file whose data were discarded with its name (R61).
    pub fn check_not_discarded(&self, ino: Ino) -> Result<(), Need> {
        if self.open.get(&ino).is_some_and(|open| open.discarded.is_some()) { Err(Need::Space) } else { Ok(()) }
    }

    /// Returns the sources of a read. The shell reads the objects, and lays the written data over the stored ones.
    pub fn plan_read(&mut self, ino: Ino, offset: u64, length: usize) -> Result<ReadPlan, Need> {
        self.check_not_discarded(ino)?;
        let (inode, lease) = self.leased_inode(ino)?;
        let body = self.inline_body(ino, &inode)?;
        if !body.is_empty() {
            self.walks.note_read_body(ino, &inode.name);
            if let Some(usage) = self.leases.usage_mut(Ino(lease.grant.dir)) {
                usage.read_until = lease.used_at + VISIT_TIME;
            }
        }
        let size = self.buffers.size_of(ino).unwrap_or(inode.size);
        let range = offset.min(size)..offset.saturating_add(length as u64).min(size);
        let parts = self.buffers.parts_within(ino, &range);
        // The objects are not read if the range has no stored bytes, or if one written part replaces them all.
        let mut stored = range.end.min(inode.size).saturating_sub(range.start);
        let is_replaced = parts.iter().any(|(start, bytes)| *start == range.start && bytes.len() as u64 >= stored);
        let subtree = lease.subtree;
        let mut objects = self.object_placement(subtree, &inode).filter(|_| stored > 0 && !is_replaced);
        if let Some(placement) = &mut objects {
            placement.spared_until = self.map.current().spared_until(sparse_objects(ino, &inode));
        }
        if objects.is_some() && self.awaits_placement(subtree, ino) {
            // R61: the answer does not come before there is space.
            let stuck_log = self.log(subtree).filter(|_| self.buffers.waits_for_space_in(subtree));
            let Some(kept_bytes) = stuck_log.and_then(|log| log.kept_bytes_if_held(ino)) else {
                self.send_log(subtree);
                return Err(Need::Progress("the placement of the file"));
            };
            stored = stored.min(kept_bytes.saturating_sub(range.start));
        }
        // R76: a grant brings the signed token for the file.
        if let Some(placement) = objects.as_mut().filter(|_| stored > 0 && self.needs_signed_tokens(subtree)) {
            let request = Acquire { ino: ino.0, ..Acquire::default() };
            placement.token = Some(self.tokens.for_read(ino, placement).ok_or(Need::Lease(request))?);
        }
        let content = self.content_for_disk(ino);
        let ahead = objects.and_then(|_| self.content_version(ino, &inode, &lease));
        Ok(ReadPlan { range, body, content, objects: objects.map(|placement| (placement, stored)), parts, ahead })
    }

    /// Returns the version of a file, if its objects cannot change without a change of the version (R64).
    fn content_version(&mut self, ino: Ino, inode: &InodeRecord, lease: &Lease) -> Option<ContentVersion> {
        if self.buffers.contains(ino) {
            return None;
        }
        let Coverage(invalidations) = self.check_read(&[Ino(lease.grant.dir)]).ok()??;
        Some(ContentVersion {
            invalidations,
            inode_version: inode.version,
            size: inode.size,
            is_program: inode.mode & 0o111 != 0,
        })
    }
}
