//! File with the last synced position of fjall's journal, or of the write-ahead log.
//!
//! A journal alone does not show whether commits at its end were lost: a truncated journal looks like one that was
//! being written at a power cut. So each commit writes its number into this file after the journal was synced (R46). The
//! file itself is not synced: after a power cut it may be old, but it never names a commit that was not synced.

use pando_proto::checksum::crc32c;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::directory::if_present;

/// Name of the file for fjall's journal, in the directory of the database.
const JOURNAL_FILE: &str = "journal-position";
const BYTES: usize = 20;

/// A batch that is durable in a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// Number in the name of the journal's file.
    pub journal: u64,
    /// The journal contains this batch, or a later one.
    pub batch: u64,
}

impl Position {
    fn encode(self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(&self.journal.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.batch.to_le_bytes());
        let checksum = crc32c(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Reads the position of fjall's journal. `None` means that there is no file, or that a power cut left it half
    /// written.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        Self::read_file(&dir.join(JOURNAL_FILE))
    }

    /// Reads a position from this file.
    pub fn read_file(path: &Path) -> io::Result<Option<Self>> {
        let Some(bytes) = if_present(std::fs::read(path))? else { return Ok(None) };
        let field = |at: usize| bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        let found = field(0).zip(field(8)).map(|(journal, batch)| Self { journal, batch });
        Ok(found.filter(|position| position.encode()[..] == bytes[..]))
    }
}

/// Writer of a file with a position.
#[derive(Debug)]
pub(super) struct PositionFile(File);

impl PositionFile {
    /// Opens the file, which is created if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::options().create(true).truncate(false).write(true).open(path).map(Self)
    }

    /// Stores the position of a synced commit.
    pub fn write(&self, position: Position) {
        if let Err(error) = self.0.write_all_at(&position.encode(), 0) {
            // An older position is valid too.
            tracing::debug!(%error, "cannot note how far the journal reaches");
        }
    }
}

/// Writer of the position of fjall's journal. Only one commit uses it at a time.
#[derive(Debug)]
pub(super) struct JournalPosition {
    file: PositionFile,
    dir: PathBuf,
    /// The journal that commits go to.
    journal: u64,
}

impl JournalPosition {
    /// Opens the file of the database in `dir`, whose newest journal has this number.
    pub fn open(dir: &Path, journal: u64) -> io::Result<Self> {
        Ok(Self { file: PositionFile::open(&dir.join(JOURNAL_FILE))?, dir: dir.to_owned(), journal })
    }

    /// Returns the number of the journal for the next commit, unless fjall begins a new one meanwhile.
    pub fn journal(&mut self) -> u64 {
        while self.dir.join(format!("{}.jnl", self.journal + 1)).exists() {
            self.journal += 1;
        }
        self.journal
    }

    /// Stores the position of a synced batch. The batch is in the newest journal if that was the same one before and
    /// after the commit.
    pub fn note(&mut self, position: Position) {
        if self.journal() == position.journal {
            self.file.write(position);
        }
    }
}
