//! Space that the segment files take. A disk of 20 TB has 300,000 of them, so only changed files are examined again.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::directory::allocated_bytes;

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
    total: u64,
}

impl SegmentSizes {
    /// Notes that a file has just been changed.
    pub fn note_change(&self, segment: u64) {
        self.changed.lock().insert(segment);
    }

    /// Returns the bytes of all segments in `dir`. The first call examines each file.
    pub fn total(&self, dir: &Path, path: impl Fn(u64) -> PathBuf) -> io::Result<u64> {
        let mut guard = self.known.lock();
        let mut segments = std::mem::take(&mut *self.changed.lock());
        if guard.is_none() {
            segments = list(dir)?;
        }
        let known = guard.get_or_insert_default();
        for segment in segments {
            known.total -= known.bytes.remove(&segment).unwrap_or_default();
            if let Ok(metadata) = fs::metadata(path(segment)) {
                known.bytes.insert(segment, allocated_bytes(&metadata));
                known.total += allocated_bytes(&metadata);
            }
        }
        Ok(known.total)
    }
}

fn list(dir: &Path) -> io::Result<HashSet<u64>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(HashSet::new()),
        entries => entries?,
    };
    let number = |entry: fs::DirEntry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok();
    entries.filter_map(|entry| entry.map(number).transpose()).collect()
}
