//! Computation of the final content of everything that a commit changes, before anything is written.
//!
//! Transactions run in order against a [`View`], combined with the results of earlier ones in the same commit. The
//! result contains each changed value once, so stores need not order the changes within a commit.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Bytes, BytesMut};
use pando_proto::PgId;

use super::format::{self, BLOCK_BYTES, MAX_KEY_BYTES, MAX_OBJECT_BYTES, MAX_VALUE_BYTES, Space};
use super::view::View;
use super::{Change, EngineError, ObjectHeader, ObjectKey, Place, Seal, Transaction};
use crate::Result;

/// The final content of everything that a commit changes; `None` means deleted.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub records: BTreeMap<(PgId, Bytes), Option<Bytes>>,
    pub headers: BTreeMap<(PgId, ObjectKey), Option<ObjectHeader>>,
    /// Blocks have at most [`View::block_bytes`], and no byte beyond the object's size. An empty one is lost (R183).
    pub blocks: BTreeMap<(PgId, ObjectKey, u32), Option<Bytes>>,
    /// Bytes of stored blocks that the commit deletes or replaces. Holes that the commit fills may be included.
    pub replaced_bytes: u64,
}

impl Staged {
    /// Passes each changed value with its full key to `visit`.
    pub fn for_each(&self, mut visit: impl FnMut(Space, Vec<u8>, Option<&[u8]>)) {
        for ((pg, key), value) in &self.records {
            visit(Space::Records, format::record_key(*pg, key), value.as_deref());
        }
        for ((pg, object), header) in &self.headers {
            let header = header.as_ref().map(format::encode_header);
            visit(Space::Headers, format::object_key(*pg, *object), header.as_ref().map(|bytes| &bytes[..]));
        }
        for ((pg, object, block), content) in &self.blocks {
            visit(Space::Blocks, format::block_key(*pg, *object, *block), content.as_deref());
        }
    }
}

/// Computes the effect of `transactions` on `view`.
pub(crate) fn stage(view: &(impl View + ?Sized), transactions: &[Transaction]) -> Result<Staged> {
    stage_except(view, transactions, |_| false)
}

/// Computes the same, but leaves out the blocks of the writes whose data `is_stored` accepts. These have to cover whole
/// blocks that no other change touches.
pub(crate) fn stage_except(
    view: &(impl View + ?Sized),
    transactions: &[Transaction],
    is_stored: impl Fn(&Bytes) -> bool,
) -> Result<Staged> {
    for transaction in transactions {
        transaction.check()?;
    }
    let mut stage = Stager { view, out: Staged::default(), later_records: Vec::new() };
    for transaction in transactions {
        for change in &transaction.changes {
            match change {
                Change::Write { object, offset, data, .. } if is_stored(data) => {
                    stage.extend(transaction.pg, *object, offset + data.len() as u64)?;
                }
                _ => stage.apply(transaction.pg, change)?,
            }
        }
    }
    stage.sort_records();
    Ok(stage.out)
}

impl Transaction {
    /// Checks the sizes against the limits of the disk format. A commit with an invalid transaction does nothing at
    /// all.
    ///
    /// # Errors
    /// [`EngineError::Invalid`].
    pub fn check(&self) -> Result<()> {
        self.changes.iter().try_for_each(check)
    }

    /// Returns the number of objects that the transaction deletes.
    pub fn deleted_objects(&self) -> usize {
        let deletes =
            |change: &&Change| matches!(change, Change::Forget { .. } | Change::SetHeader { deleted: true, .. });
        self.changes.iter().filter(deletes).count()
    }

    /// Returns the bytes of the keys and data.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(bytes_of).sum()
    }
}

fn bytes_of(change: &Change) -> usize {
    match change {
        Change::Put { key, value } => key.len() + value.len(),
        Change::Delete { key } => key.len(),
        Change::DeleteRange { start, end } => start.len() + end.len(),
        Change::Write { data, .. } => data.len(),
        Change::Zero { .. } | Change::Truncate { .. } | Change::SetHeader { .. } | Change::Forget { .. } => 0,
        Change::Lose { .. } | Change::Keep(_) => 0,
    }
}

fn check(change: &Change) -> Result<()> {
    let key = |key: &Bytes| limit("a record key", key.len() as u64, MAX_KEY_BYTES as u64);
    match change {
        Change::Put { key: name, value } => {
            key(name)?;
            limit("a record value", value.len() as u64, MAX_VALUE_BYTES as u64)
        }
        Change::Delete { key: name } => key(name),
        Change::DeleteRange { start, end } => key(start).and_then(|()| key(end)),
        Change::Write { offset, data, .. } => {
            limit("an object", offset.saturating_add(data.len() as u64), MAX_OBJECT_BYTES)
        }
        Change::Truncate { size, .. } => limit("an object", *size, MAX_OBJECT_BYTES),
        Change::Zero { .. } | Change::SetHeader { .. } | Change::Forget { .. } | Change::Lose { .. } => Ok(()),
        Change::Keep(Seal { place: Place::Body(name), .. }) => key(name),
        Change::Keep(_) => Ok(()),
    }
}

