//! Requests about open directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use fuser::{Errno, FileHandle, FileType, FopenFlags, INodeNo, ReplyDirectory, ReplyDirectoryPlus};
use pando_client::{Cache, Caller, Covered};
use pando_crash_records::kinds::OpenDirectory;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::Result;
use crate::handles::listing::{ListedEntry, Listing, Page, Source};
use crate::requests::call::{Call, is_squashed};
use crate::requests::convert::errno;
use crate::requests::data::Opened;
use crate::requests::listing_reply::ListingReply;
use crate::requests::names::Entry;
use crate::snapshots::call::SnapshotCall;

/// The bit for reads in the mask of access(2).
pub const R_OK: u32 = 4;
/// Largest number of entries of a directory whose listing the kernel may keep.
const MAX_CACHED_ENTRIES: u64 = 4096;

/// A listing that is ready for a reply.
pub struct Listed {
    pub call: Call,
    pub cache: Cache,
    pub listing: OwnedMutexGuard<Listing>,
    pub offset: u64,
}

impl Listed {
    pub fn entries(&self) -> impl Iterator<Item = ListedEntry<'_>> {
        self.listing.entries_after(&self.call.mount.kernel, self.call.ino, self.offset)
    }

    fn shown_number(&self, ino: u64) -> INodeNo {
        self.call.mount.shown_number(self.call.mount.kernel.to_kernel(ino))
    }

    pub fn reply(&self, mut reply: ReplyDirectory) {
        for ListedEntry { ino, position, kind, name } in self.entries() {
            if reply.add(self.shown_number(ino), position, kind, OsStr::from_bytes(name)) {
                break;
            }
        }
        reply.ok();
    }

    /// Replies with the entries, and with the answers to lookups of those that the cache has.
    pub fn reply_with_attributes(&self, reply: ReplyDirectoryPlus) {
        if self.call.mount.snapshots.contains(self.call.ino) {
            let call = SnapshotCall(self.call.clone());
            let look_up = call.cached_lookups(&self.cache);
            return self.reply_with(reply, |listed| look_up.as_ref()?(listed.name));
        }
        self.reply_with(reply, |listed| self.look_up(listed));
    }

    fn reply_with(&self, reply: ReplyDirectoryPlus, look_up: impl Fn(&ListedEntry<'_>) -> Option<Entry>) {
        let mut reply = ListingReply::new(reply);
        for listed in self.entries() {
            if !reply.has_room_for(listed.name) {
                break;
            }
            reply.add(self.shown_number(listed.ino), &listed, look_up(&listed));
        }
        reply.send(&self.call.mount, self.call.id);
    }

    /// Returns the answer to a lookup of a file, if the kernel may keep it.
    fn look_up(&self, listed: &ListedEntry<'_>) -> Option<Entry> {
        let Self { call, cache, .. } = self;
        let kernel = &call.mount.kernel;
        // The pages of an open file may need work before the kernel gets a new size (R44).
        if self.listing.is_bare
            || listed.kind != FileType::RegularFile
            || kernel.pages(|pages| pages.is_open(listed.ino))
        {
            return None;
        }
        let found = cache.inode(call.ino, Caller::default()).find_listed(listed.name, listed.ino)?;
        let name = Covered { value: Some(listed.ino), coverage: found.coverage };
        let name_timeout = kernel.keep_name(cache, call.ino, listed.name, name);
        if name_timeout.is_zero() {
            return None;
        }
        let (attributes, attribute_timeout) = call.attributes(cache, &found);
        Some(Entry { attributes, attribute_timeout, name_timeout })
    }
}

impl Call {
    pub async fn opendir(self) -> Result<Opened> {
        let cache = self.mount.connection.cache().await;
        self.note_listing(&cache);
        // R75: the kernel lets root pass, and may have the listing from another user.
        if is_squashed(&cache) {
            Box::pin(cache.inode(self.ino, self.reader(&cache)).access(R_OK)).await.map_err(errno)?;
        }
        let found = cache.inode(self.ino, Caller::default()).metadata().await.ok();
        let parent = found.as_ref().map_or(0, |found| found.value.as_proto().parent);
        let snapshots = self.mount.snapshots.reconnecting.lock().pop(&self.pid).filter(|(dir, _)| *dir == self.ino);
        let small = found.filter(|found| found.value.entries() <= MAX_CACHED_ENTRIES && snapshots.is_none());
        let cached = small.as_ref().filter(|found| found.coverage.is_some());
        let mut flags = FopenFlags::empty();
        if let Some(found) = cached {
            let kernel = &self.mount.kernel;
            flags |= FopenFlags::FOPEN_CACHE_DIR;
            // R43: a new listing renews the names, which saves a request for each file that the program uses next.
            flags
                .set(FopenFlags::FOPEN_KEEP_CACHE, kernel.open_pages(&cache, found) && !kernel.needs_listing(self.ino));
        }
        let mut listing = Listing::new(cached.is_some(), small.is_some(), parent);
        listing.is_bare = small.is_some_and(|found| self.mount.listing_credit.is_bare(found.value.entries()));
        listing.snapshots = snapshots.map(|(_, ino)| ino);
        Ok(Opened { handle: self.add_directory(listing), flags })
    }

    /// Registers an open directory.
    pub fn add_directory(&self, listing: Listing) -> FileHandle {
        let handle = self.new_handle();
        let Listing { parent, is_cached, is_small, .. } = listing;
        let record = OpenDirectory { handle: handle.0, ino: self.ino, parent, is_cached, is_small };
        self.mount.directories.add(handle, Mutex::new(listing), self.mount.records.add(&record))
    }

    pub async fn releasedir(self, handle: FileHandle) -> Result<()> {
        if self.mount.directories.remove(handle).ok_or(Errno::EBADF)?.lock().await.is_cached {
            self.mount.kernel.pages(|pages| pages.close(self.ino));
        }
        Ok(())
    }

    /// Lists a directory until the entries after the position `offset` begin to be known.
    pub async fn readdir(self, handle: FileHandle, offset: u64) -> Result<Listed> {
        let mut listing = self.mount.directories.get(handle).ok_or(Errno::EBADF)?.lock_owned().await;
        let cache = self.mount.connection.cache().await;
        let is_cached = listing.is_cached;
        // The permission was checked when the directory was opened.
        let dir = cache.inode(self.ino, self.reader(&cache));
        // The kernel combines the answers for several opens, and starts its own listings without a request.
        let found = if is_cached { dir.metadata().await.ok() } else { None };
        let version = found.as_ref().map_or(0, |found| found.value.version());
        if offset == 0 || version != listing.version {
            listing.parent = found.as_ref().map_or(listing.parent, |found| found.value.as_proto().parent);
            listing.version = version;
            listing.forget_pages();
        }
        let dir = &dir;
        let read = |after: Vec<u8>| async move {
            let (entries, is_last) = match dir.read_dir(&after).await.map_err(errno) {
                // The directory was removed while it was open. It has no entries.
                Err(Errno::ESTALE | Errno::ENOENT) => (Vec::new(), true),
                page => page?,
            };
            Ok((Page::new(self.ino, entries.iter().map(|entry| (entry.name(), entry.ino(), entry.kind()))), is_last))
        };
        listing.seek(offset, &Source { dir: self.ino, recent: &self.mount.recent_pages, read }).await?;
        if is_cached && !cache.still_covers(found.and_then(|found| found.coverage)) {
            self.mount.kernel.pages(|pages| pages.bypass(self.ino));
            self.mount.kernel.invalidate_attributes(self.ino);
        }
        Ok(Listed { call: self, cache, listing, offset })
    }
}
