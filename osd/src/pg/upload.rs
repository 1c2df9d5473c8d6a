//! Copy of a placement group from the disk of its primary to the bucket, while clients work (R53).
//!
//! The first round copies everything. Each later round copies what has changed during the round before. The primary
//! serves nothing during the last round, and until the mon has decided.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_osd_core::{Change, Cursor, ObjectKey, PageQuery, PageRange, Stored, change_object, install_changes, keys};
use pando_proto::{Error, PgId, Reason};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::content;
use super::fetch::engine_error;
use super::shared::{Database, WAIT_INTERVAL};
use super::task::Task;
use crate::engine::Engine;
use crate::pgs::Osd;

/// Changed records in one commit.
const RECORDS_PER_COMMIT: usize = 256;
/// The next round is the last one if it needs at most so many commits, or after so many rounds.
const MAX_LAST_COMMITS: usize = 8;
const MAX_ROUNDS: u32 = 20;
/// Time limit for the last round. Afterwards the primary serves again from its disk.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed upload.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// A running upload.
pub(super) struct Upload {
    /// The configuration in which the upload began. The upload is void in any other one.
    config: u64,
    /// The round that runs.
    round: BoxFuture<'static, Result<Copier, Error>>,
    /// The number of finished rounds.
    rounds: u32,
    /// The changes since the start of the round.
    changed: Changed,
    _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Changed {
    records: BTreeSet<Bytes>,
    objects: BTreeSet<ObjectKey>,
}

impl Upload {
    /// Notes the changes of a commit. An active primary deletes no ranges.
    pub fn note(&mut self, changes: &[Change]) {
        for change in changes {
            match change {
                Change::Put { key, .. } | Change::Delete { key } if *key >= keys::REPLICATED => {
                    self.changed.records.insert(key.clone());
                }
                _ => self.changed.objects.extend(change_object(change)),
            }
        }
    }
}

/// Returns the outcome of the running round. Without an upload, the future never ends.
pub(super) async fn next_round(upload: &mut Option<Upload>) -> Result<Copier, Error> {
    match upload {
        Some(upload) => (&mut upload.round).await,
        None => std::future::pending().await,
    }
}

impl Task {
    /// Ends a void upload, and begins one if the map asks for it.
    pub(super) fn update_upload(&mut self) {
        let (status, id) = (self.pg.status(), self.id);
        self.upload.take_if(|upload| !status.active || upload.config != status.config);
        let is_due = status.active && self.view.map.needs_upload(id) && Instant::now() >= self.next_upload;
        if is_due
            && self.upload.is_none()
            && let Ok(permit) = Arc::clone(&self.osd.uploads).try_acquire_owned()
        {
            let round = Box::pin(Copier::copy_all(Arc::clone(&self.osd), id, status.config));
            self.upload =
                Some(Upload { config: status.config, round, rounds: 0, changed: Changed::default(), _permit: permit });
        }
    }

    /// Begins the next round, or finishes the upload.
    pub(super) async fn continue_upload(&mut self, copied: Result<Copier, Error>) {
        let status = self.pg.status();
        let Some(mut upload) = self.upload.take().filter(|upload| status.active && upload.config == status.config)
        else {
            return;
        };
        let changed = std::mem::take(&mut upload.changed);
        let commits = changed.objects.len() + changed.records.len() / RECORDS_PER_COMMIT;
        let finished = match copied {
            Ok(copier) if commits > MAX_LAST_COMMITS && upload.rounds < MAX_ROUNDS => {
                (upload.round, upload.rounds) = (Box::pin(copier.copy_changes(changed)), upload.rounds + 1);
                self.upload = Some(upload);
                return;
            }
            Ok(copier) => copier.finish(changed).await,
            Err(error) => Err(error),
        };
        match finished {
            Ok(is_shared) => self.is_outdated = is_shared,
            Err(error) => {
                tracing::warn!(pg = %self.id, %error, "the copy to the bucket has failed, and begins again");
                self.osd
                    .bucket_problems
                    .insert(self.id, format!("the copy to the bucket is repeated: {}", error.message));
                self.next_upload = Instant::now() + RETRY_DELAY;
            }
        }
    }
}

/// Source and destination of an upload.
pub(super) struct Copier {
    osd: Arc<Osd>,
    id: PgId,
    database: Database,
}

impl Copier {
    /// Replaces the content of the database, which an earlier upload may have left, by that of the disk.
    async fn copy_all(osd: Arc<Osd>, id: PgId, config: u64) -> Result<Self, Error> {
        let copier = Self { database: Database::open(&osd, id, config).await?.0, osd, id };
        copier.store_state(true).await?;
        copier.database.io.forget_objects(id).await?;
        copier.osd.disk.wait_for_commits(id).await?;
        let mut cursor = Cursor::Records(keys::REPLICATED);
        while cursor != Cursor::End {
            cursor = copier.copy_page(PageQuery::From { cursor, content: true }, &[]).await?;
        }
        Ok(copier)
    }

    async fn store_state(&self, incomplete: bool) -> Result<(), Error> {
        let stored = Stored { promised: self.database.config, incomplete, ..Stored::default() };
        self.database.io.commit(self.id, vec![stored.to_change()]).await
    }

    /// Copies a page in place of the objects `replaced`. Returns the start of the next page.
    async fn copy_page(&self, query: PageQuery, replaced: &[ObjectKey]) -> Result<Cursor, Error> {
        let (id, me) = (self.id, self.osd.me);
        let page =
            self.osd.disk.reads.run(move |engine| content::page(engine, id, me, &query)).await.map_err(engine_error)?;
        let part = page.part.expect("the query asks for the content");
        self.database.io.commit(id, install_changes(part, replaced)).await?;
        Ok(page.range.next())
    }

    async fn copy_changes(self, changed: Changed) -> Result<Self, Error> {
        let id = self.id;
        self.osd.disk.wait_for_commits(id).await?;
        for object in changed.objects {
            let range = PageRange::Objects { after: object.previous(), through: Some(object) };
            self.copy_page(PageQuery::Range { range, content: true }, &[object]).await?;
        }
        for keys in Vec::from_iter(changed.records).chunks(RECORDS_PER_COMMIT) {
            let keys = keys.to_vec();
            let read = move |engine: &dyn Engine| {
                let change = |key: Bytes| match engine.get(id, &key)? {
                    Some(value) => Ok(Change::Put { key, value }),
                    None => Ok(Change::Delete { key }),
                };
                keys.into_iter().map(change).collect()
            };
            self.database.io.commit(id, self.osd.disk.reads.run(read).await.map_err(engine_error)?).await?;
        }
        Ok(self)
    }

    /// Runs the last round, and asks the mon to make the placement group a shared one. Returns whether it is one.
    async fn finish(self, changed: Changed) -> Result<bool, Error> {
        let (osd, id, config) = (Arc::clone(&self.osd), self.id, self.database.config);
        let copying = async { self.copy_changes(changed).await?.store_state(false).await };
        let too_slow = |_| Error::new(Reason::Timeout, "clients write faster than the bucket");
        tokio::time::timeout(LAST_ROUND_TIMEOUT, copying).await.map_err(too_slow)??;
        // A request without an answer can take effect as long as the configuration is the same.
        loop {
            if let Some(pg) = osd.map.current().pgs.get(&id).filter(|pg| pg.config != config) {
                return Ok(pg.is_shared);
            }
            match osd.mon.confirm_upload(id, config, osd.me).await {
                Ok(epoch) => drop(osd.map.wait_for(epoch, WAIT_INTERVAL).await),
                Err(_) => tokio::time::sleep(WAIT_INTERVAL).await,
            }
        }
    }
}
