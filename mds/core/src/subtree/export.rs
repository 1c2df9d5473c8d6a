//! Copy of the cache for another rank, when the subtree moves (R12).
//!
//! 1. The first pass copies all directories whose names are in memory, and only records that are durable. Other
//!    records, and later changes, are logged.
//! 2. Further rounds copy the logged changes while operations run. Records that are not durable wait for the next
//!    round.
//! 3. The last round (the delta) is sent when all batches are durable and nothing runs. Then the copy is exact.

use std::collections::VecDeque;
use std::collections::hash_set::IntoIter;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::cache_item::Item;
use pando_proto::mds::{CacheItem, CachedEntry, CachedName, CachedNames, CachedRecord};
use pando_proto::{Error, Ino, Reason, is_file_name};

use crate::Namespace;
use crate::cache::Slot;
use crate::cache::change_log::ChangedItem;
use crate::cache::names::{Lookup, State};
use crate::store::inode::{self, Dentry, Inode, encode, encode_body, encode_dentry};

/// Largest number of names in one step, and the approximate bytes of one name with its inode.
const NAMES: usize = 128;
const NAME_BYTES: usize = 128;

/// Copy of the cache that is under way. It ends with [`Namespace::export_delta`] or [`Namespace::cancel_export`].
#[derive(Debug)]
pub struct Export {
    /// Directories that were not copied yet.
    dirs: VecDeque<Ino>,
    /// The directory that is being copied.
    dir: Option<Dir>,
    has_bodies: bool,
}

impl Export {
    /// Leaves the bodies of files out. Call it before the first slice.
    #[must_use]
    pub fn without_bodies(self) -> Self {
        Self { has_bodies: false, ..self }
    }
}

#[derive(Debug)]
struct Dir {
    ino: Ino,
    after: Bytes,
    /// All names were known when the copy of the directory began.
    complete: bool,
}

/// Changes since the last round.
#[derive(Debug)]
pub struct DeltaSlices {
    notes: IntoIter<ChangedItem>,
    has_bodies: bool,
}

/// Items with a limit for their bytes.
struct Slice {
    items: Vec<CacheItem>,
    room: usize,
}

impl Slice {
    fn new(max_bytes: usize) -> Self {
        Self { items: Vec::new(), room: max_bytes.max(1) }
    }

    fn push(&mut self, item: Item, bytes: usize) {
        self.items.push(CacheItem { item: Some(item) });
        self.room = self.room.saturating_sub(bytes + 24);
    }
}

impl DeltaSlices {
    /// The next slice of about `max_bytes`; `None` at the end.
    pub fn next(&mut self, ns: &mut Namespace, max_bytes: usize) -> Option<Vec<CacheItem>> {
        let items = ns.changed_items(&mut self.notes, max_bytes, false, self.has_bodies);
        (!items.is_empty()).then_some(items)
    }
}

impl Namespace {
    /// Begins a copy. From now on changes are logged.
    pub fn begin_export(&mut self) -> Export {
        self.cache.change_log.begin();
        Export { dirs: VecDeque::from([self.config.root]), dir: None, has_bodies: true }
    }

    /// The next slice of about `max_bytes`; it may be empty. `None`: the first pass is finished.
    pub fn export_slice(&mut self, export: &mut Export, max_bytes: usize) -> Option<Vec<CacheItem>> {
        let mut slice = Slice::new(max_bytes);
        while slice.room > 0 {
            let Some(mut dir) = export.dir.take().or_else(|| self.next_dir(export, &mut slice)) else {
                return (!slice.items.is_empty()).then_some(slice.items);
            };
            if self.export_names(export, &mut dir, &mut slice) {
                export.dir = Some(dir);
            }
        }
        Some(slice.items)
    }

    /// The next slice of the current round, of about `max_bytes`; it may be empty. `None`: the round is finished.
    /// Changes that are made meanwhile, or are not durable yet, wait for the next round. Call it after the first pass.
    pub fn export_round(&mut self, export: &mut Export, max_bytes: usize) -> Option<Vec<CacheItem>> {
        let noted = &mut self.cache.change_log;
        let mut round = noted.round().or_else(|| {
            noted.begin_round();
            noted.round()
        })?;
        let items = self.changed_items(&mut round, max_bytes, true, export.has_bodies);
        let more = !items.is_empty() || round.len() > 0;
        self.cache.change_log.resume_round(more.then_some(round));
        more.then_some(items)
    }

