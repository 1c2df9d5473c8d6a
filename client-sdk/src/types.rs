//! Types of arguments and results.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use pando_proto::{Epoch, Ino, Rank, SubtreeId, mds};

use crate::{Error, Result};

/// Kind of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A socket of the local machine.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl FileKind {
    pub(crate) fn from_proto(kind: i32) -> Result<Self> {
        match mds::FileKind::try_from(kind) {
            Ok(mds::FileKind::File) => Ok(Self::File),
            Ok(mds::FileKind::Directory) => Ok(Self::Directory),
            Ok(mds::FileKind::Symlink) => Ok(Self::Symlink),
            Ok(mds::FileKind::Fifo) => Ok(Self::Fifo),
            Ok(mds::FileKind::Socket) => Ok(Self::Socket),
            Ok(mds::FileKind::CharDevice) => Ok(Self::CharDevice),
            Ok(mds::FileKind::BlockDevice) => Ok(Self::BlockDevice),
            Ok(mds::FileKind::Unspecified) | Err(_) => Err(Error::protocol("an unknown kind of inode")),
        }
    }

    pub(crate) fn to_proto(self) -> mds::FileKind {
        match self {
            Self::File => mds::FileKind::File,
            Self::Directory => mds::FileKind::Directory,
            Self::Symlink => mds::FileKind::Symlink,
            Self::Fifo => mds::FileKind::Fifo,
            Self::Socket => mds::FileKind::Socket,
            Self::CharDevice => mds::FileKind::CharDevice,
            Self::BlockDevice => mds::FileKind::BlockDevice,
        }
    }
}

/// Attributes of an inode at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    kind: FileKind,
    attr: mds::Attr,
}

impl Metadata {
    pub(crate) fn from_proto(attr: Option<mds::Attr>) -> Result<Self> {
        let attr = attr.ok_or_else(|| Error::protocol("no attributes"))?;
        Ok(Self { kind: FileKind::from_proto(attr.kind)?, attr })
    }

    /// File, directory or symlink.
    pub fn kind(&self) -> FileKind {
        self.kind
    }
    /// Returns whether the inode is a regular file.
    pub fn is_file(&self) -> bool {
        self.kind == FileKind::File
    }
    /// Returns whether the inode is a directory.
    pub fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }
    /// Returns whether the inode is a symlink.
    pub fn is_symlink(&self) -> bool {
        self.kind == FileKind::Symlink
    }
    /// Size in bytes.
    pub fn len(&self) -> u64 {
        self.attr.size
    }
    /// Returns whether the size is 0.
    pub fn is_empty(&self) -> bool {
        self.attr.size == 0
    }
    /// Largest number of bytes that the content occupies. Known holes of a sparse file are not counted.
    pub fn stored_len(&self) -> u64 {
        self.attr.size.saturating_sub(self.attr.hole_bytes)
    }
    /// Inode number.
    pub fn ino(&self) -> u64 {
        self.attr.ino
    }
    /// Permission bits with setuid, setgid and sticky: 07777. With an ACL, the bits of the group are its mask.
    pub fn mode(&self) -> u32 {
        self.attr.mode_with_acl.unwrap_or(self.attr.mode)
    }
    /// True if the inode has an ACL or a default ACL. They are the extended attributes `system.posix_acl_access` and
    /// `system.posix_acl_default`.
    pub fn has_acl(&self) -> bool {
        self.attr.mode_with_acl.is_some()
    }
    /// User id of the owner.
    pub fn uid(&self) -> u32 {
        self.attr.uid
    }
    /// Group id.
    pub fn gid(&self) -> u32 {
        self.attr.gid
    }
    /// Number of hard links.
    pub fn nlink(&self) -> u32 {
        self.attr.nlink
    }
    /// Number of the device, if the inode is one: `st_rdev` of stat(2).
    pub fn device(&self) -> u32 {
        self.attr.device
    }
    /// Number of entries, if the inode is a directory.
    pub fn entries(&self) -> u64 {
        self.attr.entries
    }
    /// Version of the inode. It rises with each change.
    pub fn version(&self) -> u64 {
        self.attr.version
    }
    /// The digest of a [`put`](crate::Client::put), unless the content has changed since.
    pub fn digest(&self) -> Option<mds::Digest> {
        self.as_proto().digest
    }
    /// A value for [`Condition::tagged`](crate::Condition::tagged). It changes with each change of the content that has
    /// reached the cluster. A file keeps it through renames, changes of its attributes, snapshots and clones.
    pub fn tag(&self) -> mds::Digest {
        self.as_proto().tag()
    }
    /// Time of the last recorded read of the content.
    pub fn accessed(&self) -> SystemTime {
        from_nanos(self.attr.atime)
    }
    /// Time of the last change of the content.
    pub fn modified(&self) -> SystemTime {
        from_nanos(self.attr.mtime)
    }
    /// Time of the last change of the inode.
    pub fn changed(&self) -> SystemTime {
        from_nanos(self.attr.ctime)
    }
    /// Time of creation.
    pub fn created(&self) -> SystemTime {
        from_nanos(self.attr.birth_time)
    }
    /// Returns true for `.snapshots` and for all below it. These inodes never change.
    pub fn is_in_snapshot(&self) -> bool {
        Ino(self.attr.ino).is_in_snapshot()
    }

    /// The attributes as the server sent them, with times in nanoseconds.
    pub fn as_proto(&self) -> &mds::Attr {
        &self.attr
    }
}

