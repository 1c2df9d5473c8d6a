//! The listing of a job's tree before its program starts. The kernel gets the attributes of all entries with it, which
//! costs a quarter of the lookups that git would send for them.
//!
//! The process that serves the mount must not do this: if it were killed, its threads would wait for each other.

use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{FileType, Mode, OFlags, RawDir, SeekFrom};

/// A larger tree is not listed, because each entry takes over 1 KiB in the kernel, and a job may use few of them.
const MAX_ENTRIES: u64 = 200_000;
const MAX_THREADS: usize = 4;
/// The buffer for getdents(2). New kernels allocate as much for each call.
const BUFFER_BYTES: usize = 8 << 10;
/// The size of an entry in an answer of the mount, without its name; and a size below which an answer is the last one.
const ENTRY_BYTES: usize = 160;
const SHORT_ANSWER_BYTES: usize = 4096 - ENTRY_BYTES - 256;
/// The position that the mount gives `..`.
const AFTER_DOTS: u64 = 2;

/// Lists one directory, and adds those in it. It saves the last, empty read. Linux would keep such an unfinished listing,
/// and could later show a removed file from it, but it keeps only a listing that begins with the first entry.
fn list(dir: &Path, subdirs: &mut Vec<PathBuf>) -> rustix::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = rustix::fs::open(dir, flags, Mode::empty())?;
    rustix::fs::seek(&opened, SeekFrom::Start(AFTER_DOTS))?;
    let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut listing = RawDir::new(opened, &mut buffer);
    let mut answer_bytes = 0;
    while let Some(entry) = listing.next() {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        answer_bytes += ENTRY_BYTES + name.len();
        if entry.file_type() == FileType::Directory {
            subdirs.push(dir.join(OsStr::from_bytes(name)));
        }
        if listing.is_buffer_empty() && std::mem::take(&mut answer_bytes) < SHORT_ANSWER_BYTES {
            break;
        }
    }
    Ok(())
}

/// Lists a tree that has so many entries, level by level. A directory that cannot be listed is left to the program.
pub fn list_ahead(top: &Path, entries: u64) {
    if entries == 0 || entries > MAX_ENTRIES {
        return;
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    let mut level = vec![top.to_owned()];
    while !level.is_empty() {
        let next = AtomicUsize::new(0);
        let list_some = || {
            let mut subdirs = Vec::new();
            while let Some(dir) = level.get(next.fetch_add(1, Ordering::Relaxed)) {
                let _ = list(dir, &mut subdirs);
            }
            subdirs
        };
        level = std::thread::scope(|scope| {
            let start = |_| std::thread::Builder::new().spawn_scoped(scope, list_some).ok();
            let others = Vec::from_iter((1..threads.min(level.len())).filter_map(start));
            let mut subdirs = list_some();
            subdirs.extend(others.into_iter().flat_map(|thread| thread.join().unwrap_or_default()));
            subdirs
        });
    }
}
