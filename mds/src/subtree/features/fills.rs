//! Fills of cloned directories (R106).
//!
//! 1. A job misses the entries of a directory. A task reads the next slice from the snapshot.
//! 2. A job of its own commits the slice.
//! 3. The waiting jobs run again. If the directory has more entries, the first one asks for the next slice.
//!
//! [`Fills`] takes events, and returns the effects that the actor has to carry out.

use std::collections::BTreeSet;

use pando_mds_core::Namespace;
use pando_mds_core::snapshots::Filling;
use pando_proto::mds::Origin;
use pando_proto::{Error, Ino, Reason};

/// An event in the fill of one directory.
pub(crate) enum FillEvent {
    /// A job waits for the next slice of a directory with this origin.
    Awaited(Box<Origin>),
    Read(Result<Box<Filling>, Error>),
    /// The job of the slice has ended.
    Ended(Result<(), Error>),
}

/// Work of the actor that follows from an event of a fill.
#[derive(Debug)]
pub(in crate::subtree) enum FillEffect {
    /// Read the next slice, and report [`FillEvent::Read`].
    Read(Box<Origin>),
    /// Queue the job that commits the slice.
    Commit(Box<Filling>),
    /// Run the waiting jobs again, or fail them.
    ResumeJobs(Result<(), Error>),
}

/// The directories whose next slice is on its way.
#[derive(Debug, Default)]
pub(in crate::subtree) struct Fills(BTreeSet<Ino>);

impl Fills {
    /// Returns the origin of a directory if a job may wait for its next slice.
    pub fn admit(dir: Ino, namespace: &Namespace, is_running: bool) -> Result<Box<Origin>, Error> {
        match namespace.origin_of(dir) {
            // A search for a directory also runs while the subtree is frozen, but a fill does not.
            Some(origin) if is_running => Ok(Box::new(origin.clone())),
            // R130: the directory gets its origin with the last slice of its clearing.
            None if is_running && namespace.clearing_of(dir).is_some() => Ok(Box::default()),
            _ => Err(Error::new(Reason::Unavailable, "a cloned directory cannot get its entries now")),
        }
    }

    /// Handles an event of a directory. The caller carries out the effect before the next event.
    #[must_use]
    pub fn handle(&mut self, dir: Ino, event: FillEvent) -> Option<FillEffect> {
        let end = match event {
            FillEvent::Awaited(origin) => return self.0.insert(dir).then_some(FillEffect::Read(origin)),
            FillEvent::Read(Ok(filling)) => return Some(FillEffect::Commit(filling)),
            FillEvent::Read(Err(error)) => Err(error),
            FillEvent::Ended(end) => end,
        };
        self.0.remove(&dir);
        Some(FillEffect::ResumeJobs(end))
    }
}

#[cfg(test)]
mod tests;
