//! [`Client`]: a session on behalf of one user. Its calls are in `ops/`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Feature};
use pando_mon_client::MonClient;
use pando_proto::mds::{Caller, Operation, operation::Op, operation_result::Result as Answer};
use pando_proto::{ClientId, Errno};

use tokio::runtime::RuntimeFlavor;

use crate::builder::{ClientBuilder, Mons};
use crate::identity::{add_umask, name_user};
use crate::path::Checked;
use crate::session::{CallResult, Destination, Session};
use crate::trash::RemovalPurpose;
use crate::{Error, Result};

/// A session with a Pando cluster. Clones share the session.
///
/// The session ends in the background when the last clone and the last open [`File`](crate::File) are dropped.
/// [`close`](Self::close) waits for the end. If the program ends at the same time, the mons may not hear of it, and the
/// session ends by its timeout. Until then, others may have to wait for files that the session has opened. A client
/// that is dropped in the `main` of a multi-threaded runtime therefore waits up to half a second for the mons.
#[derive(Clone)]
pub struct Client {
    guard: Arc<SessionGuard>,
    caller: Arc<Caller>,
    deadline: Duration,
    /// A trash stores this with each name that the calls remove (R116).
    pub(crate) removal_purpose: RemovalPurpose,
}

/// Longest time that the drop of a client in `main` waits for the mons.
const END_SESSION_TIMEOUT: Duration = Duration::from_millis(500);

/// Ends the session when the last clone of the client is dropped.
struct SessionGuard {
    session: Arc<Session>,
    /// The umask of all clones.
    umask: u32,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if self.session.shutdown.is_stopping() {
            return;
        }
        self.session.shutdown.stop();
        let (Some(mon), Ok(runtime)) = (self.session.mon.clone(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let client = self.session.client;
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        pando_rpc::spawn_on(&runtime, async move {
            let _ = mon.end_session(client, false).await;
            drop(sender);
        });
        // A future of `block_on` runs outside of all tasks. When this future ends, the program often ends too, and with
        // it the spawned task. No other task uses this thread, so it may block.
        let is_main = runtime.runtime_flavor() == RuntimeFlavor::MultiThread && tokio::task::try_id().is_none();
        if is_main {
            let _ = receiver.recv_timeout(END_SESSION_TIMEOUT);
        }
    }
}

impl Client {
    /// Connects to a cluster. `mons` are the addresses of its mons: `"host:port"`, several separated by commas, or a
    /// list. The client acts as the user of this process, with its groups and umask.
    ///
    /// Errors: no mon answers.
    pub async fn connect(mons: impl Mons) -> Result<Self> {
        Self::builder(mons).connect().await
    }

    /// Returns a builder, which has more settings than [`connect`](Self::connect).
    pub fn builder(mons: impl Mons) -> ClientBuilder {
        ClientBuilder::new(mons.into_addresses())
    }

    pub(crate) fn new(session: Session, caller: Caller, umask: u32, deadline: Duration) -> Self {
        let caller = session.squash.apply(caller);
        Self {
            guard: Arc::new(SessionGuard { session: Arc::new(session), umask }),
            caller: Arc::new(caller),
            deadline,
            removal_purpose: RemovalPurpose::Named,
        }
    }

    /// Returns a client for the same session on behalf of another user. The umask stays the same.
    pub fn as_user(&self, uid: u32, gid: u32, groups: impl IntoIterator<Item = u32>) -> Self {
        let groups = groups.into_iter().collect();
        self.with_caller(Caller { uid, gid, groups, is_privileged: false, ..*self.caller })
    }

    /// Returns a client whose calls fail with ELOOP where a path would follow a symlink. It shares the session.
    ///
    /// Errors: none.
    pub fn refusing_symlinks(&self) -> Result<Self> {
        Ok(self.with_caller(Caller { follows_no_symlink: true, ..Caller::clone(&self.caller) }))
    }

    pub(crate) fn with_caller(&self, caller: Caller) -> Self {
        Self { caller: Arc::new(self.session().squash.apply(caller)), ..self.clone() }
    }

    /// Returns a client for the same session with another deadline for each call.
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// The id of the session.
    pub fn id(&self) -> ClientId {
        self.guard.session.client
    }

    /// Asks the mons whether a session has ended. An id that no session has had yet has not ended.
    ///
    /// Errors: the mons cannot be reached.
    pub async fn session_has_ended(&self, session: ClientId) -> Result<bool> {
        match &self.session().mon {
            Some(mon) => Ok(mon.session_has_ended(session).await?),
            None => Ok(self.map().session_has_ended(session)),
        }
    }

    /// The newest cluster map that this client has received.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.guard.session.map.current()
    }

