//! [`EngineIo`]: the commit queue and the read threads of one engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_osd_core::PageRange;
use pando_proto::{Error, PgId, Reason, Result};

use crate::Config;
use crate::engine::commit::Limits;
use crate::engine::{Change, Engine, EngineError, GroupCommit, ReadPool, Transaction};
use crate::pg::content;
use crate::pg::fetch::engine_error;

/// Access to an engine from the network thread.
#[derive(Clone)]
pub struct EngineIo {
    /// The queue of commits to the engine.
    pub(crate) commits: GroupCommit,
    /// The threads that read from the engine.
    pub(crate) reads: ReadPool,
}

impl EngineIo {
    pub fn start(engine: &Arc<dyn Engine>, config: &Config, read_threads: usize) -> Result<Self, EngineError> {
        if config.inline_io {
            let commits = GroupCommit::inline(Arc::clone(engine), config.inline_sync);
            return Ok(Self { commits, reads: ReadPool::inline(Arc::clone(engine)) });
        }
        let reads = ReadPool::threaded(engine, read_threads)?;
        Ok(Self { commits: GroupCommit::threaded(Arc::clone(engine), Limits::default(), reads.counter())?, reads })
    }

    /// Returns the time for which the engine has completed no commit, or no read, although it had one to do (R59).
    pub(crate) fn stalled_for(&self) -> Duration {
        self.commits.committing_for().max(self.reads.blocked_for())
    }

    /// Commits changes that do not come from the core of a placement group.
    pub(crate) async fn commit(&self, pg: PgId, changes: Vec<Change>) -> Result<()> {
        // The submission reports the same error.
        let _ = self.commits.ready().await;
        let outcome = self.commits.submit(Transaction { pg, changes }).await;
        outcome.map_err(|error| Error::new(Reason::Storage, error.to_string()))
    }

    /// Waits until reads show all commits that were submitted before.
    pub(crate) async fn wait_for_commits(&self, pg: PgId) -> Result<()> {
        // Commits keep their order, and no record has this key.
        self.commit(pg, vec![Change::Delete { key: Bytes::from_static(&[0]) }]).await
    }

    /// Deletes all objects of a placement group.
    pub(crate) async fn forget_objects(&self, pg: PgId) -> Result<()> {
        self.delete(pg, PageRange::Objects { after: None, through: None }).await
    }

    /// Deletes a range of a placement group, in commits of bounded size (R85).
    pub(crate) async fn delete(&self, pg: PgId, whole: PageRange) -> Result<()> {
        let mut rest = Some(whole.clone());
        while let Some(range) = rest {
            let names = self.reads.run(move |engine| content::names(engine, pg, range)).await.map_err(engine_error)?;
            rest = names.rest_of(&whole);
            self.commit(pg, names.deletion()).await?;
        }
        Ok(())
    }
}
