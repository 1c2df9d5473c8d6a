//! The writes of one commit, in the order that is safe against crashes: new pages first, then the log or the tree (R63).

use std::sync::Arc;

use super::extents::{Allocator, FreedPages, PageChanges, PagePlan};
use super::flusher::BufferedTree;
use super::log::{MAX_ENTRY_BYTES, WriteAheadLog};
use super::page_supply::PageSupply;
use super::sealed::SealedChanges;
use crate::stage::Staged;
use crate::{EngineError, Result};

/// Pending changes from which on they are written into the tree.
const MAX_PENDING: usize = 8192;
/// Freed bytes from which on the pending changes are written into the tree. Their space returns only after that.
const MAX_PENDING_FREED_BYTES: u64 = 8 << 20;

/// State between commits.
pub(super) struct CommitWriter {
    buffered: Arc<BufferedTree>,
    log: WriteAheadLog,
    /// The pages of objects.
    supply: PageSupply,
    /// The bytes that log entries have freed since this writer asked for a flush because of them.
    freed_bytes: u64,
}

impl CommitWriter {
    pub fn new(buffered: Arc<BufferedTree>, log: WriteAheadLog, allocator: Allocator) -> Self {
        Self { buffered, log, supply: PageSupply::new(allocator), freed_bytes: 0 }
    }

    /// Returns the length of the log's file.
    pub fn log_bytes(&self) -> u64 {
        self.log.file_bytes()
    }

    /// Returns the bytes that compression saves in objects.
    pub fn saved_bytes(&self) -> u64 {
        self.supply.allocator.saved_bytes
    }

    /// Returns true if the last commit has failed, and may be in the log all the same.
    pub fn is_in_doubt(&self) -> bool {
        self.log.is_in_doubt()
    }

    /// Makes a commit durable. `staged` has its records and headers.
    ///
    /// # Errors
    /// The errors are those of [`Engine::commit`](crate::Engine::commit).
    pub fn write(&mut self, staged: &Staged, pages: &PageChanges) -> Result<()> {
        self.supply.check()?;
        if self.log.is_in_doubt() {
            return Err(EngineError::Full);
        }

        self.buffered.segments.sync_direct_writes(&pages.unsynced)?;

        // The first plan puts small writes of objects into the log entry.
        let encode = |plan: &PagePlan| SealedChanges::with_values(staged, &plan.values, plan.garbage_bytes);
        let mut plan = pages.plan(self.supply.allocator, true);
        let mut changes = encode(&plan);
        if changes.changes.is_empty() {
            return Ok(());
        }

        // The usual way: the pages that are not logged are synced, and then one log entry commits everything. After a
        // crash between the two, no index names these pages, and their addresses are given out again.
        if changes.buffer.len() - plan.logged_bytes <= MAX_ENTRY_BYTES {
            self.write_pages(&plan)?;
            match self.append(&changes) {
                Ok(()) => {
                    // Reads find the changes only now that the entry is durable.
                    self.buffered.add(changes, self.log.last());
                    self.note_logged(&plan);
                    return Ok(());
                }
                // The log cannot grow. The tree has a reserve for deletes.
                Err(EngineError::Full) if !self.log.is_in_doubt() => {}
                Err(error) => return Err(error),
            }
        }

        // The other way leads directly into the tree. Without the log, an overwrite could be left half done, so the
        // second plan gives each page a new address.
        if plan.logged_bytes > 0 {
            plan = pages.plan(self.supply.allocator, false);
            changes = encode(&plan);
        }
        self.write_into_tree(&plan, &changes)
    }

    /// Takes the space for all new pages, so that a flush never lacks it, and writes those that are not logged.
    fn write_pages(&mut self, plan: &PagePlan) -> Result<()> {
        self.supply.write(&self.buffered.tree, &self.buffered.segments, plan.allocator, &plan.direct_pages)
    }

    /// Writes a log entry, after a change to the other segment if necessary.
    fn append(&mut self, changes: &SealedChanges) -> Result<()> {
        if !self.log.has_room(changes.buffer.len()) {
            // The new entries overwrite the other segment, so its changes have to be in the tree.
            self.buffered.flush_through(self.log.last_in_other_segment())?;
            // The thread writes the full segment into the tree while commits fill the other one.
            self.log.switch_segment();
            self.buffered.request_flush(self.log.last());
        } else if self.buffered.pending().newest.len() >= MAX_PENDING {
            self.buffered.request_flush(self.log.last());
        }
        // The log never shrinks, and its deletes free nothing before they are in the tree. So the log grows only if the
        // pending changes, and those that fill the new part, can still be written there.
        let growth = self.log.growth_for(changes.buffer.len());
        if growth > 0 {
            let pending = self.buffered.pending().bytes() as u64;
            if self.buffered.tree.spare_bytes() < growth + 2 * (pending + growth) {
                return Err(EngineError::Full);
            }
        }
        self.log.append(changes, |bytes| drop(self.buffered.tree.claim_space(bytes)))
    }

    /// Takes over the addresses of a logged commit, and asks for a flush if much freed space waits for one.
    fn note_logged(&mut self, plan: &PagePlan) {
        self.supply.allocator = plan.allocator;
        self.freed_bytes += plan.freed_bytes;
        if self.freed_bytes >= MAX_PENDING_FREED_BYTES {
            self.freed_bytes = 0;
            self.buffered.request_flush(self.log.last());
        }
    }

    /// Commits without the log: syncs the new pages, and then writes one batch into the tree.
    fn write_into_tree(&mut self, plan: &PagePlan, changes: &SealedChanges) -> Result<()> {
        // An older pending change would hide the new value, and the log would bring it back after a crash.
        let has_pending_key = self.buffered.pending().contains_any(&changes.changes);
        if has_pending_key {
            self.buffered.flush_through(self.log.last())?;
        }
        self.write_pages(plan)?;
        let outcome = self.buffered.apply(&changes.changes.iter().collect::<Vec<_>>(), changes.replaced_bytes, None);
        self.supply.settle(&self.buffered.tree, plan.allocator, outcome)?;
        self.buffered.add_freed(FreedPages::among(changes.changes.iter()));
        Ok(())
    }
}