/// Converts the nanoseconds since 1970 that messages and records contain.
pub fn from_nanos(nanos: i64) -> SystemTime {
    let distance = Duration::from_nanos(nanos.unsigned_abs());
    if nanos < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

/// New value for a time; see [`Client::set_times`](crate::Client::set_times).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum SetTime {
    /// The time stays as it is.
    #[default]
    Keep,
    /// The time of the server's clock.
    Now,
    /// The given time.
    At(SystemTime),
}

impl SetTime {
    /// Converts the value for a request: (nanoseconds, now). Times beyond the range of 64 bits become the nearest
    /// possible time.
    pub(crate) fn to_wire(self) -> (Option<i64>, bool) {
        match self {
            Self::Keep => (None, false),
            Self::Now => (None, true),
            Self::At(time) => (Some(to_nanos(time)), false),
        }
    }
}

fn to_nanos(time: SystemTime) -> i64 {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_nanos()).map_or(i64::MIN, |nanos| -nanos),
    }
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    name: Bytes,
    ino: u64,
    kind: FileKind,
    metadata: Option<Metadata>,
    body: Option<Bytes>,
    is_lost: bool,
    /// The objects of a file in a snapshot or in a clone.
    pub(crate) shared: Option<mds::SharedObjects>,
}

impl DirEntry {
    pub(crate) fn from_proto(entry: mds::DirEntry) -> Result<Self> {
        let bad = entry.name.is_empty() || entry.name.contains(&b'/') || entry.name.contains(&0);
        if bad || &entry.name[..] == b"." || &entry.name[..] == b".." {
            return Err(Error::protocol("an impossible name in a listing"));
        }
        let metadata = entry.attr.map(|attr| Metadata::from_proto(Some(attr))).transpose()?;
        let kind = FileKind::from_proto(entry.kind)?;
        let shared = entry.placement.and_then(|placement| placement.shared);
        Ok(Self { name: entry.name, ino: entry.ino, kind, metadata, body: entry.body, is_lost: false, shared })
    }

    pub(crate) fn with_metadata(self, metadata: Metadata) -> Self {
        Self { kind: metadata.kind(), metadata: Some(metadata), ..self }
    }

    pub(crate) fn into_lost(self) -> Self {
        Self { is_lost: true, ..self }
    }

