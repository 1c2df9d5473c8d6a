//! The requests of the kernel to the mount of a job, and their replies (R160).
//!
//! Nobody else changes the tree, so the kernel keeps names, attributes and pages for ever. Each request is answered at once,
//! except for a read that needs the cluster. Flushes, syncs and locks get ENOSYS, after which the kernel sends no more.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags, IoctlFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
    Request, SecurityContext, SetAttr, TimeOrNow, Whence, WriteFlags, XattrFlags,
};
use pando_client::internal::{kind_in_message, xattr_mode_in_message};
use pando_fuse::shared::convert::{self, ABSENT, GENERATION};
use pando_fuse::shared::{IS_SAFE_FOR_FILES, NO_HANDLE, SpinGuard, data, empty, xattr};
use pando_fuse::{Result, answer};
use pando_job_tree::{AttributeChanges, NewNode, NodeId, Owner, RenameMode, Sought, Tree, XattrChange};
use pando_proto::MAX_NAME_BYTES;
use pando_proto::mds::{FileKind, XattrMode};

use super::{FOR_EVER, JobFilesystem, change_tree, id};
use crate::mount::LoadedJob;
use crate::mount::attributes::{self, errno, file_type, nanos};
use crate::mount::contents::BaseFile;

/// Reads ahead that the kernel may have open.
const MAX_BACKGROUND_REQUESTS: u16 = 256;
/// The flags of an open file, on a kernel that sends opens.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_NOFLUSH);

fn new_node(kind: FileKind, mode: Mode, umask: Mode, fuser::Owner { uid, gid, .. }: fuser::Owner) -> NewNode<'static> {
    let [mode, umask] = [mode, umask].map(convert::mode);
    NewNode { kind, mode, umask, owner: Owner { uid, gid }, device: 0, link_target: b"" }
}

fn entry(reply: ReplyEntry) -> impl FnOnce(Result<FileAttr>) {
    answer!(reply, |found| reply.entry(&FOR_EVER, &found, GENERATION))
}

fn attr(reply: ReplyAttr, lifetime: Duration) -> impl FnOnce(Result<FileAttr>) {
    answer!(reply, |found| reply.attr(&lifetime, &found))
}

fn created(reply: ReplyCreate) -> impl FnOnce(Result<FileAttr>) {
    answer!(reply, |found| reply.created(&FOR_EVER, &found, GENERATION, NO_HANDLE, OPEN_FLAGS))
}

/// Completes a read with the bytes of the base.
fn complete_read(job: &LoadedJob, node: NodeId, range: &Range<u64>, base: Bytes) -> Result<Bytes> {
    job.state.lock().tree.read(node, range, base).map_err(errno)
}

