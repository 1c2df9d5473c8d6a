//! The records of the pool as a snapshot has them (R104).
//!
//! A record with a stamp below the snapshot has not changed since. Otherwise the snapshot has the first version that
//! ends at it or later, unless that version is younger than the snapshot too. A record and its version change at one
//! moment, so the living record is always read first.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::repair::lost_inode;
use pando_proto::mds::{DentryRecord, FileKind, InodeRecord, NameVersionRecord, VersionRecord};
use pando_proto::{Error, Ino, Reason};

use crate::backends::Records;
use crate::subtree::get_all;

/// Versions that are read at the same time.
const PARALLEL_READS: usize = 32;
/// Versions of names in one page.
const PAGE_VERSIONS: u32 = 512;
/// So many inodes fit into one answer of the pool, whatever extended attributes they have.
const SAFE_INODES: usize = 64;

/// An entry of a directory: its name, and its inode with the number.
pub(super) type Entry = (Bytes, Ino, InodeRecord);

/// The records of one snapshot.
#[derive(Clone, Copy)]
pub(super) struct AtSnapshot<'a> {
    pub records: &'a dyn Records,
    pub number: u32,
}

/// Decodes a copy of a value, so that a cached record does not keep a whole page alive (I8).
fn decode<M: prost::Message + Default>(value: &Bytes) -> Result<M, Error> {
    decode_record(&Bytes::copy_from_slice(value))
}

impl AtSnapshot<'_> {
    /// Returns inodes that the snapshot has. A lost one comes as a directory that gives errors (R115).
    pub async fn inodes(self, inos: &[Ino]) -> Result<Vec<InodeRecord>, Error> {
        let get =
            |inos: &[Ino]| get_all(self.records, Vec::from_iter(inos.iter().copied().map(Key::Inode)).into_iter());
        let living = match get(inos).await {
            Err(error) if error.reason == Reason::TooLarge => {
                stream::iter(inos.chunks(SAFE_INODES)).then(get).try_concat().await?
            }
            living => living?,
        };
        let choose = async |(ino, living): (&Ino, Option<Bytes>)| match living
            .as_ref()
            .map(decode::<InodeRecord>)
            .transpose()?
        {
            Some(inode) if inode.stamp < self.number => Ok(inode),
            _ => self.version_of(*ino).await,
        };
        stream::iter(inos.iter().zip(living)).map(choose).buffered(PARALLEL_READS).try_collect().await
    }

    async fn version_of(self, ino: Ino) -> Result<InodeRecord, Error> {
        let (start, end) = Key::versions_from(ino, self.number);
        let (page, _) = self.records.scan(ino.shard(), start, end, 1).await?;
        let version = page.first().map(|(_, value)| decode::<VersionRecord>(value)).transpose()?;
        let inode = version.and_then(|version| version.inode).filter(|inode| inode.stamp < self.number);
        Ok(inode.unwrap_or_else(|| lost_inode(FileKind::Directory)))
    }

    /// Returns the entry of a directory with this name.
    pub async fn entry(self, dir: Ino, name: &Bytes) -> Result<Option<Entry>, Error> {
        let living =
            self.records.get(dir.shard(), vec![Key::Dentry(dir, name.clone()).encode()]).await?.pop().flatten();
        let mut dentry = living.as_ref().map(decode_record::<DentryRecord>).transpose()?;
        if dentry.is_none_or(|dentry| dentry.stamp >= self.number) {
            let start = Key::NameVersion(dir, name.clone(), self.number).encode();
            let (page, _) =
                self.records.scan(dir.shard(), start, Key::name_versions(dir, b"", Some(name)).1, 1).await?;
            let version = page.first().map(|(_, value)| decode_record::<NameVersionRecord>(value)).transpose()?;
            dentry = version.and_then(|version| version.dentry).filter(|dentry| dentry.stamp < self.number);
        }
        let Some(dentry) = dentry else { return Ok(None) };
        Ok(self.inodes(&[Ino(dentry.ino)]).await?.pop().map(|inode| entry_of(name, dentry, inode)))
    }

    /// Returns up to `limit` entries of a directory after a name. If more may follow, also returns the name after which
    /// they begin. A page can be empty although more follow.
    pub async fn entries(self, dir: Ino, after: &[u8], limit: usize) -> Result<(Vec<Entry>, Option<Bytes>), Error> {
        let (start, end) = Key::dentries_after(dir, after);
        let (page, more) = self.records.scan(dir.shard(), start, end, limit as u32).await?;
        let mut names = BTreeMap::new();
        let mut last = None;
        for (key, value) in page {
            let Some(Key::Dentry(_, name)) = Key::decode(dir.shard(), &key) else { continue };
            let dentry: DentryRecord = decode_record(&value)?;
            if dentry.stamp < self.number {
                names.insert(name.clone(), dentry);
            }
            last = Some(name).filter(|_| more.is_some());
        }
        let (start, end) = Key::name_versions(dir, after, last.as_deref());
        let mut start = Some(start);
        let mut earlier = 0;
        while let Some(from) = start.take().filter(|_| earlier <= limit) {
            let (page, next) = self.records.scan(dir.shard(), from, end.clone(), PAGE_VERSIONS).await?;
            for (key, value) in page {
                let Some(Key::NameVersion(_, name, until)) = Key::decode(dir.shard(), &key) else { continue };
                // The times of the versions of a name do not overlap.
                let dentry = decode_record::<NameVersionRecord>(&value)?.dentry.unwrap_or_default();
                if dentry.stamp < self.number && self.number <= until {
                    names.insert(name, dentry);
                    earlier += 1;
                }
            }
            start = next;
        }
        // If versions were left out, more than `limit` names come before them.
        if names.len() > limit {
            last = names.keys().nth(limit - 1).cloned();
        }
        let inos: Vec<Ino> = names.values().take(limit).map(|dentry| Ino(dentry.ino)).collect();
        let inodes = self.inodes(&inos).await?;
        let entries = names.into_iter().zip(inodes).map(|((name, dentry), inode)| entry_of(&name, dentry, inode));
        Ok((entries.collect(), last.map(|name| Bytes::copy_from_slice(&name))))
    }
}

/// Returns an entry. The stand-in for a lost inode gets the kind of its name.
fn entry_of(name: &[u8], dentry: DentryRecord, inode: InodeRecord) -> Entry {
    let inode = if inode.kind == dentry.kind { inode } else { lost_inode(dentry.kind()) };
    (Bytes::copy_from_slice(name), Ino(dentry.ino), inode)
}
