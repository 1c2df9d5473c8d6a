//! The answer to a read of the trash, from the records in the pool, whichever subtree has written them (R99).

use std::num::NonZeroUsize;

use bytes::Bytes;
use lru::LruCache;
use pando_cluster_map::dropped_until;
use pando_proto::mds::{
    ReadTrashRequest, ReadTrashResponse, RemovedNameRecord, SavedInodeRecord, TrashEntry, TrashKey,
};
use pando_proto::{Errno, Error, Ino, Result, SubtreeId};
use prost::Message as _;
use rustc_hash::FxBuildHasher;

use super::entries::{FoundInode, Reader};
use crate::features::excerpt::{ReadContext, Scan, for_shell};
use crate::operation::interrupt::{OpResult, collect_all};
use crate::operation::permission::Credentials;
use crate::store::inode::{in_objects, is_file};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;

/// Names in one page of an answer.
const PAGE_NAMES: usize = 256;
/// An answer takes the contents of entries until they have so many bytes.
const MAX_CONTENT_BYTES: u64 = 1 << 20;
/// Ways that a subtree remembers, and the largest encoded caller in one (I8).
const MAX_PASSED_WAYS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
const MAX_CALLER_BYTES: usize = 1024;

/// A removed name that is kept, with its inode.
type Found = (RemovedNameRecord, FoundInode);
/// Some entries, and the key of the last one if more may follow.
type Entries = (Vec<TrashEntry>, Option<TrashKey>);

/// The ways that callers have passed: the living directory at the start, the removed one at the end, and the encoded
/// caller; each with the last rename on it. Without them, a restore would check each directory again for each level below it.
#[derive(Debug)]
pub struct PassedWays(LruCache<(Ino, Ino, Vec<u8>), i64, FxBuildHasher>);

impl Default for PassedWays {
    fn default() -> Self {
        // The cache takes its memory only when it is used.
        let mut ways = LruCache::unbounded_with_hasher(FxBuildHasher);
        ways.resize(MAX_PASSED_WAYS);
        Self(ways)
    }
}

/// One read.
#[derive(Debug)]
pub struct TrashRead {
    /// The request.
    pub request: ReadTrashRequest,
    /// The living directory to which its path has led.
    pub dir: Ino,
    /// The subtree of that directory.
    pub subtree: SubtreeId,
    /// The time by the clock of the rank.
    pub now: i64,
    /// The last rename of that directory, or of one above it in the subtree.
    pub moved_at: i64,
}

fn record_key(dir: Ino, key: &TrashKey) -> Key {
    Key::removed_name(dir, key.name.clone(), key.removed_at, Ino(key.ino))
}

impl TrashRead {
    /// Returns the answer. This is a reader of an [`Excerpt`](crate::features::excerpt::Excerpt).
    ///
    /// # Errors
    /// The way through the removed directories has ended, or the caller may not pass it.
    pub fn run(&self, context: &mut ReadContext<'_>, ways: &mut PassedWays) -> Result<Option<ReadTrashResponse>> {
        for_shell(self.answer(context, ways))
    }

