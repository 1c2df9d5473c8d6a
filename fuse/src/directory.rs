//! Open directories, with positions that stay valid while the directory changes.
//!
//! The kernel may keep the listing of a small directory in its pages, for all who open the directory (R44). So the
//! position of such an entry is a hash of its name. A large directory is listed in the order of its names, page by page,
//! and its positions count the entries of one open.

use std::ffi::OsStr;
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;

use fuser::{Errno, FileHandle, FileType, FopenFlags, INodeNo, ReplyDirectory};
use pando_client::{Cache, Caller, FileKind};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::Result;
use crate::call::Call;
use crate::convert::{errno, file_type};
use crate::data::Opened;
use crate::kernel_cache::KernelCache;

/// Number of the positions for `.` and `..`, which come before the entries.
const DOTS: u64 = 2;
/// Largest number of entries of a directory whose listing the kernel may keep.
const MAX_CACHED_ENTRIES: u64 = 4096;

/// An open directory.
pub type MountedDirectory = Mutex<Listing>;

/// The entries that an open directory has read. The kernel continues a listing after a position, and sometimes asks for
/// entries again. A read from the beginning lists the directory anew.
#[derive(Default)]
pub struct Listing {
    /// The kernel may keep the listing.
    is_cached: bool,
    /// The version of the directory when such a listing began.
    version: u64,
    /// The names of all known entries, one after the other.
    names: Vec<u8>,
    entries: Vec<KnownEntry>,
    is_complete: bool,
}

struct KnownEntry {
    position: u64,
    name: Range<usize>,
    ino: u64,
    kind: FileKind,
}

impl Listing {
    /// Replies with the known entries after the position `offset`.
    pub fn reply(&self, kernel: &KernelCache, dir: INodeNo, offset: u64, mut reply: ReplyDirectory) {
        // The kernel knows the parent directory, and shows its number.
        let dots = (offset..DOTS).map(|index| (dir, index + 1, FileType::Directory, &b".."[..=index as usize]));
        let later = self.entries[self.entries.partition_point(|entry| entry.position <= offset)..].iter();
        let entries =
            later.map(|it| (kernel.to_kernel(it.ino), it.position, file_type(it.kind), &self.names[it.name.clone()]));
        for (ino, position, kind, name) in dots.chain(entries) {
            if reply.add(ino, position, kind, OsStr::from_bytes(name)) {
                break;
            }
        }
        reply.ok();
    }
}

impl Call {
    pub async fn opendir(self) -> Result<Opened> {
        let cache = self.mount.connection.cache().await;
        let found = cache.inode(self.ino, Caller::default()).metadata().await.ok();
        let small = found.filter(|found| found.coverage.is_some() && found.value.entries() <= MAX_CACHED_ENTRIES);
        let mut flags = FopenFlags::empty();
        flags.set(FopenFlags::FOPEN_CACHE_DIR, small.is_some());
        flags.set(
            FopenFlags::FOPEN_KEEP_CACHE,
            small.as_ref().is_some_and(|it| self.mount.kernel.open_pages(&cache, it)),
        );
        let listing = Listing { is_cached: small.is_some(), ..Listing::default() };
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
        let (cache, is_cached) = (self.mount.connection.cache().await, listing.is_cached);
        // The kernel combines the answers for several opens, and starts its own listings without a request.
        let found = if is_cached { cache.inode(self.ino, Caller::default()).metadata().await.ok() } else { None };
        let (version, coverage) = found.map(|found| (found.value.version(), found.coverage)).unwrap_or_default();
        if offset == 0 || version != listing.version {
            *listing = Listing { is_cached, version, ..Listing::default() };
        }
        while !listing.is_complete && (is_cached || listing.entries.len() as u64 <= offset.saturating_sub(DOTS)) {
            self.read_page(&cache, &mut listing).await?;
        }
        if is_cached {
            listing.entries.sort_unstable_by_key(|entry| entry.position);
            if !cache.still_covers(coverage) {
                self.mount.kernel.pages(|pages| pages.bypass(self.ino));
                self.mount.kernel.invalidate_attributes(self.ino);
            }
        }
        Ok(listing)
    }

    async fn read_page(&self, cache: &Cache, listing: &mut Listing) -> Result<()> {
        let after = &listing.names[listing.entries.last().map_or(0..0, |last| last.name.clone())];
        // The permission was checked when the directory was opened.
        let (entries, is_last) = match cache.inode(self.ino, Caller::default()).read_dir(after).await.map_err(errno) {
            // The directory was removed while it was open. It has no entries.
            Err(Errno::ESTALE | Errno::ENOENT) => (Vec::new(), true),
            page => page?,
        };

        listing.is_complete = is_last;
        for entry in entries {
            let index = if listing.is_cached {
                self.mount.hasher.hash_one(entry.name()) >> 2
            } else {
                listing.entries.len() as u64
            };
            let name = listing.names.len()..listing.names.len() + entry.name().len();
            listing.names.extend_from_slice(entry.name());
            listing.entries.push(KnownEntry { position: DOTS + 1 + index, name, ino: entry.ino(), kind: entry.kind() });
        }
        Ok(())
    }
}
