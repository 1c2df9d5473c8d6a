//! Sessions that have not registered their open files with this owner of the subtree (R19).
//!
//! | session | what waits for its reclaim |
//! |---|---|
//! | *unknown*: its handles were lost in a failover | the removal of orphans, and each move of a file to another subtree |
//! | *silent*: its leases have ended by time (R33) | the removal of orphans |
//! | any other: its handles have come from the previous owner | the close of those that it does not name |

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pando_mds_core::Namespace;
use pando_proto::ClientId;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{OpenFiles, Operation};

use crate::session::SessionSubscriptions;
use crate::subtree::actor::job::Job;

/// Reclaims of one session.
#[derive(Default)]
struct Session {
    /// Reclaims that have no outcome yet.
    running: u32,
    /// The session has said that it has no more handles to register.
    is_done: bool,
}

/// The sessions whose reclaims are awaited.
pub(in crate::subtree) struct Reclaims {
    sessions: BTreeMap<ClientId, Session>,
    unknown: BTreeSet<ClientId>,
    silent: BTreeSet<ClientId>,
    /// Sessions of which a reclaim has ended in this turn.
    ended: Vec<ClientId>,
    /// The replies to keep-alives name the subtrees that wait.
    subscriptions: Rc<SessionSubscriptions>,
}

impl Reclaims {
    /// Gives the open files of the previous owner to a namespace, and waits for their sessions.
    pub fn inherit(open_files: OpenFiles, namespace: &mut Namespace, subscriptions: Rc<SessionSubscriptions>) -> Self {
        let OpenFiles { handles, unknown_sessions, silent_sessions } = open_files;
        let mut unknown = namespace.inherit_handles(&handles);
        unknown.extend(unknown_sessions.into_iter().map(ClientId));
        if !unknown.is_empty() {
            namespace.begin_grace();
        }
        let clients = namespace.sessions_with_handles().into_iter().chain(unknown.iter().copied());
        let sessions: BTreeMap<_, _> = clients.map(|client| (client, Session::default())).collect();
        subscriptions.awaits(sessions.keys().copied());
        let mut reclaims = Self { sessions, unknown, silent: BTreeSet::new(), ended: Vec::new(), subscriptions };
        reclaims.await_silent(silent_sessions.into_iter().map(ClientId), namespace);
        reclaims
    }

    /// Keeps removed files until these sessions have registered what they had open under the leases of another owner.
    pub fn await_silent(&mut self, clients: impl Iterator<Item = ClientId>, namespace: &mut Namespace) {
        for client in clients {
            namespace.await_silent_holder();
            if self.silent.insert(client) {
                self.sessions.entry(client).or_default().is_done = false;
                self.subscriptions.awaits(std::iter::once(client));
            }
        }
    }

    /// Returns the sessions that may have any handle.
    pub fn unknown(&self) -> &BTreeSet<ClientId> {
        &self.unknown
    }

    /// Returns the sessions that may have files open under the leases of another owner (R33).
    pub fn silent(&self) -> impl Iterator<Item = ClientId> {
        self.silent.iter().copied()
    }

    pub fn contains(&self, client: ClientId) -> bool {
        !self.sessions.is_empty() && self.sessions.contains_key(&client)
    }

    pub fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.sessions.keys().copied()
    }

    /// Counts an operation that is about to run, if it is a reclaim.
    pub fn begin(&mut self, client: ClientId, operation: &Operation) {
        if let Some(Op::Reclaim(_)) = operation.op
            && let Some(session) = self.sessions.get_mut(&client)
        {
            session.running += 1;
        }
    }

    /// Ends the count of a job that has its outcome, if it is a reclaim. The handles are in memory only when the turn has
    /// committed the outcome, so [`Self::take_finished`] follows then.
    pub fn end(&mut self, job: &Job) {
        if let Some(Op::Reclaim(_)) = job.work.op()
            && let Some(session) = self.sessions.get_mut(&job.client)
        {
            session.running = session.running.saturating_sub(1);
            self.ended.push(job.client);
        }
    }

    /// Notes that a session has no more handles to register.
    pub fn set_done(&mut self, client: ClientId) {
        self.sessions.entry(client).and_modify(|session| session.is_done = true);
        self.ended.push(client);
    }

    /// Returns a session that has registered its last handle in this turn, and is no longer awaited.
    pub fn take_finished(&mut self) -> Option<ClientId> {
        while let Some(client) = self.ended.pop() {
            if self.sessions.get(&client).is_some_and(|session| session.is_done && session.running == 0) {
                self.remove(client);
                return Some(client);
            }
        }
        None
    }

    /// No longer waits for a session; false if nobody did.
    pub fn remove(&mut self, client: ClientId) -> bool {
        self.subscriptions.awaits_no_more(client);
        self.unknown.remove(&client);
        self.silent.remove(&client);
        self.sessions.remove(&client).is_some()
    }
}
