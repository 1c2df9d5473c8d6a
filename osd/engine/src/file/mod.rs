//! Engine with one plain file per object, and a small B-tree database for everything else.
//!
//! ```text
//! records.redb                                       records, headers, block table, deferred blocks
//! objects/<pool>.<pg>/<2 hex digits>/<ino>.<index>   block n of the object at n * 16 KiB
//! ```
//!
//! The *block table* contains the existing blocks with their lengths and checksums. Other bytes in a file have no
//! meaning.
//!
//! - A new block is written into its file and synced. Then the database commits the new row of the table.
//! - A block in the table must never be half written. So its new bytes are stored in the database together with the
//!   row, as a *deferred* block. Later they are written into the file: when many blocks are deferred, and when the
//!   engine is opened. Reads use a deferred block instead of the file.
//! - Small new blocks are deferred too, because one sync is quicker than two.
//!
//! Files change only under the write lock of their object. A read opens its view of the table under the read lock, so
//! that the blocks in the view stay in the file until the read ends.

mod commit;
mod files;
mod tables;

use std::path::Path;
use std::sync::Mutex;

use bytes::Bytes;
use pando_proto::PgId;

use super::stage::stage;
use super::view::View;
use super::{Engine, EngineError, EngineOptions, ReadScope, Transaction, Usage, ViewReader};
use crate::Result;
use commit::CommitState;
use files::Files;
use tables::{FileView, Tables};

/// See the [module](self).
pub struct FileEngine {
    tables: Tables,
    files: Files,
    /// State between commits. The lock allows one commit at a time, because a commit reads the state that it changes.
    committing: Mutex<CommitState>,
}

impl FileEngine {
    /// Opens the engine in `dir`, which exists. Writes deferred blocks into their files, and removes leftover files.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if its database is damaged, [`EngineError::Directory`] if another process has it open.
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self> {
        let tables = Tables::open(dir, options.cache_bytes)?;
        let files = Files::open(dir)?;
        let engine = Self { tables, files, committing: Mutex::default() };
        match engine.flush_deferred() {
            // The blocks stay deferred, so that reads and deletes go on.
            Err(EngineError::Full) => tracing::warn!("the disk is full: blocks stay in the database for now"),
            outcome => outcome?,
        }
        let view = engine.view()?;
        engine.files.remove_unknown(|pg, object| Ok(!view.blocks(pg, object, 0, u32::MAX)?.is_empty()))?;
        drop(view);
        Ok(engine)
    }

    fn view(&self) -> Result<FileView<'_>> {
        self.tables.view(&self.files)
    }

    fn lock(&self) -> Result<std::sync::MutexGuard<'_, CommitState>> {
        self.committing.lock().map_err(|_| EngineError::Io("an earlier commit panicked".to_owned()))
    }
}

impl Engine for FileEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        let mut committing = self.lock()?;
        committing.check()?;
        let view = self.view()?;
        let staged = stage(&view, transactions)?;
        self.write(&view, &staged, &mut committing).map_err(|error| {
            // After a failed sync, it is unknown which parts of the page cache are on disk.
            committing.failed = true;
            committing.is_full = error == EngineError::Full;
            match error {
                // `Corrupt` would mean that nothing was done, and only staging can say that.
                EngineError::Corrupt { what } => EngineError::Io(format!("cannot write to {what}")),
                other => other,
            }
        })
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        self.tables.record(pg, key)
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        // Only reads of data use the file of the object. The lock comes before the view: see the module.
        let _unchanged = match scope {
            ReadScope::Data { pg, object, .. } => Some(self.files.read_lock(pg, object)),
            _ => None,
        };
        read(&self.view()?)
    }

    fn held_bytes(&self) -> Result<u64> {
        super::directory::bytes_below(self.files.root())
    }

    fn usage(&self) -> Result<Usage> {
        self.tables.usage()
    }

    fn needs_reopening(&self) -> bool {
        self.lock().is_ok_and(|committing| committing.is_full)
    }

    fn frees_space_by_reopening(&self) -> bool {
        // All reads and commits wait for a compaction, so a disk with space does without one until the next start.
        self.tables.is_space_needed() && self.tables.is_worth_compacting()
    }
}
