//! Requests of the kernel, and their replies. The methods of [`Call`] do the work.
//!
//! [`dispatch`] marks the requests that have other work in a snapshot. [`serve`] refuses changes there.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, INodeNo, InitFlags, IoctlFlags, KernelConfig,
    LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, StatxAttr,
    StatxMask, TimeOrNow, Whence, WriteFlags, XattrFlags,
};
use futures_util::FutureExt as _;
use pando_client::{AttributeChanges, FileKind, FileLock};

use crate::Result;
use crate::kernel_cache::moved_dirs::may_be_stand_in;
use crate::mounted::Mounted;
use crate::requests::answers::{answer, attr, created_on, data, empty, entry, opened, xattr};
use crate::requests::call::Call;
use crate::requests::convert;
use crate::requests::directory::Listed;
use crate::requests::locks::END_OF_FILE;
use crate::requests::operation::Operation::{self, *};
use crate::requests::read_replies::STREAM_READ_BYTES;
use crate::requests::serve::{Target, dispatch, serve};
use crate::requests::space::Space;

/// Unit of the sizes in a `statfs` answer.
const STATFS_BLOCK_BYTES: u32 = 4096;
/// Reads ahead and releases that the kernel may have open.
const MAX_BACKGROUND_REQUESTS: u16 = 256;

/// The mounted file system.
pub struct MountedFilesystem(pub Arc<Mounted>);

fn target<'t>(operation: Operation, ino: INodeNo, locked: &'t [INodeNo]) -> Target<'t> {
    Target { operation, ino, locked, is_direct: false, is_large: false, mapped_by: None }
}

fn has_direct_flag(flags: OpenFlags) -> bool {
    convert::flags(flags).contains(rustix::fs::OFlags::DIRECT)
}

fn owned(name: &OsStr) -> Vec<u8> {
    name.as_bytes().to_vec()
}

