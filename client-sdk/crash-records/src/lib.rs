//! Crash records: the state of a mount, in shared memory that outlives its process (R138).
//!
//! A value that the next process has to know owns a [`Stored`] record, which is removed when it is dropped. Neither step
//! needs a system call. So a process that is killed at any moment leaves the records of the values that it had then.
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

#[cfg(test)]
mod compatibility;
mod encoding;
pub mod kinds;
mod region;

use std::io;
use std::marker::PhantomData;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use encoding::Encoded;
pub use encoding::Record;
use region::Region;

/// A session has so many bits for the numbers that it gives out in one process.
const NUMBER_BITS: u32 = 44;

/// All records of a mount. Clones share them. The default stores nothing.
#[derive(Clone, Debug, Default)]
pub struct CrashRecords(Option<Arc<Region>>);

impl CrashRecords {
    /// Begins the records of a new mount.
    ///
    /// # Errors
    /// The operating system refuses the memory.
    pub fn create() -> io::Result<Self> {
        Ok(Self(Some(Arc::new(Region::create()?))))
    }

    /// Checks that this program could continue the records in a file.
    ///
    /// # Errors
    /// They have another version, or are incomplete.
    pub fn check(file: OwnedFd) -> io::Result<()> {
        Region::open(file.into()).map(drop)
    }

    /// Continues the records of a process that has ended. No record is removed before [`settle`](Self::settle), so a further process
    /// can begin again.
    ///
    /// # Errors
    /// The errors are those of [`check`](Self::check).
    pub fn inherit(file: OwnedFd) -> io::Result<Self> {
        let region = Region::open(file.into())?;
        region.scan();
        let records = Self(Some(Arc::new(region)));
        records.freeze();
        Ok(records)
    }

    /// Returns false for the default.
    pub fn are_kept(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the file for [`inherit`](Self::inherit).
    ///
    /// # Errors
    /// No records are kept, or the process has too many open files.
    pub fn file(&self) -> io::Result<OwnedFd> {
        Ok(self.0.as_ref().ok_or(io::ErrorKind::NotFound)?.file.try_clone()?.into())
    }

    /// Returns a number above all that earlier callers may have used for requests, handles and writes.
    pub fn begin_numbers(&self) -> u64 {
        self.0.as_ref().map_or(0, |region| region.count_session() << NUMBER_BITS)
    }

    /// Stores a record.
    pub fn add<R: Record>(&self, record: &R) -> Stored<R> {
        let Some(region) = &self.0 else { return Stored::default() };
        let encoded = Encoded::of(record);
        Stored(region.add(R::KIND, encoded.words(), &encoded.bytes).map(|at| (Arc::clone(region), at)), PhantomData)
    }

    /// Returns the records of earlier processes that nobody has adopted. A fact may have several.
    pub fn inherited<R: Record>(&self) -> Vec<R> {
        let Some(region) = &self.0 else { return Vec::new() };
        region.inherited(R::KIND).into_iter().map(|at| decode(region, at, region.bytes(at))).collect()
    }

    /// Returns true if there are such records, without reading them.
    pub fn has_inherited<R: Record>(&self) -> bool {
        self.0.as_ref().is_some_and(|region| !region.inherited(R::KIND).is_empty())
    }

    /// Returns such records, and makes them those of this process. One that is dropped stays until [`settle`](Self::settle).
    pub fn adopt<R: Record>(&self) -> Vec<(R, Stored<R>)> {
        let Some(region) = &self.0 else { return Vec::new() };
        let adopt = |at| {
            region.slots.lock().inherited.remove(&(R::KIND, at));
            (decode(region, at, region.bytes(at)), Stored(Some((Arc::clone(region), at)), PhantomData))
        };
        region.inherited(R::KIND).into_iter().map(adopt).collect()
    }

    /// Removes the inherited records that nobody has adopted, and those that were dropped meanwhile.
    pub fn settle(&self) {
        let Some(region) = &self.0 else { return };
        let mut slots = region.slots.lock();
        let mut ended = slots.dropped.take().unwrap_or_default();
        ended.extend(std::mem::take(&mut slots.inherited).into_iter().map(|(_, at)| at));
        drop(slots);
        for at in ended {
            region.remove(at);
        }
    }

    /// Lets all records stay for the next process, also if they are dropped.
    pub fn freeze(&self) {
        if let Some(region) = &self.0 {
            region.slots.lock().dropped.get_or_insert_default();
        }
    }
}

fn decode<R: Record>(region: &Region, at: usize, bytes: Vec<u8>) -> R {
    R::decode(&mut Encoded { words: region.words(at), count: 0, bytes: bytes.into() })
}

/// One record in the shared memory. The default stores nothing.
#[derive(Debug, Default)]
#[must_use = "a record is removed when it is dropped"]
pub struct Stored<R>(Option<(Arc<Region>, usize)>, PhantomData<R>);

impl<R: Record> Stored<R> {
    /// Returns the record, without its list.
    pub fn get(&self) -> R {
        self.0.as_ref().map_or_else(R::default, |(region, at)| decode(region, *at, Vec::new()))
    }

