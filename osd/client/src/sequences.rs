//! Sequence numbers of the mutations of a session, and the cancellation of abandoned mutations (R22).
//!
//! A caller may drop a mutation after it was sent, for example at a deadline. A late copy could then overwrite a later
//! write that was acknowledged, because the low-water mark does not exclude numbers that are still open. So the client
//! *cancels* the number:
//!
//! 1. The client sends an empty mutation with the same number, until an OSD has done it, or has refused it for a reason
//!    that applies to the original too.
//! 2. If the original was applied before that, it was applied before any later mutation of the object. If not, the PG
//!    counts the number as done, and never applies a late copy.
//! 3. Until then the number stays open, and later mutations of the same object wait.
//!
//! A client without a runtime cannot send anything. Then the number stays open, and mutations of the object wait, until
//! the next mutation of any object starts the cancellation. A cancellation also ends with the last clone of the client,
//! and with the session: then nobody can write in this session, and the PG refuses late copies because the session has
//! ended. A cancellation that never ended could reach another cluster at the same address one day.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicU32, Ordering};

use pando_crash_records::kinds::Mutation;
use pando_crash_records::{CrashRecords, Stored};
use pando_mon_client::MapWatch;
use pando_proto::osd::ObjectId;
use pando_proto::{Error, Ino};
use pando_rpc::Shutdown;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::ObjectClient;
use crate::objects::Shared;
use crate::retry::{Backoff, Stopped, applies_to_all_copies, is_definite};

/// A mutation with its sequence number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberedMutation {
    pub number: u64,
    pub object: ObjectId,
    pub generation: u64,
}

#[derive(Default)]
struct State {
    /// The last number that was given to a mutation.
    last: u64,
    /// The numbers whose outcome is not known yet, with their objects.
    open: BTreeMap<u64, (ObjectId, Stored<Mutation>)>,
    crash_records: CrashRecords,
    /// The count of abandoned open numbers of each object. No result depends on the order of this map.
    abandoned: FxHashMap<ObjectId, u32>,
    /// Abandoned mutations that no task cancels yet.
    uncancelled: Vec<NumberedMutation>,
}

/// The sequence numbers of one session.
#[derive(Default)]
pub(crate) struct Sequences {
    state: Mutex<State>,
    /// A cancellation has finished, or its task has ended without a result.
    cancelled: Notify,
}

impl Sequences {
    /// Gives out the numbers after `last`, each with a crash record.
    pub fn keep_crash_records(&self, crash_records: CrashRecords, last: u64) {
        let mut state = self.state.lock();
        state.crash_records = crash_records;
        state.last = last;
    }

    /// Abandons the mutations that an earlier process of the session has left open.
    pub fn abandon_inherited(&self) {
        let crash_records = self.state.lock().crash_records.clone();
        for (Mutation { number, pool, ino, index, generation }, stored) in crash_records.adopt() {
            let object = ObjectId { pool, ino, index, vintage: None };
            self.state.lock().open.insert(number, (object, stored));
            self.abandon(NumberedMutation { number, object, generation });
        }
    }

    /// Returns a new number, when no abandoned mutation can change `object` any more. `cancel` starts the missing
    /// cancellations.
    ///
    /// Errors: the session is over, so the cancellation will not finish.
    pub async fn begin(
        &self,
        object: ObjectId,
        generation: u64,
        shutdown: &Shutdown,
        cancel: impl Fn(),
    ) -> Result<u64, Stopped> {
        self.wait_for(shutdown, cancel, || self.try_begin(object, generation)).await
    }

    /// Waits until no abandoned mutation can change an object of the file, or of any, or the session is over.
    pub async fn wait_for_cancellations(&self, ino: Option<Ino>, shutdown: &Shutdown, cancel: impl Fn()) {
        let has_abandoned =
            || self.state.lock().abandoned.keys().any(|object| ino.is_none_or(|ino| object.ino == ino.0));
        // OSDs refuse the late copies of a session that is over.
        let _ = self.wait_for(shutdown, cancel, || (!has_abandoned()).then_some(())).await;
    }

    /// Repeats `attempt` after each cancellation, until it has a result.
    async fn wait_for<T>(
        &self,
        shutdown: &Shutdown,
        cancel: impl Fn(),
        attempt: impl Fn() -> Option<T>,
    ) -> Result<T, Stopped> {
        loop {
            let cancelled = self.cancelled.notified();
            cancel();
            if let Some(result) = attempt() {
                return Ok(result);
            }
            tokio::select! {
                biased;
                () = shutdown.stopped() => return Err(Stopped),
                () = cancelled => {}
            }
        }
    }

