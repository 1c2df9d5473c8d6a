//! Keys of the metadata records within a shard (docs/internals/design.md).
//!
//! A key is one byte for the kind, then big-endian numbers. So the order of bytes is the order of numbers, and the
//! dentries of a directory are neighbours.

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_proto::mds::{InodeRecord, Origin};
use pando_proto::{ClientId, Epoch, Ino, ShardId, SubtreeId};

/// First byte of every record value: the version of its format.
pub const FORMAT: u8 = 1;

/// Key of a record of the namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// `i/<ino>`
    Inode(Ino),
    /// `d/<dir>/<name>`
    Dentry(Ino, Bytes),
    /// `b/<ino>`
    Body(Ino),
    /// `b/<ino>` in another shard than the inode (R82). The cache knows it as [`Key::Body`].
    MovedBody(ShardId, Ino),
    /// `b/<ino>/<vintage>`, or the body of another inode that a clone shares (R102, R106). The cache knows it as
    /// [`Key::Body`] of `file`.
    KeptBody {
        /// The file that has this content.
        file: Ino,
        /// The shard of the record.
        shard: ShardId,
        /// The inode that has written it.
        ino: Ino,
        /// The vintage of that inode at the time. The key of vintage 0 is `b/<ino>`.
        vintage: u32,
    },
    /// `l/<ino>/<dir>/<name>`
    BackLink(Ino, Ino, Bytes),
    /// `o/<ino>`
    Orphan(Ino),
    /// `p/<ino>`
    Purge(Ino),
    /// `q/<subtree>/<epoch>/<batch>` in `shard`
    Completed(ShardId, SubtreeId, Epoch, u64),
    /// `r/<subtree>/<epoch>/<batch>` in `shard`
    Redo(ShardId, SubtreeId, Epoch, u64),
    /// `s/<subtree>` in its home shard
    ShardList(ShardId, SubtreeId),
    /// `x/<subtree>/<coordinator>/<epoch>/<number>` in the subtree's home shard
    Transaction(ShardId, SubtreeId, SubtreeId, Epoch, u64),
    /// `w/<subtree>/<client>` in `shard`
    Log(ShardId, SubtreeId, ClientId),
    /// `u/<dir>`
    Usage(Ino),
    /// `u/<dir>/<name>`
    ChildUsage(Ino, Bytes),
    /// `c/<subtree>/<epoch>/<batch>` in `shard`
    UsageChanges(ShardId, SubtreeId, Epoch, u64),
    /// `g/<ino>`
    SavedInode(Ino),
    /// `h/<dir>/<name>/<removed_at>/<ino>`. A zero byte ends the name.
    RemovedName(Ino, Box<Removal>),
    /// `m/<ino>/<kind>/<number>`
    Version(Ino, VersionKind),
    /// `n/<dir>/<name>/<highest snapshot>`. A zero byte ends the name.
    NameVersion(Ino, Bytes, u32),
    /// `k/<snapshot>/<first ino>/<count>/<version>`
    Pin(Pin),
    /// `t/0/<snapshot>/<loss number>/<dir>/<page>`. The page 0 is the head.
    Index(IndexedDir, u64),
    /// `t/1/<last ino of the range>`
    Range(Ino),
    /// `t/0/<snapshot>` in `shard`: the tree of a watched snapshot has changed (R129).
    ChangeMark(ShardId, u32),
    /// `t/2/<top directory of a clone>`
    Clone(Ino),
    /// `t/3/<top directory of a clone>`
    CloneEnd(Ino),
    /// `z` in the shard of the root directory
    Holdings,
}

/// The reason for which an earlier state of an inode is stored (R104).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum VersionKind {
    /// Snapshots up to this number read it.
    Until(u32),
    /// The inode has given up a content in this version. Nobody reads the record: it leads the sweep to the content.
    Leftover(u64),
    /// Other files may share the objects of this vintage (R109).
    Lent(u32),
}

