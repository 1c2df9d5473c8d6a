//! Events of the leases, the conditions under which they happen, and their effects.

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::Write;
use pando_proto::mds::Acquire;
use pando_proto::{ClientId, Epoch, Ino};

use crate::subtree::actor::messages::{AttachHolder, HolderRequest};

/// An event that changes leases.
pub enum LeaseEvent {
    /// A live session begins a stream to this epoch of the subtree.
    Attach(AttachHolder),
    /// A later message of a stream has arrived.
    Request(HolderRequest),
    /// The next check for leases that have ended is due.
    Timer,
    /// The turn for which requests wait has ended (R67).
    TurnOver(Ino),
    /// The subtree is about to be frozen (R32).
    RecallAll,
    /// The rank has a map in which this session is fenced (R54).
    Fenced(ClientId),
    /// The log of the session's stream with this number is durably closed.
    LogClosed(ClientId, u64),
    /// The session has left the map.
    SessionEnded(ClientId),
}

/// The state of the subtree and of its rank at the time of an event.
pub struct Conditions {
    /// The time on the clock of leases.
    pub now: Duration,
    /// The map by which the actor works.
    pub map: Arc<ClusterMap>,
    /// The subtree is frozen, or is about to be frozen.
    pub is_freezing: bool,
    /// A placement group is full, or was full a short time ago (R42).
    pub is_pool_full: bool,
    /// All changes have to be ordinary requests: a quota leaves no room (R97), or a cut is under way (R105).
    pub bars_exclusive: bool,
    /// The time that is left of the rank's own lease (R13).
    pub rank_lease_left: Duration,
    /// The rank owns the subtree by its newest map.
    pub is_owner: bool,
    /// The token for the objects of the subtree's files (R54).
    pub token: Epoch,
    /// A transaction is open. Its decision is applied without recalls (R18).
    pub has_transaction: bool,
    /// The memory budget of the rank, in bytes.
    pub budget_bytes: u64,
}

impl Conditions {
    /// Returns false while all leases have to end: before a freeze (R32), and while the pool is full (R42).
    pub(super) fn allow_leases(&self) -> bool {
        !self.is_freezing && !self.is_pool_full
    }
}

/// Work of the actor that follows from an event.
#[derive(Debug, PartialEq)]
pub enum LeaseEffect {
    /// Queue a job for a request that has arrived on the stream with this number, or deny the request at once.
    Acquire { client: ClientId, stream: u64, request: Acquire, is_congested: bool },
    /// Run the jobs that wait for this directory, before later requests for leases.
    ResumeDirectory(Ino),
    /// Fail the requests that wait for the directory, because this session keeps it until there is space (R61).
    FailRequests(ClientId, Ino),
    /// Run the jobs that wait for the holders from before the takeover (R36).
    ResumeAfterTakeover,
    /// Record the changes of a directory for the session that has answered the recall with this id (R68).
    BeginJournal(ClientId, Ino, u64),
    /// Run the entries that the session has queued.
    RunLog(ClientId),
    /// Commit these deletes of `w/` records after the last batch of the session's log.
    CloseLog(ClientId, Vec<Write>),
    /// Report [`LeaseEvent::LogClosed`] when the last batch of the session's log is durable.
    AwaitLog(ClientId, u64),
    /// Fence the session, and report [`LeaseEvent::Fenced`].
    Fence(ClientId),
    /// Keep removed files, because a session may have them open without handles (R33).
    KeepRemovedFiles,
    /// Remove these files, unless other sessions may have them open.
    ReleaseRemovedFiles,
}
