//! Notifications and answers that decide whether the kernel takes the size of a file that has shrunk (R111).

use std::time::Instant;

use fuser::FileAttr;

use super::Pages;
use crate::kernel_cache::shrink::{Step, push_limited};

impl Pages {
    /// Returns true if the kernel may still have a larger size than the file.
    pub fn is_shrinking(&self, ino: u64) -> bool {
        self.open.get(&ino).or_else(|| self.closed.get(&ino)).is_some_and(|file| file.shrink.is_some())
    }

    /// Notes a request for the size of an open file. Its answer may be the first with a smaller one.
    pub fn note_asker(&mut self, ino: u64, thread: u32) {
        self.forget_asker(ino, thread);
        if let Some(file) = self.open.get_mut(&ino) {
            push_limited(&mut file.askers, thread);
        }
    }

    pub fn forget_asker(&mut self, ino: u64, thread: u32) {
        if let Some(file) = self.open.get_mut(&ino) {
            file.askers.retain(|asker| *asker != thread);
        }
    }

    /// Notes that a thread gets the attributes that were observed last.
    pub fn note_answer(&mut self, ino: u64, size: u64, thread: u32) {
        let Some(file) = self.get(ino) else { return };
        file.note_thread(thread);
        let reached = size.min(file.kernel_size);
        file.shrink.take_if(|shrink| {
            let now = Instant::now();
            shrink.answer(now) || shrink.old_size <= reached && !shrink.is_held(now)
        });
        file.covered_answers += u64::from(file.is_covered && file.shrink.is_none());
    }

    /// Notes that a thread gets its answer after the notifications that its request has caused.
    pub fn note_asker_in_step(&mut self, ino: u64, thread: u32) {
        if let Some(file) = self.get(ino).filter(|file| file.notifications == 0)
            && let Some(shrink) = &mut file.shrink
        {
            shrink.bring_in_step(thread);
        }
    }

    /// Returns the present step if the kernel may keep a larger size, whatever the answer to lseek(2) says.
    pub fn doubt_for_seek(&self, ino: u64, size: u64) -> Option<Step> {
        let file = self.open.get(&ino).filter(|file| file.may_ignore_answer())?;
        file.shrink.as_ref().filter(|shrink| size < shrink.old_size).map(|shrink| shrink.step())
    }

    pub fn set_probe(&mut self, ino: u64, attributes: Option<FileAttr>) {
        if let Some(file) = self.get(ino) {
            file.probe = attributes.map(Box::new);
        }
    }

    /// Returns the answer for a process of the mount. Its size is the one that the kernel should have by now: a larger
    /// one would need a notification, which would make the kernel ignore the answer.
    pub fn probe_answer(&self, ino: u64) -> Option<FileAttr> {
        let file = self.open.get(&ino)?;
        Some(FileAttr { size: file.kernel_size, ..**file.probe.as_ref()? })
    }

    /// Notes that a process has seen at most this size in the kernel. A notification since the step may have raised it.
    pub fn confirm_size(&mut self, ino: u64, size: u64, step: Step) {
        if let Some(shrink) =
            self.get(ino).and_then(|file| file.shrink.as_mut()).filter(|shrink| shrink.is_present(step))
        {
            shrink.old_size = shrink.old_size.min(size);
        }
    }

    /// Notes a write. Its reply has the same effect on other answers as a notification.
    pub fn note_writer(&mut self, ino: u64, thread: u32) {
        let Some(file) = self.get(ino) else { return };
        file.note_thread(thread);
        file.disturb();
        if let Some(shrink) = &mut file.shrink {
            shrink.release(thread);
        }
    }

    /// Begins an invalidation of attributes, unless they are invalid. Returns the number of the answers that it ends.
    /// `is_repeat`: the last one may have missed an inode that the kernel was creating.
    pub fn begin_invalidation(&mut self, ino: u64, is_repeat: bool) -> Option<u64> {
        let Some(file) = self.get(ino) else { return Some(u64::MAX) };
        if file.is_invalidated() && (file.was_ever_asked || !is_repeat) {
            return None;
        }
        file.notifications += 1;
        file.disturb();
        Some(file.covered_answers)
    }

