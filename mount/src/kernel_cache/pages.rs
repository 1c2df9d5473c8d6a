//! Table of the files whose pages the kernel may have (R44).
//!
//! A recall leaves the pages alone, and invalidates only the attributes. The kernel asks for them before the next read.
//! If they show a change, the mount removes the pages before it answers.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Instant;

use fuser::FileAttr;
use lru::LruCache;
use pando_client::Metadata;
use pando_crash_records::{CrashRecords, Stored, kinds};
use rustc_hash::FxHashMap;

use crate::kernel_cache::shrink::Shrink;

mod hand_over;
mod smaller_sizes;

/// A file counts as growing for so many checks of the open files after its last growth.
const GROWTH_CHECKS: u8 = 10;
/// An answer to another thread may be under way for so many checks of the open files.
const RIVAL_CHECKS: u8 = 2;
/// Files without an entry whose sizes are remembered.
const MAX_SIZES: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();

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
    /// The size that the kernel has, as far as the mount knows.
    kernel_size: u64,
    /// The kernel gets this size when this thread takes the reply to its direct write, and may not have it yet.
    raising_thread: Option<u32>,
    /// The number of checks for which the file still counts as one that grows past its pages.
    growth_checks: u8,
    /// The kernel may have filled a page since this entry began.
    is_filled: bool,
    /// A request has brought the pages up to date since the last check of the open files.
    was_asked: bool,
    /// The highest version in the plans for the open file, and its size.
    newest: (u64, u64),
    /// Another client has shortened the file, and the kernel may have ignored the answers that said so.
    has_shrunk: bool,
    /// The version at the last open for reads.
    opened_version: u64,
    opens: usize,
    /// The inode is a regular file, and no directory.
    is_file: bool,
    /// The kernel may still have a larger size than the file (R111).
    shrink: Option<Box<Shrink>>,
    /// The number of answers whose attributes a recall has to invalidate.
    covered_answers: u64,
    /// That number at the last invalidation that has surely reached the inode.
    invalidated_answers: Option<u64>,
    /// The kernel has asked for the attributes of the open file, and so has finished creating its inode.
    was_ever_asked: bool,
    /// The number of notifications that are being sent.
    notifications: u32,
    /// The threads whose requests for the size have no plan yet.
    askers: Vec<u32>,
    /// The thread that has got attributes or has written last.
    last_thread: Option<u32>,
    /// The number of checks for which the answer to another thread may still make the kernel ignore one.
    rival_checks: u8,
    /// The attributes for a process of the mount that asks for the size, while a thread holds the inode in lseek(2).
    probe: Option<Box<FileAttr>>,
    /// The crash record of the size, while the file is open.
    record: Stored<kinds::KernelSize>,
}

impl FilePages {
    fn note_size(&mut self, version: u64, size: u64) {
        if !self.is_covered && self.version.0 != version && size < self.kernel_size {
            self.has_shrunk = true;
            self.begin_shrink().is_filled = false;
        }
    }

    fn begin_shrink(&mut self) -> &mut Shrink {
        let shrink = self.shrink.get_or_insert_with(|| Box::new(Shrink::new(0, Instant::now())));
        shrink.old_size = shrink.old_size.max(self.kernel_size);
        shrink
    }

    /// Notes an event that makes the kernel ignore the answers that are under way.
    fn disturb(&mut self) {
        if let Some(shrink) = &mut self.shrink {
            shrink.disturb(Instant::now());
        }
    }

    fn note_thread(&mut self, thread: u32) {
        if self.last_thread.replace(thread).is_some_and(|last| last != thread) {
            self.rival_checks = RIVAL_CHECKS;
        }
    }

    /// Returns true if a notification, or the answer to another thread, may make the kernel ignore an answer.
    fn may_ignore_answer(&self) -> bool {
        self.rival_checks > 0 || !self.is_invalidated()
    }

    /// Returns true if the kernel has no valid attributes, and gets none from an answer that is under way.
    fn is_invalidated(&self) -> bool {
        self.invalidated_answers == Some(self.covered_answers)
    }
}

/// The caller of a request for the size of an open file.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    pub thread: u32,
    /// The thread is in lseek(2), and uses no pages. `None` if `/proc` does not show its call.
    pub seeks: Option<bool>,
}

