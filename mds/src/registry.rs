//! Registry of the subtrees that a rank serves, with the requests that wait for a subtree to be opened.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Addr;
use actix::dev::SendError;
use pando_mon_client::MapWatch;
use pando_proto::mds::OperationResult;
use pando_proto::{Error, Rank, Reason, SubtreeId};
use pando_rpc::{Clock, Shutdown, StreamBudget};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::command::SubtreeCommand;
use crate::imported_caches::Imports;
use crate::ownership::ownership;
use crate::pending_requests::{PENDING_TIMEOUT, PendingRequests};
use crate::results::{error_result, redirect};
use crate::session::{Sessions, refuse};
use crate::snapshots::RoutedReads;
use crate::subtree::{MapChanged, Submit, Subtree};
use crate::trace::Cause;

/// Delay before a client repeats a request for a subtree that nobody serves at the moment.
const UNSERVED_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Subtrees that a rank serves, and the state that its services share.
pub(crate) struct SubtreeRegistry {
    pub rank: Rank,
    pub incarnation: u64,
    pub map: MapWatch,
    pub clock: Arc<dyn Clock>,
    pub sessions: Sessions,
    /// Each client that uses leases in a subtree of this rank has a receiver (R32).
    pub lease_holders: tokio::sync::watch::Sender<()>,
    /// Bytes of replies that wait to be sent, on all connections.
    pub queued_bytes: StreamBudget,
    pub shutdown: Shutdown,
    /// Memory for all caches, in bytes. It limits the imports.
    pub cache_bytes: u64,
    pub imports: Imports,
    pub dealt_files: crate::dealt_files::DealtFiles,
    /// The failure that stopped the rank, if there was one.
    pub failure: Arc<OnceLock<Error>>,
    pub pending: PendingRequests,
    pub routed_reads: RoutedReads,
    pub served: Mutex<BTreeMap<SubtreeId, SubtreeHandle>>,
}

/// A subtree that this rank serves.
#[derive(Clone)]
pub(crate) struct SubtreeHandle {
    pub address: Addr<Subtree>,
    /// Commands to the supervisor of the subtree.
    pub control: mpsc::Sender<SubtreeCommand>,
}

impl SubtreeRegistry {
    /// Stops the rank after a failure that this process cannot recover from. Other ranks take its subtrees over.
    pub fn fail(&self, message: String) {
        tracing::error!(rank = %self.rank, incarnation = self.incarnation, "{message}: the rank stops");
        self.failure.get_or_init(|| Error::new(Reason::Internal, message));
        self.shutdown.stop();
    }

    /// Returns a subtree that this rank serves now. For a merged subtree, returns the subtree into which it was merged
    /// (R10).
    pub fn served(&self, subtree: SubtreeId) -> Option<SubtreeHandle> {
        if let Some(served) = self.served.lock().get(&subtree) {
            return Some(served.clone());
        }
        let successor = self.map.current().successor(subtree)?;
        self.served.lock().get(&successor).cloned()
    }

    /// Sends requests to the actor of a subtree, without a copy of its handle. Returns the requests if the rank does not
    /// serve this subtree, or if the mailbox has no room.
    pub fn try_submit(&self, subtree: SubtreeId, submit: Submit) -> Result<(), Submit> {
        match self.served.lock().get(&subtree) {
            Some(served) => served.address.try_send(submit).map_err(SendError::into_inner),
            None => Err(submit),
        }
    }

    /// Returns all subtrees that this rank serves.
    pub fn all_served(&self) -> Vec<(SubtreeId, SubtreeHandle)> {
        self.served.lock().iter().map(|(subtree, served)| (*subtree, served.clone())).collect()
    }

    pub fn serves_nothing(&self) -> bool {
        self.served.lock().is_empty()
    }

    /// Registers the actor of a subtree, and sends it the requests that wait. `None` removes the subtree.
    #[expect(
        clippy::disallowed_methods,
        reason = "MAX_REQUESTS of the pending requests is the limit, not the size of the mailbox"
    )]
    pub(crate) fn serve(&self, subtree: SubtreeId, served: Option<SubtreeHandle>) {
        let Some(served) = served else {
            self.served.lock().remove(&subtree);
            return;
        };
        let address = served.address.clone();
        self.served.lock().insert(subtree, served);
        // R14: the senders of these requests may have a newer map than the one with which the subtree was opened.
        address.do_send(MapChanged(self.map.current()));
        for mut submit in self.pending.take(subtree) {
            submit.stopwatch.switch(Cause::Queue, self.clock.boottime());
            address.do_send(submit);
        }
    }

    /// Handles requests for a subtree that this rank does not serve. If the subtree is about to be opened here, the
    /// requests wait; otherwise they are refused.
    pub(crate) fn queue_or_refuse(self: &Arc<Self>, subtree: SubtreeId, mut submit: Submit) {
        let map = self.map.current();
        let successor = map.successor(subtree).unwrap_or(subtree);
        let ours = ownership(&map, successor, self.rank, self.incarnation).is_some();
        if !ours || self.shutdown.is_stopping() {
            return self.refuse(subtree, submit);
        }
        submit.stopwatch.switch(Cause::Move, self.clock.boottime());
        match self.pending.push(successor, submit) {
            Ok(None) => {}
            Ok(Some(number)) => {
                let registry = Arc::clone(self);
                pando_rpc::spawn(async move {
                    tokio::time::sleep(PENDING_TIMEOUT).await;
                    let waiting = registry.pending.give_up(successor, number);
                    waiting.into_iter().for_each(|submit| registry.refuse(successor, submit));
                });
            }
            Err(submit) => self.refuse(subtree, submit),
        }
    }

    /// Refuses the requests that wait for a subtree, because this rank is not going to serve it.
    pub(crate) fn refuse_pending(&self, subtree: SubtreeId) {
        self.pending.take(subtree).into_iter().for_each(|submit| self.refuse(subtree, submit));
    }

    fn refuse(&self, subtree: SubtreeId, submit: Submit) {
        if !submit.requests.is_empty() {
            refuse(&submit.connection, &submit.requests, &self.unavailable_reply(subtree));
        }
    }

    /// Returns the answer while this rank does not serve a subtree: a redirect to the owner in the map, or an error
    /// with a retry delay.
    pub fn unavailable_reply(&self, subtree: SubtreeId) -> OperationResult {
        let map = self.map.current();
        redirect(&map, subtree, self.rank).unwrap_or_else(|| {
            let mut error = match map.subtrees.get(&subtree) {
                Some(found) if found.owner == self.rank => {
                    Error::new(Reason::Unavailable, "this rank is taking the subtree over")
                }
                Some(found) => {
                    Error::new(Reason::Unavailable, format!("{subtree} waits for {}, which is down", found.owner))
                }
                None => Error::new(Reason::NotOwner, format!("there is no {subtree} in map {}", map.epoch)),
            };
            error.rank = Some(self.rank.0);
            error_result(&error.retry_after(UNSERVED_RETRY_DELAY))
        })
    }
}