    fn try_begin(&self, object: ObjectId, generation: u64) -> Option<u64> {
        let mut state = self.state.lock();
        if state.abandoned.contains_key(&object) {
            return None;
        }
        state.last += 1;
        let number = state.last;
        let ObjectId { pool, ino, index, .. } = object;
        let stored = state.crash_records.add(&Mutation { number, pool, ino, index, generation });
        state.open.insert(number, (object, stored));
        Some(number)
    }

    /// Returns the lowest open number of the objects that match.
    pub fn lowest_open(&self, matches_object: impl Fn(ObjectId) -> bool) -> Option<u64> {
        // Hundreds of small writes are open at a time, and neighbours mostly have one object.
        let mut last = None;
        let mut matches = |object: ObjectId| last.replace(object) != Some(object) && matches_object(object);
        self.state.lock().open.iter().find(|(_, (object, _))| matches(*object)).map(|(number, _)| *number)
    }

    fn done(&self, number: u64) {
        self.state.lock().open.remove(&number);
    }

    fn abandon(&self, numbered: NumberedMutation) {
        let mut state = self.state.lock();
        *state.abandoned.entry(numbered.object).or_default() += 1;
        state.uncancelled.push(numbered);
    }

    fn cancelled(&self, numbered: NumberedMutation) {
        let mut state = self.state.lock();
        state.open.remove(&numbered.number);
        if let Some(count) = state.abandoned.get_mut(&numbered.object) {
            *count -= 1;
            if *count == 0 {
                state.abandoned.remove(&numbered.object);
            }
        }
        drop(state);
        self.cancelled.notify_waiters();
    }

    pub fn has_uncancelled(&self) -> bool {
        !self.state.lock().uncancelled.is_empty()
    }

    pub fn take_uncancelled(&self) -> Vec<NumberedMutation> {
        std::mem::take(&mut self.state.lock().uncancelled)
    }
}

/// A mutation whose caller waits for the outcome. If it is dropped before the outcome is certain, the client cancels
/// it.
pub(crate) struct PendingMutation<'a> {
    client: &'a ObjectClient,
    pub numbered: NumberedMutation,
    /// How often the mutation was sent.
    sent: AtomicU32,
    is_outcome_certain: bool,
}

impl<'a> PendingMutation<'a> {
    pub fn new(client: &'a ObjectClient, numbered: NumberedMutation) -> Self {
        Self { client, numbered, sent: AtomicU32::new(0), is_outcome_certain: false }
    }

    /// Counts an attempt. From now on the mutation may take effect.
    pub fn count_attempt(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the outcome. An error about a full or damaged disk is definite only for the copy of the request that it
    /// answers. An earlier copy may still arrive, and succeed.
    pub fn record_outcome(&mut self, error: Option<&Error>) {
        let is_only_copy = self.sent.load(Ordering::Relaxed) <= 1;
        self.is_outcome_certain =
            error.is_none_or(|error| applies_to_all_copies(error) || is_only_copy && is_definite(error));
    }
}

impl Drop for PendingMutation<'_> {
    fn drop(&mut self) {
        if self.is_outcome_certain || self.sent.load(Ordering::Relaxed) == 0 {
            return self.client.sequences().done(self.numbered.number);
        }
        self.client.sequences().abandon(self.numbered);
        self.client.cancel_abandoned();
    }
}

/// The task that cancels one number. If the runtime of the task ends first, the number waits for another task.
pub(crate) struct Cancellation {
    shared: Weak<Shared>,
    numbered: Option<NumberedMutation>,
}

impl Cancellation {
    pub fn new(shared: Weak<Shared>, numbered: NumberedMutation) -> Self {
        Self { shared, numbered: Some(numbered) }
    }

    pub async fn run(mut self, map: MapWatch, shutdown: Shutdown) {
        let mut backoff = Backoff::new(map, shutdown);
        while let (Some(numbered), Some(shared)) = (self.numbered, self.shared.upgrade()) {
            let client = ObjectClient { shared, token: None, losses_before: u64::MAX };
            match client.attempt_empty_mutation(numbered).await {
                Err(error) if !applies_to_all_copies(&error) => {
                    // The task does not keep the client alive while it waits.
                    drop(client);
                    if backoff.wait(&("cancelling an abandoned mutation", numbered.object), &error).await.is_err() {
                        return;
                    }
                }
                _ => {
                    self.numbered = None;
                    client.sequences().cancelled(numbered);
                }
            }
        }
    }
}

impl Drop for Cancellation {
    fn drop(&mut self) {
        // No new task is spawned here, because a runtime that shuts down would drop it at once, again and again.
        if let (Some(numbered), Some(shared)) = (self.numbered.take(), self.shared.upgrade()) {
            shared.sequences.state.lock().uncancelled.push(numbered);
            // A mutation that waits in another runtime starts the cancellation again.
            shared.sequences.cancelled.notify_waiters();
        }
    }
}
