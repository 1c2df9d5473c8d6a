//! The data pool in memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use pando_mds::backends::{Io, Objects};
use pando_proto::osd::{ObjectId, TrimKind};
use pando_proto::{Epoch, Error, Ino, Reason};

/// Generation and bytes of each object, by inode number and index.
type Written = BTreeMap<(u64, u64), (u64, Bytes)>;
/// Number of placement groups. The index of an object modulo this number gives its group.
const GROUPS: u64 = 8;
type Trim = (ObjectId, u64, TrimKind, u64);

/// The data pool.
#[derive(Clone, Default)]
pub struct FakeObjects {
    written: Rc<RefCell<Written>>,
    trims: Rc<RefCell<Vec<Trim>>>,
    trims_to_fail: Rc<RefCell<usize>>,
    /// Files whose trims fail.
    failing_files: Rc<RefCell<BTreeSet<u64>>>,
    full: Rc<RefCell<bool>>,
}

impl FakeObjects {
    /// Returns the generation and the bytes of an object.
    pub fn object(&self, ino: u64, index: u64) -> Option<(u64, Bytes)> {
        self.written.borrow().get(&(ino, index)).cloned()
    }

    pub fn count(&self) -> usize {
        self.written.borrow().len()
    }

    pub fn put(&self, ino: u64, index: u64, generation: u64, data: &'static [u8]) {
        self.written.borrow_mut().insert((ino, index), (generation, Bytes::from_static(data)));
    }

    /// Returns the number of completed trims.
    pub fn trims(&self) -> usize {
        self.trims.borrow().len()
    }

    pub fn fail_trims_of(&self, ino: u64) {
        self.failing_files.borrow_mut().insert(ino);
    }

    pub fn fail_trims(&self, count: usize) {
        *self.trims_to_fail.borrow_mut() = count;
    }

    pub fn set_full(&self, full: bool) {
        *self.full.borrow_mut() = full;
    }
}

impl Objects for FakeObjects {
    fn write(&self, object: ObjectId, generation: u64, _: Epoch, offset: u64, data: Bytes) -> Io<()> {
        let this = self.clone();
        Box::pin(async move {
            if *this.full.borrow() {
                return Err(Error::new(Reason::NoSpace, "the pool is full"));
            }
            assert_eq!(offset, 0);
            this.written.borrow_mut().insert((object.ino, object.index), (generation, data));
            Ok(())
        })
    }

    fn trim(&self, object: ObjectId, generation: u64, kind: TrimKind, offset: u64) -> Io<()> {
        let this = self.clone();
        Box::pin(async move {
            let failing = std::mem::replace(&mut *this.trims_to_fail.borrow_mut(), 0);
            if failing > 0 {
                *this.trims_to_fail.borrow_mut() = failing - 1;
                return Err(Error::new(Reason::Unavailable, "not now"));
            }
            if this.failing_files.borrow().contains(&object.ino) {
                return Err(Error::new(Reason::Unavailable, "not now"));
            }
            let key = (object.ino, object.index);
            let mut written = this.written.borrow_mut();
            let later = |(made, _): &(u64, Bytes)| *made > generation;
            if kind != TrimKind::DeleteFrom && written.get(&key).is_some_and(later) {
                return Err(Error::new(Reason::StaleGeneration, "the object is of a later generation"));
            }
            match kind {
                TrimKind::Delete => drop(written.remove(&key)),
                TrimKind::DeleteFrom => written.retain(|(ino, index), (made, _)| {
                    let group = |index: u64| index % GROUPS;
                    (*ino, group(*index)) != (key.0, group(key.1)) || *index < key.1 || *made > generation
                }),
                TrimKind::Truncate => {
                    if let Some((_, data)) = written.get_mut(&key) {
                        data.truncate(offset as usize);
                    }
                }
                _ => {}
            }
            this.trims.borrow_mut().push((object, generation, kind, offset));
            Ok(())
        })
    }

    /// This pool keeps no earlier contents, so each vintage has the present one.
    fn read(&self, object: ObjectId, _: u64, _: u64) -> Io<Bytes> {
        let data = self.object(object.ino, object.index).unwrap_or_default().1;
        Box::pin(async { Ok(data) })
    }

    fn await_map(&self) -> Io<()> {
        Box::pin(async { Ok(()) })
    }

    fn first_index_per_pg(&self, _pool: u32, _ino: Ino, indexes: Range<u64>) -> Option<Vec<u64>> {
        (indexes.end.saturating_sub(indexes.start) > GROUPS).then(|| indexes.take(GROUPS as usize).collect())
    }
}
