//! One operation of a client: sends it, follows redirects, and retries until the outcome is known.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_mon_client::{Awaited, Waiting};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{
    CloseRequest, Operation, OperationResult, ReclaimedHandle, Redirect, Request, SnapshotRoute,
    operation_result::Result as Answer,
};
use pando_proto::operation::Effect;
use pando_proto::{Epoch, Errno, Error, Rank, Reason, SubtreeId};
use pando_rpc::Backoff;

use super::connection::Reply;
use super::outgoing::Message;
use super::routed_read::RoutedRead;
use super::snapshot_routes::Plan;
use super::targets::Targets;
use super::window::RequestNumber;
use super::{ConnectedOwner, Session, not_owner_error, unknown_subtree_error};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Largest number of crossings that one operation follows. No tree of subtrees is that deep.
const MAX_CROSSINGS: u32 = 64;
/// After so many immediate retries, the call pauses once.
const MAX_IMMEDIATE_RETRIES: u32 = 8;
/// Longest time that a deferrable request waits for another request.
const MAX_SEND_DELAY: Duration = Duration::from_millis(5);
/// Time limit for an open that its caller gave up, and again for the close that follows.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for a rank that answers a read in a snapshot in place of the owner.
const MAX_PATIENCE: Duration = Duration::from_secs(20);

/// How an operation finds its subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The operation goes where its paths lead. A path that begins at an inode number begins in this subtree, which
    /// contained the inode when the client last heard of it.
    Path(SubtreeId),
    /// The operation goes to the subtree that knows this handle.
    Handle(u64),
    /// The operation goes to this subtree.
    Subtree(SubtreeId),
}

/// The result of an operation, and the owner that gave it.
#[derive(Debug)]
pub(crate) struct CallResult {
    pub answer: Answer,
    pub rank: Rank,
    /// The subtree of the first send, or the subtree that it was merged into.
    pub subtree: SubtreeId,
    pub epoch: Epoch,
    /// Subtree and reclaim round of the first send. An open needs them to decide whether the present owner knows the
    /// handle.
    pub first_send: (SubtreeId, u64),
}

/// The first send of a request that may still take effect. Until the rank says that it cannot, all later sends repeat
/// it, with the same subtree and epoch (R10).
#[derive(Clone, Copy)]
struct Sent {
    subtree: SubtreeId,
    epoch: Epoch,
    first_send: (SubtreeId, u64),
}

/// An operation under way. All its sends have the same request number (R9).
pub(crate) struct Call {
    /// The session that makes the call.
    session: Arc<Session>,
    /// The operation. Crossings change its paths.
    operation: Operation,
    /// The rule that finds the subtree to ask.
    to: Destination,
    /// The request number. It is `None` before the first send, and after the outcome is known.
    number: Option<RequestNumber>,
    /// The state of the operation's paths. It is `None` before the first send, and when the paths have to start again.
    targets: Option<Targets>,
    /// The first send, while it may still take effect. Later sends repeat it.
    sent: Option<Sent>,
    /// The subtree and rank of the last send. A pause ends early when the map shows another owner.
    last_asked: Option<(SubtreeId, Rank)>,
    /// The number of redirects with crossings since the paths started.
    crossings: u32,
    /// The number of retries without a pause.
    immediate_retries: u32,
    /// The last error that led to a retry. A timeout reports it.
    last_error: Option<Error>,
    /// True if the call only runs to close a file whose open was given up by the caller.
    is_cleanup: bool,
    /// True if nobody waits for the result, so that the request may wait for another one and share its frame.
    is_deferrable: bool,
    /// The entry of the running call in the report to the mons (R59).
    waiting: Option<Waiting>,
    /// The longest wait for any rank, if the call may still follow a route into a snapshot (R107).
    patience: Option<Duration>,
    /// The owner has given such a route to this call, which asks for no second one.
    has_got_route: bool,
}

/// Result of one attempt to send an operation.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
enum Attempt {
    /// The outcome is known.
    Done(Result<CallResult, Error>),
    /// The call pauses and then sends again.
    RetryLater(Error),
    /// The call sends again at once.
    RetryNow,
}

impl From<Error> for Attempt {
    fn from(error: Error) -> Self {
        if error.is_retryable() { Self::RetryLater(error) } else { Self::Done(Err(error)) }
    }
}