    /// Ends an invalidation. `answers` is the number from its start, if the kernel had the inode.
    pub fn end_invalidation(&mut self, ino: u64, answers: Option<u64>) {
        self.end_notification(ino);
        // The kernel can drop the inode of a closed file, and create it again from an answer that is under way.
        if let Some(file) = self.open.get_mut(&ino).filter(|file| file.is_file && answers == Some(file.covered_answers))
        {
            file.invalidated_answers = answers;
        }
    }

    /// Begins a notification about pages. Returns false if it has to wait for a thread that takes a smaller size.
    pub fn begin_notification(&mut self, ino: u64, is_overdue: bool) -> bool {
        let Some(file) = self.get(ino) else { return true };
        if let Some(shrink) = file.shrink.as_ref().filter(|_| !is_overdue)
            && (shrink.is_held(Instant::now()) || !file.askers.is_empty())
        {
            return false;
        }
        file.notifications += 1;
        file.disturb();
        true
    }

    pub fn end_notification(&mut self, ino: u64) {
        if let Some(file) = self.get(ino) {
            file.notifications = file.notifications.saturating_sub(1);
        }
    }

    /// Returns the step in which a read of pages has begun, if that is known.
    pub fn begin_read(&self, ino: u64, thread: u32) -> Option<Step> {
        self.open.get(&ino)?.shrink.as_ref()?.step_of(thread)
    }

    /// Notes a read that has all its bytes. After a refusal, the kernel reads page by page up to the end of the file.
    pub fn end_whole_read(&mut self, ino: u64, thread: u32) {
        let Some(file) = self.open.get_mut(&ino) else { return };
        if let Some(shrink) = &mut file.shrink
            && shrink.old_size > file.kernel_size
            && shrink.leads_to_end(thread)
        {
            shrink.hold(thread, Instant::now());
            self.note_asker_in_step(ino, thread);
        }
    }

    /// Returns false if a read of pages must not end at this offset. The kernel may keep a larger size, and would show
    /// zeros up to it.
    pub fn end_short_read(&mut self, ino: u64, thread: u32, end: u64, step: Option<Step>) -> bool {
        let Some(file) = self.open.get_mut(&ino) else { return true };
        if end < file.kernel_size && !file.is_covered {
            file.begin_shrink().is_filled = true;
        }
        let Some(shrink) = file.shrink.as_mut().filter(|shrink| end < shrink.old_size) else { return true };
        shrink.hold(thread, Instant::now());
        if !step.is_some_and(|step| shrink.is_present(step)) {
            return false;
        }
        shrink.old_size = end;
        file.set_kernel_size(file.kernel_size.min(end), file.raising_thread);
        true
    }

