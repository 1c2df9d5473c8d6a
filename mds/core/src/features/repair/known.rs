//! The records that a plan has read. A plan names those that it lacks; the shell reads them, and asks again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::mds::{DentryRecord, FileKind, InodeRecord};
use pando_proto::{Ino, ShardId};

use crate::features::check::inode_in;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// Records that a plan needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// One record.
    Record(Key),
    /// All names in a directory.
    Dentries(Ino),
    /// All back links of an inode.
    BackLinks(Ino),
}

impl Wanted {
    /// Returns the shard of the records, and the start (inclusive) and end (exclusive) of their keys.
    pub fn range(&self) -> (ShardId, (Bytes, Bytes)) {
        match self {
            Self::Record(key) => (key.shard(), (key.encode(), [&key.encode()[..], &[0]].concat().into())),
            Self::Dentries(dir) => (dir.shard(), Key::dentries_after(*dir, b"")),
            Self::BackLinks(ino) => (ino.shard(), Key::back_links_after(*ino, b"")),
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct KnownRecords {
    found: BTreeMap<Wanted, Vec<(Key, Bytes)>>,
    wanted: BTreeSet<Wanted>,
}

impl KnownRecords {
    /// Takes the list of the records that the last plan has lacked.
    pub fn take_wanted(&mut self) -> BTreeSet<Wanted> {
        std::mem::take(&mut self.wanted)
    }

    /// Adds the records that exist in the range of `wanted`.
    pub fn insert(&mut self, wanted: Wanted, records: Vec<(Key, Bytes)>) {
        self.found.insert(wanted, records);
    }

    /// Returns `None` if a question since the last [`take_wanted`](Self::take_wanted) had no answer.
    pub(super) fn complete(&self) -> Option<()> {
        self.wanted.is_empty().then_some(())
    }

    /// Returns records. Those that were not read yet seem to be absent, and become wanted.
    pub(super) fn records(&mut self, wanted: Wanted) -> &[(Key, Bytes)] {
        if !self.found.contains_key(&wanted) {
            self.wanted.insert(wanted.clone());
        }
        self.found.get(&wanted).map_or(&[], Vec::as_slice)
    }

    pub(super) fn value(&mut self, key: Key) -> Option<Bytes> {
        self.records(Wanted::Record(key)).first().map(|(_, value)| value.clone())
    }

    /// Returns the inode in a living, saved or earlier record.
    pub(super) fn inode_in(&mut self, key: &Key) -> Option<InodeRecord> {
        inode_in(key, &self.value(key.clone())?).ok()?
    }

    pub(super) fn inode(&mut self, ino: Ino) -> Option<InodeRecord> {
        self.inode_in(&Key::Inode(ino))
    }

    /// Returns true if an inode has no record. One that cannot be read is not lost, and must not be replaced.
    pub(super) fn is_lost(&mut self, ino: Ino) -> bool {
        self.value(Key::Inode(ino)).is_none()
    }

    pub(super) fn dentry(&mut self, dir: Ino, name: &Bytes) -> Option<DentryRecord> {
        decode_record(&self.value(Key::Dentry(dir, name.clone()))?).ok()
    }

    /// Returns the number of entries and the link count that follow from the names in a directory.
    pub(super) fn counts_of(&mut self, dir: Ino) -> (u64, u32) {
        let dentries = self.records(Wanted::Dentries(dir));
        let is_directory = |(_, value): &&(Key, Bytes)| {
            decode_record::<DentryRecord>(value).is_ok_and(|dentry| dentry.kind() == FileKind::Directory)
        };
        (dentries.len() as u64, 2 + dentries.iter().filter(is_directory).count() as u32)
    }
}
