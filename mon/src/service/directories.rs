//! `DirectoryService`: tasks of administrators that name a directory by its path.
//!
//! Each call opens a client session with the credential of this mon, and makes the calls that the `pando` command makes.

mod answers;

use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use pando_client::internal::expiry;
use pando_client::{Client, QuotaChange, SnapshotSchedule};
use pando_cluster_map::expiry::{MAX_AGE, describe, rule_over};
use pando_cluster_map::{CommandError, Feature};
use pando_grammar::limit;
use pando_mon_client::AdminClient;
use pando_proto::access::{ANONYMOUS, Principal};
use pando_proto::mds::SetExpiryRequest;
use pando_proto::mon::directory_service_server::DirectoryService;
use pando_proto::{Error, Rank, Reason, SubtreeId, mon, shown};
use pando_rpc::Peer;
use tokio::sync::Semaphore;
use tonic::{Request, Response};

use super::Answer;
use crate::mon::Mon;

/// The time for one step of a task, with its retries.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The tasks that run at the same time. Each has a session in the cluster map.
const MAX_TASKS: usize = 16;

pub(super) struct Directories {
    mon: Arc<Mon>,
    turns: Arc<Semaphore>,
}

/// The effect of a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Change,
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::InvalidRequest, message)
}

/// Refuses a path that may name another directory than the caller thinks.
fn check_path(path: &str) -> Result<(), Error> {
    let is_plain = Path::new(path).components().all(|part| part != Component::ParentDir);
    if path.starts_with('/') && is_plain {
        return Ok(());
    }
    Err(invalid(format!(
        "the path is `{}`: write it from the root on and without `..`, like /home",
        shown(path.as_bytes())
    )))
}

fn parse<T>(field: &str, text: &str, parser: impl Fn(&str) -> Result<T, String>) -> Result<T, Error> {
    parser(text).map_err(|cause| invalid(format!("{field}: {cause}")))
}

fn parse_optional(
    field: &str,
    text: Option<&str>,
    parser: impl Fn(&str) -> Result<u64, String>,
) -> Result<Option<u64>, Error> {
    text.map(|text| parse(field, text, parser)).transpose()
}

fn admin_of(client: &Client) -> AdminClient {
    client.mon().expect("the client has connected to mons").admin()
}

impl Directories {
    pub fn new(mon: Arc<Mon>) -> Self {
        Self { mon, turns: Arc::new(Semaphore::new(MAX_TASKS)) }
    }

    /// Runs a task in a session of its own, which carries the name of the caller.
    async fn run<R, T, F>(
        &self,
        access: Access,
        request: Request<R>,
        task: impl FnOnce(Client, R) -> F + Send + 'static,
    ) -> Answer<T>
    where
        R: std::fmt::Debug + Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let map = self.mon.read().await.map_err(|error| self.mon.to_status(error))?;
        map.supports(Feature::DirectoryTasks).ok_or_else(|| Error::from(CommandError::Unsupported))?;
        let name = Principal::of(&request).map_or(ANONYMOUS, |caller| &caller.name);
        if access == Access::Change {
            let address = Peer::of(&request).address().map(tracing::field::display);
            let request = request.get_ref();
            tracing::info!(target: "pando::audit", name, address, ?request, "the mon acts for a caller");
        }
        let builder = Client::builder(Vec::from_iter(map.mons.values().map(|mon| &mon.address)))
            .net(Arc::clone(&self.mon.net))
            .clock(Arc::clone(&self.mon.clock))
            .root_user()
            .reduced_map(true)
            .deadline(STEP_TIMEOUT)
            .description(format!("mon {} for {name}", self.mon.id));
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let request = request.into_inner();
        // The task is not cancelled with the call, so that its session always ends.
        let running = pando_rpc::spawn(async move {
            let _turn = turn;
            let client = builder.connect().await?;
            // A user may have put a symlink in the place of a directory.
            let acting = if access == Access::Change { client.refusing_symlinks() } else { Ok(client.clone()) };
            let outcome = match acting {
                Ok(acting) => task(acting, request).await,
                Err(error) => Err(error.into()),
            };
            // The changes are durable, and a session that cannot be closed expires.
            let _ = client.close().await;
            outcome
        });
        let outcome = running.await.map_err(|_| Error::new(Reason::Unavailable, "this mon is stopping"))?;
        Ok(Response::new(outcome?))
    }
}

