//! Creation of an inode, for open, write_file, mkdir, mknod, symlink and puts.

use std::sync::Arc;

use pando_proto::mds::{DataHome, FileKind, Target};
use pando_proto::{Errno, Ino, ShardId};

use crate::features::hooks::check_living;
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, EXECUTE, WRITE};
use crate::operation::resolve::{Entry, entry};
use crate::operation::view::View;
use crate::store::inode::{Dentry, Inode, MODE_BITS, S_ISGID, touch_content};

/// Directories at most this deep are spread; the root has depth 0.
const SPREAD_DEPTH: u32 = 2;

/// The mode that a request wants for a new inode.
#[derive(Clone, Copy)]
pub(crate) struct NewMode {
    pub mode: u32,
    /// The bits that the inode does not get, unless its directory has a default ACL.
    pub umask: u32,
}

/// Returns the entry for a name that has to be free. Only that of a directory may end with a slash.
pub(super) fn free_entry(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    is_for_dir: bool,
) -> OpResult<Entry> {
    let entry = entry(view, who, target, |_| Errno::EEXIST)?;
    if entry.found.is_some() {
        return Err(Errno::EEXIST.into());
    }
    if entry.slash && !is_for_dir {
        return Err(Errno::ENOENT.into());
    }
    Ok(entry)
}

/// Stages the name and the change of its directory. Returns the new inode, which the caller stages.
pub(crate) fn create_inode(
    view: &mut View<'_>,
    who: Credentials<'_>,
    entry: &Entry,
    kind: FileKind,
    mode: NewMode,
) -> OpResult<(Ino, Inode)> {
    let dir = &entry.dir_inode;
    check_directory(who, dir)?;
    check_living(view, entry.dir)?;
    let is_dir = kind == FileKind::Directory;
    let shard = if is_dir { directory_shard(view, entry)? } else { view.ns.placement.avoid_crowded(entry.dir.shard()) };
    let ino = view.allocate_ino(entry.dir, shard)?;
    let now = view.now();
    let name = bytes::Bytes::copy_from_slice(&entry.name);
    let inode = Inode { name, ..new_inode(who, (entry.dir, dir), kind, mode, now) };
    view.put_name(entry.dir, &entry.name, Some(Dentry::new(ino, kind)));
    let mut parent = (**dir).clone();
    parent.entries += 1;
    parent.nlink += u32::from(is_dir);
    if view.ctx.choices.is_some_and(|choices| choices.keeps_parent_times) {
        parent.version += 1;
    } else {
        touch_content(&mut parent, now);
    }
    view.put_inode(entry.dir, Arc::new(parent));
    Ok((ino, inode))
}

/// Stages the orphan record of a new file without a name (R98). Returns the inode, which the caller stages.
pub(crate) fn create_unnamed(
    view: &mut View<'_>,
    who: Credentials<'_>,
    (dir, dir_inode): (Ino, &Inode),
    mode: NewMode,
) -> OpResult<(Ino, Inode)> {
    check_directory(who, dir_inode)?;
    let ino = view.allocate_ino(dir, view.ns.placement.avoid_crowded(dir.shard()))?;
    view.put_orphan(ino);
    let inode = new_inode(who, (dir, dir_inode), FileKind::File, mode, view.now());
    Ok((ino, Inode { nlink: 0, dead: true, orphan_of: view.ns.config.subtree.0, ..inode }))
}

/// Checks that the caller may create a name in a directory.
pub(super) fn check_directory(who: Credentials<'_>, dir: &Inode) -> OpResult<()> {
    // R21: a removed directory takes no new names.
    if dir.dead { Err(Errno::ENOENT.into()) } else { who.check(dir, WRITE | EXECUTE) }
}

/// Returns an empty inode without a name, with the permissions that it gets in a directory.
pub(super) fn new_inode(
    who: Credentials<'_>,
    (parent, dir): (Ino, &Inode),
    kind: FileKind,
    wanted: NewMode,
    now: i64,
) -> Inode {
    let (gid, mode) = group_and_mode(who, dir, kind, wanted.mode & MODE_BITS);
    let mut inode = Inode {
        kind: kind as i32,
        mode,
        uid: who.uid,
        gid,
        nlink: if kind == FileKind::Directory { 2 } else { 1 },
        atime: now,
        mtime: now,
        ctime: now,
        birth_time: now,
        version: 1,
        parent: parent.0,
        home: if kind == FileKind::File { DataHome::Inline } else { DataHome::Unspecified } as i32,
        ..Inode::default()
    };
    crate::operation::acl::inherit(&mut inode, dir, wanted.umask);
    inode
}

/// New inodes in a setgid directory get its group (inode(7)). The setgid bit of a program is cleared if its creator is
/// not in that group.
fn group_and_mode(who: Credentials<'_>, dir: &Inode, kind: FileKind, mode: u32) -> (u32, u32) {
    if dir.mode & S_ISGID == 0 {
        return (who.gid, mode);
    }
    let mode = match kind {
        FileKind::Directory => mode | S_ISGID,
        _ if mode & (S_ISGID | 0o010) == (S_ISGID | 0o010) && !who.is_root() && !who.in_group(dir.gid) => {
            mode & !S_ISGID
        }
        _ => mode,
    };
    (dir.gid, mode)
}

/// The shard for a new directory (R82). Near the root, a hash of parent and name spreads directories over several
/// shards, to spread the load.
fn directory_shard(view: &mut View<'_>, entry: &Entry) -> OpResult<ShardId> {
    if view.ctx.choices.is_some() {
        return Ok(entry.dir.shard());
    }
    let is_hashed = spread_levels(view, entry.dir)? > 0;
    let hashed = is_hashed.then(|| spread_shard(entry.dir, &entry.name, view.ns.config.spread_shards));
    Ok(view.ns.placement.of_directory(entry.dir, hashed))
}

/// Returns the number of levels below a directory in which new directories are spread over shards.
pub(crate) fn spread_levels(view: &mut View<'_>, mut dir: Ino) -> OpResult<u32> {
    for levels in (1..=SPREAD_DEPTH).rev() {
        if dir == view.root() {
            return Ok(levels);
        }
        if levels > 1 {
            dir = Ino(view.ancestor(dir)?.parent);
        }
    }
    Ok(0)
}

/// Returns the shard for the new directory `name` in `parent`, if new directories are spread over so many shards.
pub fn spread_shard(parent: Ino, name: &[u8], shards: u32) -> ShardId {
    ShardId((mix(parent.0, name) % u64::from(shards.clamp(1, pando_proto::ids::SHARDS))) as u16)
}

/// FNV-1a with a final mix (splitmix64). Correctness does not depend on the hash, so it may change.
fn mix(parent: u64, name: &[u8]) -> u64 {
    let bytes = parent.to_le_bytes().into_iter().chain(name.iter().copied());
    let hash =
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