impl Filesystem for JobFilesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let offered = config.capabilities();
        let mut wanted = InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_CACHE_SYMLINKS
            | InitFlags::FUSE_DO_READDIRPLUS
            // The kernel then asks for the capabilities of a file before its first write only.
            | InitFlags::FUSE_HANDLE_KILLPRIV_V2;
        wanted.set(InitFlags::FUSE_POSIX_ACL | InitFlags::FUSE_DONT_MASK, self.has_acls);
        self.skips_opens = [
            offered.contains(InitFlags::FUSE_NO_OPEN_SUPPORT) && *IS_SAFE_FOR_FILES,
            offered.contains(InitFlags::FUSE_NO_OPENDIR_SUPPORT),
        ];
        // With this flag, the kernel would turn a short direct write into EIO.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.set_max_background(MAX_BACKGROUND_REQUESTS);
        config.add_capabilities(wanted & offered).map_err(|_| io::Error::other("the kernel refuses its own features"))
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.job.state.lock().tree.forget(id(ino), lookups);
    }

    fn lookup(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let _spin = self.spin_afterwards();
        entry(reply)(self.look(|tree| match tree.lookup(id(dir), name.as_bytes())? {
            Some(node) => Self::remembered(tree, node),
            None => Ok(ABSENT),
        }));
    }

    fn getattr(&self, request: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let _spin = self.spin_afterwards();
        match self.admit(request, ino) {
            Ok(lifetime) => attr(reply, lifetime)(self.look(|tree| attributes::of(tree, id(ino)))),
            Err(errno) => reply.error(errno),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        SetAttr { mode, uid, gid, size, atime, mtime, .. }: SetAttr,
        _: Option<FileHandle>,
        clears_setuid: bool,
        reply: ReplyAttr,
    ) {
        let _spin = self.spin_afterwards();
        let reply = match self.admit(request, ino) {
            Ok(lifetime) => attr(reply, lifetime),
            Err(errno) => return reply.error(errno),
        };
        let change = move |tree: &mut Tree, now| {
            let mode = mode.map(convert::mode);
            let [atime, mtime] = [atime, mtime].map(|time| time.map(|time| nanos(time, now)));
            tree.set_attributes(id(ino), &AttributeChanges { mode, uid, gid, size, atime, mtime, clears_setuid }, now)?;
            attributes::of(tree, id(ino))
        };
        // During a change of the size, the kernel writes no pages.
        let sets_time = matches!(mtime, Some(TimeOrNow::SpecificTime(_))) && size.is_none();
        if sets_time && self.job.state.lock().tree.may_have_unwritten_pages(id(ino)) {
            // Their write would replace the time.
            return self.after_write_back(ino, 0, move |job| reply(change_tree(job, change)));
        }
        reply(self.change(change));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        data(reply)(self.look(|tree| tree.link_target(id(ino)).map(Bytes::copy_from_slice)));
    }

    fn mknod(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        device: u32,
        owner: fuser::Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = NewNode { device, ..new_node(kind_in_message(convert::file_kind(kind)), mode, umask, owner) };
        entry(reply)(self.create_node(dir, Some(name), &new));
    }

    fn mkdir(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: fuser::Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _spin = self.spin_afterwards();
        entry(reply)(self.create_node(dir, Some(name), &new_node(FileKind::Directory, mode, umask, owner)));
    }

    fn symlink(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        to: &Path,
        owner: fuser::Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _spin = self.spin_afterwards();
        let mode = Mode::S_IRWXU | Mode::S_IRWXG | Mode::S_IRWXO;
        let new = NewNode {
            link_target: to.as_os_str().as_bytes(),
            ..new_node(FileKind::Symlink, mode, Mode::empty(), owner)
        };
        entry(reply)(self.create_node(dir, Some(name), &new));
    }

    fn create(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: fuser::Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let _spin = self.spin_afterwards();
        created(reply)(self.create_node(dir, Some(name), &new_node(FileKind::File, mode, umask, owner)));
    }

    fn tmpfile(
        &self,
        _: &Request,
        dir: INodeNo,
        mode: Mode,
        umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: fuser::Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        created(reply)(self.create_node(dir, None, &new_node(FileKind::File, mode, umask, owner)));
    }

    fn link(&self, _: &Request, ino: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let _spin = self.spin_afterwards();
        entry(reply)(self.change(|tree, now| {
            tree.link(id(ino), id(dir), name.as_bytes(), now)?;
            Self::remembered(tree, id(ino))
        }));
    }

    fn unlink(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _spin = self.spin_afterwards();
        empty(reply)(self.change(|tree, now| tree.remove(id(dir), name.as_bytes(), false, now)));
    }

    fn rmdir(&self, _: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _spin = self.spin_afterwards();
        empty(reply)(self.change(|tree, now| tree.remove(id(dir), name.as_bytes(), true, now)));
    }

    fn rename(
        &self,
        _: &Request,
        dir: INodeNo,
        from: &OsStr,
        new_dir: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        whiteout: Option<fuser::Owner>,
        reply: ReplyEmpty,
    ) {
        let _spin = self.spin_afterwards();
        let mode = match flags - RenameFlags::RENAME_WHITEOUT {
            RenameFlags::RENAME_NOREPLACE => RenameMode::NoReplace,
            RenameFlags::RENAME_EXCHANGE => RenameMode::Exchange,
            flags if flags.is_empty() => RenameMode::Replace,
            _ => return reply.error(Errno::EINVAL),
        };
        empty(reply)(self.change(|tree, now| {
            if whiteout.is_some() {
                tree.check_room_for_node()?;
            }
            tree.rename((id(dir), from.as_bytes()), (id(new_dir), to.as_bytes()), mode, now)?;
            if let Some(owner) = whiteout {
                let new = new_node(FileKind::CharDevice, Mode::empty(), Mode::empty(), owner);
                tree.create(id(dir), Some(from.as_bytes()), &new, now)?;
            }
            Ok(())
        }));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        self.job.state.lock().requests += 1;
        if self.skips_opens[0] { reply.error(Errno::ENOSYS) } else { reply.opened(NO_HANDLE, OPEN_FLAGS) }
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.job.state.lock().requests += 1;
        let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_CACHE_DIR;
        if self.skips_opens[1] { reply.error(Errno::ENOSYS) } else { reply.opened(NO_HANDLE, flags) }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let spin = self.spin_afterwards();
        let node = id(ino);
        let range = offset..offset.saturating_add(size.into());
        let needed = self.look(|tree| {
            tree.note_read(node);
            tree.base_read(node, &range)
        });
        let needed = match needed {
            Ok(Some(needed)) => needed,
            Ok(None) => return data(reply)(complete_read(&self.job, node, &range, Bytes::new())),
            Err(errno) => return reply.error(errno),
        };
        let Some(contents) = &self.job.contents else { return reply.error(Errno::EIO) };
        if let Some(base) = contents.read_at_once(&needed) {
            return data(reply)(complete_read(&self.job, node, &range, base));
        }
        // The program waits for the cluster now, and the runtime needs the core.
        spin.into_iter().for_each(SpinGuard::cancel);
        let job = Arc::clone(&self.job);
        let contents = Arc::clone(contents);
        let reading = async move {
            let path = job.state.lock().tree.base_path(node).map_err(errno)?;
            let note_fetch = || job.state.lock().tree.note_fetch(node).unwrap_or(false);
            let base =
                contents.read(&BaseFile { path: &path, note_fetch: &note_fetch }, &needed).await.ok_or(Errno::EIO)?;
            complete_read(&job, node, &range, base)
        };
        pando_rpc::spawn_on(&self.runtime, async move { data(reply)(reading.await) });
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        kind: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let _spin = self.spin_afterwards();
        let written = if kind.contains(WriteFlags::FUSE_WRITE_CACHE) {
            let outcome = self.change(|tree, now| tree.write_back(id(ino), offset, data, now));
            if let Err(errno) = outcome {
                self.job.state.lock().lost_write = Some(pando_proto::Errno(errno.code()));
            }
            outcome.map(|()| data.len())
        } else {
            let clears_setuid = kind.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
            self.change(|tree, now| tree.write(id(ino), offset, data, clears_setuid, now))
        };
        if written == Err(Errno::ENOSPC) {
            self.job.state.lock().has_lacked_disk = true;
        }
        answer!(reply, |bytes| reply.written(bytes as u32))(written);
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        flags: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !(zeroing | FallocateFlags::FALLOC_FL_KEEP_SIZE).contains(flags) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let range = offset..offset.saturating_add(length);
        let extends = !flags.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
        empty(reply)(self.change(|tree, now| tree.allocate(id(ino), range, flags.intersects(zeroing), extends, now)));
    }

    fn lseek(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        let seek = move |tree: &mut Tree| tree.seek(id(ino), offset, whence == Whence::Data);
        let answer = move |sought: Result<Sought>| {
            answer!(reply, |found| reply.offset(found))(sought.and_then(|it| it.offset.map_err(errno)));
        };
        let sought = self.look(seek);
        if !sought.is_ok_and(|sought| sought.shows_hole) {
            return answer(sought);
        }
        // A mapping may have filled the hole.
        self.after_write_back(ino, offset, move |job| answer(seek(&mut job.state.lock().tree).map_err(errno)));
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        self.job.state.lock().requests += 1;
        reply.error(Errno::ENOTTY);
    }

    fn readdir(&self, _: &Request, dir: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let listed = self.look(|tree| {
            for entry in tree.list(id(dir), offset)? {
                let kind = tree.attributes(entry.node).map_or(FileKind::Directory, |(found, _)| found.kind);
                if reply.add(INodeNo(entry.node.0), entry.position, file_type(kind), OsStr::from_bytes(entry.name)) {
                    break;
                }
            }
            Ok(())
        });
        answer!(reply, |()| reply.ok())(listed);
    }

    fn readdirplus(&self, _: &Request, dir: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        let _spin = self.spin_afterwards();
        let listed = self.look(|tree| {
            let mut shown = Vec::new();
            for entry in tree.list(id(dir), offset)? {
                // The kernel ignores the attributes of `.` and `..`, and takes no reference to them.
                let is_dot = matches!(entry.name, b"." | b"..");
                let found = attributes::of(tree, if is_dot { id(dir) } else { entry.node })?;
                let name = OsStr::from_bytes(entry.name);
                let ino = INodeNo(entry.node.0);
                if reply.add(entry.position, name, &FOR_EVER, &FileAttr { ino, ..found }, GENERATION) {
                    break;
                }
                if !is_dot {
                    shown.push(entry.node);
                }
            }
            for node in shown {
                tree.remember(node);
            }
            Ok(())
        });
        answer!(reply, |()| reply.ok())(listed);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let Ok(disk) = rustix::fs::fstatvfs(&*self.job.spill) else { return reply.error(Errno::EIO) };
        let unit = disk.f_frsize as u32;
        // The job's inodes take none of the disk's.
        let [used, free] = self.look(|tree| Ok([tree.node_count(), tree.free_nodes()])).unwrap_or_default();
        reply.statfs(
            disk.f_blocks,
            disk.f_bfree,
            disk.f_bavail,
            used.saturating_add(free) as u64,
            free as u64,
            unit,
            MAX_NAME_BYTES as u32,
            unit,
        );
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let _spin = self.spin_afterwards();
        let name = name.as_bytes();
        let found = self.look(|tree| Ok(tree.xattrs(id(ino))?.iter().find(|it| it.name == name).cloned()));
        let value = self.check_supported(name).and(found).and_then(|found| found.ok_or(Errno::ENODATA));
        xattr(reply, size)(value.map(|found| found.value));
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let is_shown = |name: &&Bytes| {
            self.check_supported(name).is_ok() && (request.uid() == Some(0) || !name.starts_with(b"trusted."))
        };
        xattr(reply, size)(self.look(|tree| {
            let names = tree.xattrs(id(ino))?.iter().map(|xattr| &xattr.name).filter(is_shown);
            Ok(names.flat_map(|name| name.iter().copied().chain([0])).collect())
        }));
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let change = |mode| XattrChange { name: name.as_bytes(), value: Some(value), mode, clears_setgid: false };
        let mode = convert::xattr_mode(flags).map(xattr_mode_in_message);
        empty(reply)(mode.and_then(|mode| self.change_xattr(request, ino, change(mode))));
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let change = XattrChange { name: name.as_bytes(), value: None, mode: XattrMode::Set, clears_setgid: false };
        empty(reply)(self.change_xattr(request, ino, change));
    }
}