/// Checks the rank of a request, and only then makes its directory a subtree.
async fn split_for(client: &Client, request: &mon::PlaceDirectoryRequest) -> Result<(SubtreeId, Rank), Error> {
    check_path(&request.path)?;
    let rank = Rank(request.rank.ok_or_else(|| invalid("the request names no rank: add one, like \"rank\": 1"))?);
    if !admin_of(client).list_ranks().await?.iter().any(|known| known.rank == rank.0) {
        return Err(Error::new(
            Reason::UnknownId,
            format!("there is no {rank}: AdminService.ListRanks lists the ranks"),
        ));
    }
    Ok((client.split_subtree(&request.path).await?, rank))
}

async fn unpin(client: Client, request: mon::DirectoryRequest) -> Result<mon::DirectoryPlace, Error> {
    check_path(&request.path)?;
    let found = client.locate(&request.path).await?;
    let admin = admin_of(&client);
    let subtrees = admin.list_subtrees().await?;
    if !subtrees.iter().any(|subtree| subtree.root_ino == found.ino.0 && subtree.pin.is_some()) {
        let text = "is not pinned itself: AdminService.ListSubtrees lists the pins";
        return Err(Error::new(Reason::UnknownId, text).at(request.path));
    }
    admin.pin_subtree(found.subtree, None).await?;
    answers::place(&admin, request.path, found.subtree).await
}

async fn set_quota(client: Client, request: mon::SetDirectoryQuotaRequest) -> Result<mon::DirectoryQuotas, Error> {
    check_path(&request.path)?;
    type Parser = fn(&str) -> Result<u64, String>;
    type Setter = fn(QuotaChange, u64) -> QuotaChange;
    let fields: [(&str, Option<String>, Parser, Setter); 5] = [
        ("bytes", request.bytes, limit::parse_bytes, QuotaChange::bytes),
        ("files", request.files, limit::parse_files, QuotaChange::files),
        ("snapshots", request.snapshots, limit::parse_snapshots, QuotaChange::snapshots),
        ("snapshot_bytes", request.snapshot_bytes, limit::parse_bytes, QuotaChange::snapshot_bytes),
        ("unnamed_bytes", request.unnamed_bytes, limit::parse_bytes, QuotaChange::unnamed_bytes),
    ];
    let mut change = QuotaChange::default();
    for (field, text, parser, set) in fields {
        if let Some(limit) = parse_optional(field, text.as_deref(), parser)? {
            change = set(change, limit);
        }
    }
    if change == QuotaChange::default() {
        return Err(invalid("the request has no limit: add one, like \"bytes\": \"500G\""));
    }
    client.set_quota(&request.path, change).await?;
    Ok(answers::quotas(client.quotas_of(&request.path).await?))
}

async fn set_schedule(
    client: Client,
    request: mon::SetDirectoryScheduleRequest,
) -> Result<mon::DirectorySnapshots, Error> {
    check_path(&request.path)?;
    let schedule = if limit::is_none(&request.every) {
        None
    } else {
        let every = parse("every", &request.every, limit::parse_every)?;
        Some(SnapshotSchedule::new(every, parse("keep", &request.keep, limit::parse_keep)?))
    };
    client.schedule_snapshots(&request.path, schedule).await?;
    answers::snapshots(&client, request.path).await
}

async fn set_expiry(client: Client, request: mon::SetDirectoryExpiryRequest) -> Result<mon::ExpiryReport, Error> {
    check_path(&request.path)?;
    let age = parse_optional("age", request.age.as_deref(), |text| limit::parse_expiry_age(text, MAX_AGE))?;
    let size = parse_optional("size", request.size.as_deref(), limit::parse_expiry_size)?;
    if age.is_none() && size.is_none() {
        return Err(invalid("the request has no limit: add one, like \"age\": \"7d\""));
    }
    let dir = Path::new(&request.path);
    let change = expiry::request_for(age, size);
    if !request.accept_rule_above {
        check_no_rule_takes_over(&client, dir, change.clone()).await?;
    }
    let rule = expiry::change(&client, dir, change).await?;
    let obstacle = expiry::read(&client, dir).await?.obstacle;
    Ok(mon::ExpiryReport {
        rule: rule.as_ref().map_or_else(|| "none".to_owned(), describe),
        obstacle,
        path: request.path,
    })
}

