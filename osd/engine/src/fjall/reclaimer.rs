//! Thread that returns freed pages to the file system. The flush thread would delay commits with this work.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use super::extents::{FreedPages, reclaim};
use super::flusher::BufferedTree;
use crate::Result;
use crate::background::BackgroundThread;

/// The time between two rounds, and after an error.
const INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Lists of shared pages that one round evacuates.
const MAX_EVACUATIONS: usize = 32;

/// Starts the thread. Dropping the handle ends the thread; the tree keeps the remaining lists for the next start.
pub(super) fn start(buffered: Arc<BufferedTree>) -> Result<BackgroundThread> {
    BackgroundThread::start("pando-reclaim", "frees pages", move |stopped| run(&buffered, stopped))
}

fn run(buffered: &BufferedTree, stopped: &mpsc::Receiver<()>) {
    let mut last_error = None;
    let mut pause = INTERVAL;
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = INTERVAL;
        buffered.reservations.release_if_idle(&buffered.segments);
        // On a full disk, a later batch may free the space that an earlier one needs.
        let (mut shared, freed): (Vec<_>, Vec<_>) = buffered.take_freed().into_iter().partition(FreedPages::are_shared);
        // The next round frees the evacuated pages, which makes room for further bodies.
        buffered.add_freed(shared.drain(shared.len().min(MAX_EVACUATIONS)..));
        let mut rest = &freed[..];
        let batches = std::iter::from_fn(|| rest.split_off(..FreedPages::batch_length(rest)));
        for lists in batches.chain(shared.chunks(1)) {
            if stopped.try_recv() == Err(TryRecvError::Disconnected) {
                return;
            }
            let outcome = match lists {
                [list] if list.are_shared() => buffered.evacuate(list),
                _ => reclaim_batch(buffered, lists),
            };
            let Err(error) = outcome else { continue };
            // The lists are tried again in the next round. An error that repeats is logged once.
            buffered.add_freed(lists.iter().cloned());
            pause = RETRY_DELAY;
            if last_error.as_ref() != Some(&error) {
                tracing::warn!(%error, "cannot give the space of deleted objects back yet");
                last_error = Some(error);
            }
        }
    }
}

fn reclaim_batch(buffered: &BufferedTree, lists: &[FreedPages]) -> Result<()> {
    // The holes are durable before the tree forgets the lists. A crash in between only repeats the work.
    let changes = reclaim(&buffered.segments, &buffered.tree.snapshot(), lists)?;
    buffered.tree.apply(changes.iter(), 0, None)
}