    fn answer(&self, context: &mut ReadContext<'_>, ways: &mut PassedWays) -> OpResult<ReadTrashResponse> {
        let ReadContext { map, identity, .. } = *context;
        let mut reader =
            Reader { who: Credentials::new(self.request.caller.as_ref()), identity, moved_at: self.moved_at };
        let dir = self.descend(context, &mut reader, ways)?;
        let (entries, next_after) = if self.request.contents.is_empty() {
            self.list(context, &reader, dir)?
        } else {
            self.contents(context, &reader, dir)?
        };
        let complete_since = map.trash_over(self.subtree).map_or(dropped_until(map, self.subtree), |(trash, time)| {
            let expired_until = self.now.saturating_sub(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
            expired_until.max(dropped_until(map, trash))
        });
        Ok(ReadTrashResponse { ino: self.dir.0, entries, next_after, complete_since })
    }

    /// Checks the way through the removed directories of the request, and returns the last one.
    fn descend(&self, context: &mut ReadContext<'_>, reader: &mut Reader<'_>, ways: &mut PassedWays) -> OpResult<Ino> {
        let ReadTrashRequest { below, name, contents, caller, .. } = &self.request;
        let Some((last, above)) = below.split_last() else { return Ok(self.dir) };
        let caller = caller.as_ref().map(|caller| caller.encode_to_vec()).unwrap_or_default();
        let way_to = |key: &TrashKey| (self.dir, Ino(key.ino), caller.clone());
        // A removed directory keeps its permissions. The last one is always checked, because its entry may have ended.
        let passed = above.iter().enumerate().rev().find_map(|(at, key)| Some((at, *ways.0.get(&way_to(key))?)));
        let (first, below) = passed.map_or((self.dir, &below[..]), |(at, _)| (Ino(below[at].ino), &below[at + 1..]));
        reader.moved_at = passed.map_or(0, |(_, moved_at)| moved_at).max(reader.moved_at);
        let dirs = std::iter::once(first).chain(below.iter().map(|key| Ino(key.ino)));
        let found = collect_all(dirs.zip(below).map(|(dir, key)| self.find(context, reader, dir, key)))?;
        for (at, found) in found.into_iter().enumerate() {
            let ended =
                || Error::explained(Errno::ENOENT, "the trash does not keep this directory any more".to_owned());
            let lists = at + 1 == below.len() && name.is_empty() && contents.is_empty();
            let (_, found) = found.filter(|(name, inode)| reader.sees(name, inode)).ok_or_else(ended)?;
            reader.check_directory(&found, lists)?;
            if let FoundInode::Removed(_, inode) = found {
                reader.moved_at = reader.moved_at.max(inode.placed_at);
            }
            // A restore reads the attributes of the directories on its way back, so some of those above count too.
            if caller.len() <= MAX_CALLER_BYTES && below.len() - at <= MAX_PASSED_WAYS.get() / 2 {
                ways.0.put(way_to(&below[at]), reader.moved_at);
            }
        }
        Ok(Ino(last.ino))
    }

    /// Reads a removed name with its inode, unless it has ended, or is not for this reader.
    fn find(
        &self,
        context: &mut ReadContext<'_>,
        reader: &Reader<'_>,
        dir: Ino,
        key: &TrashKey,
    ) -> OpResult<Option<Found>> {
        let Some(name) = context.excerpt.record(record_key(dir, key))? else { return Ok(None) };
        self.with_inode(context, reader, name, Ino(key.ino))
    }

    fn with_inode(
        &self,
        context: &mut ReadContext<'_>,
        reader: &Reader<'_>,
        name: RemovedNameRecord,
        ino: Ino,
    ) -> OpResult<Option<Found>> {
        if !name.retention.is_some_and(|retention| context.map.trash_keeps(&retention, self.now)) {
            return Ok(None);
        }
        // An inode moves from `i/` to `g/`, so this order cannot miss it.
        let inode = match context.excerpt.inode(ino)? {
            Some(open) if open.dead => FoundInode::Removed(SubtreeId(open.orphan_of), open),
            Some(_) => FoundInode::Linked,
            None => match context.excerpt.record(Key::SavedInode(ino))? {
                Some(SavedInodeRecord { inode: Some(inode), subtree, is_doomed: false }) => {
                    FoundInode::Removed(SubtreeId(subtree), inode.into())
                }
                _ => return Ok(None),
            },
        };
        Ok(reader.sees(&name, &inode).then_some((name, inode)))
    }

    /// Returns a page of the entries of a directory.
    fn list(&self, context: &mut ReadContext<'_>, reader: &Reader<'_>, dir: Ino) -> OpResult<Entries> {
        let (mut start, end) = Key::removed_names(dir, &self.request.name);
        if let Some(after) = &self.request.after {
            let next = Bytes::from([&record_key(dir, after).encode()[..], &[0]].concat());
            start = next.clamp(start, end.clone());
        }
        let page = context.excerpt.page(Scan::new(dir.shard(), (start, end), PAGE_NAMES))?;
        let mut last = None;
        let entries = page.records.iter().map(|(key, value)| {
            let Key::RemovedName(_, removal) = key else { return Ok(None) };
            let key = TrashKey { name: removal.name.clone(), removed_at: removal.removed_at, ino: removal.ino.0 };
            if page.has_more {
                last = Some(key.clone());
            }
            let found = self.with_inode(context, reader, decode_record(value)?, removal.ino)?;
            Ok(found.map(|(name, inode)| reader.entry(dir, key, &name, &inode)))
        });
        Ok((collect_all(entries)?.into_iter().flatten().collect(), last))
    }

    /// Returns the entries of the request with their contents, as far as they fit.
    fn contents(&self, context: &mut ReadContext<'_>, reader: &Reader<'_>, dir: Ino) -> OpResult<Entries> {
        let keys = &self.request.contents;
        let found = collect_all(keys.iter().map(|key| self.find(context, reader, dir, key)))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for (key, found) in keys.iter().zip(found) {
            let Some((name, found)) = found else { continue };
            let mut entry = reader.entry(dir, key.clone(), &name, &found);
            let (FoundInode::Removed(_, inode), false) = (found, entry.is_forbidden) else {
                entries.push(Ok(Some(entry)));
                continue;
            };
            let ino = Ino(key.ino);
            let mut body = Ok(None);
            if in_objects(&inode) {
                entry.placement = context.placement_with_token(ino, &inode);
            } else if is_file(&inode) && inode.size > 0 {
                // R106: the body may be that of an origin.
                body = context.excerpt.value(Key::body_of(ino, &inode));
                bytes += inode.size;
            }
            entries.push(body.and_then(|body| Ok(reader.with_content(entry, &inode, body.as_ref())?)));
            bytes += inode.encoded_len() as u64;
            if bytes >= MAX_CONTENT_BYTES {
                last = Some(key.clone());
                break;
            }
        }
        Ok((collect_all(entries)?.into_iter().flatten().collect(), last))
    }
}