    /// The current state of logged records, up to about `max_bytes`. If operations are `running`, records that are not
    /// durable are logged again.
    fn changed_items(
        &mut self,
        notes: &mut IntoIter<ChangedItem>,
        max_bytes: usize,
        running: bool,
        has_bodies: bool,
    ) -> Vec<CacheItem> {
        let mut slice = Slice::new(max_bytes);
        while slice.room > 0 {
            let Some(note) = notes.next() else { break };
            if let (ChangedItem::Body(ino), false) = (&note, has_bodies) {
                slice.push(Item::UnknownBody(CachedRecord { ino: ino.0, record: None }), 0);
            } else if running && self.is_undurable(&note) {
                self.cache.change_log.note(|| note);
                // Skipped records cost time too (R27).
                slice.room = slice.room.saturating_sub(8);
            } else {
                let (item, bytes) = self.current_state(note);
                slice.push(item, bytes);
            }
        }
        slice.items
    }

    fn is_undurable(&self, note: &ChangedItem) -> bool {
        match note {
            ChangedItem::Inode(ino) => self.cache.peek(*ino).is_some_and(|node| node.stamp.batch.is_some()),
            ChangedItem::Body(ino) => self.cache.peek_body(*ino).is_some_and(|body| body.stamp.batch.is_some()),
            ChangedItem::Name(dir, name) => self.cache.peek(*dir).is_some_and(|node| match &node.names {
                Some(names) => names.batch_of(name).is_some(),
                // The absence of the name follows from the inode.
                None => node.stamp.batch.is_some(),
            }),
        }
    }

    /// Number of changes for the next round.
    pub fn pending_changes(&self) -> usize {
        self.cache.change_log.len()
    }

    /// Changes since the last round. All batches are durable, and no operation runs.
    pub fn export_delta(&mut self, export: Export) -> DeltaSlices {
        debug_assert!(self.cache.is_clean(), "R12: drained before the delta");
        DeltaSlices { notes: self.cache.change_log.end(), has_bodies: export.has_bodies }
    }

    /// Ends a copy that is no longer needed.
    pub fn cancel_export(&mut self, _export: Export) {
        self.cache.change_log.end();
    }

    fn next_dir(&mut self, export: &mut Export, slice: &mut Slice) -> Option<Dir> {
        let ino = export.dirs.pop_front()?;
        self.export_inode(ino, slice);
        let names = self.cache.peek(ino).and_then(|node| node.names.as_ref());
        // R127: an unfilled directory may begin or cease to derive its names, and no round would copy that.
        let is_filled = self.cache.peek_inode(ino).is_some_and(|inode| crate::store::inode::unfilled(inode).is_none());
        let complete = is_filled && names.is_some_and(|names| names.is_complete());
        Some(Dir { ino, after: Bytes::new(), complete })
    }

