//! Space that the segment files take. A disk of 20 TB has 300,000 of them, so only changed files are examined again.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::SEGMENT_PAGES;
use super::allocator::FIRST_OF_BODIES;
use crate::directory::{allocated_bytes, if_present};

/// See the [module](self).
#[derive(Default)]
pub(super) struct SegmentSizes {
    /// The segments that were changed since they were examined.
    changed: Mutex<HashSet<u64>>,
    /// The result of the last measurement. Writers never wait for this lock.
    known: Mutex<Option<Known>>,
}

#[derive(Default)]
struct Known {
    bytes: HashMap<u64, u64>,
    total: SegmentBytes,
}

/// The space that segments take.
#[derive(Clone, Copy, Default)]
pub struct SegmentBytes {
    pub all: u64,
    pub of_objects: u64,
}

impl SegmentSizes {
    /// Notes that a file has just been changed.
    pub fn note_change(&self, segment: u64) {
        self.changed.lock().insert(segment);
    }

    /// Returns the bytes of all segments in `dir`. The first call examines each file.
    pub fn total(&self, dir: &Path, path: impl Fn(u64) -> PathBuf) -> io::Result<SegmentBytes> {
        let mut guard = self.known.lock();
        let mut segments = std::mem::take(&mut *self.changed.lock());
        if guard.is_none() {
            segments = list(dir)?;
        }
        let known = guard.get_or_insert_default();
        for segment in segments {
            let before = known.bytes.remove(&segment).unwrap_or_default();
            let now = fs::metadata(path(segment)).map_or(0, |metadata| allocated_bytes(&metadata));
            if now > 0 {
                known.bytes.insert(segment, now);
            }
            known.total.all = known.total.all - before + now;
            if segment < FIRST_OF_BODIES / SEGMENT_PAGES {
                known.total.of_objects = known.total.of_objects - before + now;
            }
        }
        Ok(known.total)
    }
}

fn list(dir: &Path) -> io::Result<HashSet<u64>> {
    let Some(entries) = if_present(fs::read_dir(dir))? else { return Ok(HashSet::new()) };
    let number = |entry: fs::DirEntry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok();
    entries.filter_map(|entry| entry.map(number).transpose()).collect()
}
