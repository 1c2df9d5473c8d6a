//! Spills: the inline body of a growing file moves to objects (R24). So do the objects that a clone shares (R106).
//!
//! 1. An operation needs objects. The subtree commits an intent, which blocks the file and contains a purge record.
//! 2. When the intent is durable, a task writes the objects.
//! 3. The subtree commits the new layout, and the operations that need the objects run again. If the objects could not
//!    be written, the file stays inline, its objects are purged, and the operations fail.
//!
//! If the rank dies before the last step, the purge record of the intent makes the next owner delete the objects.
//!
//! [`Spills`] takes events, and returns the effects that the actor has to carry out.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_mds_core::api::{Change, Context, Fetch, Write};
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_mds_core::{Namespace, SpillContent};
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::ObjectId;
use pando_proto::{Error, Ino, Reason};
use smallvec::SmallVec;

use crate::subtree::actor::errors::overloaded;

/// Number of spills that run at the same time. Further operations that need a spill are refused, and the clients repeat
/// them.
const MAX_SPILLS: usize = 256;
/// Bytes of the inline bodies that move to objects at the same time, without the last one.
const MAX_SPILL_BYTES: usize = 16 << 20;
/// Copies of several shared objects that run at the same time. They take long, so other spills do not wait for them.
const MAX_LONG_SPILLS: usize = 4;

/// A file whose inline body is being moved to objects.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::subtree) struct Spill {
    /// The purge record of the intent, which contains the layout of the objects.
    pub layout: PurgeRecord,
    pub content: SpillContent,
}

impl Spill {
    /// Returns the generation of the objects, which is above that of all earlier writes. The purge record contains the
    /// next generation.
    pub fn generation(&self) -> u64 {
        self.layout.generation.saturating_sub(1)
    }

    /// Returns the objects of the file, each with its part of the body.
    pub fn objects(&self, ino: Ino) -> impl Iterator<Item = (ObjectId, Bytes)> {
        let size = usize::try_from(self.layout.object_size.max(1)).unwrap_or(usize::MAX);
        let body = self.body();
        (0..body.len()).step_by(size).enumerate().map(move |(index, offset)| {
            let object = ObjectId { pool: self.layout.pool, ino: ino.0, index: index as u64, vintage: None };
            (object, body.slice(offset..body.len().min(offset.saturating_add(size))))
        })
    }

    /// Returns the inline body, which is empty for shared objects.
    fn body(&self) -> Bytes {
        match &self.content {
            SpillContent::Body(body) => body.clone(),
            SpillContent::Objects(_) => Bytes::new(),
        }
    }

    fn is_long(&self) -> bool {
        matches!(self.content, SpillContent::Objects(_)) && self.layout.max_size > self.layout.object_size
    }

    /// Returns the bytes that a short spill has in memory.
    fn bytes(&self) -> usize {
        match &self.content {
            SpillContent::Body(body) => body.len(),
            SpillContent::Objects(_) => self.layout.max_size.min(self.layout.object_size) as usize,
        }
    }
}

/// True if the write of an object is repeated after this error. If the token has expired (R55), the spill fails, and
/// the client repeats its request.
pub(in crate::subtree) fn is_write_repeated(error: &Error) -> bool {
    error.is_retryable() && error.reason != Reason::StaleEpoch
}

/// The next step of an operation that needs a spill.
#[derive(Debug)]
pub(in crate::subtree) enum SpillDecision {
    /// Wait for the spill of the file that is under way.
    Join,
    /// Wait for the truncate or purge that blocks the file.
    AwaitInode,
    /// Fetch these records, and run again.
    Fetch(SmallVec<Fetch, 2>),
    /// Fail with this error.
    Refuse(Error),
    /// Wait for a new spill: pass it to [`Spills::begin`], commit its intent, and report [`SpillEvent::IntentDurable`].
    Begin(Spill, Box<Change>),
}

/// An event that continues a spill.
pub(in crate::subtree) enum SpillEvent {
    /// The intent of this file is durable.
    IntentDurable(Ino),
    /// The objects of this file are written, or could not be written.
    Written(Ino, Result<(), Error>),
}