/// The work that has to precede an answer with the size of a file.
///
/// A notification about an inode makes the kernel ignore the attributes in all answers that are under way. So if the
/// mount removes the pages, it has to change the size by itself.
///
/// No answer may raise the size of an open file. The thread that takes the answer zeroes the last page beyond that size,
/// without a lock, and the page may have later data by then.
#[derive(Debug, PartialEq, Eq)]
pub enum PageUpdate {
    /// The answer is enough. If the file has shrunk, the kernel removes the pages itself.
    Nothing,
    /// The pages have to be removed, if they are stale.
    Drop,
    /// The pages have to be removed, and the size raised. In the other order, the zeros at the end of the last page would
    /// become part of the file for a moment.
    DropAndGrow,
}

/// Value that differs after each change that the pages of a file have missed.
#[derive(Debug, PartialEq, Eq)]
pub struct PageState {
    changes: u64,
    version: (u64, i64),
}

/// See the [module](self).
#[derive(Debug)]
pub struct Pages {
    open: FxHashMap<u64, FilePages>,
    /// The other files whose inodes the kernel has. A file that is missing here loses its pages at the next open.
    closed: BTreeMap<u64, FilePages>,
    /// The number of running writes that bypass the pages, by file.
    direct_writes: FxHashMap<u64, usize>,
    /// The last sizes of files that have no entry.
    sizes: LruCache<u64, u64>,
    records: CrashRecords,
}

impl Default for Pages {
    fn default() -> Self {
        let sizes = LruCache::new(MAX_SIZES);
        Self {
            open: FxHashMap::default(),
            closed: BTreeMap::new(),
            direct_writes: FxHashMap::default(),
            sizes,
            records: CrashRecords::default(),
        }
    }
}

impl Pages {
    /// Notes that the kernel has dropped an inode with its pages. It may have got the inode again meanwhile.
    pub fn forget(&mut self, ino: u64) {
        self.closed.remove(&ino);
        self.sizes.pop(&ino);
    }

    fn get(&mut self, ino: u64) -> Option<&mut FilePages> {
        self.open.get_mut(&ino).or_else(|| self.closed.get_mut(&ino))
    }

    /// Notes the present attributes of an inode.
    pub fn observe(&mut self, found: &Metadata, is_covered: bool) {
        if found.is_file() && self.get(found.ino()).is_none() {
            self.note_size_without_entry(found.ino(), found.len());
        }
        let Some(file) = self.get(found.ino()) else { return };
        file.is_file = found.is_file();
        let version = (found.version(), found.as_proto().ctime);
        file.note_size(found.version(), found.len());
        file.changes.0 += u64::from(!file.is_covered && file.version != version);
        file.version = version;
        file.is_covered = is_covered;
        // For open files, `plan_update` decides how the kernel gets the size.
        if file.opens == 0 {
            file.set_kernel_size(found.len(), None);
        }
    }

    /// Remembers the size of a file without an entry. A file that has shrunk gets one.
    fn note_size_without_entry(&mut self, ino: u64, size: u64) {
        if let Some(old_size) = self.sizes.put(ino, size).filter(|before| size < *before) {
            self.sizes.pop(&ino);
            let shrink = Some(Box::new(Shrink::new(old_size, Instant::now())));
            self.closed.insert(ino, FilePages { shrink, ..FilePages::default() });
        }
    }

    /// Notes that other clients may change a file from now on.
    pub fn end_coverage(&mut self, ino: u64) {
        self.get(ino).into_iter().for_each(|file| file.is_covered = false);
    }

    /// Returns the open files whose pages are stale, or may become so without a recall. Files that the kernel has asked
    /// about since the last call are left out.
    pub fn take_neglected(&mut self) -> Vec<u64> {
        let neglected = |(ino, file): (&u64, &mut FilePages)| {
            let may_be_stale = !file.is_covered || file.changes.0 > file.changes.1;
            (!std::mem::take(&mut file.was_asked) && may_be_stale).then_some(*ino)
        };
        self.open.iter_mut().filter_map(neglected).collect()
    }