fn limit(what: &str, bytes: u64, most: u64) -> Result<()> {
    if bytes <= most {
        return Ok(());
    }
    Err(EngineError::Invalid(format!("{what} of {bytes} bytes: at most {most} are stored")))
}

struct Stager<'v, V: ?Sized> {
    view: &'v V,
    out: Staged,
    /// The changes of records that `out` lacks, in their order. One sort costs far less than an insertion for each.
    later_records: Vec<((PgId, Bytes), Option<Bytes>)>,
}

impl<V: View + ?Sized> Stager<'_, V> {
    fn block_of(&self, offset: u64) -> u32 {
        (offset / self.view.block_bytes() as u64) as u32
    }

    fn block_start(&self, block: u32) -> u64 {
        u64::from(block) * self.view.block_bytes() as u64
    }

    fn apply(&mut self, pg: PgId, change: &Change) -> Result<()> {
        match change {
            Change::Put { key, value } => {
                self.later_records.push(((pg, key.clone()), Some(value.clone())));
                Ok(())
            }
            Change::Delete { key } => {
                self.later_records.push(((pg, key.clone()), None));
                Ok(())
            }
            Change::DeleteRange { start, end } => self.delete_range(pg, start, end),
            Change::Write { object, offset, data, .. } => self.write(pg, *object, *offset, data),
            Change::Zero { object, offset, length } => self.zero(pg, *object, *offset, *length),
            Change::Truncate { object, size } => self.truncate(pg, *object, *size),
            Change::SetHeader { object, generation, deleted, sessions_before } => {
                let mut header = self.header(pg, *object)?.unwrap_or_default();
                header.generation = *generation;
                header.deleted = *deleted;
                header.sessions_before = *sessions_before;
                if *deleted {
                    self.drop_blocks(pg, *object, 0, u32::MAX)?;
                    header.size = 0;
                }
                self.set_header(pg, *object, header);
                Ok(())
            }
            Change::Lose { object, offset } => {
                if self.header(pg, *object)?.is_some_and(|header| *offset < header.size) {
                    self.out.blocks.insert((pg, *object, self.block_of(*offset)), Some(Bytes::new()));
                }
                Ok(())
            }
            Change::Keep(seal) => self.keep(pg, seal),
            Change::Forget { object } => {
                self.drop_blocks(pg, *object, 0, u32::MAX)?;
                self.out.headers.insert((pg, *object), None);
                Ok(())
            }
        }
    }

    /// Stages the stored content of a page or a body again, if it has this seal. One that is unreadable here too stays lost.
    fn keep(&mut self, pg: PgId, Seal { place, checksum }: &Seal) -> Result<()> {
        match place {
            Place::Page(object, offset) => {
                let block = self.block_of(*offset);
                if self.header(pg, *object)?.is_some_and(|header| *offset < header.size)
                    && self.view.block_checksum(pg, *object, block) == Ok(Some(*checksum))
                    && let Ok(content @ Some(_)) = self.view.block(pg, *object, block)
                {
                    self.out.blocks.insert((pg, *object, block), content);
                }
            }
            Place::Body(key) => {
                if let Ok(Some(value)) = self.view.record(pg, key)
                    && format::checksum(Space::Records, &format::record_key(pg, key), &value) == *checksum
                {
                    self.later_records.push(((pg, key.clone()), Some(value)));
                }
            }
        }
        Ok(())
    }

    fn sort_records(&mut self) {
        if self.out.records.is_empty() {
            // The last change of a key stays.
            self.out.records = self.later_records.drain(..).collect();
        } else {
            self.out.records.extend(self.later_records.drain(..));
        }
    }

    fn delete_range(&mut self, pg: PgId, start: &Bytes, end: &Bytes) -> Result<()> {
        if !end.is_empty() && end <= start {
            return Ok(());
        }
        self.sort_records();
        // The range has two kinds of records: those that this commit has staged, and the stored ones.
        let upper = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded((pg, end.clone())) };
        let staged = self.out.records.range_mut((Bound::Included((pg, start.clone())), upper));
        for (_, value) in staged.take_while(|((of, _), _)| *of == pg) {
            *value = None;
        }
        for key in self.view.record_keys(pg, start, end, usize::MAX)? {
            self.out.records.insert((pg, key), None);
        }
        Ok(())
    }

    fn header(&self, pg: PgId, object: ObjectKey) -> Result<Option<ObjectHeader>> {
        match self.out.headers.get(&(pg, object)) {
            Some(staged) => Ok(*staged),
            None => self.view.header(pg, object),
        }
    }

    fn set_header(&mut self, pg: PgId, object: ObjectKey, header: ObjectHeader) {
        self.out.headers.insert((pg, object), Some(header));
    }

    fn block(&mut self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<Bytes>> {
        // The block is removed from the result, so that its buffer has one owner and can be changed in place. The
        // caller puts a block back.
        match self.out.blocks.get_mut(&(pg, object, block)) {
            Some(Some(staged)) if staged.is_empty() => {
                Err(format::lost(&format!("a page of object {object} of pg {pg}")))
            }
            Some(staged) => Ok(staged.take()),
            None => self.view.block(pg, object, block),
        }
    }

    fn extend(&mut self, pg: PgId, object: ObjectKey, size: u64) -> Result<()> {
        let header = self.header(pg, object)?.unwrap_or_default();
        self.set_header(pg, object, ObjectHeader { size: header.size.max(size), ..header });
        Ok(())
    }

    fn write(&mut self, pg: PgId, object: ObjectKey, offset: u64, data: &Bytes) -> Result<()> {
        let mut header = self.header(pg, object)?.unwrap_or_default();
        if data.is_empty() {
            self.set_header(pg, object, header);
            return Ok(());
        }
        let end = offset + data.len() as u64;
        for block in self.block_of(offset)..=self.block_of(end - 1) {
            let start = self.block_start(block);
            let from = offset.max(start);
            let to = end.min(start + self.view.block_bytes() as u64);
            let part = data.slice((from - offset) as usize..(to - offset) as usize);
            // No bytes are stored beyond the size, so a write that covers everything up to there does not need the old
            // block.
            let covers = from == start && (part.len() == self.view.block_bytes() || to >= header.size);
            let old = if covers || start >= header.size { None } else { self.block(pg, object, block)? };
            let content = if covers { part } else { overwrite(old, (from - start) as usize, &part) };
            if start < header.size {
                self.out.replaced_bytes += self.view.block_bytes() as u64;
            }
            self.out.blocks.insert((pg, object, block), Some(content));
        }
        header.size = header.size.max(end);
        self.set_header(pg, object, header);
        Ok(())
    }

    fn zero(&mut self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<()> {
        let Some(header) = self.header(pg, object)? else { return Ok(()) };
        let end = header.size.min(offset.saturating_add(length));
        if offset >= end {
            return Ok(());
        }
        let first = self.block_of(offset);
        let last = self.block_of(end - 1);
        self.zero_in_block(pg, object, first, offset, end)?;
        // The blocks between the first and the last one are freed without a read.
        if last > first {
            self.drop_blocks(pg, object, first + 1, last - 1)?;
            self.zero_in_block(pg, object, last, self.block_start(last), end)?;
        }
        Ok(())
    }

    fn zero_in_block(&mut self, pg: PgId, object: ObjectKey, block: u32, from: u64, to: u64) -> Result<()> {
        let from = (from - self.block_start(block)) as usize;
        let to = ((to - self.block_start(block)) as usize).min(self.view.block_bytes());
        if from == 0 && to == self.view.block_bytes() {
            return self.drop_blocks(pg, object, block, block);
        }
        let mut content = match self.block(pg, object, block) {
            Ok(Some(content)) => content,
            // The rest of a lost block stays lost, so a truncation or a hole needs no old bytes.
            Err(EngineError::Corrupt { .. })
                if self.out.blocks.contains_key(&(pg, object, block))
                    || self.view.blocks(pg, object, block, block)? == [(block, 0)] =>
            {
                self.out.blocks.insert((pg, object, block), Some(Bytes::new()));
                return Ok(());
            }
            other => return other.map(drop),
        };
        if to >= content.len() {
            content.truncate(from);
        } else {
            content = overwrite(Some(content), from, &ZEROS[..to - from]);
        }
        self.out.blocks.insert((pg, object, block), Some(content).filter(|content| !content.is_empty()));
        Ok(())
    }

    fn truncate(&mut self, pg: PgId, object: ObjectKey, size: u64) -> Result<()> {
        let mut header = self.header(pg, object)?.unwrap_or_default();
        if size < header.size {
            let first_gone = size.div_ceil(self.view.block_bytes() as u64) as u32;
            self.drop_blocks(pg, object, first_gone, u32::MAX)?;
            // The last block loses its bytes beyond the size, so that an object that grows again has zeros there.
            if !size.is_multiple_of(self.view.block_bytes() as u64) {
                self.zero_in_block(pg, object, self.block_of(size), size, header.size)?;
            }
        }
        header.size = size;
        self.set_header(pg, object, header);
        Ok(())
    }

    /// Frees the blocks from `first` to `last`.
    fn drop_blocks(&mut self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Result<()> {
        if first > last {
            return Ok(());
        }
        for (_, content) in self.out.blocks.range_mut((pg, object, first)..=(pg, object, last)) {
            *content = None;
        }
        for (block, length) in self.view.blocks(pg, object, first, last)? {
            self.out.replaced_bytes += u64::from(length);
            self.out.blocks.insert((pg, object, block), None);
        }
        Ok(())
    }
}

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Returns `old` with `part` at offset `at`, and with zeros between them if `old` is shorter.
fn overwrite(old: Option<Bytes>, at: usize, part: &[u8]) -> Bytes {
    let old = old.unwrap_or_default();
    let mut content = old.try_into_mut().unwrap_or_else(|shared| {
        let mut copy = BytesMut::with_capacity(shared.len().max(at + part.len()));
        copy.extend_from_slice(&shared);
        copy
    });
    if content.len() < at + part.len() {
        content.resize(at + part.len(), 0);
    }
    content[at..at + part.len()].copy_from_slice(part);
    content.freeze()
}
