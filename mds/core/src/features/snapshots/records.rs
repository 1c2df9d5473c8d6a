//! The records of the pool as a snapshot has them (R104).
//!
//! A record with a stamp below the snapshot has not changed since. Otherwise the snapshot has the first version that
//! ends at it or later, unless that version is younger than the snapshot too. A record and its version change at one
//! moment, so the living record is always read first.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::{DentryRecord, FileKind, NameVersionRecord, VersionRecord};

use crate::features::clones::after_clearing;
use crate::features::excerpt::{Excerpt, Scan, decode_copy};
use crate::features::repair::lost_inode;
use crate::operation::interrupt::{OpResult, collect_all};
use crate::store::inode::Inode;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// Versions of names that one page of a directory reads.
const PAGE_VERSIONS: usize = 1024;

/// An entry of a directory: its name, and its inode with the number.
pub(super) type Entry = (Bytes, Ino, Inode);
type NamedDentry = (Bytes, DentryRecord);

/// Returns the inode of a version. Under release 0.4, a killed writer may have changed the objects of the living file,
/// and not its content id. So such a version gets the mark, and passes no id on (R136).
fn earlier_inode(version: VersionRecord) -> Option<Inode> {
    let mut inode = version.inode?;
    inode.is_being_written |= !version.keeps_content_id && crate::store::inode::in_objects(&inode);
    Some(inode)
}

/// The snapshot with this number.
#[derive(Clone, Copy)]
pub(crate) struct AtSnapshot(pub u32);

impl AtSnapshot {
    /// Returns true if a record with this stamp was written before the snapshot.
    fn has_seen(self, stamp: u32) -> bool {
        stamp < self.0
    }

    /// Returns an inode that the snapshot has. A lost one comes as a directory that gives errors (R115).
    pub fn inode(self, excerpt: &mut Excerpt, ino: Ino) -> OpResult<Arc<Inode>> {
        if let Some(living) = excerpt.inode(ino)?
            && self.has_seen(living.stamp)
        {
            return Ok(if living.replaced.is_some() { Arc::new(after_clearing((*living).clone())) } else { living });
        }
        let page = excerpt.page(Scan::new(ino.shard(), Key::versions_from(ino, self.0), 1))?;
        let version = page.records.first().map(|(_, value)| decode_copy::<VersionRecord>(value)).transpose()?;
        let inode = version.and_then(earlier_inode).filter(|inode| self.has_seen(inode.stamp));
        Ok(Arc::new(inode.map_or_else(|| lost_inode(FileKind::Directory), after_clearing)))
    }

    /// Returns the entry of a directory with this name.
    pub(super) fn entry(self, excerpt: &mut Excerpt, dir: Ino, name: &Bytes) -> OpResult<Option<Entry>> {
        self.dentry(excerpt, dir, name)?.map(|dentry| self.entry_of(excerpt, name, dentry)).transpose()
    }

    /// Does as [`Self::entry`], and reads no inode.
    pub(super) fn dentry(self, excerpt: &mut Excerpt, dir: Ino, name: &Bytes) -> OpResult<Option<DentryRecord>> {
        match excerpt.record::<DentryRecord>(Key::Dentry(dir, name.clone()))? {
            Some(living) if self.has_seen(living.stamp) => Ok(Some(living)),
            _ => self.earlier_dentry(excerpt, dir, name, 0),
        }
    }

    /// Returns the version of a name that the snapshot has. The living name was read in this round at the latest.
    fn earlier_dentry(
        self,
        excerpt: &mut Excerpt,
        dir: Ino,
        name: &Bytes,
        round: u32,
    ) -> OpResult<Option<DentryRecord>> {
        let start = Key::NameVersion(dir, name.clone(), self.0).encode();
        let (_, end) = Key::name_versions(dir, b"", Some(name));
        let page = excerpt.page_after(Scan::new(dir.shard(), (start, end), 1), round)?;
        let version = page.records.first().map(|(_, value)| decode_record::<NameVersionRecord>(value)).transpose()?;
        Ok(version.and_then(|version| version.dentry).filter(|dentry| self.has_seen(dentry.stamp)))
    }

    /// Returns up to `limit` entries of a directory after a name. If more may follow, also returns the name after which
    /// they begin. A page can be empty although more follow.
    pub(super) fn entries(
        self,
        excerpt: &mut Excerpt,
        dir: Ino,
        after: &[u8],
        limit: usize,
    ) -> OpResult<(Vec<Entry>, Option<Bytes>)> {
        let (names, next) = self.names(excerpt, dir, after, limit)?;
        let entries = names.into_iter().map(|(name, dentry)| self.entry_of(excerpt, &name, dentry));
        Ok((collect_all(entries)?, next))
    }

    /// Does as [`Self::entries`], and reads no inode.
    pub fn names(
        self,
        excerpt: &mut Excerpt,
        dir: Ino,
        after: &[u8],
        limit: usize,
    ) -> OpResult<(Vec<NamedDentry>, Option<Bytes>)> {
        // 1. A page of the living names. Unless it is the last one, nothing is known beyond its last name.
        let living = excerpt.page(Scan::new(dir.shard(), Key::dentries_after(dir, after), limit))?;
        let mut last = match living.records.last() {
            Some((Key::Dentry(_, name), _)) if living.has_more => Some(name.clone()),
            _ => None,
        };
        let range = Key::name_versions(dir, after, last.as_deref());
        let versions = excerpt.page_after(Scan::new(dir.shard(), range, PAGE_VERSIONS), living.round)?;
        let mut names = BTreeMap::new();
        for (key, value) in &living.records {
            let Key::Dentry(_, name) = key else { continue };
            let dentry: DentryRecord = decode_record(value)?;
            if self.has_seen(dentry.stamp) {
                names.insert(name, dentry);
            }
        }

        // 2. The names in that range which have changed since. The times of the versions of a name do not overlap.
        for (key, value) in &versions.records {
            let Key::NameVersion(_, name, until) = key else { continue };
            let dentry = decode_record::<NameVersionRecord>(value)?.dentry.unwrap_or_default();
            if self.has_seen(dentry.stamp) && self.0 <= *until {
                names.insert(name, dentry);
            }
        }

        // 3. If there are more versions, the page ends with the last name that they have reached. The version of that
        // name may be among the others.
        if versions.has_more
            && let Some((Key::NameVersion(_, name, _), _)) = versions.records.last()
        {
            if let Some(dentry) = self.earlier_dentry(excerpt, dir, name, living.round)? {
                names.insert(name, dentry);
            }
            names.retain(|other, _| *other <= name);
            last = Some(name.clone());
        }
        if names.len() > limit {
            last = names.keys().nth(limit - 1).copied().cloned();
        }
        let names = names.into_iter().take(limit).map(|(name, dentry)| (name.clone(), dentry));
        Ok((names.collect(), last.map(|name| Bytes::copy_from_slice(&name))))
    }

    /// Reads the inode of a name. The stand-in for a lost inode gets the kind of its name.
    fn entry_of(self, excerpt: &mut Excerpt, name: &[u8], dentry: DentryRecord) -> OpResult<Entry> {
        let inode = self.inode(excerpt, Ino(dentry.ino))?;
        let inode = if inode.kind == dentry.kind { Arc::unwrap_or_clone(inode) } else { lost_inode(dentry.kind()) };
        Ok((Bytes::copy_from_slice(name), Ino(dentry.ino), inode))
    }
}
