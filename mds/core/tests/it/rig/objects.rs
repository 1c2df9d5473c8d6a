//! Objects of files, with the rules of the OSDs.

use pando_proto::generation::{count_of, latest, vintage_of, with_vintage};
use pando_proto::osd::ThinRequest;

use super::*;

/// Object of a file. Only a trim, and the write that creates the object, set the count of its generation.
#[derive(Clone, Debug, Default)]
pub(super) struct Object {
    generation: u64,
    deleted: bool,
    bytes: Vec<u8>,
}

/// Data pool.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    present: BTreeMap<(Ino, u64), Object>,
    /// Earlier contents, by the vintage that has replaced them (R102).
    copies: BTreeMap<(Ino, u64, u32), Object>,
}

impl Objects {
    /// Returns an object for a change, unless it refuses the generation (R22). Copies an earlier vintage first.
    fn for_change(&mut self, ino: Ino, index: u64, generation: u64) -> Option<&mut Object> {
        let object = self.present.entry((ino, index)).or_insert(Object { deleted: true, ..Object::default() });
        if count_of(generation) < count_of(object.generation) {
            return None;
        }
        let vintage = vintage_of(generation);
        if !object.deleted && vintage_of(object.generation) < vintage {
            self.copies.insert((ino, index, vintage), object.clone());
            object.generation = with_vintage(object.generation, vintage);
        }
        Some(object)
    }

    /// Writes to an object. Returns false if the write is refused because of its generation.
    pub fn write(&mut self, ino: Ino, index: u64, generation: u64, offset: usize, data: &[u8]) -> bool {
        let Some(object) = self.for_change(ino, index, generation) else { return false };
        if object.deleted {
            *object = Object { generation, ..Object::default() };
        }
        let end = offset + data.len();
        if object.bytes.len() < end {
            object.bytes.resize(end, 0);
        }
        object.bytes[offset..end].copy_from_slice(data);
        true
    }

    /// Writes to the objects of a file. Returns false if one of them refuses the write.
    pub fn write_range(&mut self, ino: Ino, generation: u64, mut at: u64, mut rest: &[u8]) -> bool {
        while !rest.is_empty() {
            let within = at % OBJECT_SIZE;
            let (part, after) = rest.split_at(rest.len().min((OBJECT_SIZE - within) as usize));
            if !self.write(ino, at / OBJECT_SIZE, generation, within as usize, part) {
                return false;
            }
            at += part.len() as u64;
            rest = after;
        }
        true
    }

    /// Truncates an object to `size`, or deletes it. A trim with an old generation was done before, and has no effect.
    pub(super) fn trim(&mut self, ino: Ino, index: u64, generation: u64, size: Option<usize>) {
        let Some(object) = self.for_change(ino, index, generation) else { return };
        object.generation = latest(generation, object.generation);
        match size {
            Some(size) if !object.deleted => object.bytes.truncate(size),
            _ => *object = Object { generation, deleted: true, bytes: Vec::new() },
        }
    }

    pub fn purge(&mut self, ino: Ino, record: &PurgeRecord) {
        let PurgeRecord { object_size, from, max_size, generation, .. } = *record;
        if !from.is_multiple_of(object_size) {
            self.trim(ino, from / object_size, generation, Some((from % object_size) as usize));
        }
        for index in from.div_ceil(object_size)..max_size.div_ceil(object_size) {
            self.trim(ino, index, generation, None);
        }
    }

    /// Frees what no vintage of the request reads (R103). Each object is in a placement group of its own.
    pub fn thin(&mut self, ino: Ino, object_count: u64, request: &ThinRequest) {
        let present = if request.has_ended { u32::MAX } else { vintage_of(request.generation) };
        let is_read = |object: &Object, until: u32| {
            request.read_vintages.iter().any(|vintage| (vintage_of(object.generation)..until).contains(vintage))
        };
        for (_, object) in self.present.range_mut((ino, 0)..(ino, object_count)) {
            if vintage_of(object.generation) < present && !is_read(object, present) {
                object.deleted |= request.has_ended;
                object.generation = with_vintage(object.generation, present);
            }
        }
        self.copies.retain(|(of, index, until), copy| {
            *of != ino || *index >= object_count || *until > present || is_read(copy, *until)
        });
    }

    /// Returns the content of a file in objects, as a client reads it.
    pub fn read(&self, ino: Ino, size: u64, placement: &pando_proto::mds::Placement) -> Vec<u8> {
        let mut bytes = Vec::new();
        for index in 0..size.div_ceil(OBJECT_SIZE) {
            let object = match placement.shared {
                Some(shared) => self.kept(shared, index),
                None => self.present.get(&(ino, index)).filter(|object| !object.deleted).inspect(|object| {
                    assert!(count_of(object.generation) <= count_of(placement.generation), "R22: refused read");
                }),
            };
            bytes.resize((index * OBJECT_SIZE) as usize, 0);
            bytes.extend(object.into_iter().flat_map(|object| &object.bytes));
        }
        bytes.resize(size as usize, 0);
        bytes
    }

    /// Returns the object, or its copy, that covers a vintage.
    fn kept(&self, SharedObjects { ino, vintage }: SharedObjects, index: u64) -> Option<&Object> {
        let has_begun = |object: &&Object| !object.deleted && vintage_of(object.generation) <= vintage;
        let ino = Ino(ino);
        let next_copy = self.copies.range((ino, index, vintage + 1)..=(ino, index, u32::MAX)).next();
        self.present.get(&(ino, index)).filter(has_begun).or(next_copy.map(|(_, copy)| copy).filter(has_begun))
    }

    /// Returns the inode, the index and the end of each copy.
    pub fn copies(&self) -> Vec<(Ino, u64, u32)> {
        self.copies.keys().copied().collect()
    }

    pub(super) fn living(&self, ino: Ino) -> impl Iterator<Item = (u64, &Object)> {
        self.present.range((ino, 0)..=(ino, u64::MAX)).filter(|(_, o)| !o.deleted).map(|((_, index), o)| (*index, o))
    }

    /// Returns the files that have objects.
    pub fn inos(&self) -> BTreeSet<Ino> {
        self.present.iter().filter(|(_, object)| !object.deleted).map(|((ino, _), _)| *ino).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.inos().is_empty()
    }

    /// Returns the highest generation of a file's objects, and the content of the file.
    pub fn file(&self, ino: Ino) -> (u64, Vec<u8>) {
        let (mut generation, mut bytes) = (0, Vec::new());
        for (index, object) in self.living(ino) {
            generation = generation.max(object.generation);
            bytes.resize((index * OBJECT_SIZE) as usize, 0);
            bytes.extend_from_slice(&object.bytes);
        }
        (generation, bytes)
    }
}
