//! Requests about open directories.

use fuser::{Errno, FileHandle, FopenFlags};
use pando_client::Caller;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::Result;
use crate::call::Call;
use crate::convert::errno;
use crate::data::Opened;
use crate::listing::Listing;

/// Largest number of entries of a directory whose listing the kernel may keep.
const MAX_CACHED_ENTRIES: u64 = 4096;

impl Call {
    pub async fn opendir(self) -> Result<Opened> {
        let cache = self.mount.connection.cache().await;
        let found = cache.inode(self.ino, Caller::default()).metadata().await.ok();
        let parent = found.as_ref().map_or(0, |found| found.value.as_proto().parent);
        let small = found.filter(|found| found.coverage.is_some() && found.value.entries() <= MAX_CACHED_ENTRIES);
        let mut flags = FopenFlags::empty();
        flags.set(FopenFlags::FOPEN_CACHE_DIR, small.is_some());
        flags.set(
            FopenFlags::FOPEN_KEEP_CACHE,
            small.as_ref().is_some_and(|it| self.mount.kernel.open_pages(&cache, it)),
        );
        let listing = Listing::new(small.is_some(), parent, 0);
        Ok(Opened { handle: self.mount.directories.add(Mutex::new(listing)), flags })
    }

    pub async fn releasedir(self, handle: FileHandle) -> Result<()> {
        if self.mount.directories.remove(handle).ok_or(Errno::EBADF)?.lock().await.is_cached {
            self.mount.kernel.pages(|pages| pages.close(self.ino));
        }
        Ok(())
    }

    /// Lists a directory until the entries after the position `offset` begin to be known.
    pub async fn readdir(self, handle: FileHandle, offset: u64) -> Result<OwnedMutexGuard<Listing>> {
        let mut listing = self.mount.directories.get(handle).ok_or(Errno::EBADF)?.lock_owned().await;
        let cache = self.mount.connection.cache().await;
        let is_cached = listing.is_cached;
        // The permission was checked when the directory was opened.
        let dir = cache.inode(self.ino, Caller::default());
        // The kernel combines the answers for several opens, and starts its own listings without a request.
        let found = if is_cached { dir.metadata().await.ok() } else { None };
        let version = found.as_ref().map_or(0, |found| found.value.version());
        if offset == 0 || version != listing.version {
            let parent = found.as_ref().map_or(listing.parent, |found| found.value.as_proto().parent);
            *listing = Listing::new(is_cached, parent, version);
        }
        while listing.lacks_entries(offset) {
            let (entries, is_last) = match dir.read_dir(listing.last_name()).await.map_err(errno) {
                // The directory was removed while it was open. It has no entries.
                Err(Errno::ESTALE | Errno::ENOENT) => (Vec::new(), true),
                page => page?,
            };
            listing.add_page(&entries, is_last, &self.mount.hasher);
        }
        if is_cached && !cache.still_covers(found.and_then(|found| found.coverage)) {
            self.mount.kernel.pages(|pages| pages.bypass(self.ino));
            self.mount.kernel.invalidate_attributes(self.ino);
        }
        Ok(listing)
    }
}