/// Refuses the removal of a rule that protects its files from the rule of a directory above.
async fn check_no_rule_takes_over(client: &Client, dir: &Path, change: SetExpiryRequest) -> Result<(), Error> {
    let state = expiry::read(client, dir).await?;
    if state.expiry.is_none() || expiry::planned(client, &state, change)?.is_some() {
        return Ok(());
    }
    let map = client.mon().expect("the client has connected to mons").get_map(pando_proto::Epoch(0)).await?;
    let parent = map.subtrees.get(&SubtreeId(state.subtree)).and_then(|subtree| subtree.parent);
    let Some((above, _)) = parent.and_then(|parent| rule_over(&map, parent)) else { return Ok(()) };
    let text = format!(
        "without its rule, the rule of {} may delete files: add \"accept_rule_above\": true to allow that",
        shown(&map.path_of(above))
    );
    Err(Error::new(Reason::InUse, text).at(dir.as_os_str().as_encoded_bytes()))
}

#[tonic::async_trait]
impl DirectoryService for Directories {
    async fn split(&self, request: Request<mon::DirectoryRequest>) -> Answer<mon::DirectoryPlace> {
        self.run(Access::Change, request, |client, request| async move {
            check_path(&request.path)?;
            let subtree = client.split_subtree(&request.path).await?;
            answers::place(&admin_of(&client), request.path, subtree).await
        })
        .await
    }

    async fn r#move(&self, request: Request<mon::PlaceDirectoryRequest>) -> Answer<mon::DirectoryPlace> {
        self.run(Access::Change, request, |client, request| async move {
            let (subtree, rank) = split_for(&client, &request).await?;
            admin_of(&client).move_subtree(subtree, rank, true).await?;
            answers::place(&admin_of(&client), request.path, subtree).await
        })
        .await
    }

    async fn pin(&self, request: Request<mon::PlaceDirectoryRequest>) -> Answer<mon::DirectoryPlace> {
        self.run(Access::Change, request, |client, request| async move {
            let (subtree, rank) = split_for(&client, &request).await?;
            admin_of(&client).pin_subtree(subtree, Some(rank)).await?;
            answers::place(&admin_of(&client), request.path, subtree).await
        })
        .await
    }

    async fn unpin(&self, request: Request<mon::DirectoryRequest>) -> Answer<mon::DirectoryPlace> {
        self.run(Access::Change, request, unpin).await
    }

    async fn explain(&self, request: Request<mon::DirectoryRequest>) -> Answer<mon::ExplainSubtreeResponse> {
        self.run(Access::Read, request, |client, request| async move {
            check_path(&request.path)?;
            admin_of(&client).explain_subtree(client.locate(&request.path).await?.subtree).await
        })
        .await
    }

    async fn set_quota(&self, request: Request<mon::SetDirectoryQuotaRequest>) -> Answer<mon::DirectoryQuotas> {
        self.run(Access::Change, request, set_quota).await
    }

    async fn list_quotas(&self, request: Request<mon::DirectoryRequest>) -> Answer<mon::DirectoryQuotas> {
        self.run(Access::Read, request, |client, request| async move {
            if request.path.is_empty() {
                return Ok(answers::quotas(client.quotas().await?));
            }
            check_path(&request.path)?;
            Ok(answers::quotas(client.quotas_of(&request.path).await?))
        })
        .await
    }

    async fn create_snapshot(&self, request: Request<mon::DirectorySnapshotRequest>) -> Answer<mon::DirectorySnapshot> {
        self.run(Access::Change, request, |client, request| async move {
            check_path(&request.path)?;
            Ok(answers::snapshot(&request.path, client.create_snapshot(&request.path, &request.name).await?))
        })
        .await
    }

    async fn remove_snapshot(
        &self,
        request: Request<mon::DirectorySnapshotRequest>,
    ) -> Answer<mon::DirectorySnapshots> {
        self.run(Access::Change, request, |client, request| async move {
            check_path(&request.path)?;
            client.remove_snapshot(&request.path, &request.name).await?;
            answers::snapshots(&client, request.path).await
        })
        .await
    }

    async fn list_snapshots(&self, request: Request<mon::DirectoryRequest>) -> Answer<mon::DirectorySnapshots> {
        self.run(Access::Read, request, |client, request| async move {
            check_path(&request.path)?;
            answers::snapshots(&client, request.path).await
        })
        .await
    }

    async fn set_schedule(
        &self,
        request: Request<mon::SetDirectoryScheduleRequest>,
    ) -> Answer<mon::DirectorySnapshots> {
        self.run(Access::Change, request, set_schedule).await
    }

    async fn set_expiry(&self, request: Request<mon::SetDirectoryExpiryRequest>) -> Answer<mon::ExpiryReport> {
        self.run(Access::Change, request, set_expiry).await
    }
}