    /// Writes those fields of `fields` that are not zero, in the order of their declaration. That reads nothing, and so is
    /// quicker than [`update`](Self::update).
    pub fn set_nonzero(&self, fields: &R) {
        let Some((region, at)) = &self.0 else { return };
        for (index, word) in Encoded::of(fields).words().iter().enumerate().filter(|(_, word)| **word != 0) {
            region.set_word(*at, index, *word);
        }
    }

    /// Changes fields other than the list. Only the changed ones are written, in the order of their declaration. So
    /// two threads can change different fields.
    pub fn update(&self, change: impl FnOnce(&mut R)) {
        let Some((region, at)) = &self.0 else { return };
        let mut record: R = decode(region, *at, Vec::new());
        let before = Encoded::of(&record).words;
        change(&mut record);
        for (index, word) in Encoded::of(&record).words().iter().enumerate() {
            if *word != before[index] {
                region.set_word(*at, index, *word);
            }
        }
    }
}

impl<R> Drop for Stored<R> {
    fn drop(&mut self) {
        if let Some((region, at)) = &self.0 {
            region.remove(*at);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use proptest::prelude::*;

    use super::kinds::Change;
    use super::*;

    proptest! {
        #[test]
        fn r138_each_process_finds_what_the_last_one_had(steps in prop::collection::vec((0..9_u8, 0..700_usize), 0..80)) {
            let mut records = CrashRecords::create().unwrap();
            let mut living: Vec<(Change, Stored<Change>)> = Vec::new();
            for (ino, (step, size)) in (0..).zip(steps) {
                let index = size % living.len().max(1);
                match step {
                    0..4 => {
                        let name = vec![ino as u8; if size < 10 { 70_000 } else { size }];
                        let change = Change { ino, name, ..Change::default() };
                        living.push((change.clone(), records.add(&change)));
                    }
                    4..7 if living.is_empty() => {}
                    4..6 => drop(living.remove(index)),
                    6 if size % 2 == 0 && ino > 0 => {
                        living[index].1.set_nonzero(&Change { first_dir: ino, ..Change::default() });
                        living[index].0.first_dir = ino;
                    }
                    6 => {
                        living[index].1.update(|change| change.second_dir = ino);
                        living[index].0.second_dir = ino;
                    }
                    _ => {
                        records.freeze();
                        let expected: Vec<_> = living.drain(..).map(|(change, _)| change).collect();
                        // This process fails before it settles.
                        drop(CrashRecords::inherit(records.file().unwrap()).unwrap().adopt::<Change>());
                        records = CrashRecords::inherit(records.file().unwrap()).unwrap();
                        let mut found = records.inherited::<Change>();
                        found.sort();
                        prop_assert_eq!(found, expected);
                        if size % 5 > 0 {
                            living = records.adopt();
                            living.sort_by_key(|(change, _)| change.ino);
                            living.truncate(size % 7);
                        }
                        records.settle();
                    }
                }
            }
        }
    }

    #[test]
    fn r138_incomplete_records_and_other_versions_are_refused() {
        let file = std::fs::File::from(CrashRecords::create().unwrap().file().unwrap());
        let copy = || OwnedFd::from(file.try_clone().unwrap());
        file.set_len(4096).unwrap();
        drop(CrashRecords::inherit(copy()).unwrap().add(&Change { name: vec![0; 4096], ..Change::default() }));
        assert!(CrashRecords::check(copy()).unwrap_err().to_string().contains("more state"));
        file.write_all_at(&7_u64.to_ne_bytes(), 0).unwrap();
        assert!(CrashRecords::check(copy()).unwrap_err().to_string().contains("version 7"));
    }
}
