//! Copy of a placement group from the disk of its primary to the bucket, while clients work (R53).
//!
//! The first round copies everything. Each later round copies what has changed during the round before. The primary
//! serves nothing during the last round, and until the mon has decided.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_osd_core::{
    Change, Cursor, ObjectKey, PageQuery, PageRange, Part, Stored, change_object, install_changes, keys,
};
use pando_proto::{Error, PgId, Reason, Result};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use super::fetch::engine_error;
use super::shared::{Database, WAIT_INTERVAL};
use super::task::Task;
use super::{Input, content};
use crate::engine::Engine;
use crate::pgs::Osd;

/// Changed records in one commit.
const RECORDS_PER_COMMIT: usize = 256;
/// Bytes of changed objects from which on they make a commit.
const COMMIT_BYTES: usize = 8 << 20;
/// The next round is the last one if at most so many objects and groups of records have changed, or after so many rounds.
const MAX_LAST_CHANGES: usize = 8;
const MAX_ROUNDS: u32 = 20;
/// Time limit for the last round. Afterwards the primary serves again, and further rounds follow.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed upload.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Pause after an upload that has met damaged content, because each attempt copies everything before that again.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// A running upload.
pub(super) struct Upload {
    /// The configuration in which the upload began. The upload is void in any other one.
    config: u64,
    /// The round that runs.
    pub round: BoxFuture<'static, Result<Copier>>,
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

impl Task {
    /// Ends a void upload, and begins one if the map asks for it.
    pub(super) fn update_upload(&mut self) {
        let status = self.pg.status();
        let id = self.id;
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
    pub(super) async fn continue_upload(&mut self, copied: Result<Copier>, inputs: &mut mpsc::Receiver<Input>) {
        let status = self.pg.status();
        let Some(mut upload) = self.upload.take().filter(|upload| status.active && upload.config == status.config)
        else {
            return;
        };
        let copier = match copied {
            Ok(copier) => copier,
            Err(error) => return self.upload_failed(&error),
        };
        let changed = std::mem::take(&mut upload.changed);
        let mut held = Vec::new();
        upload.rounds += 1;
        let is_small = changed.objects.len() + changed.records.len() / RECORDS_PER_COMMIT <= MAX_LAST_CHANGES;
        let mut is_shared = None;
        if is_small || upload.rounds.is_multiple_of(MAX_ROUNDS) {
            let mut finishing = std::pin::pin!(copier.finish(&changed));
            // A full queue would keep new maps from other placement groups. The memory for requests limits `held`.
            is_shared = loop {
                tokio::select! {
                    biased;
                    is_shared = &mut finishing => break is_shared,
                    Some(input) = inputs.recv() => held.push(input),
                }
            };
        }
        match is_shared {
            Some(is_shared) => self.is_outdated = is_shared,
            None => {
                upload.round = Box::pin(async move { copier.copy_changes(&changed).await.map(|()| copier) });
                self.upload = Some(upload);
            }
        }
        for input in held {
            self.input(input);
        }
    }

    fn upload_failed(&mut self, error: &Error) {
        tracing::warn!(pg = %self.id, %error, "the copy to the bucket has failed, and starts again");
        self.osd.bucket_problems.insert(self.id, format!("the copy to the bucket is repeated: {}", error.message));
        let is_damaged = error.reason == Reason::Corrupt;
        self.next_upload = Instant::now() + if is_damaged { DAMAGE_RETRY_DELAY } else { RETRY_DELAY };
        if is_damaged && self.view.configuration(self.id).members.len() > 1 && self.pg.step_down() {
            self.demote(self.osd.me);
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
    async fn copy_all(osd: Arc<Osd>, id: PgId, config: u64) -> Result<Self> {
        let copier = Self { database: Database::open(&osd, id, config).await?.0, osd, id };
        copier.store_state(true).await?;
        copier.database.io.forget_objects(id).await?;
        copier.osd.disk.wait_for_commits(id).await?;
        let mut cursor = Cursor::Records(keys::REPLICATED);
        while cursor != Cursor::End {
            let part = copier.read(PageQuery::From { cursor, content: true }).await?;
            cursor = part.range.next();
            copier.database.io.commit(id, install_changes(part, &[])).await?;
        }
        Ok(copier)
    }

    async fn store_state(&self, incomplete: bool) -> Result<()> {
        let stored = Stored { promised: self.database.config, incomplete, ..Stored::default() };
        self.database.io.commit(self.id, vec![stored.to_change()]).await
    }

    async fn read(&self, query: PageQuery) -> Result<Part> {
        let id = self.id;
        let me = self.osd.me;
        let page =
            self.osd.disk.reads.run(move |engine| content::page(engine, id, me, &query)).await.map_err(engine_error)?;
        if page.is_damaged {
            let message =
                format!("placement group {id} has damaged data: `pando scrub start` repairs it, or names its files");
            return Err(Error::new(Reason::Corrupt, message));
        }
        Ok(page.part.expect("the query asks for the content"))
    }

    async fn copy_changes(&self, changed: &Changed) -> Result<()> {
        let id = self.id;
        self.osd.disk.wait_for_commits(id).await?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        for &object in &changed.objects {
            let range = PageRange::Objects { after: object.previous(), through: Some(object) };
            let part = self.read(PageQuery::Range { range, content: true }).await?;
            bytes += part.weight();
            changes.extend(install_changes(part, &[object]));
            if bytes >= COMMIT_BYTES || changed.objects.last() == Some(&object) {
                self.database.io.commit(id, std::mem::take(&mut changes)).await?;
                bytes = 0;
            }
        }
        for keys in Vec::from_iter(changed.records.iter().cloned()).chunks(RECORDS_PER_COMMIT) {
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
        Ok(())
    }

    /// Runs the last round, and asks the mon to make the placement group a shared one. Returns whether it is one,
    /// or `None` if the round has failed or taken too long.
    async fn finish(&self, changed: &Changed) -> Option<bool> {
        let osd = &self.osd;
        let id = self.id;
        let config = self.database.config;
        let copying = async {
            self.copy_changes(changed).await?;
            self.store_state(false).await
        };
        tokio::time::timeout(LAST_ROUND_TIMEOUT, copying).await.ok()?.ok()?;
        // A request without an answer can take effect as long as the configuration is the same.
        loop {
            if let Some(pg) = osd.map.current().pgs.get(&id).filter(|pg| pg.config != config) {
                return Some(pg.is_shared);
            }
            match osd.mon.confirm_upload(id, config, osd.me).await {
                Ok(epoch) => drop(osd.map.wait_for(epoch, WAIT_INTERVAL).await),
                Err(_) => tokio::time::sleep(WAIT_INTERVAL).await,
            }
        }
    }
}
