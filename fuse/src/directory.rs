//! Open directories, with positions that stay valid while the directory changes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use fuser::{Errno, FileHandle, FileType, INodeNo, ReplyDirectory};
use pando_client::{Caller, FileKind};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::Result;
use crate::call::Call;
use crate::convert::{errno, file_type};
use crate::kernel_cache::KernelCache;

/// Number of the positions for `.` and `..`, which come before the entries.
const DOTS: u64 = 2;

/// An open directory.
pub type MountedDirectory = Mutex<Listing>;

/// The entries that an open directory has returned. The kernel continues a listing after a number, and sometimes asks for
/// entries again. A read from the beginning lists the directory anew.
#[derive(Default)]
pub struct Listing {
    /// The names of all known entries, one after the other.
    names: Vec<u8>,
    entries: Vec<KnownEntry>,
    is_complete: bool,
}

#[derive(Clone, Copy)]
struct KnownEntry {
    /// End of the name. The name begins at the end of the previous one.
    name_end: usize,
    ino: u64,
    kind: FileKind,
}

impl Listing {
    fn name(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.entries[before].name_end);
        &self.names[start..self.entries[index].name_end]
    }

    /// Replies with the known entries after the position `offset`.
    pub fn reply(&self, kernel: &KernelCache, dir: INodeNo, offset: u64, mut reply: ReplyDirectory) {
        for position in offset..DOTS + self.entries.len() as u64 {
            let (ino, kind, name) = match position.checked_sub(DOTS).map(|index| index as usize) {
                Some(at) => (kernel.to_kernel(self.entries[at].ino), file_type(self.entries[at].kind), self.name(at)),
                // The kernel knows the parent directory, and shows its number.
                None => (dir, FileType::Directory, &b".."[..=position as usize]),
            };
            if reply.add(ino, position + 1, kind, OsStr::from_bytes(name)) {
                break;
            }
        }
        reply.ok();
    }
}

impl Call {
    /// Lists a directory until an entry after the position `offset` is known, or the end.
    pub async fn readdir(self, handle: FileHandle, offset: u64) -> Result<OwnedMutexGuard<Listing>> {
        let mut listing = self.mount.directories.get(handle).ok_or(Errno::EBADF)?.lock_owned().await;
        if offset == 0 {
            *listing = Listing::default();
        }
        while !listing.is_complete && listing.entries.len() as u64 <= offset.saturating_sub(DOTS) {
            let cache = self.mount.connection.cache().await;
            let after = listing.entries.len().checked_sub(1).map_or(&[][..], |last| listing.name(last));
            // The permission was checked when the directory was opened.
            let (entries, is_last) = match cache.inode(self.ino, Caller::default()).read_dir(after).await.map_err(errno)
            {
                // The directory was removed while it was open. It has no entries.
                Err(Errno::ESTALE | Errno::ENOENT) => (Vec::new(), true),
                page => page?,
            };
            listing.is_complete = is_last;
            for entry in entries {
                listing.names.extend_from_slice(entry.name());
                let known = KnownEntry { name_end: listing.names.len(), ino: entry.ino(), kind: entry.kind() };
                listing.entries.push(known);
            }
        }
        Ok(listing)
    }
}
