//! Copy of a data directory as it was at one moment, which is what `kill -9` leaves.
//!
//! The threads of an open engine write and delete files at any time. A copy that goes from file to file may therefore
//! combine an old list of tables with a new version that names further tables. No crash leaves that state.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// The time in which the threads of an engine come to rest.
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(PartialEq)]
enum Entry {
    Directory,
    /// A file with the offset and the bytes of each part that is not a hole. Most of a journal is a hole.
    File {
        length: u64,
        extents: Vec<(u64, Vec<u8>)>,
    },
}

/// Entries by their relative paths. A directory sorts before its content.
type Snapshot = BTreeMap<PathBuf, Entry>;

/// Copies a directory, whose engine may be open.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for (path, entry) in take_snapshot(from) {
        match entry {
            Entry::Directory => fs::create_dir_all(to.join(path)).unwrap(),
            Entry::File { length, extents } => {
                let file = File::create(to.join(path)).unwrap();
                file.set_len(length).unwrap();
                for (offset, bytes) in extents {
                    file.write_all_at(&bytes, offset).unwrap();
                }
            }
        }
    }
}

/// Reads a directory until two passes in a row find the same. The directory had this content between the passes.
fn take_snapshot(dir: &Path) -> Snapshot {
    let began = Instant::now();
    let mut previous = None;
    loop {
        assert!(began.elapsed() < DEADLINE, "{} keeps changing", dir.display());
        let mut snapshot = Snapshot::new();
        match read_directory(dir, Path::new(""), &mut snapshot) {
            Ok(()) if previous.as_ref() == Some(&snapshot) => return snapshot,
            Ok(()) => previous = Some(snapshot),
            // The engine has deleted or truncated a file during the pass.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => previous = None,
            Err(error) => panic!("{}: {error}", dir.display()),
        }
    }
}

fn read_directory(root: &Path, dir: &Path, snapshot: &mut Snapshot) -> io::Result<()> {
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let path = dir.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            read_directory(root, &path, snapshot)?;
            snapshot.insert(path, Entry::Directory);
        } else {
            snapshot.insert(path, read_file(&entry.path())?);
        }
    }
    Ok(())
}

fn read_file(path: &Path) -> io::Result<Entry> {
    let file = File::open(path)?;
    let mut extents = Vec::new();
    let mut end = 0;
    loop {
        let start = match seek(&file, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return Ok(Entry::File { length: file.metadata()?.len(), extents }),
            found => found?,
        };
        end = seek(&file, SeekFrom::Hole(start))?;
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        extents.push((start, bytes));
    }
}
