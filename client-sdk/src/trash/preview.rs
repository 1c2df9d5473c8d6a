//! [`RestorePlan`]: the plan of a restore, as its caller sees it.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub use pando_mds_core::restore::RestoreChoice;

use super::place::Entry;
use super::plan::Plan;
use super::restore::{self, RestoreOptions, Restored};
use crate::types::from_nanos;
use crate::{Client, Result};

/// A removed name that a restore has considered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlannedEntry {
    /// The path that the name had.
    pub path: PathBuf,
    /// The inode number, for [`RestoreOptions::ino`].
    pub ino: u64,
    /// The name was that of a directory.
    pub is_dir: bool,
    /// The time of the removal.
    pub removed_at: SystemTime,
    /// The program that has removed the name, if the trash knows it.
    pub program: Option<OsString>,
    /// The decision.
    pub choice: RestoreChoice,
}

impl PlannedEntry {
    pub(super) fn of(path: PathBuf, entry: &Entry, choice: RestoreChoice) -> Self {
        let program = &entry.remover.program;
        let program = (!program.is_empty()).then(|| OsString::from_vec(program.to_vec()));
        let removed_at = from_nanos(entry.key.removed_at);
        Self { path, ino: entry.key.ino, is_dir: entry.is_dir(), removed_at, program, choice }
    }
}

/// A restore that has passed its checks, and has changed nothing yet.
#[non_exhaustive]
pub struct RestorePlan<'a>(Plan<'a>);

impl std::fmt::Debug for RestorePlan<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("RestorePlan").field("destination", &self.0.destination).finish_non_exhaustive()
    }
}

impl Client {
    /// Plans a [`restore`](Self::restore), and makes its checks.
    ///
    /// Errors: as [`restore`](Self::restore).
    pub async fn plan_restore<'a>(
        &'a self,
        path: impl AsRef<Path>,
        options: &'a RestoreOptions,
    ) -> Result<RestorePlan<'a>> {
        Plan::make(self, path.as_ref(), options).await.map(RestorePlan)
    }
}

impl RestorePlan<'_> {
    /// Returns the path that the restore creates or fills.
    pub fn destination(&self) -> &Path {
        &self.0.destination
    }

    /// Returns the names that come back, and those that are left out, in no order. A directory that is left out stands for
    /// all below it.
    pub fn entries(&self) -> impl Iterator<Item = PlannedEntry> {
        let restored = self.0.folders.iter().filter(|folder| !folder.is_skipped).flat_map(|folder| {
            let restored = |path, entry| PlannedEntry::of(path, entry, RestoreChoice::Restored);
            let own = folder.restored_removal().map(|entry| restored(folder.path.clone(), entry));
            let path_of = |entry: &Entry| folder.path.join(OsStr::from_bytes(&entry.key.name));
            let files = folder.entries().map(move |entry| restored(path_of(entry), entry));
            own.into_iter().chain(files)
        });
        restored.chain(self.0.left_out.iter().cloned())
    }

    /// Returns the result that [`run`](Self::run) has if nobody changes the tree meanwhile, without changed owners.
    pub fn expected(&self) -> Restored {
        let mut expected = self.0.outcome;
        let mut copied = BTreeSet::new();
        for folder in self.0.folders.iter().filter(|folder| !folder.is_skipped) {
            expected.directories += u64::from(folder.is_missing());
            expected.files += folder.entries().count() as u64;
            for entry in folder.entries().filter(|entry| !entry.is_linked && copied.insert(entry.key.ino)) {
                expected.bytes = expected.bytes.saturating_add(entry.attr.size);
            }
        }
        expected
    }

    /// Carries the plan out, and calls `on_file` with the size of each file that is back.
    ///
    /// Errors: as [`Client::restore`].
    pub async fn run(self, on_file: impl Fn(u64) + Send + Sync) -> Result<Restored> {
        restore::run(self.0, &on_file).await
    }
}
