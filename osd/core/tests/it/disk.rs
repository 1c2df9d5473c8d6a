//! Simple in-memory disk that survives crashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_osd_core::{
    Change, Content, Cursor, Names, ObjectCopy, ObjectHeader, ObjectKey, Page, PageQuery, PageRange, Part, Place,
    RecordPage, Salvage, Seal, Stored, keys,
};

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Disk {
    pub records: BTreeMap<Bytes, Bytes>,
    pub objects: BTreeMap<ObjectKey, (ObjectHeader, Vec<u8>)>,
    /// The objects that cannot be read. Each has one page, and a checksum unless it was copied as lost.
    pub lost: BTreeMap<ObjectKey, Option<u32>>,
}

/// Pages are small, so that scans have many steps.
const PAGE: usize = 3;

impl Disk {
    pub fn apply(&mut self, changes: &[Change]) {
        let before = changes.iter().any(|change| matches!(change, Change::Keep(_))).then(|| self.clone());
        for change in changes {
            if let (Change::Keep(Seal { place: place @ Place::Page(object, _), checksum }), Some(old)) =
                (change, &before)
                && !old.lost.contains_key(object)
                && old.stored_checksum(place) == Some(*checksum)
            {
                self.objects.get_mut(object).unwrap().1.clone_from(&old.objects[object].1);
                self.lost.remove(object);
            }
            self.apply_one(change);
        }
    }

    /// Damages the bytes of an object, and leaves its checksum.
    pub fn damage(&mut self, object: ObjectKey) {
        let checksum = self.stored_checksum(&Place::Page(object, 0));
        self.apply_one(&Change::Lose { object, offset: 0 });
        self.lost.insert(object, checksum);
    }

    fn apply_one(&mut self, change: &Change) {
        match change {
            Change::Put { key, value } => drop(self.records.insert(key.clone(), value.clone())),
            Change::Delete { key } => drop(self.records.remove(key)),
            Change::DeleteRange { start, end } => {
                self.records.retain(|key, _| key < start || (!end.is_empty() && key >= end));
            }
            Change::Write { object, offset, data, .. } => {
                let (header, bytes) = self.objects.entry(*object).or_default();
                let end = *offset as usize + data.len();
                bytes.resize(bytes.len().max(end), 0);
                bytes[*offset as usize..end].copy_from_slice(data);
                header.size = bytes.len() as u64;
            }
            Change::Zero { object, offset, length } => {
                let Some((_, bytes)) = self.objects.get_mut(object) else { return };
                let end = (offset + length).min(bytes.len() as u64) as usize;
                bytes[end.min(*offset as usize)..end].fill(0);
            }
            Change::Truncate { object, size } => {
                let (header, bytes) = self.objects.entry(*object).or_default();
                bytes.resize(*size as usize, 0);
                header.size = *size;
            }
            Change::SetHeader { object, generation, deleted, sessions_before } => {
                let (header, bytes) = self.objects.entry(*object).or_default();
                if *deleted {
                    bytes.clear();
                }
                *header = ObjectHeader {
                    size: bytes.len() as u64,
                    generation: *generation,
                    deleted: *deleted,
                    sessions_before: *sessions_before,
                };
            }
            Change::Lose { object, .. } => {
                self.objects.get_mut(object).unwrap().1.fill(0xee);
                self.lost.insert(*object, None);
            }
            Change::Keep(_) => {}
            Change::Forget { object } => {
                self.objects.remove(object);
                self.lost.remove(object);
            }
        }
    }

    pub fn stored(&self) -> Stored {
        Stored::decode(self.records.get(&keys::POSITION).cloned()).unwrap()
    }

    /// Returns the replicated content, without the state record of the copy and the checksums of lost objects.
    pub fn replicated(&self) -> Self {
        let mut disk = self.clone();
        disk.records.remove(&keys::POSITION);
        disk.lost.values_mut().for_each(|checksum| *checksum = None);
        disk
    }

