//! *Notes*: facts about a mount, in memory that outlives its process (R138).
//!
//! A value that the next process has to know owns a [`Note`]. The note ends when it is dropped. Neither step needs a system
//! call. So a process that is killed at any moment leaves the notes of the values that it had then.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

#[cfg(test)]
mod compatibility;
mod kind;
mod region;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

pub use kind::Kind;
use region::Region;

/// A session has so many bits for the numbers that it gives out in one process.
const NUMBER_BITS: u32 = 44;

/// All notes of a mount. Clones share them. The default stores nothing.
#[derive(Clone, Debug, Default)]
pub struct Notes(Option<Arc<Region>>);

impl Notes {
    /// Begins the notes of a new mount.
    ///
    /// # Errors
    /// The operating system refuses the memory.
    pub fn create() -> io::Result<Self> {
        Ok(Self(Some(Arc::new(Region::create()?))))
    }

    /// Checks that this program could continue the notes in a file.
    ///
    /// # Errors
    /// They have another version, or are incomplete.
    pub fn check(file: OwnedFd) -> io::Result<()> {
        Region::open(file.into()).map(drop)
    }

    /// Continues the notes of a process that has ended. No note ends before [`settle`](Self::settle), so a further process
    /// can begin again.
    ///
    /// # Errors
    /// The errors are those of [`check`](Self::check).
    pub fn inherit(file: OwnedFd) -> io::Result<Self> {
        let region = Region::open(file.into())?;
        region.scan();
        let notes = Self(Some(Arc::new(region)));
        notes.freeze();
        Ok(notes)
    }

    /// Returns false for the default.
    pub fn are_kept(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the file for [`inherit`](Self::inherit).
    ///
    /// # Errors
    /// No notes are kept, or the process has too many open files.
    pub fn file(&self) -> io::Result<OwnedFd> {
        Ok(self.0.as_ref().ok_or(io::ErrorKind::NotFound)?.file.try_clone()?.into())
    }

    /// Returns a number above all that earlier callers may have used for requests, handles and writes.
    pub fn begin_numbers(&self) -> u64 {
        self.0.as_ref().map_or(0, |region| region.count_session() << NUMBER_BITS)
    }

    /// Stores a note of words.
    pub fn add(&self, kind: Kind, words: &[u64]) -> Note {
        self.add_with(kind, words, &[])
    }

    /// Stores a note of words and bytes.
    pub fn add_with(&self, kind: Kind, words: &[u64], bytes: &[u8]) -> Note {
        Note(self.0.as_ref().and_then(|region| Some((Arc::clone(region), region.add(kind, words, bytes)?))))
    }

    /// Returns the notes of earlier processes that nobody has kept yet. A fact may have several.
    pub fn inherited(&self, kind: Kind) -> Vec<Inherited<'_>> {
        let Some(region) = &self.0 else { return Vec::new() };
        let slots = region.slots.lock();
        let of_kind = slots.inherited.range((kind as u8, 0)..(kind as u8, usize::MAX));
        of_kind.filter(|(_, is_kept)| !**is_kept).map(|((_, at), _)| Inherited { region, kind, at: *at }).collect()
    }

    /// Ends the inherited notes that nobody has kept, and those that were dropped meanwhile.
    pub fn settle(&self) {
        let Some(region) = &self.0 else { return };
        let mut slots = region.slots.lock();
        let mut ended = slots.dropped.take().unwrap_or_default();
        let inherited = std::mem::take(&mut slots.inherited);
        drop(slots);
        ended.extend(inherited.into_iter().filter(|(_, is_kept)| !is_kept).map(|((_, at), _)| at));
        for at in ended {
            region.remove(at);
        }
    }

    /// Lets all notes stay for the next process, also if they are dropped.
    pub fn freeze(&self) {
        if let Some(region) = &self.0 {
            region.slots.lock().dropped.get_or_insert_default();
        }
    }
}

/// One fact. The default stores nothing.
#[derive(Debug, Default)]
#[must_use = "a note ends when it is dropped"]
pub struct Note(Option<(Arc<Region>, usize)>);