    /// Notes a request whose answer will bring the pages and the size of an open file up to date.
    pub fn note_question(&mut self, ino: u64) {
        if let Some(file) = self.open.get_mut(&ino) {
            file.was_asked = true;
            file.was_ever_asked = true;
        }
    }

    /// Notes a notification that no change has caused. Like the answer to another thread, it may make the kernel ignore one.
    pub fn note_rival(&mut self, ino: u64) {
        if let Some(file) = self.get(ino) {
            file.rival_checks = RIVAL_CHECKS;
        }
    }

    pub fn was_asked(&self, ino: u64) -> bool {
        self.open.get(&ino).is_some_and(|file| file.was_asked)
    }

    /// Notes the version and the size of a file before a plan.
    pub fn note_version(&mut self, ino: u64, version: u64, size: u64) {
        self.open.get_mut(&ino).into_iter().for_each(|file| file.newest = file.newest.max((version, size)));
    }

    /// Returns true if a later version than this one is known, and is smaller.
    pub fn has_shrunk_since(&self, ino: u64, version: u64, size: u64) -> bool {
        self.open.get(&ino).is_some_and(|file| file.newest.0 > version && file.newest.1 < size)
    }

    pub fn open_files(&self) -> Vec<u64> {
        self.open.keys().copied().collect()
    }

    pub fn is_open(&self, ino: u64) -> bool {
        self.open.contains_key(&ino)
    }

    pub fn kernel_size(&self, ino: u64) -> u64 {
        self.open.get(&ino).map_or(0, |file| file.kernel_size)
    }

    /// Returns true if the kernel has got a larger size than this one for a file that is not open.
    pub fn is_larger_in_kernel(&self, found: &Metadata) -> bool {
        self.closed.get(&found.ino()).is_some_and(|file| file.kernel_size > found.len())
    }

    /// Returns true if a new reader has to bypass the pages, because the kernel may fill them with zeros up to an earlier
    /// size. That holds until the file has not changed between two opens: each change may make the kernel ignore its size.
    pub fn doubts_size(&mut self, ino: u64, version: u64, size: u64) -> bool {
        let Some(file) = self.get(ino) else { return false };
        file.note_size(version, size);
        file.has_shrunk &= std::mem::replace(&mut file.opened_version, version) != version;
        file.has_shrunk
    }

    /// Decides how the kernel gets the present size of a file.
    pub fn plan_update(&mut self, ino: u64, size: u64) -> PageUpdate {
        let Some(file) = self.open.get_mut(&ino) else { return PageUpdate::Nothing };
        match size.cmp(&file.kernel_size) {
            Ordering::Greater => {
                file.growth_checks = GROWTH_CHECKS;
                PageUpdate::DropAndGrow
            }
            Ordering::Equal if file.raising_thread.is_some() => PageUpdate::DropAndGrow,
            Ordering::Equal => PageUpdate::Drop,
            Ordering::Less => {
                file.set_kernel_size(size, None);
                PageUpdate::Nothing
            }
        }
    }

    /// Decides the same as [`plan_update`](Self::plan_update), and also for a file that has shrunk (R111).
    pub fn plan_update_for(&mut self, ino: u64, size: u64, asker: Option<Asker>) -> PageUpdate {
        let plan = self.plan_update(ino, size);
        if let Some(asker) = asker {
            self.forget_asker(ino, asker.thread);
        }
        let Some(file) = self.open.get_mut(&ino).filter(|_| plan != PageUpdate::DropAndGrow) else { return plan };
        let may_be_ignored = file.may_ignore_answer();
        let Some(shrink) = file.shrink.as_mut().filter(|shrink| size < shrink.old_size) else { return plan };
        let plan = match asker.and_then(|asker| asker.seeks) {
            Some(true) => PageUpdate::Nothing,
            // Without its old pages, the kernel has to read, and learns the size from that.
            Some(false) if may_be_ignored => PageUpdate::Drop,
            // The kernel removes the pages with the first answer that it takes, and has filled none since.
            _ if !shrink.is_filled => PageUpdate::Nothing,
            _ => plan,
        };
        if let (PageUpdate::Nothing, Some(asker)) = (&plan, asker) {
            shrink.hold(asker.thread, Instant::now());
        }
        plan
    }

