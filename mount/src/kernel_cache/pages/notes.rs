//! The part of the table of pages that the next process gets (R140).
//!
//! The sizes of open files always have notes. The versions are noted only by a process that parks. Without its version, a
//! file loses its pages at the next use.

use pando_notes::{Kind, Notes};

use super::{FilePages, Pages};

/// The words of the note about an open file, after its inode.
const SIZE_WORD: usize = 1;
const OLD_SIZE_WORD: usize = 2;
/// So many files keep their pages in an update. Each one lengthens the pause.
const MAX_VALID_FILES: usize = 256 << 10;

impl FilePages {
    pub(super) fn set_kernel_size(&mut self, size: u64, raising_thread: Option<u32>) {
        self.kernel_size = size;
        self.raising_thread = raising_thread;
        self.note.set(OLD_SIZE_WORD, self.old_size());
        self.note.set(SIZE_WORD, size);
    }

    fn old_size(&self) -> u64 {
        self.shrink.as_ref().map_or(0, |shrink| shrink.old_size)
    }

    pub(super) fn begin_note(&mut self, ino: u64, notes: &Notes) {
        self.note = notes.add(Kind::KernelSize, &[ino, self.kernel_size, self.old_size()]);
    }
}

impl Pages {
    pub fn new(notes: Notes) -> Self {
        Self { notes, ..Self::default() }
    }

    /// Returns the files whose pages agree with a version: the inode, the version, the ctime and the size.
    pub fn valid_files(&self) -> impl Iterator<Item = [u64; 4]> {
        let is_valid = |file: &FilePages| file.is_file && file.changes.0 == file.changes.1 && file.shrink.is_none();
        let files = self.open.iter().chain(self.closed.iter().filter(|(_, file)| file.is_known));
        let valid = files.filter(move |(_, file)| is_valid(file)).take(MAX_VALID_FILES);
        valid.map(|(ino, file)| [*ino, file.version.0, file.version.1.cast_unsigned(), file.kernel_size])
    }

    /// Counts an open of an earlier process. Its pages count as stale.
    pub fn inherit_open(&mut self, ino: u64, is_file: bool) {
        let unknown = || FilePages { is_file, is_filled: true, changes: (1, 0), ..FilePages::default() };
        self.open.entry(ino).or_insert_with(unknown).opens += 1;
    }

    /// Takes over the sizes and the versions, after all opens.
    pub fn inherit(&mut self) {
        for found in self.notes.inherited(Kind::KernelSize) {
            let [ino, size, old_size] = found.words();
            let Some(file) = self.open.get_mut(&ino) else { continue };
            file.kernel_size = size;
            if old_size > size {
                let shrink = file.begin_shrink();
                shrink.old_size = old_size;
                shrink.is_filled = true;
            }
            file.note = found.keep();
        }
        for [ino, version, ctime, size] in self.notes.inherited(Kind::Parked).iter().flat_map(|found| found.rows()) {
            let closed = || FilePages { is_file: true, is_filled: true, kernel_size: size, ..FilePages::default() };
            let file = self.open.get_mut(&ino).unwrap_or_else(|| self.closed.entry(ino).or_insert_with(closed));
            file.version = (version, ctime.cast_signed());
            file.changes = (0, 0);
            file.is_known = true;
            // The note may be from before the kernel took the smaller size.
            file.shrink = None;
        }
    }
}
