//! [`CacheIo`]: the connections, tasks and handles of a cache, and the execution of [`Effect`]s.

use std::collections::BTreeMap;
use std::sync::Arc;

use pando_crash_records::{Stored, kinds};
use pando_mon_client::Waiting;
use pando_proto::mds::lease_request::Request;
use pando_proto::mds::operation::Op;
use pando_proto::{Error, Ino, Rank, SubtreeId};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tonic::transport::Channel;

use super::handle::Cache;
use super::scratch::ScratchFile;
use crate::cache::state::parts::effects::Effect;
use crate::session::ReadHandle;

/// The shell's side of the streams to one subtree.
#[derive(Default)]
struct StreamIo {
    /// The queue of requests, after the rank has accepted the stream. The limits of the log bound its length.
    requests: Option<mpsc::UnboundedSender<Request>>,
    /// This signal wakes the task of the stream, because entries can be sent or the stream has to end.
    wake: Arc<Notify>,
    /// The wait for the next acknowledgement (R59).
    waiting: Option<Waiting>,
    _record: Stored<kinds::Stream>,
}

/// See the [module](self). The lock of the state also protects these values.
#[derive(Default)]
pub(super) struct CacheIo {
    /// The streams to the owners of subtrees. The state has an entry for the same subtrees.
    streams: BTreeMap<SubtreeId, StreamIo>,
    /// The connections that carry the streams, each with the incarnation of its rank.
    channels: BTreeMap<Rank, (u64, Channel)>,
    /// The tasks that write to objects, one for each file with sealed buffers.
    writers: BTreeMap<Ino, AbortHandle>,
    /// The handles that keep open files after their removal, once no lease does that (R33).
    handles: BTreeMap<Ino, Arc<ReadHandle>>,
    /// The handles that protect running programs, once no lease does that (R89).
    programs: BTreeMap<Ino, Arc<ReadHandle>>,
    /// The open files that have lost their names before another session could see them (R94). Each has a handle.
    pub scratch_files: BTreeMap<Ino, Arc<ScratchFile>>,
}

impl CacheIo {
    /// Returns the connection to a process of a rank. A new process gets a new connection from `connect`.
    pub fn channel(
        &mut self,
        rank: Rank,
        incarnation: u64,
        connect: impl FnOnce() -> Result<Channel, Error>,
    ) -> Result<Channel, Error> {
        if self.channels.get(&rank).is_none_or(|(known, _)| *known != incarnation) {
            self.channels.insert(rank, (incarnation, connect()?));
        }
        Ok(self.channels[&rank].1.clone())
    }

    /// Returns the connection that carries the latest streams to a rank.
    pub fn known_channel(&self, rank: Rank) -> Option<Channel> {
        self.channels.get(&rank).map(|(_, channel)| channel.clone())
    }

    /// Sends the later requests for a subtree to this queue.
    pub fn set_queue(&mut self, subtree: SubtreeId, requests: mpsc::UnboundedSender<Request>) {
        if let Some(stream) = self.streams.get_mut(&subtree) {
            stream.requests = Some(requests);
        }
    }

    /// Returns the signal of [`Effect::WakeStream`].
    pub fn wake_signal(&self, subtree: SubtreeId) -> Option<Arc<Notify>> {
        self.streams.get(&subtree).map(|stream| Arc::clone(&stream.wake))
    }

    /// Keeps the handle of a file until [`Effect::CloseHandle`].
    pub fn keep_handle(&mut self, ino: Ino, handle: Arc<ReadHandle>) {
        self.handles.insert(ino, handle);
    }

    /// Keeps the handle of a program until [`Effect::EndProgram`].
    pub fn keep_program(&mut self, ino: Ino, handle: Arc<ReadHandle>) {
        self.programs.insert(ino, handle);
    }

    /// Carries out an effect. The caller has the lock, so nothing here may wait or take the lock.
    pub fn carry_out(&mut self, cache: &Cache, effect: Effect) {
        match effect {
            Effect::StartStream(subtree) => {
                let record = cache.client().session().crash_records.add(&kinds::Stream { subtree: subtree.0 });
                self.streams.insert(subtree, StreamIo { _record: record, ..StreamIo::default() });
                cache.spawn(cache.clone().keep_stream(subtree));
            }
            Effect::Send(subtree, request) => self.with_stream(subtree, |stream| {
                if let Some(requests) = &stream.requests {
                    // The task of a broken stream notices the failure itself.
                    let _ = requests.send(request);
                }
            }),
            Effect::WakeStream(subtree) => self.with_stream(subtree, |stream| stream.wake.notify_one()),
            Effect::Disconnect(subtree) => self.with_stream(subtree, |stream| {
                stream.requests = None;
                stream.wake.notify_one();
            }),
            Effect::ForgetStream(subtree) => drop(self.streams.remove(&subtree)),
            Effect::ForgetConnections => {
                self.streams.clear();
                self.channels.clear();
            }
            Effect::BeginWait(subtree) => {
                self.with_stream(subtree, |stream| stream.waiting = cache.client().session().begin_wait(subtree));
            }
            Effect::EndWait(subtree) => self.with_stream(subtree, |stream| stream.waiting = None),
            Effect::StartWriter(ino, first) => {
                let writer = cache.spawn(cache.clone().write_sealed(ino, first));
                self.writers.insert(ino, writer);
            }
            Effect::AbortWriter(ino) => {
                if let Some(writer) = self.writers.remove(&ino) {
                    writer.abort();
                }
            }
            Effect::ForgetWriter(ino) => drop(self.writers.remove(&ino)),
            Effect::LoadBodies(load) => drop(cache.spawn(cache.clone().load_bodies(load))),
            Effect::RunRecall(running) => drop(cache.spawn(cache.clone().run_recall(running))),
            Effect::YieldTurn { subtree, stream, wish } => {
                cache.spawn(cache.clone().yield_turn(subtree, stream, wish));
            }
            Effect::RepeatUnlock(ino, request) => {
                let unlocking = cache.clone();
                cache.spawn(async move { drop(unlocking.run_at_rank(&[ino], Op::Lock(request)).await) });
            }
            Effect::CloseHandle(ino) => drop(self.handles.remove(&ino)),
            Effect::BeginScratch(ino) => drop(self.scratch_files.insert(ino, Arc::default())),
            Effect::EndScratch(ino) => drop(self.scratch_files.remove(&ino)),
            Effect::EndProgram(ino) => drop(self.programs.remove(&ino)),
            Effect::ReportLoss(lost) => {
                if let Some(outer) = cache.outer() {
                    outer.note_loss(lost);
                }
            }
            // Outside a runtime, the program is exiting, and the lock ends with the session.
            Effect::ReleaseClaim(_) if tokio::runtime::Handle::try_current().is_err() => {}
            Effect::ReleaseClaim(ino) => drop(pando_rpc::spawn(cache.clone().release_claim(ino))),
        }
    }

    fn with_stream(&mut self, subtree: SubtreeId, action: impl FnOnce(&mut StreamIo)) {
        if let Some(stream) = self.streams.get_mut(&subtree) {
            action(stream);
        }
    }
}