    /// Notes that the kernel has at least this size, or ignores other answers until it has.
    pub fn raise_size(&mut self, ino: u64, size: u64) {
        if let Some(file) = self.get(ino).filter(|file| size >= file.kernel_size) {
            file.set_kernel_size(size, None);
        }
    }

    /// Notes the size in an answer that the kernel takes in any case.
    pub fn set_size(&mut self, ino: u64, size: u64) {
        if let Some(file) = self.get(ino) {
            file.shrink = None;
            file.set_kernel_size(size, None);
        }
    }

    /// Notes a read or write that fills pages.
    pub fn note_fill(&mut self, ino: u64) {
        if let Some(file) = self.get(ino) {
            file.is_filled = true;
            if let Some(shrink) = &mut file.shrink {
                shrink.is_filled = true;
            }
        }
    }

    /// Notes the start of a write that bypasses the pages. They count as stale until its end, because other requests may
    /// see the new size earlier.
    pub fn begin_direct_write(&mut self, ino: u64) {
        *self.direct_writes.entry(ino).or_default() += 1;
    }

    /// Notes the end of such a write, whatever its outcome is.
    pub fn end_direct_write(&mut self, ino: u64) {
        if let Some(count @ 2..) = self.direct_writes.remove(&ino) {
            self.direct_writes.insert(ino, count - 1);
        }
        if self.get(ino).is_some_and(|file| file.is_filled) {
            self.bypass(ino);
        }
    }

    /// Notes that a thread gets the reply to a direct write that ends at this offset.
    pub fn answer_direct_write(&mut self, ino: u64, end: u64, thread: u32) {
        if let Some(file) = self.get(ino).filter(|file| end > file.kernel_size) {
            file.set_kernel_size(end, Some(thread));
            file.growth_checks = if file.opens > 0 { GROWTH_CHECKS } else { 0 };
        }
    }

    /// Notes a further request of a thread, which therefore has taken the replies to its writes.
    pub fn note_return(&mut self, ino: u64, thread: u32) {
        if let Some(file) = self.open.get_mut(&ino) {
            file.raising_thread.take_if(|raising| *raising == thread && thread != 0);
            if let Some(shrink) = &mut file.shrink {
                shrink.release(thread);
            }
        }
    }

    /// Counts a check of the open files.
    pub fn count_check(&mut self) {
        for file in self.open.values_mut() {
            file.growth_checks = file.growth_checks.saturating_sub(1);
            file.rival_checks = file.rival_checks.saturating_sub(1);
        }
    }

    /// Notes a change that has bypassed the pages.
    pub fn bypass(&mut self, ino: u64) {
        self.get(ino).into_iter().for_each(|file| file.changes.0 += 1);
    }

    /// Returns the number of the last change, if the pages of an open file have missed changes.
    pub fn staleness(&self, ino: u64) -> Option<u64> {
        let file = self.open.get(&ino)?;
        let is_stale = file.changes.0 > file.changes.1 || file.is_filled && self.direct_writes.contains_key(&ino);
        is_stale.then_some(file.changes.0)
    }

    /// Returns false if each read of a file has to ask for its attributes. The mount thus knows all readers of a file that
    /// grows.
    pub fn may_keep_attributes(&self, ino: u64) -> bool {
        self.staleness(ino).is_none()
            && !self.is_shrinking(ino)
            && self.open.get(&ino).is_none_or(|file| file.growth_checks == 0)
    }

    /// Notes that the pages were removed after this change.
    pub fn dropped(&mut self, ino: u64, change: u64) {
        self.get(ino).into_iter().for_each(|file| file.changes.1 = file.changes.1.max(change));
    }

    /// Counts an open that can read pages. Returns false if the kernel has to remove the pages at this open.
    pub fn open(&mut self, found: &Metadata, is_covered: bool) -> bool {
        let ino = found.ino();
        if found.is_file() && self.get(ino).is_none() {
            self.note_size_without_entry(ino, found.len());
            self.sizes.pop(&ino);
        }
        self.open.entry(ino).or_insert_with(|| self.closed.remove(&ino).unwrap_or_default());
        self.observe(found, is_covered);
        let file = self.open.entry(ino).or_default();
        file.opens += 1;
        if file.opens == 1 {
            file.record_size(ino, &self.records);
        }
        if file.opens == 1 && file.changes.0 > file.changes.1 {
            (file.is_known, file.changes.1) = (false, file.changes.0);
        }
        file.is_known && file.changes.0 == file.changes.1
    }