    /// True if the listing requested the attributes, and the cluster has lost them. Each use of the name fails with EIO.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }
    /// The name.
    pub fn file_name(&self) -> OsString {
        OsString::from_vec(self.name.to_vec())
    }
    /// The name as bytes.
    pub fn name(&self) -> &[u8] {
        &self.name
    }
    pub(crate) fn name_bytes(&self) -> &Bytes {
        &self.name
    }
    /// Inode number.
    pub fn ino(&self) -> u64 {
        self.ino
    }
    /// File, directory or symlink.
    pub fn kind(&self) -> FileKind {
        self.kind
    }
    /// The attributes, if the listing requested them and the caller may search the directory.
    pub fn metadata(&self) -> Option<&Metadata> {
        self.metadata.as_ref()
    }
    /// The content of an inline file, if the listing requested bodies and the caller may read the file.
    pub fn body(&self) -> Option<&Bytes> {
        self.body.as_ref()
    }
}

/// Subtree and rank that serve a path; see [`Client::locate`](crate::Client::locate).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The subtree that the inode belongs to.
    pub subtree: SubtreeId,
    /// Epoch of the subtree.
    pub epoch: Epoch,
    /// The rank that owns the subtree.
    pub rank: Rank,
    /// Address of the rank, as `host:port`.
    pub address: String,
    /// Inode number.
    pub ino: Ino,
    /// The path from the root of the subtree. It is empty for the root itself. If the original path had a `..` or a
    /// symlink, the path begins at the directory where the original path entered the subtree.
    pub path: PathBuf,
}

/// Space of the file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FsStats {
    /// Capacity.
    pub total_bytes: u64,
    /// Used space.
    pub used_bytes: u64,
    /// Free space.
    pub free_bytes: u64,
    /// Largest length of a name.
    pub max_name_bytes: u32,
    /// Largest size of an inline body, in directories without a limit.
    pub inline_limit: u64,
}

/// Inline limit in force in a directory: files up to this size are stored with their inodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineLimit {
    /// The limit in bytes. 0 means that all files are in objects.
    pub bytes: u64,
    /// The place where the limit was set.
    pub source: InlineLimitSource,
    /// The reason for the number of bytes, if the rank has chosen it ([`DirectoryLimit::Auto`]). Empty otherwise.
    pub reason: String,
}

/// Inline limit to set on a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryLimit {
    /// Largest inline file in bytes, at most 256 KiB. 0 keeps all files in objects.
    Bytes(u64),
    /// The rank chooses between 4 and 256 KiB, from the sizes of the files that are written and read in the directory
    /// and below it.
    Auto,
    /// The directory has no limit, and inherits that of the directories above it.
    Inherit,
}

/// The place where an inline limit was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InlineLimitSource {
    /// The setting `inline_limit` of the cluster.
    Cluster,
    /// A directory: the one that was asked for, or one above it.
    Directory {
        /// Inode number of the directory.
        ino: u64,
        /// Path of the directory. `None` if the path that was asked for leads through a symlink, so that the directory
        /// is not a part of it.
        path: Option<PathBuf>,
    },
}

/// Behaviour of a rename if the new name exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RenameMode {
    /// Replace the other inode, as rename(2).
    #[default]
    Replace,
    /// Fail with EEXIST.
    NoReplace,
    /// Exchange the two names. Both must exist.
    Exchange,
}

/// Behaviour of [`Client::set_xattr`](crate::Client::set_xattr) if the attribute exists or is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum XattrMode {
    /// Create or replace the attribute.
    #[default]
    Set,
    /// Fail with EEXIST if the attribute exists.
    Create,
    /// Fail with ENODATA if the attribute is missing.
    Replace,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_keep_their_value_also_before_1970() {
        for nanos in [0, 1, -1, 1_700_000_000_123_456_789, -86_400_000_000_000, i64::MAX] {
            assert_eq!(to_nanos(from_nanos(nanos)), nanos);
        }
    }

    #[test]
    fn invalid_entries_of_a_listing_are_refused() {
        for name in ["", ".", "..", "a/b", "a\0"] {
            let entry = mds::DirEntry { name: name.into(), kind: 1, ..Default::default() };
            assert!(DirEntry::from_proto(entry).is_err(), "{name:?}");
        }
        assert!(DirEntry::from_proto(mds::DirEntry { name: "a".into(), kind: 77, ..Default::default() }).is_err());
    }
}
