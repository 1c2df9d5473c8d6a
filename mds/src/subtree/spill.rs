//! Spill: the inline body of a growing file moves to objects (R24), in three steps: intent, objects, finish. Operations
//! that need the objects run again afterwards. If the rank dies before the last step, the purge record of the intent
//! makes the next owner delete the objects.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::api::{Change, Fetch};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::ObjectId;
use pando_proto::{Epoch, Error, Ino, Reason};
use pando_rpc::Backoff;

use super::actor::Subtree;
use super::background::Spill;
use super::commits::OnDurable;
use super::errors::overloaded;
use super::job::Job;
use super::jobs::WaitFor;
use super::messages::Event;
use crate::backends::Objects;

/// Number of spills that run at the same time. Further operations that need a spill are refused, and the clients repeat
/// them.
const MAX_SPILLS: usize = 256;
/// Bytes of the inline bodies that move to objects at the same time, without the last one.
const MAX_SPILL_BYTES: usize = 16 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

impl Subtree {
    /// Parks a job until the inline body of a file is in objects.
    pub(super) fn need_spill(&mut self, mut job: Job, ino: Ino) {
        if self.spills.contains_key(&ino) {
            self.wait_for(WaitFor::Spill(ino), job);
            return;
        }
        if self.namespace.is_blocked(ino) {
            return self.wait_for_inode(job, ino);
        }
        let bytes: usize = self.spills.values().map(|spill| spill.body.len()).sum();
        if self.spills.len() >= MAX_SPILLS || bytes >= MAX_SPILL_BYTES {
            return self.fail(job, overloaded("too many files move to objects"));
        }
        let context = self.internal_context();
        // No client may write objects above the size of the body yet. So nothing unreported has to be deleted there
        // (R23).
        match self.namespace.begin_spill(ino, 0, &context) {
            Ok((change, _)) if self.space().is_any_full(&change.writes) => self.fail(job, Error::no_space()),
            Ok((change, body)) => self.begin_spill(job, ino, change, body),
            Err(error) if error.is_retryable() => {
                // The inode or its body was evicted since the operation ran. The job fetches both and runs again.
                job.fetch_rounds += 1;
                let records = [Fetch::Record(Key::Inode(ino)), Fetch::Record(Key::Body(ino))];
                self.fetch(job, records.into_iter().collect());
            }
            Err(error) => self.fail(job, error),
        }
    }

    fn begin_spill(&mut self, job: Job, ino: Ino, change: Change, body: Bytes) {
        // The purge record of the intent contains the layout of the objects.
        let purge = change.writes.iter().find(|write| write.key == Key::Purge(ino));
        let layout = purge.and_then(|write| write.value.as_ref()).map(decode_record::<PurgeRecord>);
        let Some(Ok(layout)) = layout else {
            return self.fail(job, Error::new(Reason::Internal, "R24: an intent without a purge record"));
        };
        if !self.wait_for(WaitFor::Spill(ino), job) {
            return;
        }
        self.spills.insert(ino, Spill { layout, body });
        if let Some(batch) = self.admit_internal(change) {
            self.commits.when_durable(batch, OnDurable::Spill(ino));
        }
    }

    /// Writes the objects of a spill whose intent is durable.
    pub(super) fn write_spill(&mut self, ino: Ino) {
        let Some(spill) = self.spills.get(&ino) else { return };
        let writing =
            write_body(Rc::clone(&self.backends.objects), ino, spill.layout, self.token(), spill.body.clone());
        self.spawn(async move { Event::Spilled(ino, writing.await) });
    }

    /// Ends a spill whose objects are written, or could not be written.
    pub(super) fn spilled(&mut self, ino: Ino, outcome: Result<(), Error>) {
        if self.spills.remove(&ino).is_none() {
            return;
        }
        let result = match &outcome {
            Ok(()) => self.namespace.finish_spill(ino),
            Err(_) => self.namespace.abort_spill(ino),
        };
        match result {
            Ok(change) => drop(self.admit_internal(change)),
            Err(error) => tracing::error!(%ino, %error, "R24: no spill of this file is under way"),
        }
        for job in self.jobs.resume_all(WaitFor::Spill(ino)) {
            match &outcome {
                Ok(()) => self.jobs.push(job),
                Err(error) => self.fail(job, error.clone()),
            }
        }
        self.wake_inode(ino);
    }
}

/// Writes an inline body to objects. If the token expires (R55), the spill fails, and the client repeats its request.
async fn write_body(
    objects: Rc<dyn Objects>,
    ino: Ino,
    layout: PurgeRecord,
    token: Epoch,
    body: Bytes,
) -> Result<(), Error> {
    let size = usize::try_from(layout.object_size.max(1)).unwrap_or(usize::MAX);
    // The spill has its own generation, above that of all earlier writes. The purge record contains the next
    // generation.
    let generation = layout.generation.saturating_sub(1);
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    for (index, offset) in (0..body.len()).step_by(size).enumerate() {
        let object = ObjectId { pool: layout.pool, ino: ino.0, index: index as u64 };
        let data = body.slice(offset..body.len().min(offset.saturating_add(size)));
        loop {
            match objects.write(object, generation, token, 0, data.clone()).await {
                Ok(()) => break,
                Err(error) if error.is_retryable() && error.reason != Reason::StaleEpoch => {
                    tracing::debug!(%ino, %error, "repeating a write of a spill");
                    tokio::time::sleep(backoff.next_pause()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}
