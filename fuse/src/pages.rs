//! Table of the files whose pages the kernel may have (R44).
//!
//! A recall leaves the pages alone, and invalidates only the attributes. The kernel asks for them before the next read.
//! If they show a change, the mount removes the pages before it answers.

use std::collections::HashMap;
use std::num::NonZeroUsize;

use lru::LruCache;
use pando_client::Metadata;

/// Memory of one file in the table.
const FILE_BYTES: usize = 112;

#[derive(Debug, Default)]
struct FilePages {
    /// The version and ctime in the last attributes. Versions alone could repeat after a lost log.
    version: (u64, i64),
    /// A lease has covered the file since these attributes, so that all changes came from this kernel.
    is_covered: bool,
    /// The number of changes that the pages have missed, and the number up to which the pages were removed since.
    changes: (u64, u64),
    /// The kernel has removed the pages from before this entry.
    is_known: bool,
    opens: usize,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Pages {
    open: HashMap<u64, FilePages>,
    /// A file that has left this table loses its pages at the next open.
    closed: LruCache<u64, FilePages>,
    max_closed: NonZeroUsize,
}

impl Pages {
    pub fn new(budget_bytes: usize) -> Self {
        let max_closed = NonZeroUsize::MIN.saturating_add(budget_bytes / FILE_BYTES);
        Self { open: HashMap::new(), closed: LruCache::unbounded(), max_closed }
    }

    fn get(&mut self, ino: u64) -> Option<&mut FilePages> {
        self.open.get_mut(&ino).or_else(|| self.closed.peek_mut(&ino))
    }

    /// Notes the present attributes of an inode.
    pub fn observe(&mut self, found: &Metadata, is_covered: bool) {
        let Some(file) = self.get(found.ino()) else { return };
        let version = (found.version(), found.as_proto().ctime);
        file.changes.0 += u64::from(!file.is_covered && file.version != version);
        (file.version, file.is_covered) = (version, is_covered);
    }

    /// Notes that other clients may change a file from now on.
    pub fn end_coverage(&mut self, ino: u64) {
        self.get(ino).into_iter().for_each(|file| file.is_covered = false);
    }

    /// Returns the open files whose pages are stale, or may become so without a recall.
    pub fn uncovered(&self) -> Vec<u64> {
        self.open
            .iter()
            .filter(|(_, file)| !file.is_covered || file.changes.0 > file.changes.1)
            .map(|(ino, _)| *ino)
            .collect()
    }

    /// Notes a write that has bypassed the pages.
    pub fn bypass(&mut self, ino: u64) {
        self.get(ino).into_iter().for_each(|file| file.changes.0 += 1);
    }

    /// Returns the number of the last change, if the pages of an open file have missed changes.
    pub fn staleness(&self, ino: u64) -> Option<u64> {
        self.open.get(&ino).filter(|file| file.changes.0 > file.changes.1).map(|file| file.changes.0)
    }

    /// Notes that the pages were removed after this change.
    pub fn dropped(&mut self, ino: u64, change: u64) {
        self.get(ino).into_iter().for_each(|file| file.changes.1 = file.changes.1.max(change));
    }

    /// Counts an open that can read pages. Returns false if the kernel has to remove the pages at this open.
    pub fn open(&mut self, found: &Metadata, is_covered: bool) -> bool {
        let ino = found.ino();
        self.open.entry(ino).or_insert_with(|| self.closed.pop(&ino).unwrap_or_default());
        self.observe(found, is_covered);
        let file = self.open.entry(ino).or_default();
        file.opens += 1;
        if file.opens == 1 && file.changes.0 > file.changes.1 {
            (file.is_known, file.changes.1) = (false, file.changes.0);
        }
        file.is_known && file.changes.0 == file.changes.1
    }

    /// Counts the end of an open.
    pub fn close(&mut self, ino: u64) {
        let Some(mut file) = self.open.remove(&ino) else { return };
        (file.opens, file.is_known) = (file.opens - 1, true);
        if file.opens > 0 {
            self.open.insert(ino, file);
        } else if self.closed.put(ino, file).is_none() && self.closed.len() > self.max_closed.get() {
            self.closed.pop_lru();
        }
    }
}
