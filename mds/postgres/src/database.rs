//! [`Database`]: calls that are repeated until their outcome is definite (R7), and the task that reconnects.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_osd_core::{Admission, Fence};
use pando_proto::mon::StoreReport;
use pando_proto::osd::{CommitOutcome, CommitRequest, CommitResponse, RaiseFenceResponse};
use pando_proto::{Epoch, Error, Reason, Result, ShardId, SubtreeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::Severity;

use crate::acknowledged::Acknowledged;
use crate::promotion::{self, LACKS_COMMITS, RankProcess, loss_error};
use crate::server::{Connections, Owner, Server, explain};
use crate::statements::{self, Batch, Writer};
use crate::url::Url;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Pause before the next connection after an error that an administrator has to repair.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time between two questions about the state of the server.
const STATE_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the report names a full disk after a refused statement.
const FULL_REPORT_TIME: Duration = Duration::from_secs(30);
/// Time for all attempts of a read, as at an OSD.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which [`Database::connected`] waits for a synchronous standby.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Largest number of records in a page.
const MAX_PAGE_RECORDS: u32 = 4096;

/// Records of one page of a scan, and the start of the next page.
pub type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

#[derive(Default)]
struct State {
    /// The connections, while the server is usable.
    connections: Option<Arc<Connections>>,
    /// The reason why the last server was given up, until there are connections again.
    failure: Option<Error>,
    /// The state of the current server.
    server: StoreReport,
    /// The last time at which the server had no space.
    full_at: Option<Instant>,
    /// A server has lacked a write of this process, so that there will be no further connections.
    has_lost_writes: bool,
}

/// The records in one database. Clones share the connections, which end with the last clone.
#[derive(Clone)]
pub struct Database {
    state: watch::Sender<State>,
    /// The task that reconnects ends when no receiver is left.
    changes: watch::Receiver<State>,
    acknowledged: Acknowledged,
}

impl Database {
    /// Begins to connect. Calls wait until there are connections.
    pub fn new(url: &str, owner: Owner) -> Self {
        Self::open(url, owner, Acknowledged::default())
    }

    /// Begins to connect to a new address of this database, which has to have all writes through the old one.
    #[must_use]
    pub fn at_new_address(&self, url: &str, owner: Owner) -> Self {
        Self::open(url, owner, self.acknowledged.clone())
    }

    fn open(url: &str, owner: Owner, acknowledged: Acknowledged) -> Self {
        let (state, changes) = watch::channel(State::default());
        let (url, shared) = (url.to_owned(), state.clone());
        let expected = acknowledged.clone();
        pando_rpc::spawn(async move {
            tokio::select! {
                () = shared.closed() => {}
                () = keep_connected(&url, owner, &expected, &shared) => {}
            }
        });
        Self { state, changes, acknowledged }
    }

    /// Waits for the outcome of the first attempt to connect.
    ///
    /// Errors: the problem with its cure. The error is retryable unless an administrator has to change the setup.
    pub async fn connected(&self) -> Result<()> {
        let mut changes = self.changes.clone();
        let has_outcome = |state: &State| state.connections.is_some() || state.failure.is_some();
        if tokio::time::timeout(CONNECT_TIMEOUT, changes.wait_for(has_outcome)).await.is_err() {
            return Err(self.silence());
        }
        self.state.borrow().failure.clone().map_or(Ok(()), Err)
    }

    fn silence(&self) -> Error {
        Error::new(Reason::Timeout, format!("the database does not answer in time; {}", self.report().problem))
    }

    /// Returns the state of the database for `pando status`.
    pub fn report(&self) -> StoreReport {
        let state = self.state.borrow();
        let mut report = StoreReport { is_usable: state.connections.is_some(), ..state.server.clone() };
        if let Some(failure) = state.failure.as_ref().filter(|_| report.server.is_empty()) {
            report.problem.clone_from(&failure.message);
        } else if state.full_at.is_some_and(|at| at.elapsed() < FULL_REPORT_TIME) {
            report.problem = "the disk of the database is full: give it more space".to_owned();
            report.is_advice = false;
        }
        report
    }

    /// Checks that the database has no loss of commits on record (R174).
    ///
    /// Errors: the loss with its cure; those of [`get`](Self::get).
    pub async fn check_recorded_loss(&self) -> Result<()> {
        let cause = self.read(|all| async move { promotion::recorded_loss(&all.reader().client).await }).await?;
        cause.map_or(Ok(()), |cause| Err(loss_error(&cause)))
    }

    /// Checks that no promotion has lost commits of any rank, and notes on which server the rank `own` writes (R174).
    /// `running` has the ranks that are up. Waits for connections.
    ///
    /// Errors: the loss with its cure. The rank has to stop.
    pub async fn check_promotion(&self, own: RankProcess, running: &[RankProcess]) -> Result<()> {
        let mut changes = self.changes.clone();
        let own_loss = async move { changes.wait_for(|state| state.has_lost_writes).await.is_ok() };
        let check = |all: Arc<Connections>| async move {
            promotion::check(&all.reader().client, &all.writer(ShardId(0)).client, all.timeline, own, running).await
        };
        let checked = tokio::select! {
            biased;
            true = own_loss => return Err(loss_error(LACKS_COMMITS)),
            checked = self.until_definite(false, check) => checked,
        };
        match checked {
            Ok(Some(cause)) => return Err(loss_error(&cause)),
            Ok(None) => {}
            // A full database must still take deletes. The next check repeats the write.
            Err(error) => tracing::debug!(%error, "the ranks were not noted in the database"),
        }
        Ok(())
    }

    /// Forgets all promotions so far, because a migration has replaced all records.
    ///
    /// Errors: the database refuses the change.
    pub async fn forget_promotions(&self) -> Result<()> {
        let reset = |all: Arc<Connections>| async move { promotion::reset(&all.writer(ShardId(0)).client).await };
        self.until_definite(false, reset).await
    }

    /// Commits a batch, and repeats it until it is done or fenced.
    ///
    /// Errors: nothing was written.
    pub async fn commit(&self, request: &CommitRequest) -> Result<CommitResponse> {
        let batch = &Batch::new(request)?;
        let answer = |outcome: CommitOutcome, fence_epoch| {
            Ok(CommitResponse { outcome: outcome.into(), fence_epoch, ..CommitResponse::default() })
        };
        let subtree = SubtreeId(request.subtree);
        loop {
            // R5: a full disk must not refuse the later parts of a batch. The database has no reserve, so they wait.
            let commit = |all: Arc<Connections>| async move { all.writer(batch.shard).commit(batch).await };
            if self.until_definite(request.uses_reserve, commit).await? {
                let fence = Fence { epoch: request.epoch, applied: (request.epoch, request.batch) };
                self.acknowledged.add(batch.shard, subtree, fence);
                return answer(CommitOutcome::Done, request.epoch);
            }
            // R50: neither the commit statement nor a read can tell why the batch was not applied.
            let fence = self.raise(batch.shard, subtree, batch.writer).await?;
            match fence.admit(request.epoch, request.batch) {
                Admission::Done => return answer(CommitOutcome::Done, fence.epoch),
                Admission::Refused => return answer(CommitOutcome::Fenced, fence.epoch),
                // A failover has lost the earlier copy of the batch, which nobody had acknowledged.
                Admission::Apply(_) => {}
            }
        }
    }

    /// Raises a subtree's fence in a shard, and repeats that until there is an answer.
    pub async fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Result<RaiseFenceResponse> {
        let fence = self.raise(shard, subtree, Writer::new(shard, subtree.0, epoch.0)?).await?;
        Ok(RaiseFenceResponse {
            fence_epoch: fence.epoch,
            applied_epoch: fence.applied.0,
            applied_batch: fence.applied.1,
            ..RaiseFenceResponse::default()
        })
    }

    async fn raise(&self, shard: ShardId, subtree: SubtreeId, writer: Writer) -> Result<Fence> {
        let fence = self.until_definite(true, |all| async move { all.writer(shard).raise_fence(writer).await }).await?;
        self.acknowledged.add(shard, subtree, fence);
        Ok(fence)
    }

    /// Returns the values of `keys`, in the same order.
    ///
    /// Errors: `Timeout` after 30 s without an answer; `Corrupt`; `TooLarge`.
    pub async fn get(&self, shard: ShardId, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        statements::to_values(&self.read(|all| async move { all.reader().get(shard, keys).await }).await?, keys)
    }

    /// Returns records from `start` to before `end`, without fences. An empty `end` and the limit 0 mean no bound.
    pub async fn scan(&self, shard: ShardId, start: &[u8], end: &[u8], limit: u32) -> Result<Page> {
        let limit = if limit == 0 { MAX_PAGE_RECORDS } else { limit.min(MAX_PAGE_RECORDS) };
        self.scan_with(shard, start, end, limit, false).await
    }

    /// Does the same as [`scan`](Self::scan), but the values of bodies end after their length. Their checksums cannot be
    /// verified.
    pub async fn scan_heads(&self, shard: ShardId, start: &[u8], end: &[u8]) -> Result<Page> {
        self.scan_with(shard, start, end, MAX_PAGE_RECORDS, true).await
    }

    async fn scan_with(&self, shard: ShardId, start: &[u8], end: &[u8], limit: u32, cuts_bodies: bool) -> Result<Page> {
        let scan =
            |all: Arc<Connections>| async move { all.reader().scan(shard, start, end, limit, cuts_bodies).await };
        statements::to_page(&self.read(scan).await?, limit, cuts_bodies)
    }

    /// Returns all fences of a shard, as the records that an OSD has for them.
    pub async fn fences(&self, shard: ShardId) -> Result<Vec<(Bytes, Bytes)>> {
        self.read(|all| async move { all.reader().fences(shard).await }).await
    }

    async fn read<T, F>(&self, call: impl Fn(Arc<Connections>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, tokio_postgres::Error>>,
    {
        tokio::time::timeout(READ_TIMEOUT, self.until_definite(true, call)).await.map_err(|_| self.silence())?
    }

    async fn until_definite<T, F>(&self, waits_for_space: bool, call: impl Fn(Arc<Connections>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, tokio_postgres::Error>>,
    {
        let mut changes = self.changes.clone();
        loop {
            let Some(connections) = changes.borrow_and_update().connections.clone() else {
                let _ = changes.changed().await;
                continue;
            };
            let error = match call(Arc::clone(&connections)).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            // Only the severity ERROR proves a rollback. The codes are in appendix A of the PostgreSQL manual.
            let rolled_back = error.as_db_error().filter(|error| error.parsed_severity() == Some(Severity::Error));
            let refusal =
                |reason| Error::new(reason, format!("the database refuses: {}", crate::address::describe(&error)));
            match rolled_back.map_or("", |error| error.code().code()) {
                "53100" => {
                    self.state.send_modify(|state| state.full_at = Some(Instant::now()));
                    if !waits_for_space {
                        let text = "the cluster is full (database): give its server more space";
                        return Err(Error::new(pando_proto::Reason::NoSpace, text));
                    }
                }
                "XX001" | "XX002" => return Err(refusal(Reason::Corrupt)),
                code if matches!(code.get(..2), Some("21" | "22" | "23" | "54")) => {
                    return Err(refusal(Reason::InvalidRequest));
                }
                // The statement has lost a conflict with another one.
                "40001" | "40P01" => {}
                _ => connections.failure.send_modify(|failure| _ = failure.get_or_insert(explain(error))),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Connects again after each failure. Returns only when a server lacks a confirmed write.
async fn keep_connected(url: &str, mut owner: Owner, acknowledged: &Acknowledged, state: &watch::Sender<State>) {
    for warning in Url::parse(url).map(|url| url.warnings).unwrap_or_default() {
        tracing::warn!("{warning}");
    }
    loop {
        let Err(error) = use_server(url, &mut owner, acknowledged, state).await else {
            let failure = Some(loss_error(LACKS_COMMITS));
            state.send_replace(State { failure, has_lost_writes: true, ..State::default() });
            return;
        };
        let error = Error::new(error.reason, format!("cannot use {url}: {}", error.message));
        let delay = if error.is_retryable() { RETRY_DELAY } else { REFUSED_RETRY_DELAY };
        let before = state.send_replace(State { failure: Some(error.clone()), ..State::default() });
        // The caller of `connected` reports the outcome of the first attempt.
        if before.connections.is_some() || before.failure.is_some_and(|known| known.message != error.message) {
            tracing::warn!("{}", error.message);
        }
        sleep(delay).await;
    }
}

/// Offers connections to one server, until one of them ends or the server fails a check. A statement may wait for any
/// time meanwhile: a new connection would wait too, and leave a waiting process on the server (R50).
///
/// Returns without an error, and without having offered connections, if the server lacks a confirmed write.
async fn use_server(
    url: &str,
    owner: &mut Owner,
    acknowledged: &Acknowledged,
    state: &watch::Sender<State>,
) -> Result<()> {
    let server = Server::find(url).await?;
    let mut failure = server.failure.subscribe();
    let serving = async {
        let connections = Arc::new(server.open_connections(*owner).await?);
        owner.has_records = true;
        let client = &connections.writer(ShardId(0)).client;
        if acknowledged.are_missing_in(client).await.map_err(explain)? {
            // The record stops the other ranks, and this one after its restart (R174).
            return promotion::record_loss(client, connections.timeline, LACKS_COMMITS).await.map_err(explain);
        }
        state.send_modify(|state| (state.connections, state.failure) = (Some(connections), None));
        tracing::info!(url, "connected to the database");
        loop {
            if let Some(error) = failure.borrow_and_update().clone() {
                return Err(error);
            }
            let _ = failure.changed().await;
        }
    };
    let checking = async {
        loop {
            let report = server.state().await?;
            state.send_modify(|state| state.server = report);
            sleep(STATE_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        failed = serving => failed,
        failed = checking => failed,
    }
}
