//! Requests about the [`Frame`] around a mounted snapshot: a directory and a file that only the mount has.

use std::time::SystemTime;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType};
use pando_client::FileKind;

use crate::Result;
use crate::handles::listing::Page;
use crate::options::Frame;
use crate::requests::convert::{ABSENT, BLOCK_BYTES, PREFERRED_IO_BYTES};
use crate::snapshots::call::SnapshotCall;

/// The numbers of the directory and of its file. No inode of a cluster has them: their lower 48 bits are 0.
pub const FRAME_DIR: u64 = 1 << 48;
const FRAME_FILE: u64 = 2 << 48;
/// The number of the cluster's root in a frame. The kernel calls the frame 1.
pub const FRAMED_ROOT: u64 = 3 << 48;

/// A frame with the facts of its mount.
pub struct MountedFrame {
    pub frame: Frame,
    /// The number of the mounted directory.
    pub top: u64,
    /// The time of the mount. Backup programs thus see a changed file in each run.
    pub made_at: SystemTime,
}

impl MountedFrame {
    /// Returns the names with their numbers, in their order.
    fn entries(&self) -> Vec<(&[u8], u64, FileKind)> {
        let mut entries = vec![(&self.frame.name[..], self.top, FileKind::Directory)];
        if let Some((name, _)) = &self.frame.file {
            entries.push((&name[..], FRAME_FILE, FileKind::File));
        }
        entries.sort_unstable_by_key(|(name, ..)| *name);
        entries
    }

    pub fn find(&self, name: &[u8]) -> Option<u64> {
        self.entries().into_iter().find(|(entry, ..)| *entry == name).map(|(_, ino, _)| ino)
    }

    /// Returns all entries after a name.
    pub fn page_after(&self, after: &[u8]) -> Page {
        Page::new(FRAME_DIR, self.entries().into_iter().filter(|(name, ..)| *name > after))
    }

    fn content(&self) -> Bytes {
        self.frame.file.as_ref().map(|(_, content)| content.clone()).unwrap_or_default()
    }

    pub fn read(&self, offset: u64, size: u32) -> Bytes {
        let content = self.content();
        let start = offset.min(content.len() as u64) as usize;
        content.slice(start..content.len().min(start + size as usize))
    }

    /// Returns the next data or the next hole of the file, which has its only hole at the end.
    pub fn seek(&self, offset: u64, seeks_data: bool) -> Result<u64> {
        let size = self.content().len() as u64;
        if offset >= size {
            return Err(Errno::ENXIO);
        }
        Ok(if seeks_data { offset } else { size })
    }
}

impl SnapshotCall {
    /// Returns the frame, if the request is addressed to its directory or to its file.
    pub fn frame(&self) -> Option<&MountedFrame> {
        self.state().frame.as_ref().filter(|_| matches!(self.ino, FRAME_DIR | FRAME_FILE))
    }

    pub fn attributes_in_frame(&self, frame: &MountedFrame) -> FileAttr {
        let time = frame.made_at;
        let shared = FileAttr {
            ino: self.mount.kernel.to_kernel(self.ino),
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            blksize: PREFERRED_IO_BYTES,
            ..ABSENT
        };
        if self.ino == FRAME_DIR {
            return FileAttr { kind: FileType::Directory, perm: 0o700, nlink: 3, ..shared };
        }
        let size = frame.content().len() as u64;
        FileAttr { size, blocks: size.div_ceil(BLOCK_BYTES), perm: 0o600, nlink: 1, ..shared }
    }
}