/// Work of the actor that follows from an event of the spills.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum SpillEffect {
    /// Write the objects, and report [`SpillEvent::Written`].
    Write(Ino, Spill),
    /// Commit the new layout of the file.
    Finish(Ino),
    /// Commit that the file stays inline. A purge of the objects follows.
    Abort(Ino),
    /// Run the operations again that need the objects.
    ResumeJobs(Ino),
    /// Fail the operations that need the objects.
    FailJobs(Ino, Error),
    /// Run the other operations again that wait for the file.
    WakeInode(Ino),
}

/// All files of a subtree whose inline bodies are being moved to objects.
#[derive(Default)]
pub(in crate::subtree) struct Spills {
    running: BTreeMap<Ino, Spill>,
}

impl Spills {
    /// Decides about an operation that needs the objects of a file. No spill begins yet, because the operation may
    /// still be refused when it tries to wait. `is_any_full` says whether writes go to a full placement group.
    pub fn decide(
        &self,
        ino: Ino,
        namespace: &mut Namespace,
        context: &Context,
        is_any_full: impl FnOnce(&[Write]) -> bool,
    ) -> SpillDecision {
        // A spill blocks its file too, so this check is the first.
        if self.running.contains_key(&ino) {
            return SpillDecision::Join;
        }
        if namespace.is_blocked(ino) {
            return SpillDecision::AwaitInode;
        }
        let bytes: usize = self.running.values().filter(|spill| !spill.is_long()).map(Spill::bytes).sum();
        let is_long = namespace
            .cached_inode(ino)
            .is_some_and(|it| it.object_size > 0 && it.origin.is_some() && it.size > it.object_size);
        let long_ones = self.running.values().filter(|spill| spill.is_long()).count();
        if self.running.len() >= MAX_SPILLS || bytes >= MAX_SPILL_BYTES || is_long && long_ones >= MAX_LONG_SPILLS {
            return SpillDecision::Refuse(overloaded("too many files move to objects"));
        }
        // No client may write objects above the size of the body yet. So nothing unreported has to be deleted there
        // (R23).
        match namespace.begin_spill(ino, 0, context) {
            Ok((intent, _)) if is_any_full(&intent.writes) => SpillDecision::Refuse(Error::no_space()),
            Ok((intent, content)) => match layout_of(ino, &intent) {
                Some(layout) => SpillDecision::Begin(Spill { layout, content }, Box::new(intent)),
                None => SpillDecision::Refuse(Error::new(Reason::Internal, "R24: an intent without a purge record")),
            },
            // The inode or its body was evicted since the operation ran.
            Err(error) if error.is_retryable() => SpillDecision::Fetch(SmallVec::from([namespace.fetch_for_body(ino)])),
            Err(error) => SpillDecision::Refuse(error),
        }
    }

    /// Returns the files whose spills are under way.
    pub fn files(&self) -> impl Iterator<Item = Ino> {
        self.running.keys().copied()
    }

    /// Begins the spill of a [`SpillDecision::Begin`].
    pub fn begin(&mut self, ino: Ino, spill: Spill) {
        self.running.insert(ino, spill);
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: SpillEvent) -> Vec<SpillEffect> {
        match event {
            SpillEvent::IntentDurable(ino) => match self.running.get(&ino) {
                Some(spill) => vec![SpillEffect::Write(ino, spill.clone())],
                None => Vec::new(),
            },
            SpillEvent::Written(ino, outcome) => self.end(ino, outcome),
        }
    }

    fn end(&mut self, ino: Ino, outcome: Result<(), Error>) -> Vec<SpillEffect> {
        if self.running.remove(&ino).is_none() {
            return Vec::new();
        }
        // The change of the file is committed first, so that the operations find the file in its final state.
        match outcome {
            Ok(()) => vec![SpillEffect::Finish(ino), SpillEffect::ResumeJobs(ino), SpillEffect::WakeInode(ino)],
            Err(error) => vec![SpillEffect::Abort(ino), SpillEffect::FailJobs(ino, error), SpillEffect::WakeInode(ino)],
        }
    }
}

/// Returns the purge record of an intent.
fn layout_of(ino: Ino, intent: &Change) -> Option<PurgeRecord> {
    let purge = intent.writes.iter().find(|write| write.key == Key::Purge(ino))?;
    decode_record(purge.value.as_ref()?).ok()
}

#[cfg(test)]
mod tests;