impl Call {
    pub fn new(session: Arc<Session>, operation: Operation, to: Destination) -> Self {
        Self {
            session,
            operation,
            to,
            number: None,
            targets: None,
            sent: None,
            last_asked: None,
            crossings: 0,
            immediate_retries: 0,
            last_error: None,
            is_cleanup: false,
            is_deferrable: false,
            waiting: None,
            patience: None,
            has_got_route: false,
        }
    }

    /// Lets any rank answer a read in a snapshot. Half of the call's time `limit` remains for the owner.
    pub fn at_any_rank(mut self, limit: Duration) -> Self {
        self.patience = Some(MAX_PATIENCE.min(limit / 2));
        self
    }

    /// Lets each send wait for the next request to the same rank, for at most [`MAX_SEND_DELAY`].
    pub fn deferrable(mut self) -> Self {
        self.is_deferrable = true;
        self
    }

    /// Takes the request number at once, also above the limit of open requests.
    pub fn beyond_limit(mut self) -> Self {
        self.number = Some(self.session.window.take_beyond_limit());
        self
    }

    /// Sends the operation until its outcome is known. The caller has to limit the time.
    pub async fn run(&mut self) -> crate::Result<CallResult> {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        self.waiting = self.session.begin_wait(ROOT_SUBTREE);
        loop {
            match self.attempt().await {
                Attempt::Done(answer) => {
                    self.number = None;
                    self.waiting = None;
                    return Ok(answer?);
                }
                Attempt::RetryNow => {}
                Attempt::RetryLater(error) => {
                    let wait = error.retry_after.unwrap_or(backoff.next_pause()).min(MAX_RETRY_DELAY);
                    self.last_error = Some(error);
                    self.pause(wait).await;
                }
            }
        }
    }