    /// Copies some names of a directory, with their files. Returns whether there are more.
    fn export_names(&mut self, export: &mut Export, dir: &mut Dir, slice: &mut Slice) -> bool {
        let Some(names) = self.cache.peek(dir.ino).and_then(|node| node.names.as_ref()) else { return false };
        let limit = (slice.room / NAME_BYTES).clamp(1, NAMES);
        let (mut seen, mut found, mut dirty) = (0, Vec::new(), Vec::new());
        let after = dir.after.clone();
        for (name, entry) in names.entries_after(&after, limit) {
            seen += 1;
            dir.after = name.clone();
            match entry.state {
                _ if entry.stamp.batch.is_some() => dirty.push(name.clone()),
                State::Present(dentry) if dentry.is_derived() => continue,
                State::Present(dentry) => found.push((name.clone(), dentry)),
                State::Absent | State::Unknown => {}
            }
            // A name that is not durable waits for the next round. Its directory may be copied already.
            if let State::Present(dentry) = entry.state
                && dentry.kind == pando_proto::mds::FileKind::Directory
                && !self.bounds.index.roots.contains_key(&dentry.ino)
            {
                export.dirs.push_back(dentry.ino);
            }
        }
        // Skipped names cost time too (R27).
        slice.room = slice.room.saturating_sub(8 * seen);
        let more = seen == limit;
        let complete = !more && dir.complete && names.is_complete() && !self.cache.change_log.is_incomplete(dir.ino);
        for name in dirty {
            self.cache.change_log.note(|| ChangedItem::Name(dir.ino, name));
        }
        let bytes = found.iter().map(|(name, _)| name.len() + 24).sum();
        let entry =
            |(name, dentry): &(Bytes, Dentry)| CachedEntry { name: name.clone(), record: encode_dentry(*dentry) };
        let entries: Vec<_> = found.iter().map(entry).collect();
        if complete || !entries.is_empty() {
            slice.push(Item::Names(CachedNames { dir: dir.ino.0, complete, entries }), bytes);
        }
        for (_, dentry) in found {
            if dentry.kind != pando_proto::mds::FileKind::Directory {
                self.export_inode(dentry.ino, slice);
                if export.has_bodies {
                    self.export_body(dentry.ino, slice);
                }
            }
        }
        more
    }

    fn export_inode(&mut self, ino: Ino, slice: &mut Slice) {
        let Some(node) = self.cache.peek(ino) else { return };
        if node.stamp.batch.is_some() {
            self.cache.change_log.note(|| ChangedItem::Inode(ino));
        } else if let Slot::Present(inode) = &node.inode {
            let record = encode(inode.as_ref());
            let bytes = record.len();
            slice.push(Item::Inode(CachedRecord { ino: ino.0, record: Some(record) }), bytes);
        }
    }

    fn export_body(&mut self, ino: Ino, slice: &mut Slice) {
        let Some(body) = self.cache.peek_body(ino) else { return };
        if body.stamp.batch.is_some() {
            self.cache.change_log.note(|| ChangedItem::Body(ino));
        } else if let Slot::Present(data) = &body.data {
            let record = encode_body(self.inline_version(ino), data.clone()).0;
            let bytes = record.len();
            slice.push(Item::Body(CachedRecord { ino: ino.0, record: Some(record) }), bytes);
        }
    }

    fn inline_version(&self, ino: Ino) -> u64 {
        self.cache.peek_inode(ino).map_or(0, |inode| inode.inline_version)
    }

    /// The current state of a logged record, and its approximate bytes.
    fn current_state(&mut self, note: ChangedItem) -> (Item, usize) {
        match note {
            ChangedItem::Inode(ino) => {
                let record = match self.cache.peek(ino).map(|node| &node.inode) {
                    Some(Slot::Present(inode)) => Some(Some(encode(inode.as_ref()))),
                    Some(Slot::Absent) => Some(None),
                    Some(Slot::Unknown) | None => None,
                };
                record_item(ino, record, Item::Inode, Item::UnknownInode)
            }
            ChangedItem::Body(ino) => {
                let record = match self.cache.peek_body(ino).map(|body| &body.data) {
                    Some(Slot::Present(data)) => Some(Some(data.clone())),
                    Some(Slot::Absent) => Some(None),
                    Some(Slot::Unknown) | None => None,
                };
                let version = self.inline_version(ino);
                let record = record.map(|data| data.map(|data| encode_body(version, data).0));
                record_item(ino, record, Item::Body, Item::UnknownBody)
            }
            ChangedItem::Name(dir, name) => {
                let bytes = name.len() + 32;
                let known = self.lookup_cached(dir, &name);
                let record = known.flatten().map(encode_dentry);
                let item = CachedName { dir: dir.0, name, record };
                (if known.is_some() { Item::Name(item) } else { Item::UnknownName(item) }, bytes)
            }
        }
    }

    fn lookup_cached(&mut self, dir: Ino, name: &[u8]) -> Option<Option<Dentry>> {
        let node = self.cache.node(dir)?;
        match (&mut node.names, &node.inode) {
            (Some(names), _) => match names.lookup(name) {
                // R127: no round would bring the end of a derived name.
                Lookup::Present(dentry, _) if dentry.is_derived() => None,
                Lookup::Present(dentry, _) => Some(Some(dentry)),
                Lookup::Absent(_) => Some(None),
                Lookup::Unknown => None,
            },
            (None, Slot::Present(inode)) if inode.entries == 0 => Some(None),
            (None, _) => None,
        }
    }

