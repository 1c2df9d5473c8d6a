//! New inodes for contents whose inode is lost (R114). Only root may use them, because their owner is not known.

use pando_proto::Ino;
use pando_proto::generation::{count_of, latest, vintage_of, with_vintage};
use pando_proto::mds::{DataHome, FileKind, InodeRecord, LostParts, Origin, VersionRecord};

use crate::store::records::{Key, VersionKind};

/// A truncation leaves tombstones with higher generations than the remaining objects have. A new inode skips so many.
pub(super) const SKIPPED_GENERATIONS: u32 = 1 << 16;

/// An object that belongs to no file.
#[derive(Clone, Copy, Debug)]
pub struct FoundObject {
    /// The pool.
    pub pool: u32,
    /// The index in its file.
    pub index: u64,
    /// The length in bytes.
    pub size: u64,
    /// The generation. For a copy, it has the vintage that has replaced the content.
    pub generation: u64,
    /// The object is the copy of an earlier content (R102).
    pub is_copy: bool,
}

fn file() -> InodeRecord {
    InodeRecord { kind: FileKind::File as i32, mode: 0o600, nlink: 1, version: 1, ..InodeRecord::default() }
}

fn mark(bytes: u64, loss_number: u64) -> Option<Box<LostParts>> {
    Some(Box::new(LostParts { bytes, loss_number, is_accepted: false }))
}

/// Returns a directory that is closed to all but root.
pub(super) fn directory(entries: u64, nlink: u32) -> InodeRecord {
    InodeRecord { kind: FileKind::Directory as i32, mode: 0o700, nlink, entries, version: 1, ..InodeRecord::default() }
}

/// Returns the vintage in the key of a body.
pub(super) fn vintage_of_body(key: &Key) -> u32 {
    if let Key::KeptBody { vintage, .. } = key { *vintage } else { 0 }
}

/// Returns a file that has the body with this key.
pub(super) fn file_with_body(ino: Ino, key: &Key, size: u64) -> InodeRecord {
    let body_vintage = vintage_of_body(key);
    InodeRecord {
        home: DataHome::Inline as i32,
        size,
        body_shard: if key.shard() == ino.shard() { 0 } else { key.shard().0.into() },
        body_vintage,
        generation: with_vintage(0, body_vintage),
        ..file()
    }
}

/// Returns the size of the objects of a lost file. `setting` is the size for new files.
pub(super) fn guess_object_size(objects: &[FoundObject], setting: u64) -> u64 {
    let last = objects.iter().map(|object| object.index).max();
    let inner: Vec<u64> = objects.iter().filter(|it| Some(it.index) != last).map(|it| it.size).collect();
    let largest = objects.iter().map(|object| object.size).max().unwrap_or(0);
    // The setting may have changed since the file was written.
    let is_evident = inner.len() > 1 && largest.is_power_of_two() && inner.iter().all(|size| *size == largest);
    if is_evident || largest > setting { largest.next_power_of_two() } else { setting }
}

/// Returns a file that has these objects. With `shared_vintage`, its first write copies what others still read.
pub(super) fn file_with_objects(
    objects: &[FoundObject],
    object_size: u64,
    shared_vintage: Option<u32>,
    loss_number: u64,
) -> InodeRecord {
    let size = objects.iter().map(|it| it.index.saturating_mul(object_size).saturating_add(it.size)).max().unwrap_or(0);
    let highest = objects.iter().map(|object| object.generation).fold(0, latest);
    let vintage = shared_vintage.map_or(vintage_of(highest), |shared| shared.max(vintage_of(highest)) + 1);
    let missing = size.saturating_sub(objects.iter().map(|object| object.size).sum());
    // After a full object, further ones may be lost.
    let is_whole = missing == 0 && !size.is_multiple_of(object_size);
    InodeRecord {
        home: DataHome::Objects as i32,
        pool: objects.first().map_or(0, |object| object.pool),
        object_size,
        size,
        max_size: size,
        hole_bytes: missing,
        generation: with_vintage(count_of(highest).saturating_add(SKIPPED_GENERATIONS).into(), vintage),
        lost_parts: if is_whole { None } else { mark(missing.max(object_size), loss_number) },
        ..file()
    }
}

/// Returns the version that keeps the objects which a file shares with its origin.
pub(super) fn version_of_origin(sharer: &InodeRecord, origin: &Origin) -> (Key, VersionRecord) {
    let kind = match origin.snapshot {
        0 => VersionKind::Lent(origin.vintage),
        number => VersionKind::Until(number),
    };
    let inode = InodeRecord {
        home: sharer.home,
        pool: sharer.pool,
        object_size: sharer.object_size,
        size: sharer.size,
        max_size: sharer.size,
        generation: with_vintage(0, origin.vintage),
        stamp: origin.snapshot.saturating_sub(1),
        // The sharer may have been shortened, so the snapshot must not show this content as the whole one.
        lost_parts: mark(sharer.size, 0),
        ..file()
    };
    (Key::Version(Ino(origin.ino), kind), VersionRecord { inode: Some(inode), ..VersionRecord::default() })
}