    /// The client for the mons, for administration. `None` only in tests without a mon.
    pub fn mon(&self) -> Option<&MonClient> {
        self.guard.session.mon.as_ref()
    }

    /// Ends the session. Other clones, and open files, fail with ESTALE from now on.
    ///
    /// Errors: the mons cannot be reached. The session then ends by its timeout.
    pub async fn close(self) -> Result<()> {
        self.guard.session.shutdown.stop();
        let ended = match self.mon() {
            Some(mon) => mon.end_session(self.id(), false).await.map(drop).map_err(Error::from),
            None => Ok(()),
        };
        if let Some(disk) = &self.guard.session.disk {
            disk.store.flush().await;
        }
        ended
    }

    /// Returns whether the session has ended. All calls fail then.
    pub fn is_ended(&self) -> bool {
        self.guard.session.shutdown.is_stopping()
    }

    /// Waits until the session has ended: by [`close`](Self::close), or because the cluster has not heard this client for
    /// too long.
    pub async fn ended(&self) {
        self.guard.session.shutdown.stopped().await;
    }

    /// Has a rank send `payload` back over the session's stream. The rank does nothing else, so the time is that of the
    /// transport.
    pub async fn echo(&self, payload: Bytes) -> Result<Bytes> {
        self.guard.session.echo(payload, self.deadline).await
    }

    /// Fails with EOPNOTSUPP unless all daemons have a feature (R56).
    pub(crate) fn require(&self, feature: Feature) -> Result<()> {
        let refusal =
            || Error::with_message(Errno::EOPNOTSUPP, "a daemon is too old for this: upgrade all daemons first");
        self.map().supports(feature).ok_or_else(refusal)
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.guard.session
    }

    pub(crate) fn caller(&self) -> Option<Caller> {
        Some(Caller::clone(&self.caller))
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    pub(crate) fn follows_symlinks(&self) -> bool {
        !self.caller.follows_no_symlink
    }

    /// Runs an operation on a path. Errors name the path that the caller gave.
    pub(crate) async fn run(&self, op: Op, path: &Checked) -> Result<Answer> {
        Ok(self.run_at(op, path).await?.answer)
    }

    pub(crate) async fn run_at(&self, op: Op, path: &Checked) -> Result<CallResult> {
        self.run_to(op, Destination::Path(path.start())).await.map_err(|error| path.annotate(error))
    }

    /// Runs an operation by handle.
    pub(crate) async fn run_by(&self, op: Op, handle: u64, path: &[u8]) -> Result<Answer> {
        Ok(self.run_by_handle(op, handle, path).await?.answer)
    }

    pub(crate) async fn run_by_handle(&self, op: Op, handle: u64, path: &[u8]) -> Result<CallResult> {
        self.run_to(op, Destination::Handle(handle)).await.map_err(|error| error.at(path))
    }

    async fn run_to(&self, mut op: Op, to: Destination) -> Result<CallResult> {
        let SessionGuard { session, umask } = &*self.guard;
        add_umask(&mut op, *umask);
        let outcome = session.run(Operation { op: Some(op) }, to, self.deadline).await;
        outcome.map_err(|error| name_user(error, &self.caller, &session.squash))
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Runs an operation, and returns the response of the same name.
macro_rules! call {
    ($client:expr, $path:expr, $name:ident, $request:expr) => {
        $crate::client::call!(@ $path, $crate::path::Checked, $name, |op, path| $client.run(op, path), $request)
    };
    (by $handle:expr, $client:expr, $path:expr, $name:ident, $request:expr) => {
        $crate::client::call!(@ $path, [u8], $name, |op, path| $client.run_by(op, $handle, path), $request)
    };
    (@ $path:expr, $kind:ty, $name:ident, |$op:ident, $at:ident| $call:expr, $request:expr) => {{
        let $at: &$kind = $path;
        let $op = pando_proto::mds::operation::Op::$name($request);
        match $call.await {
            Ok(pando_proto::mds::operation_result::Result::$name(answer)) => Ok(answer),
            Ok(_) => Err($crate::client::wrong_answer($at.as_ref())),
            Err(error) => Err(error),
        }
    }};
}
pub(crate) use call;

/// Builds a request of a client for a path: fills in `caller` and `target`, and takes all other fields as given.
macro_rules! request {
    ($client:expr, $path:expr, $kind:ident { $($fields:tt)* }) => {
        $kind { caller: $client.caller(), target: Some($path.target()), $($fields)* }
    };
}
pub(crate) use request;

/// The error for a response that belongs to another operation.
pub(crate) fn wrong_answer(path: &[u8]) -> Error {
    Error::protocol("the result of another operation").at(path)
}