    pub fn sessions(&self) -> Vec<(Bytes, Bytes)> {
        let range = self.records.range(keys::REPLICATED..keys::SESSIONS_END);
        let last_row = self.records.get_key_value(&keys::journal(self.stored().position.seq));
        range.chain(last_row).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub fn page(&self, query: &PageQuery) -> Page {
        let (range, content) = match query {
            PageQuery::Range { range, content } => (range.clone(), *content),
            PageQuery::From { cursor: Cursor::Records(start), content } => {
                let end = self.records.range(start.clone()..).nth(PAGE).map(|(key, _)| key.clone());
                (PageRange::Records { start: start.clone(), end: end.unwrap_or_default() }, *content)
            }
            PageQuery::From { cursor: Cursor::Objects(after), content } => {
                let mut later = self.objects.keys().filter(|key| after.is_none_or(|after| **key > after));
                let through = later.nth(PAGE - 1).copied().filter(|_| later.next().is_some());
                (PageRange::Objects { after: *after, through }, *content)
            }
            PageQuery::From { cursor: Cursor::End, .. } => panic!("nobody asks for what is after the end"),
        };
        self.range(range, content)
    }

    pub fn names(&self, range: PageRange, limit: usize) -> Names {
        let Page { mut objects, part, .. } = self.range(range.clone(), true);
        let range = match range {
            PageRange::Records { start, end } => {
                let end = part.unwrap().records.get(limit).map_or(end, |(key, _)| key.clone());
                PageRange::Records { start, end }
            }
            PageRange::Objects { after, .. } if objects.len() > limit => {
                objects.truncate(limit);
                PageRange::Objects { after, through: objects.last().copied() }
            }
            whole => whole,
        };
        Names { range, objects }
    }

    fn range(&self, range: PageRange, content: bool) -> Page {
        let mut part = Part::empty(range.clone());
        match &range {
            PageRange::Records { start, end } => {
                let found = self.records.range(start.clone()..).take_while(|(key, _)| end.is_empty() || *key < end);
                part.records = found.map(|(key, value)| (key.clone(), value.clone())).collect();
            }
            PageRange::Objects { after, through } => {
                for (object, (header, bytes)) in &self.objects {
                    if after.is_none_or(|after| *object > after) && through.is_none_or(|through| *object <= through) {
                        let Ok(Salvage { pieces, lost_pages }) = Salvage::read(self, *object, 0, bytes.len() as u64);
                        part.objects.push(ObjectCopy { object: *object, header: *header, pieces, lost_pages });
                    }
                }
            }
        }
        // The complete content is its own digest, so there are no collisions.
        let digest = Bytes::from(format!("{:?}{:?}", part.records, part.objects));
        let objects = part.objects.iter().map(|copy| copy.object).collect();
        let is_damaged = part.objects.iter().any(|copy| !copy.lost_pages.is_empty());
        let part = content.then(|| part.sealed(self));
        Page { range, digest, objects, is_damaged, lost_bodies: Vec::new(), bytes: 0, part }
    }
}

impl Content for Disk {
    type Error = std::convert::Infallible;

    fn record(&self, key: &Bytes) -> Result<Option<Bytes>, Self::Error> {
        Ok(self.records.get(key).cloned())
    }

    fn records(&self, start: &Bytes, end: &Bytes) -> Result<RecordPage, Self::Error> {
        let mut found = self.records.range(start.clone()..).take_while(|(key, _)| end.is_empty() || *key < end);
        let page = found.by_ref().take(PAGE).map(|(key, value)| (key.clone(), value.clone())).collect();
        Ok((page, found.next().map(|(key, _)| key.clone())))
    }

    fn header(&self, object: ObjectKey) -> Result<Option<ObjectHeader>, Self::Error> {
        Ok(self.objects.get(&object).map(|(header, _)| *header))
    }

    fn bytes(&self, object: ObjectKey, offset: u64, length: u64) -> Result<Option<Bytes>, Self::Error> {
        let bytes = self.objects.get(&object).into_iter().flat_map(|(_, bytes)| bytes);
        Ok((!self.lost.contains_key(&object))
            .then(|| bytes.skip(offset as usize).take(length as usize).copied().collect()))
    }

    fn stored_checksum(&self, place: &Place) -> Option<u32> {
        let Place::Page(object, _) = place else { return None };
        let of_bytes = || self.objects.get(object).map(|(_, bytes)| pando_proto::checksum::crc32c(bytes));
        self.lost.get(object).copied().unwrap_or_else(of_bytes)
    }
}
