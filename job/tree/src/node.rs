//! [`Node`]: one inode of a job.

use pando_proto::Errno;
use pando_proto::mds::{ContentId, FileKind};

use crate::Result;
use crate::content::Content;
use crate::directory::Directory;
use crate::xattrs::Xattrs;

pub(crate) const S_ISUID: u32 = 0o4000;
pub(crate) const S_ISGID: u32 = 0o2000;
const GROUP_EXECUTE: u32 = 0o010;
/// The size that each directory shows.
pub(crate) const DIRECTORY_BYTES: u64 = 4096;

/// The inode number that programs see. It lasts through promotions (R158).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The top directory.
    pub const TOP: Self = Self(1);
}

/// The attributes of an inode. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the fields are those of stat(2)")]
pub struct Attributes {
    pub kind: FileKind,
    /// The permissions, with the setuid, setgid and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub links: u32,
    pub device: u32,
    pub size: u64,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
}

/// The first name of an inode in the base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct BaseName {
    pub dir: NodeId,
    /// The index among the directory's entries of the base.
    pub index: u32,
}

/// The bytes of a file.
#[derive(Debug, Default)]
pub(crate) struct FileBody {
    /// The content in the base, if that has an id, and its bytes outside of known holes.
    pub id: Option<ContentId>,
    pub base_stored_bytes: u64,
    /// Set by the first change of the bytes or of the size.
    pub changed: Option<Box<Content>>,
    /// The kernel has read the file, or written a whole page of it. Without that, it has no page that a program could map.
    pub has_had_pages: bool,
}

#[derive(Debug)]
pub(crate) enum Body {
    File(FileBody),
    Directory(Directory),
    Symlink(Box<[u8]>),
    Special,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub attributes: Attributes,
    pub body: Body,
    pub xattrs: Xattrs,
    /// Not set for an inode that the job has made, nor for the top.
    pub base_name: Option<BaseName>,
    /// The base does not have the inode as it is now.
    pub is_changed: bool,
    /// The references of the kernel. An inode without a name lives until they are gone.
    pub lookups: u64,
}

impl Node {
    pub fn is_dir(&self) -> bool {
        matches!(self.body, Body::Directory(_))
    }

    pub fn directory(&self) -> Result<&Directory> {
        if let Body::Directory(directory) = &self.body { Ok(directory) } else { Err(Errno::ENOTDIR) }
    }

    pub fn directory_mut(&mut self) -> Result<&mut Directory> {
        if let Body::Directory(directory) = &mut self.body { Ok(directory) } else { Err(Errno::ENOTDIR) }
    }

    pub fn file(&self) -> Result<&FileBody> {
        match &self.body {
            Body::File(file) => Ok(file),
            Body::Directory(_) => Err(Errno::EISDIR),
            _ => Err(Errno::EINVAL),
        }
    }

    /// Returns the bytes of a file for a change.
    pub fn content_mut(&mut self) -> Result<&mut Content> {
        match &mut self.body {
            Body::File(file) => Ok(file.changed.get_or_insert_with(|| Box::new(Content::over(self.attributes.size)))),
            Body::Directory(_) => Err(Errno::EISDIR),
            _ => Err(Errno::EINVAL),
        }
    }

    /// Notes that the kernel may keep a page of a file from now on.
    pub fn note_pages(&mut self) {
        if let Body::File(file) = &mut self.body {
            file.has_had_pages = true;
        }
    }

    /// Marks a change of the inode itself.
    pub fn touch(&mut self, now: i64) {
        self.attributes.ctime = now;
        self.is_changed = true;
    }

    /// Marks a change of its bytes or entries.
    pub fn touch_content(&mut self, now: i64) {
        self.attributes.mtime = now;
        self.touch(now);
    }

    /// Removes the capabilities of a file. With `clears_setuid`, also the bits by which it runs as its owner or group.
    pub fn clear_privileges(&mut self, clears_setuid: bool) {
        self.xattrs.remove(b"security.capability");
        if clears_setuid {
            let mode = &mut self.attributes.mode;
            *mode &= if *mode & GROUP_EXECUTE == 0 { !S_ISUID } else { !(S_ISUID | S_ISGID) };
        }
    }
}