    /// Pauses before a retry. The pause ends early when the rank that was asked last loses the subtree.
    async fn pause(&mut self, wait: Duration) {
        let Some((subtree, rank)) = self.last_asked.take() else { return tokio::time::sleep(wait).await };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = self.session.owner_changed(subtree, rank) => {}
        }
    }

    /// Retries at once, but pauses after every [`MAX_IMMEDIATE_RETRIES`] retries.
    fn retry_now_or_pause(&mut self, why: Error) -> Attempt {
        self.immediate_retries += 1;
        if self.immediate_retries.is_multiple_of(MAX_IMMEDIATE_RETRIES) {
            return Attempt::RetryLater(why);
        }
        self.last_error = Some(why);
        Attempt::RetryNow
    }

    /// The error for a call that reached its time limit.
    pub fn timed_out(&self, limit: Duration) -> crate::Error {
        let subtree = self.known_subtree().unwrap_or(ROOT_SUBTREE);
        let trouble = self.session.connection_error(subtree).or_else(|| self.last_error.clone());
        crate::Error::timeout(limit, self.sent.is_some(), trouble.as_ref())
    }

    /// Returns the end of the path, within the subtree that has given the result.
    pub fn path_in_subtree(&mut self) -> Bytes {
        self.operation.targets()[0].cloned().unwrap_or_default().path
    }

    /// The subtree to ask next, if that is known already.
    fn known_subtree(&self) -> Option<SubtreeId> {
        let sent = self.sent.map(|sent| sent.subtree);
        sent.or_else(|| match self.to {
            Destination::Path(_) => self.targets.as_ref().map(Targets::subtree),
            Destination::Handle(handle) => self.session.handles.lock().subtree_of(handle).ok(),
            Destination::Subtree(subtree) => Some(subtree),
        })
    }

    /// The subtree to ask next. The first call prepares the operation's paths.
    fn subtree_to_ask(&mut self) -> Result<SubtreeId, Error> {
        if let Some(sent) = self.sent {
            return Ok(sent.subtree);
        }
        match self.to {
            Destination::Subtree(subtree) => Ok(subtree),
            Destination::Handle(handle) => self.session.handles.lock().subtree_of(handle),
            Destination::Path(start) => {
                let (session, operation) = (&self.session, &mut self.operation);
                let targets = self.targets.get_or_insert_with(|| match &mut operation.op {
                    Some(op) => Targets::begin(op, start, &session.routes, &session.map.current()),
                    None => Targets::default(),
                });
                Ok(targets.subtree())
            }
        }
    }

    /// Starts the paths again as the caller gave them. Allowed only if no earlier send can take effect any more (R10).
    fn restart_at_root(&mut self) {
        self.sent = None;
        self.crossings = 0;
        if let Destination::Path(start) = &mut self.to {
            *start = ROOT_SUBTREE;
        }
        if let (Some(mut targets), Some(op)) = (self.targets.take(), self.operation.op.as_mut()) {
            targets.reset(op, &self.session.routes);
        }
    }

    async fn attempt(&mut self) -> Attempt {
        let id = match &self.number {
            Some(number) => number.id(),
            None => self.number.insert(self.session.window.take().await).id(),
        };
        let wants_snapshot_route = match self.plan() {
            Plan::AskOwner => false,
            Plan::AskForRoute => !self.has_got_route,
            Plan::Follow(route, rank) => return Box::pin(self.follow_route(id, route, rank)).await,
        };
        let owner = match self.find_owner().await {
            Ok(owner) => owner,
            Err(error) => return error.into(),
        };
        let request = Request { wants_snapshot_route, ..self.request(id, &owner) };
        // The round is read before the send. So a reclaim that begins after the send changes it.
        let begin_use = || self.session.handles.lock().begin_use(&self.session.map.current(), owner.subtree);
        let reclaim_round = if self.depends_on_reclaims() { begin_use() } else { 0 };
        if self.closes_handle() && self.session.handles.lock().is_sending(owner.subtree) {
            // The reclaim that began just now names the handle, and could open it again after the close.
            return Attempt::RetryNow;
        }
        let (pipe, message) = (&owner.stream.pipe, Message::Request(request));
        let started = if self.is_deferrable { pipe.start_later(id, message) } else { pipe.start(id, message) };
        let mut waiting = match started {
            Ok(waiting) => waiting,
            Err(error) => return Attempt::RetryLater(error),
        };
        self.last_asked = Some((owner.subtree, owner.rank));
        let first_send = (owner.subtree, reclaim_round);
        self.sent.get_or_insert(Sent { subtree: owner.subtree, epoch: owner.epoch, first_send });
        let reply = if self.is_deferrable {
            match tokio::time::timeout(MAX_SEND_DELAY, &mut waiting).await {
                Ok(reply) => reply,
                Err(_) => {
                    pipe.send_waiting();
                    waiting.await
                }
            }
        } else {
            waiting.await
        };
        match reply {
            Ok(Ok(Reply::Result(result))) => self.handle_result(result, &owner, reclaim_round).await,
            Ok(Ok(Reply::Echo(_))) => Attempt::Done(Err(crate::Error::protocol("an echo for a request").into())),
            Ok(Err(error)) => Attempt::RetryLater(error),
            Err(_) => {
                Attempt::RetryLater(Error::new(Reason::Unavailable, "the connection broke before the answer came"))
            }
        }
    }

    /// Decides whether another rank than the owner gets the next attempt (R107).
    fn plan(&mut self) -> Plan {
        let may_follow_route =
            self.patience.is_some() && self.sent.is_none() && matches!(self.to, Destination::Path(_));
        // The first call shortens the path by the known routes, so that it may begin with `.snapshots`.
        if !may_follow_route || self.subtree_to_ask().is_err() || self.operation.snapshot_read().is_none() {
            return Plan::AskOwner;
        }
        let path_version = self.targets.as_ref().map_or(0, |targets| targets.routes().0);
        let session = &self.session;
        session.snapshot_routes.plan(&session.map.current(), session.client, &self.operation, path_version)
    }

    /// Sends a read in a snapshot to any rank. If that fails, the owner gets all further attempts.
    async fn follow_route(&mut self, id: u64, route: SnapshotRoute, rank: Rank) -> Attempt {
        // R59: the mons must not blame the owner for this wait.
        self.waiting = None;
        let patience = self.patience.take().unwrap_or_default();
        let read = RoutedRead { session: &self.session, route, rank, patience };
        match read.run(id, &self.operation).await {
            Some(Ok(mut result)) => {
                if let Some(targets) = &self.targets {
                    targets.complete_path_time(&mut result.answer);
                }
                Attempt::Done(Ok(result))
            }
            Some(Err(error)) => Attempt::Done(Err(self.with_original_path(error))),
            None => {
                // The rank may be the owner, and its late answer must not pass for that of the next attempt.
                self.number = None;
                self.waiting = self.session.begin_wait(ROOT_SUBTREE);
                Attempt::RetryNow
            }
        }
    }

    /// Finds the owner to ask. An operation by handle waits until this owner knows our handles (R19); others do not
    /// wait.
    async fn find_owner(&mut self) -> Result<ConnectedOwner, Error> {
        let mut subtree = self.subtree_to_ask()?;
        if self.session.map.current().has_forgotten(subtree) {
            if self.sent.is_some() {
                // R10: no other subtree would recognize the request, so it must not be repeated.
                let message = format!("{subtree} was merged long ago: the request may or may not have been done");
                return Err(Error { message, ..Error::posix(Errno::EIO) });
            }
            if matches!(self.to, Destination::Subtree(_)) {
                subtree = ROOT_SUBTREE;
            }
        }
        if let Some(waiting) = &self.waiting {
            waiting.set_cause(Awaited::Subtree(subtree));
        }
        if self.sent.is_none() && matches!(self.to, Destination::Path(_)) && subtree != ROOT_SUBTREE {
            let map = self.session.map.current();
            if !map.subtrees.contains_key(&subtree) {
                // The subtree was merged, or the map is old. The root subtree can resolve the path in both cases.
                self.restart_at_root();
                return Err(unknown_subtree_error(subtree));
            }
        }
        while let (Destination::Handle(_), Some(present)) = (self.to, self.session.map.current().successor(subtree)) {
            self.session.wait_until_reclaimed(present).await?;
            if self.closes_handle() {
                self.session.wait_while_sending(present).await;
            }
            // The reclaim may have shown that the handle belongs to another subtree, or is lost.
            let before = std::mem::replace(&mut subtree, self.subtree_to_ask()?);
            if before == subtree {
                break;
            }
        }
        self.session.connect_to_owner(subtree).await
    }

    fn request(&self, id: u64, owner: &ConnectedOwner) -> Request {
        let (route, (second_route, second_subtree)) = self.targets.as_ref().map(Targets::routes).unwrap_or_default();
        let (subtree, epoch) = self.sent.map_or((owner.subtree, owner.epoch), |sent| (sent.subtree, sent.epoch));
        Request {
            id,
            subtree: subtree.0,
            subtree_epoch: epoch.0,
            retry: self.sent.is_some(),
            operation: Some(self.operation.clone()),
            route,
            second_route,
            second_subtree: second_subtree.0,
            to_subtree: owner.subtree.0,
            to_epoch: owner.epoch.0,
            wants_snapshot_route: false,
            uses_snapshot_route: false,
        }
    }

    fn closes_handle(&self) -> bool {
        self.operation.effect() == Some(Effect::Close)
    }

    /// Returns whether the result depends on reclaims that begin after the send.
    fn depends_on_reclaims(&self) -> bool {
        matches!(self.to, Destination::Handle(_)) || matches!(self.operation.effect(), Some(Effect::Open(_)))
    }

    async fn handle_result(&mut self, result: OperationResult, owner: &ConnectedOwner, reclaim_round: u64) -> Attempt {
        match result.result {
            None => Attempt::Done(Err(crate::Error::protocol("an empty result").into())),
            Some(Answer::Redirect(redirect)) => self.handle_redirect(redirect, owner).await,
            Some(Answer::Error(status)) => self.handle_error(Error::from_rpc_status(status), owner, reclaim_round),
            Some(Answer::SnapshotRoute(route)) if !self.has_got_route => {
                self.session.snapshot_routes.remember(&self.operation, route);
                self.has_got_route = true;
                self.sent = None;
                self.number = None;
                Attempt::RetryNow
            }
            Some(mut answer) => {
                if let Some(targets) = &self.targets {
                    targets.complete_path_time(&mut answer);
                }
                let first_send = self.sent.map_or((owner.subtree, reclaim_round), |sent| sent.first_send);
                let (rank, subtree, epoch) = (owner.rank, owner.subtree, owner.epoch);
                Attempt::Done(Ok(CallResult { answer, rank, subtree, epoch, first_send }))
            }
        }
    }

    fn handle_error(&mut self, error: Error, owner: &ConnectedOwner, reclaim_round: u64) -> Attempt {
        match (error.reason, self.to) {
            // R16: the operation was not done, and this send cannot take effect any more.
            (Reason::StaleRoute, Destination::Path(_)) => {
                self.restart_at_root();
                self.retry_now_or_pause(error)
            }
            // R19: the subtree has a new epoch, which our map may not show yet.
            (Reason::ReclaimFirst, Destination::Handle(_)) => {
                self.session.handles.lock().invalidate(owner.subtree, reclaim_round);
                self.retry_now_or_pause(error)
            }
            _ => self.with_original_path(error).into(),
        }
    }

    /// Makes an error name the path that the caller gave.
    fn with_original_path(&mut self, mut error: Error) -> Error {
        if let (Some(targets), Some(op)) = (&self.targets, self.operation.op.as_mut()) {
            targets.restore_original_path(op, &mut error);
        }
        error
    }

    async fn handle_redirect(&mut self, redirect: Redirect, owner: &ConnectedOwner) -> Attempt {
        if redirect.crossings.is_empty() {
            // R14: the call first waits for the map that the redirect was based on, and then asks the owner in that
            // map.
            return match self.session.map.wait_for(Epoch(redirect.map_epoch), MAX_RETRY_DELAY).await {
                Err(error) => Attempt::RetryLater(error),
                Ok(_) => self.retry_now_or_pause(not_owner_error(owner.rank)),
            };
        }
        if let Err(error) = self.follow_crossings(&redirect) {
            return Attempt::Done(Err(error));
        }
        let map = self.session.map.current();
        let is_map_outdated = redirect.crossings.iter().any(|crossing| {
            let known = map.subtrees.get(&SubtreeId(crossing.subtree));
            known.is_none_or(|known| known.epoch.0 < crossing.subtree_epoch || known.route < crossing.route)
        });
        drop(map);
        if is_map_outdated
            && let Err(error) = self.session.map.wait_for(Epoch(redirect.map_epoch), MAX_RETRY_DELAY).await
        {
            return Attempt::RetryLater(error);
        }
        self.crossings += 1;
        match self.crossings {
            MAX_CROSSINGS => Attempt::Done(Err(Error::posix(Errno::ELOOP))),
            count if count.is_multiple_of(MAX_IMMEDIATE_RETRIES) => {
                Attempt::RetryLater(Error::new(Reason::NotOwner, "the path leads from subtree to subtree"))
            }
            _ => Attempt::RetryNow,
        }
    }

    /// Continues the operation in another subtree. The rank has said that the operation was not done, and that the last
    /// send cannot take effect any more (R10).
    fn follow_crossings(&mut self, redirect: &Redirect) -> Result<(), Error> {
        self.sent = None;
        let invalid = || Error::from(crate::Error::protocol("a crossing for a request without a path"));
        match self.to {
            Destination::Path(_) => {
                let (Some(targets), Some(op)) = (self.targets.as_mut(), self.operation.op.as_mut()) else {
                    return Err(invalid());
                };
                targets.follow_crossings(op, &redirect.crossings, &self.session.routes)?;
            }
            Destination::Handle(handle) => {
                let crossing = redirect.crossings.first().filter(|crossing| crossing.subtree != 0);
                let subtree = SubtreeId(crossing.ok_or_else(invalid)?.subtree);
                self.session.handles.lock().move_and_reclaim(handle, subtree);
            }
            Destination::Subtree(_) => {
                let crossing = redirect.crossings.first().filter(|crossing| crossing.subtree != 0);
                self.to = Destination::Subtree(SubtreeId(crossing.ok_or_else(invalid)?.subtree));
            }
        }
        Ok(())
    }

    /// Waits for the outcome of an open that its caller gave up, and closes the file.
    async fn clean_up(mut self, handle: u64) {
        self.is_cleanup = true;
        let opened = tokio::time::timeout(CLEANUP_TIMEOUT, self.run()).await;
        let Ok(Ok(CallResult { answer: Answer::Open(open), subtree, .. })) = opened else { return };
        let ino = open.attr.map_or(0, |attr| attr.ino);
        let session = Arc::clone(&self.session);
        session.handles.lock().insert(ReclaimedHandle { handle, ino, flags: 0 }, subtree);
        session.start_closing(handle);
        session.close_handle(CloseRequest { handle, ino, ..CloseRequest::default() }, CLEANUP_TIMEOUT).await;
    }
}

impl Drop for Call {
    /// Gives up the request number of a call that was dropped or timed out. A late copy of the request may run or be
    /// refused; both are correct, because nobody waits. But an open leaves a handle behind, which has to be closed.
    fn drop(&mut self) {
        let Some(number) = self.number.take() else { return };
        if self.sent.is_none() || self.is_cleanup {
            return;
        }
        let Some(Effect::Open(handle)) = self.operation.effect() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut call = Self::new(Arc::clone(&self.session), std::mem::take(&mut self.operation), self.to);
        call.number = Some(number);
        call.targets = self.targets.take();
        call.sent = self.sent;
        call.is_cleanup = true;
        pando_rpc::spawn_on(&runtime, call.clean_up(handle));
    }
}