/// Consecutive inodes, of which some may have their origin in a snapshot (R108).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Pin {
    /// The snapshot; 0 for contents that were lent.
    pub snapshot: u32,
    /// The first inode.
    pub first: Ino,
    /// The number of inodes.
    pub count: u64,
    /// The version of the first inode. So a file that gets an origin again gets another pin.
    pub version: u64,
}

/// One removal of a name from a directory (R99).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Removal {
    /// The name.
    pub name: Bytes,
    /// The time, in nanoseconds since the Unix epoch.
    pub removed_at: i64,
    /// The inode that had the name.
    pub ino: Ino,
}

impl Key {
    /// Returns the key of a removed name.
    pub fn removed_name(dir: Ino, name: Bytes, removed_at: i64, ino: Ino) -> Self {
        Self::RemovedName(dir, Box::new(Removal { name, removed_at, ino }))
    }

    /// Returns the key of a body in a shard.
    pub fn body_in(shard: ShardId, ino: Ino) -> Self {
        if shard == ino.shard() { Self::Body(ino) } else { Self::MovedBody(shard, ino) }
    }

    /// Returns the key of a body that a file has written in a vintage.
    pub fn body_with_vintage(shard: ShardId, ino: Ino, vintage: u32) -> Self {
        if vintage == 0 { Self::body_in(shard, ino) } else { Self::KeptBody { file: ino, shard, ino, vintage } }
    }

    /// Returns the key under which a file has its inline body.
    pub fn body_of(file: Ino, inode: &InodeRecord) -> Self {
        let shard = |ino: Ino, body_shard: u32| if body_shard == 0 { ino.shard() } else { ShardId(body_shard as u16) };
        match inode.origin.as_deref() {
            Some(&Origin { ino, vintage, body_shard, .. }) => {
                Self::KeptBody { file, shard: shard(Ino(ino), body_shard), ino: Ino(ino), vintage }
            }
            None => Self::body_with_vintage(shard(file, inode.body_shard), file, inode.body_vintage),
        }
    }

    /// Returns the file, if this is the key of a body.
    pub fn file_of_body(&self) -> Option<Ino> {
        match self {
            Self::Body(file) | Self::MovedBody(_, file) | Self::KeptBody { file, .. } => Some(*file),
            _ => None,
        }
    }

    /// Returns the key under which the cache knows the record.
    pub(crate) fn in_cache(&self) -> Self {
        self.file_of_body().map_or_else(|| self.clone(), Self::Body)
    }

    /// The shard that stores the record (R1).
    pub fn shard(&self) -> ShardId {
        match self {
            Self::Inode(ino) | Self::Dentry(ino, _) | Self::Body(ino) => ino.shard(),
            Self::BackLink(ino, ..) | Self::Orphan(ino) | Self::Purge(ino) => ino.shard(),
            Self::Usage(ino) | Self::ChildUsage(ino, _) => ino.shard(),
            Self::SavedInode(ino) | Self::RemovedName(ino, ..) => ino.shard(),
            Self::Version(ino, _) | Self::NameVersion(ino, ..) | Self::Pin(Pin { first: ino, .. }) => ino.shard(),
            Self::Index(IndexedDir { dir: ino, .. }, _) | Self::Range(ino) => ino.shard(),
            Self::Clone(ino) | Self::CloneEnd(ino) => ino.shard(),
            Self::ChangeMark(shard, _) => *shard,
            Self::Holdings => Ino::ROOT.shard(),
            Self::KeptBody { shard, .. } => *shard,
            Self::UsageChanges(shard, ..) => *shard,
            Self::Completed(shard, ..) | Self::Redo(shard, ..) | Self::ShardList(shard, _) => *shard,
            Self::Transaction(shard, ..) | Self::Log(shard, ..) | Self::MovedBody(shard, _) => *shard,
        }
    }

