//! Classification of errors, and pauses between attempts.

use std::fmt::Debug;
use std::time::Duration;

use pando_mon_client::MapWatch;
use pando_proto::{Epoch, Error, MAX_MESSAGE_BYTES, Reason, Result};
use pando_rpc::Shutdown;
use tonic::Status;

use crate::connections::FRAME_BYTES;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time to wait for a map that an OSD has named, before the next attempt.
const MAP_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between warnings about a call that is still repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// Size of the largest request. Its frame may contain smaller ones before it.
const MAX_REQUEST_BYTES: usize = MAX_MESSAGE_BYTES - FRAME_BYTES;

/// Returns whether an error is definite: the copy of the call that it answers has no effect, now or later (R7). Other
/// errors leave the outcome open, so the same call is repeated. An answer from an OSD of another cluster is not
/// definite either: it only means that the address changed its owner.
pub(crate) fn is_definite(error: &Error) -> bool {
    applies_to_all_copies(error)
        || matches!(error.reason, Reason::InvalidRequest | Reason::TooLarge | Reason::NoSpace | Reason::Corrupt)
}

/// Returns whether an error applies to all copies of a mutation, because it is about the session or the generation,
/// which all copies name (R22). Any other error may apply only to this copy, at this OSD, at this moment.
pub(crate) fn applies_to_all_copies(error: &Error) -> bool {
    matches!(error.reason, Reason::StaleGeneration | Reason::StaleSession)
}

/// Converts the status of a failed call. A status that the transport has made up says nothing about the outcome.
pub(crate) fn osd_error(status: &Status) -> Error {
    let error = Error::from_tonic(status);
    if Error::is_from_peer(status) || error.reason == Reason::Timeout {
        return error;
    }
    Error { retry_after: error.retry_after, ..Error::new(Reason::Unavailable, error.message) }
}

/// Refuses a request that is too large for any OSD, before it is sent. The error of the transport would not be
/// definite.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes <= MAX_REQUEST_BYTES {
        return Ok(());
    }
    let message = format!("a request to an OSD has at most {MAX_REQUEST_BYTES} bytes, not {bytes}");
    Err(Error::new(Reason::TooLarge, message))
}

pub(crate) fn mismatch() -> Error {
    Error::new(Reason::Internal, "the OSD's reply does not belong to the call")
}

/// The error of a call that is not repeated any more.
pub(crate) struct Stopped;

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::new(Reason::StaleSession, "the session is closed, or this process is stopping")
    }
}

/// Growing pauses between the attempts of one call.
pub(crate) struct Backoff {
    pauses: pando_rpc::Backoff,
    /// The sum of the pauses since the last warning in the log.
    paused: Duration,
    map: MapWatch,
    shutdown: Shutdown,
}

impl Backoff {
    pub(crate) fn new(map: MapWatch, shutdown: Shutdown) -> Self {
        Self {
            pauses: pando_rpc::Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            paused: Duration::ZERO,
            map,
            shutdown,
        }
    }

    /// Waits until another attempt makes sense: for the map that `error` names, else for a pause or any newer map.
    ///
    /// Errors: there is no further attempt, because the session is over. The cluster may be gone, and another one may
    /// have its address.
    pub(crate) async fn wait(&mut self, what: &impl Debug, error: &Error) -> Result<(), Stopped> {
        let shutdown = self.shutdown.clone();
        if self.paused >= WARN_INTERVAL {
            self.paused = Duration::ZERO;
            tracing::warn!(?what, %error, "still repeating a call to an OSD");
        } else {
            tracing::debug!(?what, %error, "repeating a call to an OSD");
        }
        tokio::select! {
            biased;
            () = shutdown.stopped() => Err(Stopped),
            () = self.sleep(error) => Ok(()),
        }
    }

    async fn sleep(&mut self, error: &Error) {
        let here = self.map.current().epoch;
        let pause = self.pauses.next_pause();
        match error.epoch {
            Some(epoch) if error.reason == Reason::NotOwner && Epoch(epoch) > here => {
                // If the map does not arrive in time, the next attempt shows what is wrong.
                let _ = self.map.wait_for(Epoch(epoch), MAP_WAIT_TIMEOUT).await;
            }
            _ => {
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    _ = self.map.changed() => {}
                }
            }
        }
        self.paused += pause;
    }
}