    /// Returns the state of a file's pages, if only one open uses them, and a lease covers the file. Pages that were
    /// stored between two equal answers are up to date.
    pub fn undisturbed(&self, ino: u64) -> Option<PageState> {
        let file = self.open.get(&ino).filter(|file| file.opens == 1 && file.is_covered)?;
        Some(PageState { changes: file.changes.0, version: file.version })
    }

    /// Counts the end of an open.
    pub fn close(&mut self, ino: u64) {
        let Some(mut file) = self.open.remove(&ino) else { return };
        (file.opens, file.is_known) = (file.opens - 1, true);
        if file.opens > 0 {
            self.open.insert(ino, file);
        } else {
            file.askers = Vec::new();
            file.record = Stored::default();
            self.closed.insert(ino, file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r44_no_answer_raises_the_size_before_the_reply_to_a_direct_write_does() {
        let mut pages = Pages::default();
        pages.open.insert(7, FilePages { opens: 1, ..FilePages::default() });
        assert!(pages.may_keep_attributes(7));
        pages.begin_direct_write(7);
        assert_eq!(pages.plan_update(7, 50), PageUpdate::DropAndGrow, "another mount has appended first");
        pages.end_direct_write(7);
        pages.answer_direct_write(7, 100, 1);
        pages.note_return(7, 2);
        assert_eq!(pages.plan_update(7, 100), PageUpdate::DropAndGrow);
        pages.note_return(7, 1);
        assert_eq!(pages.plan_update(7, 100), PageUpdate::Drop);
        assert!(!pages.may_keep_attributes(7), "each read has to show itself");
        (0..GROWTH_CHECKS).for_each(|_| pages.count_check());
        assert!(pages.may_keep_attributes(7));
    }

    #[test]
    fn r44_work_in_the_background_does_not_hide_a_smaller_size() {
        let mut pages = Pages::default();
        pages.open.insert(7, FilePages { opens: 1, ..FilePages::default() });
        pages.note_question(7);
        assert!(pages.take_neglected().is_empty());
        assert_eq!(pages.take_neglected(), [7], "a mapping asks nothing");
        pages.note_version(7, 6, 10);
        pages.note_version(7, 5, 12_000);
        assert!(pages.has_shrunk_since(7, 5, 12_000));
        assert!(!pages.has_shrunk_since(7, 4, 8) && !pages.has_shrunk_since(7, 6, 10));
    }

    #[test]
    fn r44_readers_bypass_the_pages_of_a_file_that_has_shrunk_until_it_is_quiet() {
        let mut pages = Pages::default();
        for (ino, is_covered) in [(7, false), (8, true)] {
            pages.open.insert(ino, FilePages { kernel_size: 9000, is_covered, ..FilePages::default() });
        }
        assert!(!pages.doubts_size(7, 1, 9500));
        assert!(pages.doubts_size(7, 2, 10));
        assert_eq!(pages.plan_update(7, 10), PageUpdate::Nothing);
        assert!(pages.doubts_size(7, 3, 20), "the kernel may have ignored that answer");
        assert!(!pages.doubts_size(7, 3, 20));
        assert!(!pages.doubts_size(8, 2, 10), "the kernel knows its own truncates");
    }

    #[test]
    fn r44_filled_pages_are_stale_from_the_start_of_a_direct_write() {
        let mut pages = Pages::default();
        pages.open.insert(7, FilePages::default());
        pages.begin_direct_write(7);
        assert_eq!(pages.staleness(7), None, "the kernel has no pages");
        pages.note_fill(7);
        pages.dropped(7, pages.staleness(7).unwrap());
        assert!(pages.staleness(7).is_some(), "the write may take effect after the removal");
        pages.end_direct_write(7);
        pages.dropped(7, pages.staleness(7).unwrap());
        assert_eq!(pages.staleness(7), None);
    }
}
