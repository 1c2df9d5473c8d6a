//! Reads of the trash from the pool, whichever subtree has written its records (R99).

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::rc::Rc;

use bytes::Bytes;
use lru::LruCache;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::trash::{FoundInode, Reader};
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{InodeRecord, ReadTrashRequest, ReadTrashResponse, RemovedNameRecord, TrashEntry, TrashKey};
use pando_proto::{Errno, Error, Ino, SubtreeId};
use prost::Message as _;

use super::pool_reads::{PoolRead, get_all};

/// Names in one page of an answer.
const PAGE_NAMES: u32 = 256;
/// An answer takes the contents of entries until they have so many bytes.
const MAX_CONTENT_BYTES: u64 = 1 << 20;
/// Ways that a subtree remembers, and the largest encoded caller in one (I8).
const MAX_PASSED_WAYS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
const MAX_CALLER_BYTES: usize = 1024;

/// A removed name that is kept, with its inode.
type Found = (RemovedNameRecord, FoundInode);

/// A removed directory, with the living directory at which the way began, and with the encoded caller.
type PassedWay = (Ino, Ino, Vec<u8>);

/// The ways that callers have passed. Without them, a restore would check each directory again for each level below it.
pub(super) struct PassedWays(RefCell<LruCache<PassedWay, ()>>);

impl Default for PassedWays {
    fn default() -> Self {
        Self(RefCell::new(LruCache::new(MAX_PASSED_WAYS)))
    }
}

/// One read.
pub(super) struct TrashRead {
    pub pool: PoolRead,
    pub ways: Rc<PassedWays>,
    pub request: ReadTrashRequest,
}

fn record_key(dir: Ino, key: &TrashKey) -> Key {
    Key::removed_name(dir, key.name.clone(), key.removed_at, Ino(key.ino))
}

impl TrashRead {
    /// Adds the entries to the answer of the namespace.
    pub async fn run(self, answer: ReadTrashResponse) -> Result<Reply, Error> {
        let PoolRead { map, own, now, permit, .. } = &self.pool;
        let time = map.trash_over(own.subtree).and_then(|(_, time)| i64::try_from(time.as_nanos()).ok());
        let expired_until = time.map_or(0, |time| now.saturating_sub(time));
        let complete_since = expired_until.max(map.trash.map_or(0, |trash| trash.dropped_until));
        let has_right = |subtree: SubtreeId| permit.as_ref().is_none_or(|permit| permit.may_read_in(subtree));
        let reader = Reader { caller: self.request.caller.as_ref(), has_right: &has_right };
        let dir = self.descend(&reader, Ino(answer.ino)).await?;
        let (entries, next_after) = match self.request.contents.is_empty() {
            true => self.list(&reader, dir).await?,
            false => self.contents(&reader, dir).await?,
        };
        Ok(Reply::ReadTrash(ReadTrashResponse { entries, next_after, complete_since, ..answer }))
    }

    /// Checks the way through the removed directories of the request, and returns the last one.
    async fn descend(&self, reader: &Reader<'_>, start: Ino) -> Result<Ino, Error> {
        let ReadTrashRequest { below, name, contents, caller, .. } = &self.request;
        let Some((last, above)) = below.split_last() else { return Ok(start) };
        let caller = caller.as_ref().map(|caller| caller.encode_to_vec()).unwrap_or_default();
        let way_to = |key: &TrashKey| (start, Ino(key.ino), caller.clone());
        // A removed directory keeps its permissions. The last one is always checked, because its entry may have ended.
        let passed = above.iter().rposition(|key| self.ways.0.borrow_mut().get(&way_to(key)).is_some());
        let (first, below) = passed.map_or((start, &below[..]), |at| (Ino(below[at].ino), &below[at + 1..]));
        let dirs = std::iter::once(first).chain(below.iter().map(|key| Ino(key.ino)));
        let names = get_all(&*self.pool.records, dirs.zip(below).map(|(dir, key)| record_key(dir, key))).await?;
        for (at, found) in self.find(below, names).await?.into_iter().enumerate() {
            let ended =
                || Error::explained(Errno::ENOENT, "the trash does not keep this directory any more".to_owned());
            let lists = at + 1 == below.len() && name.is_empty() && contents.is_empty();
            reader.check_directory(&found.ok_or_else(ended)?.1, lists)?;
        }
        if caller.len() <= MAX_CALLER_BYTES {
            // A restore reads the attributes of the directories on its way back, so some of those above count too.
            for key in &below[below.len().saturating_sub(MAX_PASSED_WAYS.get() / 2)..] {
                self.ways.0.borrow_mut().put(way_to(key), ());
            }
        }
        Ok(Ino(last.ino))
    }