impl Filesystem for MountedFilesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let mut wanted = InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_ASYNC_DIO
            | InitFlags::FUSE_AUTO_INVAL_DATA
            | InitFlags::FUSE_CACHE_SYMLINKS
            // The ranks clear setuid and setgid bits themselves.
            | InitFlags::FUSE_HANDLE_KILLPRIV_V2
            | InitFlags::FUSE_EXPORT_SUPPORT;
        // R168: without this flag, the kernel refuses a shared mapping of a direct open.
        wanted.set(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP, self.0.options.shares_mappings);
        // The kernel keeps the locks itself then, as for a local disk.
        wanted.set(InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS, !self.0.snapshots.shows_one());
        // Attributes in listings are of use only if the kernel may keep names (R43).
        let keeps_names =
            config.capabilities().contains(InitFlags::FUSE_HAS_EXPIRE_ONLY) || self.0.snapshots.shows_one();
        wanted.set(InitFlags::FUSE_DO_READDIRPLUS, keeps_names);
        // Each inode then costs a further request, if others than its owner use it.
        wanted.set(InitFlags::FUSE_POSIX_ACL | InitFlags::FUSE_DONT_MASK, self.0.has_acls);
        if self.0.options.allows_idmap {
            if !config.capabilities().contains(InitFlags::FUSE_ALLOW_IDMAP) {
                return Err(io::Error::other("the option `idmap` needs Linux 6.12 or newer: leave it out"));
            }
            wanted |= InitFlags::FUSE_ALLOW_IDMAP;
        }
        self.0.kernel.set_capabilities(config.capabilities());
        self.0.facts.update(|facts| facts.capabilities = config.capabilities().bits());
        self.0.facts.update(|facts| facts.kernel_version = config.kernel_abi().1.into());
        // This flag changes the layout of a request. After a hand-over, the kernel keeps the layout of the first program.
        config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
        let _ = config.set_max_background(MAX_BACKGROUND_REQUESTS);
        config
            .add_capabilities(wanted & config.capabilities())
            .map_err(|_| io::Error::other("the kernel refuses its own features"))
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<()> {
        self.0.interrupt(id);
        Ok(())
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        if self.0.kernel.moved_dirs.lock().forget(ino.0, lookups) {
            return;
        }
        let ino = self.0.kernel.to_cluster(ino);
        if self.0.snapshots.contains(ino) {
            return self.0.snapshots.nodes.forget(ino, lookups);
        }
        self.0.kernel.pages(|pages| pages.forget(ino));
    }

    fn lookup(&self, request: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let answer = entry(&self.0, request, reply);
        serve(&self.0, request, target(Lookup, dir, &[dir]), |call| dispatch!(call.lookup(owned(name))), answer);
    }

    fn getattr(&self, request: &Request, ino: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr) {
        let answer = attr(&self.0, reply);
        serve(&self.0, request, target(Getattr, ino, &[]), |call| dispatch!(call.getattr(handle)), answer);
    }

    fn statx(&self, request: &Request, ino: INodeNo, _: Option<FileHandle>, _: StatxMask, reply: ReplyStatx) {
        let mount = Arc::clone(&self.0);
        let with_birth = |found: FileAttr| StatxAttr { btime: Some(found.crtime), ..found.into() };
        let answer = answer!(reply, |(found, timeout)| reply.statx(&timeout, &with_birth(mount.shown(found))));
        serve(&self.0, request, target(Statx, ino, &[]), |call| dispatch!(call.getattr(None)), answer);
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        SetAttr { mode, uid, gid, size, atime, mtime, .. }: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        // A change of the size sets the time by itself, also for a user who does not own the file.
        let mtime = mtime.filter(|time| size.is_none() || *time != TimeOrNow::Now);
        let (mode, accessed, modified) = (mode.map(convert::mode), convert::time(atime), convert::time(mtime));
        let changes = AttributeChanges { mode, uid, gid, size, min_size: None, accessed, modified };
        let answer = attr(&self.0, reply);
        let work = |call: Call| call.setattr(changes, handle.is_some()).boxed();
        serve(&self.0, request, target(Setattr, ino, &[ino]), work, answer);
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        serve(&self.0, request, target(Readlink, ino, &[]), |call| dispatch!(call.readlink()), data(reply));
    }

    fn mknod(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        device: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = convert::file_kind(kind);
        let work = |call: Call| {
            call.owned_by(owner).masked_by(umask).create_node(owned(name), kind, convert::mode(mode), device).boxed()
        };
        serve(&self.0, request, target(Mknod, dir, &[dir]), work, entry(&self.0, request, reply));
    }

    fn mkdir(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = FileKind::Directory;
        let work = |call: Call| {
            call.owned_by(owner).masked_by(umask).create_node(owned(name), kind, convert::mode(mode), 0).boxed()
        };
        serve(&self.0, request, target(Mkdir, dir, &[dir]), work, entry(&self.0, request, reply));
    }

    fn symlink(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        to: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let work = |call: Call| call.owned_by(owner).symlink(owned(name), owned(to.as_os_str())).boxed();
        serve(&self.0, request, target(Symlink, dir, &[dir]), work, entry(&self.0, request, reply));
    }

    fn link(&self, request: &Request, existing: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let answer = entry(&self.0, request, reply);
        serve(&self.0, request, target(Link, dir, &[dir]), |call| call.link(owned(name), existing.0).boxed(), answer);
    }

    fn create(
        &self,
        request: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let work =
            |call: Call| call.owned_by(owner).masked_by(umask).create(owned(name), convert::mode(mode), flags).boxed();
        serve(&self.0, request, target(Create, dir, &[dir]), work, created_on(&self.0, request, reply));
    }

    fn tmpfile(
        &self,
        request: &Request,
        dir: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let work =
            |call: Call| call.owned_by(owner).masked_by(umask).create_unnamed(convert::mode(mode), flags).boxed();
        serve(&self.0, request, target(Tmpfile, dir, &[]), work, created_on(&self.0, request, reply));
    }

    fn unlink(&self, request: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        serve(&self.0, request, target(Unlink, dir, &[dir]), |call| call.unlink(owned(name)).boxed(), empty(reply));
    }

    fn rmdir(&self, request: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        serve(&self.0, request, target(Rmdir, dir, &[dir]), |call| call.rmdir(owned(name)).boxed(), empty(reply));
    }

    fn rename(
        &self,
        request: &Request,
        dir: INodeNo,
        from: &OsStr,
        new_dir: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        whiteout: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to_dir, to) = (owned(from), self.0.kernel.to_cluster(new_dir), owned(to));
        let is_under_stand_in = may_be_stand_in(dir.0) || may_be_stand_in(new_dir.0);
        let work = |call: Call| call.rename(from, to_dir, to, flags, whiteout, is_under_stand_in).boxed();
        serve(&self.0, request, target(Rename, dir, &[dir, new_dir]), work, empty(reply));
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        serve(&self.0, request, target(Open, ino, &[]), |call| dispatch!(call.open(flags)), opened(reply));
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // The kernel names an owner only for reads that bypass its pages.
        let fills_pages = owner.is_none();
        if fills_pages {
            self.0.note_fill(ino, request.pid(), offset..offset.saturating_add(size.into()));
        }
        let is_large = size >= STREAM_READ_BYTES;
        let target = Target { is_direct: has_direct_flag(flags), is_large, ..target(Read, ino, &[]) };
        let mount = Arc::clone(&self.0);
        let reader = request.pid();
        let answer = answer!(reply, |bytes| {
            if let Some(metrics) = &mount.metrics {
                metrics.read_bytes.inc_by(Bytes::len(&bytes) as f64);
            }
            mount.read_replies.send(reply, bytes, size, reader);
        });
        serve(&self.0, request, target, |call| dispatch!(call.read(handle, offset, size, fills_pages)), answer);
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        kind: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (length, data) = (data.len() as u32, pando_rpc::buffer::Buffer::copy_of(data));
        if let Some(metrics) = &self.0.metrics {
            metrics.written_bytes.inc_by(length.into());
        }
        let answer = answer!(reply, |()| reply.written(length));
        let mapped_by = kind.contains(WriteFlags::FUSE_WRITE_CACHE).then_some(handle);
        let is_direct = has_direct_flag(flags) && mapped_by.is_none();
        let target = Target { is_direct, is_large: length >= STREAM_READ_BYTES, mapped_by, ..target(Write, ino, &[]) };
        serve(&self.0, request, target, |call| call.write(handle, offset, data, kind, flags).boxed(), answer);
    }

    fn flush(&self, request: &Request, ino: INodeNo, handle: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        serve(&self.0, request, target(Flush, ino, &[]), |call| dispatch!(call.flush(handle, owner)), empty(reply));
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        serve(&self.0, request, target(Release, ino, &[]), |call| dispatch!(call.release(handle)), empty(reply));
    }

    fn fsync(&self, request: &Request, ino: INodeNo, handle: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        serve(&self.0, request, target(Fsync, ino, &[]), |call| dispatch!(call.fsync(handle)), empty(reply));
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let work = |call: Call| call.fallocate(handle, offset, length, mode).boxed();
        serve(&self.0, request, target(Fallocate, ino, &[]), work, empty(reply));
    }

    fn copy_file_range(
        &self,
        request: &Request,
        source: INodeNo,
        _: FileHandle,
        start: u64,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        _: fuser::CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        // The kernel then copies the bytes itself, and does not ask again.
        if !self.0.options.shares_copies {
            return reply.error(Errno::ENOSYS);
        }
        if let Err(errno) = self.0.check_damage(source.0) {
            return reply.error(errno);
        }
        let share = |call: Call| call.share(handle, offset, source.0, start..start.saturating_add(length)).boxed();
        let answer = answer!(reply, |bytes| reply.copied(u32::into(bytes)));
        serve(&self.0, request, target(CopyFileRange, ino, &[]), share, answer);
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let answer = answer!(reply, |found| reply.offset(found));
        serve(&self.0, request, target(Lseek, ino, &[]), |call| dispatch!(call.lseek(handle, offset, whence)), answer);
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _command: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    fn opendir(&self, request: &Request, dir: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        serve(&self.0, request, target(Opendir, dir, &[]), |call| dispatch!(call.opendir()), opened(reply));
    }

    fn readdir(&self, request: &Request, dir: INodeNo, handle: FileHandle, offset: u64, reply: ReplyDirectory) {
        let answer = answer!(reply, |listed| Listed::reply(&listed, reply));
        serve(&self.0, request, target(Readdir, dir, &[dir]), |call| dispatch!(call.readdir(handle, offset)), answer);
    }

    fn readdirplus(&self, request: &Request, dir: INodeNo, handle: FileHandle, offset: u64, reply: ReplyDirectoryPlus) {
        let answer = answer!(reply, |listed| Listed::reply_with_attributes(&listed, reply));
        serve(&self.0, request, target(Readdir, dir, &[dir]), |call| dispatch!(call.readdir(handle, offset)), answer);
    }

    fn releasedir(&self, request: &Request, dir: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        serve(&self.0, request, target(Releasedir, dir, &[]), |call| call.releasedir(handle).boxed(), empty(reply));
    }

    fn fsyncdir(&self, request: &Request, dir: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        serve(&self.0, request, target(Fsyncdir, dir, &[dir]), |call| call.sync_directory().boxed(), empty(reply));
    }

    fn syncfs(&self, request: &Request, ino: INodeNo, reply: ReplyEmpty) {
        serve(&self.0, request, target(Syncfs, ino, &[]), |call| call.sync_all().boxed(), empty(reply));
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let answer = answer!(reply, |Space { bytes, inodes: [inodes, free_inodes], max_name_bytes }| {
            let block_bytes = STATFS_BLOCK_BYTES;
            let [total, free] = bytes.map(|bytes| bytes / u64::from(block_bytes));
            reply.statfs(total, free, free, inodes, free_inodes, block_bytes, max_name_bytes, block_bytes);
        });
        serve(&self.0, request, target(Statfs, ino, &[]), |call| call.statfs().boxed(), answer);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let work = |call: Call| call.setxattr(owned(name), value.to_vec(), flags).boxed();
        serve(&self.0, request, target(Setxattr, ino, &[ino]), work, empty(reply));
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let work = |call: Call| dispatch!(call.getxattr(owned(name)));
        serve(&self.0, request, target(Getxattr, ino, &[]), work, xattr(reply, size));
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        serve(&self.0, request, target(Listxattr, ino, &[]), |call| dispatch!(call.listxattr()), xattr(reply, size));
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let work = |call: Call| call.removexattr(owned(name)).boxed();
        serve(&self.0, request, target(Removexattr, ino, &[ino]), work, empty(reply));
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let wanted = FileLock { start, end, ..convert::file_lock(owner, kind, 0) };
        let answer = answer!(reply, |conflict| {
            let held: FileLock = Option::unwrap_or_default(conflict);
            reply.locked(held.start, held.end, convert::lock_type(held.kind()), held.pid);
        });
        serve(&self.0, request, target(Getlk, ino, &[]), |call| dispatch!(call.test_lock(handle, wanted)), answer);
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let wanted = FileLock { start, end, ..convert::file_lock(owner, kind, pid) };
        let work = |call: Call| dispatch!(call.set_lock(handle, wanted, waits));
        serve(&self.0, request, target(Setlk, ino, &[]), work, empty(reply));
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let wanted = FileLock { end: END_OF_FILE, is_flock: true, ..convert::file_lock(owner, kind, pid) };
        let work = |call: Call| dispatch!(call.set_lock(handle, wanted, waits));
        serve(&self.0, request, target(Flock, ino, &[]), work, empty(reply));
    }
}
