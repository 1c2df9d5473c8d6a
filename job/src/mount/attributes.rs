//! The attributes of a job's inodes in the form of the kernel, and the other way round.

use std::time::{Duration, UNIX_EPOCH};

use fuser::{Errno, FileAttr, FileType, INodeNo, TimeOrNow};
use pando_client::internal::{file_kind_of, from_nanos};
use pando_fuse::shared::convert::{self, BLOCK_BYTES, PREFERRED_IO_BYTES};
use pando_job_tree::{NodeId, Tree};
use pando_proto::mds::FileKind;
use pando_rpc::{Clock as _, SystemClock};

pub fn errno(errno: pando_proto::Errno) -> Errno {
    Errno::from_i32(errno.0)
}

/// Returns the time for a change.
pub fn now() -> i64 {
    SystemClock.wall_nanos()
}

/// Converts a time of a `setattr`. One that the cluster cannot store becomes the nearest one that it can.
pub fn nanos(time: TimeOrNow, now: i64) -> i64 {
    let TimeOrNow::SpecificTime(time) = time else { return now };
    let count = |span: Duration| i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -count(before.duration()), count)
}

pub fn file_type(kind: FileKind) -> FileType {
    file_kind_of(kind).map_or(FileType::RegularFile, convert::file_type)
}

/// Returns the attributes of an inode.
pub fn of(tree: &Tree, id: NodeId) -> pando_job_tree::Result<FileAttr> {
    let (found, stored_bytes) = tree.attributes(id)?;
    Ok(FileAttr {
        ino: INodeNo(id.0),
        size: found.size,
        // A mapping may have data that only the kernel knows, and `tar --sparse` does not read a file without blocks.
        blocks: stored_bytes.div_ceil(BLOCK_BYTES).max(u64::from(found.kind == FileKind::File && found.size > 0)),
        atime: from_nanos(found.atime),
        mtime: from_nanos(found.mtime),
        ctime: from_nanos(found.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(found.kind),
        perm: found.mode as u16,
        nlink: found.links,
        uid: found.uid,
        gid: found.gid,
        rdev: found.device,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    })
}