    /// Installs a slice into a namespace that has not run operations yet. Slices are imported in their order. Items
    /// beyond the budget are left out.
    ///
    /// # Errors
    /// `Corrupt`, `NewerFormat` or `InvalidRequest` for an invalid item. The namespace must be dropped then.
    pub fn import(&mut self, items: Vec<CacheItem>) -> Result<(), Error> {
        for item in items {
            self.import_one(item.item.ok_or_else(|| refused("is empty or of a newer kind"))?)?;
        }
        Ok(())
    }

    fn import_one(&mut self, item: Item) -> Result<(), Error> {
        match item {
            Item::Inode(item) => {
                let ino = checked(item.ino)?;
                let decode = |value: Bytes| inode::decode_inode(ino, &value).map(Arc::<Inode>::new);
                let inode = item.record.map(decode).transpose()?;
                // R130: a replaced root takes its names from an index, and no round brings these.
                if inode.as_deref().and_then(inode::range_of).is_some() {
                    self.cache.forget_names(ino);
                }
                self.cache.copy_inode(ino, known_slot(inode));
            }
            Item::Body(item) => {
                let ino = checked(item.ino)?;
                let decode = |value: Bytes| inode::decode_body(ino, &value).map(|body| body.data);
                self.cache.copy_body(ino, known_slot(item.record.map(decode).transpose()?));
            }
            Item::Names(item) => {
                let dir = checked(item.dir)?;
                let decode =
                    |entry: CachedEntry| Ok((checked_name(entry.name)?, inode::decode_dentry(dir, &entry.record)?));
                let entries = item.entries.into_iter().map(decode).collect::<Result<Vec<_>, Error>>()?;
                self.cache.copy_names(dir, &entries, item.complete);
            }
            Item::Name(item) => {
                let (dir, name) = (checked(item.dir)?, checked_name(item.name)?);
                let dentry = item.record.map(|value| inode::decode_dentry(dir, &value)).transpose()?;
                self.cache.copy_name(dir, &name, known_slot(dentry));
            }
            Item::UnknownInode(item) => {
                let ino = checked(item.ino)?;
                if ino == self.config.root {
                    self.cache.forget_names(ino);
                }
                self.cache.copy_inode(ino, Slot::Unknown);
            }
            Item::UnknownBody(item) => self.cache.copy_body(checked(item.ino)?, Slot::Unknown),
            Item::UnknownName(item) => {
                let (dir, name) = (checked(item.dir)?, checked_name(item.name)?);
                self.cache.copy_name(dir, &name, Slot::Unknown);
            }
        }
        Ok(())
    }
}

fn record_item(
    ino: Ino,
    record: Option<Option<Bytes>>,
    known: impl FnOnce(CachedRecord) -> Item,
    unknown: impl FnOnce(CachedRecord) -> Item,
) -> (Item, usize) {
    let bytes = record.as_ref().and_then(Option::as_ref).map_or(0, Bytes::len);
    match record {
        Some(record) => (known(CachedRecord { ino: ino.0, record }), bytes),
        None => (unknown(CachedRecord { ino: ino.0, record: None }), bytes),
    }
}

fn known_slot<T>(value: Option<T>) -> Slot<T> {
    value.map_or(Slot::Absent, Slot::Present)
}

fn checked(ino: u64) -> Result<Ino, Error> {
    if Ino(ino).is_valid() { Ok(Ino(ino)) } else { Err(refused("names no inode")) }
}

/// Copied, so that the name does not keep the message in memory (I8).
fn checked_name(name: Bytes) -> Result<Bytes, Error> {
    if is_file_name(&name) {
        Ok(Bytes::copy_from_slice(&name))
    } else {
        Err(refused("has a name that no file can have"))
    }
}

fn refused(what: &str) -> Error {
    Error::new(Reason::InvalidRequest, format!("an item of the copied cache {what}: the subtree starts cold"))
}