    /// Notes that a read of a thread fails. The kernel begins the next one after all notifications so far.
    pub fn note_refusal(&mut self, ino: u64, thread: u32) {
        if let Some(shrink) = self.get(ino).and_then(|file| file.shrink.as_mut()) {
            shrink.refuse(thread, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel_cache::pages::{Asker, FilePages, PageUpdate};

    const FILE: u64 = 7;

    /// Returns an open file of 9,000 bytes whose lease has ended.
    fn recalled() -> Pages {
        let mut pages = Pages::default();
        let file = FilePages { opens: 1, is_file: true, is_covered: true, kernel_size: 9000, ..FilePages::default() };
        pages.open.insert(FILE, file);
        pages.note_question(FILE);
        pages.note_answer(FILE, 9000, 1);
        pages.end_coverage(FILE);
        let answers = pages.begin_invalidation(FILE, false);
        assert!(answers.is_some());
        pages.end_invalidation(FILE, answers);
        pages
    }

    /// Answers a thread under a new lease, after another client has cut the file to 10 bytes.
    fn ask(pages: &mut Pages, thread: u32, seeks: bool) -> PageUpdate {
        let file = pages.get(FILE).unwrap();
        file.note_size(2, 10);
        file.version.0 = 2;
        file.is_covered = true;
        pages.note_answer(FILE, 10, thread);
        pages.note_return(FILE, thread);
        let plan = pages.plan_update_for(FILE, 10, Some(Asker { thread, seeks: Some(seeks) }));
        pages.note_asker_in_step(FILE, thread);
        plan
    }

    /// Returns true if a read may end at this offset.
    fn read(pages: &mut Pages, thread: u32, end: u64) -> bool {
        let step = pages.begin_read(FILE, thread);
        pages.end_short_read(FILE, thread, end, step)
    }

    #[test]
    fn r111_the_refusal_of_one_read_does_not_vouch_for_another_one_under_way() {
        let mut pages = recalled();
        ask(&mut pages, 1, false);
        let step = pages.begin_read(FILE, 1);
        assert!(pages.begin_notification(FILE, true));
        assert!(!read(&mut pages, 1, 8192));
        pages.note_refusal(FILE, 1);
        assert!(!pages.end_short_read(FILE, 1, 10, step));
    }

    #[test]
    fn r111_the_removal_of_pages_waits_for_the_requests_of_other_threads() {
        let mut pages = recalled();
        pages.note_asker(FILE, 3);
        assert_eq!(ask(&mut pages, 2, false), PageUpdate::Drop);
        assert!(!pages.begin_notification(FILE, false));
        ask(&mut pages, 3, true);
        pages.note_return(FILE, 3);
        assert!(pages.begin_notification(FILE, false));
    }

    #[test]
    fn r111_no_recall_meets_the_answer_with_a_smaller_size() {
        let mut pages = recalled();
        assert_eq!(pages.begin_invalidation(FILE, false), None, "a recall comes while the request runs");
        assert_eq!(ask(&mut pages, 1, false), PageUpdate::Nothing);
        assert!(!pages.may_keep_attributes(FILE));
        assert_eq!(pages.begin_invalidation(FILE, true), None, "a recall comes before the thread runs again");
        assert!(read(&mut pages, 1, 10));
        pages.note_return(FILE, 1);
        ask(&mut pages, 1, false);
        assert!(pages.may_keep_attributes(FILE) && pages.begin_invalidation(FILE, false).is_some());
    }

    #[test]
    fn r111_a_reader_beside_another_thread_loses_the_old_pages_first() {
        let mut pages = recalled();
        assert_eq!(ask(&mut pages, 2, false), PageUpdate::Drop);
        pages.note_fill(FILE);
        assert_eq!(ask(&mut pages, 2, true), PageUpdate::Nothing, "only an answer gives lseek the size");
    }

    #[test]
    fn r182_a_reader_whose_pages_are_dropped_behind_it_loses_the_old_pages_first() {
        let mut pages = recalled();
        pages.note_rival(FILE);
        assert_eq!(ask(&mut pages, 1, false), PageUpdate::Drop);
    }

    #[test]
    fn r111_a_seek_beside_another_thread_is_in_doubt_until_a_process_has_seen_the_size() {
        let mut pages = recalled();
        ask(&mut pages, 1, true);
        assert!(pages.doubt_for_seek(FILE, 10).is_none(), "nothing can meet the answer");
        ask(&mut pages, 2, true);
        let step = pages.doubt_for_seek(FILE, 10).unwrap();
        assert!(pages.begin_notification(FILE, true));
        pages.confirm_size(FILE, 10, step);
        let step = pages.doubt_for_seek(FILE, 10).unwrap();
        pages.confirm_size(FILE, 10, step);
        assert!(pages.doubt_for_seek(FILE, 10).is_none() && pages.doubt_for_seek(FILE, 5).is_some());
    }

    #[test]
    fn r111_a_short_read_that_a_notification_may_have_met_fails_once() {
        let mut pages = recalled();
        ask(&mut pages, 1, false);
        assert!(pages.begin_notification(FILE, true));
        assert!(!read(&mut pages, 1, 10));
        pages.note_refusal(FILE, 1);
        pages.end_notification(FILE);
        assert!(pages.begin_read(FILE, 2).is_some(), "a thread that has waited for the page may repeat the read");
        assert!(read(&mut pages, 1, 10));
        assert!(read(&mut pages, 2, 10), "the kernel has the size");
    }

    #[test]
    fn r111_a_read_can_be_the_first_to_find_the_smaller_size() {
        let mut pages = recalled();
        assert!(read(&mut pages, 1, 9000));
        assert!(!read(&mut pages, 1, 10));
    }
}