    /// The encoded key within the shard.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Inode(ino) => prefix(b'i', &[ino.0]).freeze(),
            Self::Dentry(dir, name) => with(prefix(b'd', &[dir.0]), name),
            Self::Body(ino) | Self::MovedBody(_, ino) => prefix(b'b', &[ino.0]).freeze(),
            Self::KeptBody { ino, vintage: 0, .. } => prefix(b'b', &[ino.0]).freeze(),
            Self::KeptBody { ino, vintage, .. } => prefix(b'b', &[ino.0, u64::from(*vintage)]).freeze(),
            Self::Version(ino, VersionKind::Until(number)) => prefix(b'm', &[ino.0, 0, u64::from(*number)]).freeze(),
            Self::Version(ino, VersionKind::Leftover(version)) => prefix(b'm', &[ino.0, 1, *version]).freeze(),
            Self::Version(ino, VersionKind::Lent(vintage)) => prefix(b'm', &[ino.0, 2, u64::from(*vintage)]).freeze(),
            Self::NameVersion(dir, name, until) => {
                [&with(prefix(b'n', &[dir.0]), name), &prefix(0, &[u64::from(*until)])[..]].concat().into()
            }
            Self::Pin(pin) => prefix(b'k', &[pin.snapshot.into(), pin.first.0, pin.count, pin.version]).freeze(),
            Self::Index(it, page) => prefix(b't', &[0, it.snapshot.into(), it.loss_number, it.dir.0, *page]).freeze(),
            Self::Range(last) => prefix(b't', &[1, last.0]).freeze(),
            Self::ChangeMark(_, snapshot) => prefix(b't', &[0, u64::from(*snapshot)]).freeze(),
            Self::Clone(ino) => prefix(b't', &[2, ino.0]).freeze(),
            Self::CloneEnd(ino) => prefix(b't', &[3, ino.0]).freeze(),
            Self::Holdings => Bytes::from_static(b"z"),
            Self::BackLink(ino, dir, name) => with(prefix(b'l', &[ino.0, dir.0]), name),
            Self::Orphan(ino) => prefix(b'o', &[ino.0]).freeze(),
            Self::Purge(ino) => prefix(b'p', &[ino.0]).freeze(),
            Self::Completed(_, subtree, epoch, batch) => prefix(b'q', &[subtree.0, epoch.0, *batch]).freeze(),
            Self::Redo(_, subtree, epoch, batch) => prefix(b'r', &[subtree.0, epoch.0, *batch]).freeze(),
            Self::Log(_, subtree, client) => prefix(b'w', &[subtree.0, client.0]).freeze(),
            Self::Usage(dir) => prefix(b'u', &[dir.0]).freeze(),
            Self::ChildUsage(dir, name) => with(prefix(b'u', &[dir.0]), name),
            Self::UsageChanges(_, subtree, epoch, batch) => prefix(b'c', &[subtree.0, epoch.0, *batch]).freeze(),
            Self::SavedInode(ino) => prefix(b'g', &[ino.0]).freeze(),
            Self::RemovedName(dir, removal) => {
                let Removal { name, removed_at, ino } = &**removal;
                [&with(prefix(b'h', &[dir.0]), name), &prefix(0, &[removed_at.cast_unsigned(), ino.0])[..]]
                    .concat()
                    .into()
            }
            Self::ShardList(_, subtree) => prefix(b's', &[subtree.0]).freeze(),
            Self::Transaction(_, subtree, coordinator, epoch, number) => {
                prefix(b'x', &[subtree.0, coordinator.0, epoch.0, *number]).freeze()
            }
        }
    }

    /// Decodes a key. Returns `None` for bytes that are not a key of the namespace.
    pub fn decode(shard: ShardId, bytes: &Bytes) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let number = |at: usize| -> Option<u64> {
            let slice = rest.get(at * 8..at * 8 + 8)?;
            Some(u64::from_be_bytes(slice.try_into().ok()?))
        };
        let exact = |numbers: usize| (rest.len() == numbers * 8).then_some(());
        let tail = |numbers: usize| bytes.slice(1 + numbers * 8..);
        Some(match kind {
            b'i' => exact(1).and(Some(Self::Inode(Ino(number(0)?))))?,
            b'd' => Self::Dentry(Ino(number(0)?), tail(1)),
            b'b' if rest.len() == 16 => Self::body_with_vintage(shard, Ino(number(0)?), number(1)?.try_into().ok()?),
            b'b' => exact(1).and(Some(Self::body_in(shard, Ino(number(0)?))))?,
            b'l' => Self::BackLink(Ino(number(0)?), Ino(number(1)?), tail(2)),
            b'o' => exact(1).and(Some(Self::Orphan(Ino(number(0)?))))?,
            b'p' => exact(1).and(Some(Self::Purge(Ino(number(0)?))))?,
            b'q' => exact(3).and(Some(Self::Completed(shard, SubtreeId(number(0)?), Epoch(number(1)?), number(2)?)))?,
            b'r' => exact(3).and(Some(Self::Redo(shard, SubtreeId(number(0)?), Epoch(number(1)?), number(2)?)))?,
            b's' => exact(1).and(Some(Self::ShardList(shard, SubtreeId(number(0)?))))?,
            b'w' => exact(2).and(Some(Self::Log(shard, SubtreeId(number(0)?), ClientId(number(1)?))))?,
            b'g' => exact(1).and(Some(Self::SavedInode(Ino(number(0)?))))?,
            b'h' => {
                let (start, ino) = rest.split_last_chunk()?;
                let (start, removed_at) = start.split_last_chunk()?;
                let name = bytes.slice_ref(start.get(8..)?.strip_suffix(&[0])?);
                Self::removed_name(
                    Ino(number(0)?),
                    name,
                    i64::from_be_bytes(*removed_at),
                    Ino(u64::from_be_bytes(*ino)),
                )
            }
            b'm' => {
                let kind = match exact(3).and(number(1))? {
                    0 => VersionKind::Until(number(2)?.try_into().ok()?),
                    1 => VersionKind::Leftover(number(2)?),
                    2 => VersionKind::Lent(number(2)?.try_into().ok()?),
                    _ => return None,
                };
                Self::Version(Ino(number(0)?), kind)
            }
            b'n' => {
                let (start, until) = rest.split_last_chunk()?;
                let name = bytes.slice_ref(start.get(8..)?.strip_suffix(&[0])?);
                Self::NameVersion(Ino(number(0)?), name, u64::from_be_bytes(*until).try_into().ok()?)
            }
            b'k' => {
                let snapshot = exact(4).and(number(0))?.try_into().ok()?;
                Self::Pin(Pin { snapshot, first: Ino(number(1)?), count: number(2)?, version: number(3)? })
            }
            b't' if number(0)? == 0 && rest.len() == 16 => Self::ChangeMark(shard, number(1)?.try_into().ok()?),
            b't' if number(0)? == 0 => {
                let snapshot = exact(5).and(number(1))?.try_into().ok()?;
                Self::Index(IndexedDir { snapshot, loss_number: number(2)?, dir: Ino(number(3)?) }, number(4)?)
            }
            b't' if number(0)? == 1 => Self::Range(Ino(exact(2).and(number(1))?)),
            b't' if number(0)? == 2 => Self::Clone(Ino(exact(2).and(number(1))?)),
            b't' if number(0)? == 3 => Self::CloneEnd(Ino(exact(2).and(number(1))?)),
            b'z' => exact(0).and(Some(Self::Holdings))?,
            b'u' if rest.len() == 8 => Self::Usage(Ino(number(0)?)),
            b'u' => Self::ChildUsage(Ino(number(0)?), tail(1)),
            b'c' => {
                exact(3).and(Some(Self::UsageChanges(shard, SubtreeId(number(0)?), Epoch(number(1)?), number(2)?)))?
            }
            b'x' => {
                let (subtree, coordinator) = (SubtreeId(number(0)?), SubtreeId(number(1)?));
                exact(4).and(Some(Self::Transaction(shard, subtree, coordinator, Epoch(number(2)?), number(3)?)))?
            }
            _ => return None,
        })
    }

    /// Start (inclusive) and end (exclusive) of all dentries of a directory whose names come after `after`.
    pub fn dentries_after(dir: Ino, after: &[u8]) -> (Bytes, Bytes) {
        range_after(b'd', dir, after)
    }

    /// Start (inclusive) and end (exclusive) of the records `u/<dir>/<name>` whose names come after `after`.
    pub fn child_usages_after(dir: Ino, after: &[u8]) -> (Bytes, Bytes) {
        // An empty name would be the key of the directory's own record.
        range_after(b'u', dir, if after.is_empty() { b"\0" } else { after })
    }

    /// Start (inclusive) and end (exclusive) of the removed names of a directory, or of those that equal `name`.
    pub fn removed_names(dir: Ino, name: &[u8]) -> (Bytes, Bytes) {
        if name.is_empty() {
            return range_after(b'h', dir, b"");
        }
        let bound = |end: u8| [&prefix(b'h', &[dir.0]), name, &[end]].concat().into();
        (bound(0), bound(1))
    }

    /// Start (inclusive) and end (exclusive) of all saved inodes and removed names of a shard.
    pub fn trash() -> (Bytes, Bytes) {
        (Bytes::from_static(b"g"), Bytes::from_static(b"i"))
    }

    /// Start (inclusive) and end (exclusive) of all versions of inodes and names in a shard.
    pub fn versions() -> (Bytes, Bytes) {
        (Bytes::from_static(b"m"), Bytes::from_static(b"o"))
    }

    /// Start (inclusive) and end (exclusive) of all records of a shard whose keys begin with a letter.
    pub(crate) fn all_of_kind(kind: u8) -> (Bytes, Bytes) {
        (prefix(kind, &[]).freeze(), prefix(kind + 1, &[]).freeze())
    }

    /// Start (inclusive) and end (exclusive) of all versions of an inode.
    pub fn versions_of(ino: Ino) -> (Bytes, Bytes) {
        range_after(b'm', ino, b"")
    }

    /// Start (inclusive) and end (exclusive) of the versions of an inode that end at a snapshot or later.
    pub fn versions_from(ino: Ino, snapshot: u32) -> (Bytes, Bytes) {
        (
            Self::Version(ino, VersionKind::Until(snapshot)).encode(),
            Self::Version(ino, VersionKind::Leftover(0)).encode(),
        )
    }

    /// Start (inclusive) and end (exclusive) of the versions of the names after `after`, up to `last` if there is one.
    pub fn name_versions(dir: Ino, after: &[u8], last: Option<&[u8]>) -> (Bytes, Bytes) {
        let behind = |name: &[u8]| Bytes::from([&prefix(b'n', &[dir.0]), name, &[1]].concat());
        (
            if after.is_empty() { range_after(b'n', dir, b"").0 } else { behind(after) },
            last.map_or_else(|| range_after(b'n', dir, b"").1, behind),
        )
    }

    /// Start (inclusive) and end (exclusive) of all pins in a shard.
    pub fn pins() -> (Bytes, Bytes) {
        (Bytes::from_static(b"k"), Bytes::from_static(b"l"))
    }

    /// Start (inclusive) and end (exclusive) of all heads and pages of indexes in a shard.
    pub fn indexes() -> (Bytes, Bytes) {
        (prefix(b't', &[0]).freeze(), prefix(b't', &[1]).freeze())
    }

    /// Start (inclusive) and end (exclusive) of the records of the ranges that end at a number or later.
    pub fn ranges_from(ino: Ino) -> (Bytes, Bytes) {
        (Self::Range(ino).encode(), prefix(b't', &[2]).freeze())
    }

    /// Start (inclusive) and end (exclusive) of the records of the clones after an inode.
    pub fn clones_after(ino: Ino) -> (Bytes, Bytes) {
        (Self::Clone(Ino(ino.0.saturating_add(1))).encode(), prefix(b't', &[3]).freeze())
    }

    /// Start (inclusive) and end (exclusive) of the ends of all clones in a shard.
    pub fn clone_ends() -> (Bytes, Bytes) {
        (prefix(b't', &[3]).freeze(), prefix(b't', &[4]).freeze())
    }

    /// The ranges with the living, the saved and the earlier inodes from `first` on. An inode only moves to a later one.
    pub fn states_of(first: Ino, count: u64) -> [(Bytes, Bytes); 3] {
        let bound = |kind: u8, ino: u64| prefix(kind, &[ino]).freeze();
        b"igm".map(|kind| (bound(kind, first.0), bound(kind, first.0.saturating_add(count))))
    }

    /// Start (inclusive) and end (exclusive) of all back links of an inode after `after`
    /// (eight bytes of directory ino, then the name; empty: from the start).
    pub fn back_links_after(ino: Ino, after: &[u8]) -> (Bytes, Bytes) {
        range_after(b'l', ino, after)
    }
}