impl Note {
    /// Returns one word.
    pub fn get(&self, index: usize) -> u64 {
        self.0.as_ref().map_or(0, |(region, at)| region.word(*at, index))
    }

    /// Changes one word.
    pub fn set(&self, index: usize, value: u64) {
        if let Some((region, at)) = &self.0 {
            region.set_word(*at, index, value);
        }
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        if let Some((region, at)) = &self.0 {
            region.remove(*at);
        }
    }
}

/// A note of an earlier process.
#[derive(Debug)]
pub struct Inherited<'n> {
    region: &'n Arc<Region>,
    kind: Kind,
    at: usize,
}

impl Inherited<'_> {
    /// Returns the first words.
    pub fn words<const N: usize>(&self) -> [u64; N] {
        std::array::from_fn(|index| self.region.word(self.at, index))
    }

    /// Returns the bytes.
    pub fn bytes(&self) -> Vec<u8> {
        self.region.bytes(self.at)
    }

    /// Returns the rows that [`table`] has encoded.
    pub fn rows<const N: usize>(&self) -> Vec<[u64; N]> {
        let words: Vec<u64> = self.bytes().as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect();
        words.as_chunks().0.to_vec()
    }

    /// Makes the note one of this process.
    pub fn keep(self) -> Note {
        self.region.slots.lock().inherited.insert((self.kind as u8, self.at), true);
        Note(Some((Arc::clone(self.region), self.at)))
    }
}

/// Encodes rows of words as the bytes of a note.
pub fn table<const N: usize>(rows: impl Iterator<Item = [u64; N]>) -> Vec<u8> {
    rows.flatten().flat_map(u64::to_ne_bytes).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn r138_each_process_finds_what_the_last_one_had(steps in prop::collection::vec((0..9_u8, 0..700_usize), 0..80)) {
            let mut notes = Notes::create().unwrap();
            let mut living: Vec<(u64, Vec<u8>, Note)> = Vec::new();
            for (number, (step, size)) in (0..).zip(steps) {
                let index = size % living.len().max(1);
                match step {
                    0..4 => {
                        let bytes = vec![number as u8; if size < 10 { 70_000 } else { size }];
                        let note = notes.add_with(Kind::Change, &[number], &bytes);
                        living.push((number, bytes, note));
                    }
                    4..7 if living.is_empty() => {}
                    4..6 => drop(living.remove(index)),
                    6 => {
                        living[index].2.set(0, number);
                        living[index].0 = number;
                    }
                    _ => {
                        notes.freeze();
                        let mut expected: Vec<_> = living.drain(..).map(|(word, bytes, _)| (word, bytes)).collect();
                        expected.sort();
                        // This process fails before it settles.
                        let failing = Notes::inherit(notes.file().unwrap()).unwrap();
                        failing.inherited(Kind::Change).into_iter().for_each(|note| drop(note.keep()));
                        notes = Notes::inherit(notes.file().unwrap()).unwrap();
                        let mut found = notes.inherited(Kind::Change);
                        found.sort_by_key(Inherited::words::<1>);
                        let read = |note: &Inherited<'_>| (note.words::<1>()[0], note.bytes());
                        prop_assert_eq!(&Vec::from_iter(found.iter().map(read)), &expected);
                        let kept = expected.into_iter().zip(found).skip(size % 2);
                        living.extend(kept.map(|((word, bytes), note)| (word, bytes, note.keep())));
                        notes.settle();
                    }
                }
            }
        }
    }

    #[test]
    fn r138_incomplete_notes_and_other_versions_are_refused() {
        let file = std::fs::File::from(Notes::create().unwrap().file().unwrap());
        let copy = || OwnedFd::from(file.try_clone().unwrap());
        file.set_len(4096).unwrap();
        drop(Notes::inherit(copy()).unwrap().add_with(Kind::Change, &[], &[0; 4096]));
        assert!(Notes::check(copy()).unwrap_err().to_string().contains("more state"));
        file.write_all_at(&7_u64.to_ne_bytes(), 0).unwrap();
        assert!(Notes::check(copy()).unwrap_err().to_string().contains("version 7"));
    }
}
