//! The last attributes of inodes other than files. The kernel may use them after their removal, for example as a working
//! directory or an open FIFO.

use std::num::NonZeroUsize;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{FileAttr, INodeNo};
use lru::LruCache;
use pando_notes::{Kind, Note, Notes};
use parking_lot::Mutex;

use crate::requests::convert::{ABSENT, PREFERRED_IO_BYTES};
use crate::requests::listing_reply::type_bits;

const MAX_INODES: NonZeroUsize = NonZeroUsize::new(8192).unwrap();
const PERMISSION_BITS: u64 = 0o7777;

/// See the [module](self).
pub struct LastAttributes(Mutex<LruCache<u64, (FileAttr, Note)>>);

impl LastAttributes {
    /// Returns the table of the earlier process, if there was one.
    pub fn new(notes: &Notes) -> Self {
        use fuser::FileType::{BlockDevice, CharDevice, Directory, NamedPipe, Socket, Symlink};
        let mut table = LruCache::new(MAX_INODES);
        for found in notes.inherited(Kind::Attributes) {
            let [ino, mode, uid, gid, device, size, nanos] = found.words();
            let mut kinds = [Directory, Symlink, NamedPipe, Socket, CharDevice, BlockDevice].into_iter();
            let Some(kind) = kinds.find(|kind| u64::from(type_bits(*kind)) == mode & !PERMISSION_BITS) else {
                continue;
            };
            let time = UNIX_EPOCH + Duration::from_nanos(nanos);
            let attributes = FileAttr {
                ino: INodeNo(ino),
                kind,
                perm: (mode & PERMISSION_BITS) as u16,
                uid: uid as u32,
                gid: gid as u32,
                rdev: device as u32,
                size,
                atime: time,
                mtime: time,
                ctime: time,
                blksize: PREFERRED_IO_BYTES,
                ..ABSENT
            };
            table.put(ino, (attributes, found.keep()));
        }
        Self(Mutex::new(table))
    }

    pub fn put(&self, found: FileAttr, notes: &Notes) {
        let mode = type_bits(found.kind) | u32::from(found.perm);
        let nanos = found.mtime.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let words =
            [found.ino.0, mode.into(), found.uid.into(), found.gid.into(), found.rdev.into(), found.size, nanos];
        self.0.lock().put(found.ino.0, (found, notes.add(Kind::Attributes, &words)));
    }

    pub fn get(&self, ino: INodeNo) -> Option<FileAttr> {
        self.0.lock().get(&ino.0).map(|(found, _)| *found)
    }
}
