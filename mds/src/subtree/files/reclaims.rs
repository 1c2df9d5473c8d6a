//! Sessions that may have files of the subtree open since before the takeover, and have not registered them again
//! (R19).

use std::collections::BTreeMap;
use std::rc::Rc;

use pando_proto::ClientId;
use pando_proto::mds::Operation;
use pando_proto::mds::operation::Op;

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
    /// Sessions of which a reclaim has ended in this turn.
    ended: Vec<ClientId>,
    /// The replies to keep-alives name the subtrees that wait.
    subscriptions: Rc<SessionSubscriptions>,
}

impl Reclaims {
    /// Waits for these sessions.
    pub fn new(sessions: impl Iterator<Item = ClientId>, subscriptions: Rc<SessionSubscriptions>) -> Self {
        let sessions: BTreeMap<_, _> = sessions.map(|client| (client, Session::default())).collect();
        subscriptions.awaits(sessions.keys().copied());
        Self { sessions, ended: Vec::new(), subscriptions }
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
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
    /// committed the outcome, so [`Self::finish_ended`] follows then.
    pub fn end(&mut self, job: &Job) {
        if let Some(Op::Reclaim(_)) = job.work.op()
            && let Some(session) = self.sessions.get_mut(&job.client)
        {
            session.running = session.running.saturating_sub(1);
            self.ended.push(job.client);
        }
    }

    /// Checks the sessions of which a reclaim has ended in this turn. Returns true if one is no longer awaited.
    pub fn finish_ended(&mut self) -> bool {
        let mut has_finished = false;
        while let Some(client) = self.ended.pop() {
            has_finished |= self.finish(client);
        }
        has_finished
    }

    /// Notes that a session has no more handles to register. Returns true if it is no longer awaited.
    pub fn set_done(&mut self, client: ClientId) -> bool {
        self.sessions.entry(client).and_modify(|session| session.is_done = true);
        self.finish(client)
    }

    /// Stops waiting for a session, and returns true, if all its handles are registered.
    fn finish(&mut self, client: ClientId) -> bool {
        self.sessions.get(&client).is_some_and(|session| session.is_done && session.running == 0) && self.remove(client)
    }

    /// No longer waits for a session; false if nobody did.
    pub fn remove(&mut self, client: ClientId) -> bool {
        self.subscriptions.awaits_no_more(client);
        self.sessions.remove(&client).is_some()
    }
}