    /// Reads the inodes of removed names, whose values are given. The result has `None` for each name that has ended.
    async fn find(&self, keys: &[TrashKey], names: Vec<Option<Bytes>>) -> Result<Vec<Option<Found>>, Error> {
        let inos = || keys.iter().map(|key| Ino(key.ino));
        // An inode moves from `i/` to `g/`, so this order cannot miss it.
        let living = get_all(&*self.pool.records, inos().map(Key::Inode)).await?;
        let saved = get_all(&*self.pool.records, inos().map(Key::SavedInode)).await?;
        let is_kept =
            |name: &RemovedNameRecord| name.retention.is_some_and(|it| self.pool.map.trash_keeps(&it, self.pool.now));
        let decode = |(at, name): (usize, Option<Bytes>)| {
            let name = name.as_ref().map(decode_record).transpose()?.filter(is_kept);
            Ok(name.zip(FoundInode::decode(living[at].as_ref(), saved[at].as_ref())?))
        };
        names.into_iter().enumerate().map(decode).collect()
    }

    /// Returns a page of the entries of a directory, and its last key if more may follow.
    async fn list(&self, reader: &Reader<'_>, dir: Ino) -> Result<(Vec<TrashEntry>, Option<TrashKey>), Error> {
        let (mut start, end) = Key::removed_names(dir, &self.request.name);
        if let Some(after) = &self.request.after {
            start = start.max([&record_key(dir, after).encode()[..], &[0]].concat().into()).min(end.clone());
        }
        let (page, next) = self.pool.records.scan(dir.shard(), start, end, PAGE_NAMES).await?;
        let decode = |(key, value): (Bytes, Bytes)| match Key::decode(dir.shard(), &key)? {
            Key::RemovedName(_, it) => {
                Some((TrashKey { name: it.name, removed_at: it.removed_at, ino: it.ino.0 }, Some(value)))
            }
            _ => None,
        };
        let (keys, names): (Vec<_>, Vec<_>) = page.into_iter().filter_map(decode).unzip();
        let found = self.find(&keys, names).await?;
        let last = next.and(keys.last().cloned());
        let entry =
            |(key, found): (TrashKey, Option<Found>)| found.map(|(name, inode)| reader.entry(dir, key, &name, &inode));
        Ok((keys.into_iter().zip(found).filter_map(entry).collect(), last))
    }

    /// Returns the entries of the request with their contents, and the last key if the others do not fit.
    async fn contents(&self, reader: &Reader<'_>, dir: Ino) -> Result<(Vec<TrashEntry>, Option<TrashKey>), Error> {
        let keys = &self.request.contents;
        let names = get_all(&*self.pool.records, keys.iter().map(|key| record_key(dir, key))).await?;
        let mut chosen: Vec<(TrashEntry, Option<Box<InodeRecord>>, Option<Key>)> = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for (key, found) in keys.iter().zip(self.find(keys, names).await?) {
            let Some((name, found)) = found else { continue };
            let entry = reader.entry(dir, key.clone(), &name, &found);
            match found {
                FoundInode::Removed(inode, _) if !entry.is_forbidden => {
                    // R106: the body may be that of an origin.
                    let is_inline = inode.kind() == pando_proto::mds::FileKind::File
                        && inode.home() != pando_proto::mds::DataHome::Objects;
                    let body = (is_inline && inode.size > 0).then(|| Key::body_of(Ino(key.ino), &inode));
                    bytes += inode.encoded_len() as u64 + body.as_ref().map_or(0, |_| inode.size);
                    chosen.push((entry, Some(inode), body));
                }
                _ => chosen.push((entry, None, None)),
            }
            if bytes >= MAX_CONTENT_BYTES {
                last = Some(key.clone());
                break;
            }
        }
        let mut bodies =
            get_all(&*self.pool.records, chosen.iter().filter_map(|(.., body)| body.clone())).await?.into_iter();
        let mut entries = Vec::new();
        for (mut entry, inode, body) in chosen {
            if let Some(inode) = inode {
                if !reader.add_content(&mut entry, &inode, body.and_then(|_| bodies.next()?).as_ref())? {
                    continue;
                }
                self.add_token(&mut entry, &inode);
            }
            entries.push(entry);
        }
        Ok((entries, last))
    }

    fn add_token(&self, entry: &mut TrashEntry, inode: &InodeRecord) {
        let (Some(placement), Some(attr)) = (&mut entry.placement, entry.attr) else { return };
        placement.token_epoch = self.pool.token.0;
        if let (Some(permit), Some(key)) = (&self.pool.permit, &self.pool.map.token_key) {
            placement.token = permit.token(key, self.pool.token, Ino(attr.ino), inode, false);
        }
    }
}