/// Returns the range of the keys of one kind and inode whose rest comes after `after`, or of all if that is empty.
fn range_after(kind: u8, ino: Ino, after: &[u8]) -> (Bytes, Bytes) {
    let mut start = prefix(kind, &[ino.0]);
    if !after.is_empty() {
        // The smallest key above `after` is `after` with a zero byte.
        start.put_slice(after);
        start.put_u8(0);
    }
    (start.freeze(), prefix(kind, &[ino.0 + 1]).freeze())
}

fn prefix(kind: u8, numbers: &[u64]) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(1 + numbers.len() * 8 + 32);
    bytes.put_u8(kind);
    for number in numbers {
        bytes.put_u64(*number);
    }
    bytes
}

fn with(mut bytes: BytesMut, name: &Bytes) -> Bytes {
    bytes.put_slice(name);
    bytes.freeze()
}

/// A directory that may have an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IndexedDir {
    /// The snapshot.
    pub snapshot: u32,
    /// The number of the last loss. Each loss voids all indexes, because they lack the marks of the repair (R115).
    pub loss_number: u64,
    /// The directory in the snapshot.
    pub dir: Ino,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_back() {
        let (name, shard) = (Bytes::from_static(b"na\xff\x01"), ShardId(5));
        let ino = Ino::new(shard, 77).unwrap();
        for key in [
            Key::Inode(ino),
            Key::Dentry(ino, name.clone()),
            Key::Body(ino),
            Key::BackLink(ino, Ino::ROOT, name.clone()),
            Key::Usage(ino),
            Key::SavedInode(ino),
            Key::removed_name(ino, name.clone(), 1 << 60, Ino::ROOT),
            Key::ChildUsage(ino, name),
            Key::UsageChanges(shard, SubtreeId(1), Epoch(2), 3),
            Key::Orphan(ino),
            Key::Index(IndexedDir { snapshot: 1, loss_number: 2, dir: ino }, 3),
            Key::Range(ino),
            Key::ChangeMark(shard, 1),
            Key::Clone(ino),
            Key::CloneEnd(ino),
            Key::Purge(ino),
            Key::Completed(shard, SubtreeId(1), Epoch(2), 3),
            Key::Redo(shard, SubtreeId(1), Epoch(2), 3),
            Key::ShardList(shard, SubtreeId(1)),
            Key::Log(shard, SubtreeId(1), ClientId(2)),
            Key::Transaction(shard, SubtreeId(1), SubtreeId(2), Epoch(3), 4),
        ] {
            assert_eq!(Key::decode(shard, &key.encode()), Some(key.clone()), "{key:?}");
            assert_eq!(key.shard(), shard);
        }
    }

    #[test]
    fn strange_bytes_are_no_keys() {
        for bytes in [&b""[..], b"z12345678", b"i1234567", b"i123456789", b"q12345678"] {
            assert_eq!(Key::decode(ShardId(0), &Bytes::from_static(bytes)), None);
        }
    }

    #[test]
    fn a_page_of_dentries_starts_right_after_the_cursor() {
        let dir = Ino(9);
        let key = |name: &'static [u8]| Key::Dentry(dir, Bytes::from_static(name)).encode();
        let (start, end) = Key::dentries_after(dir, b"b");
        assert!(key(b"b") < start && start <= key(b"b\0") && key(b"ba") > start && key(b"\xff\xff") < end);
        assert!(Key::Dentry(Ino(10), Bytes::new()).encode() >= end);
    }
}
