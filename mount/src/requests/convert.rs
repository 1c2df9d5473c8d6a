//! Attributes, flags and errors in the form of the kernel.

use std::time::UNIX_EPOCH;

use fuser::{
    Errno, FileAttr, FileType, Generation, INodeNo, LockOwner, LockType, Mode, OpenFlags, TimeOrNow, XattrFlags,
};
use pando_client::{Error, FileKind, FileLock, LockKind, Metadata, Reason, SetTime, XattrMode};
use pando_proto::mds::Attr;
use rustix::fs::OFlags;

use crate::Result;
use crate::mounted::Mounted;

/// Size that programs should choose for their reads and writes.
pub const PREFERRED_IO_BYTES: u32 = 64 << 10;
/// Unit of `st_blocks`.
pub const BLOCK_BYTES: u64 = 512;

/// Pando never uses an inode number again.
pub const GENERATION: Generation = Generation(0);

/// Attributes in the answer that a name does not exist.
pub const ABSENT: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: 0,
    flags: 0,
};

/// Converts an error. Programs know EIO for servers that cannot be reached.
pub fn errno(error: Error) -> Errno {
    crate::requests::space_log::note(&error);
    match error.reason() {
        Reason::Timeout | Reason::Unavailable | Reason::StaleSession => Errno::EIO,
        _ => Errno::from_i32(error.errno().0),
    }
}

/// Converts a kind of file for the kernel.
pub fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

/// Converts a kind of file for the cluster.
pub fn file_kind(kind: FileType) -> FileKind {
    match kind {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::NamedPipe => FileKind::Fifo,
        FileType::Socket => FileKind::Socket,
        FileType::CharDevice => FileKind::CharDevice,
        FileType::BlockDevice => FileKind::BlockDevice,
    }
}

/// Returns the bits of a mode.
pub fn mode(mode: Mode) -> u32 {
    mode.bits().into()
}

/// Converts the flags of setxattr(2).
pub fn xattr_mode(flags: XattrFlags) -> Result<XattrMode> {
    match flags {
        flags if flags.is_empty() => Ok(XattrMode::Set),
        XattrFlags::XATTR_CREATE => Ok(XattrMode::Create),
        XattrFlags::XATTR_REPLACE => Ok(XattrMode::Replace),
        _ => Err(Errno::EINVAL),
    }
}

/// Converts attributes. `ino` is the number that the kernel uses.
pub fn attributes(ino: INodeNo, found: &Metadata, mount: &Mounted) -> FileAttr {
    let Attr {
        mode,
        mode_with_acl,
        uid,
        gid,
        nlink,
        device,
        size,
        // `Metadata` converts these.
        kind: _,
        hole_bytes: _,
        atime: _,
        mtime: _,
        ctime: _,
        birth_time: _,
        // The caller has chosen the number.
        ino: _,
        lasting_ino: _,
        inherited_ino: _,
        // stat(2) has no place for these.
        entries: _,
        parent: _,
        version: _,
        received_at: _,
        digest: _,
        tag_ino: _,
        tag_version: _,
        is_unfilled: _,
        is_shared: _,
        is_guarded_link: _,
        origin_id: _,
        origin_snapshot: _,
    } = *found.as_proto();
    let options = &mount.options;
    FileAttr {
        ino,
        size,
        blocks: if found.is_file() { found.stored_len().div_ceil(BLOCK_BYTES) } else { 0 },
        atime: found.accessed(),
        mtime: found.modified(),
        ctime: found.changed(),
        crtime: found.created(),
        kind: file_type(found.kind()),
        // R101: without ACLs, the kernel checks only the mode.
        perm: if mount.has_acls { mode_with_acl.unwrap_or(mode) } else { mode } as u16,
        nlink,
        uid: options.uids.to_local(uid),
        gid: options.gids.to_local(gid),
        rdev: device,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

/// Converts a time of a `setattr`.
pub fn time(time: Option<TimeOrNow>) -> SetTime {
    match time {
        None => SetTime::Keep,
        Some(TimeOrNow::Now) => SetTime::Now,
        Some(TimeOrNow::SpecificTime(time)) => SetTime::At(time),
    }
}

pub fn flags(flags: OpenFlags) -> OFlags {
    OFlags::from_bits_retain(flags.0 as u32)
}

/// Returns true if the flags of open(2) allow reads.
pub fn reads(open: OpenFlags) -> bool {
    flags(open) & OFlags::RWMODE != OFlags::WRONLY
}

/// Returns true if the flags of open(2) allow writes.
pub fn writes(open: OpenFlags) -> bool {
    flags(open) & OFlags::RWMODE != OFlags::RDONLY
}

/// Returns true if the kernel opens a program for execve(2).
pub fn executes(open: OpenFlags) -> bool {
    const FMODE_EXEC: u32 = 0x20;
    flags(open).bits() & FMODE_EXEC != 0
}

/// Returns the permissions that an open needs: the sum of 4 (read), 2 (write) and 1 (execute).
pub fn access_mask(open: OpenFlags) -> u32 {
    if executes(open) { 1 } else { 4 * u32::from(reads(open)) + 2 * u32::from(writes(open)) }
}

/// Converts a lock, without its range.
pub fn file_lock(owner: LockOwner, kind: LockType, pid: u32) -> FileLock {
    let kind = match kind {
        LockType::Read => LockKind::Read,
        LockType::Write => LockKind::Write,
        LockType::Unlock => LockKind::Unspecified,
    };
    FileLock { owner: owner.0, kind: kind.into(), pid, ..FileLock::default() }
}

pub fn lock_type(kind: LockKind) -> LockType {
    match kind {
        LockKind::Read => LockType::Read,
        LockKind::Write => LockType::Write,
        LockKind::Unspecified => LockType::Unlock,
    }
}
