//! Operations as unary methods, for grpcurl and simple tools. They have no session: they open no handles, and their
//! results are not remembered.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use actix::dev::SendError;
use lru::LruCache;
use pando_proto::access::Principal;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::namespace_service_server::{NamespaceService, NamespaceServiceServer};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Outcome;
use pando_proto::mds::{self, Operation, OperationResult, Target};
use pando_proto::{Error, MAX_INLINE_BYTES, MAX_MESSAGE_BYTES, Reason, SubtreeId};
use pando_rpc::{AnswerMemory, Retry};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::admin::{MAX_CROSSINGS, not_here, subtree_of};
use crate::registry::SubtreeRegistry;
use crate::results::error_result;
use crate::subtree::Call;

/// Operations in one `Batch`, at most.
const MAX_BATCH: usize = 4096;
/// Largest result without bodies and attributes. An error may quote a path, with escapes.
const MAX_PLAIN_ANSWER_BYTES: usize = 32 << 10;
/// Largest page of a listing, with its bodies.
const MAX_PAGE_BYTES: usize = 2 << 20;
/// The repetition of an operation that a subtree has put off, for example because the operation has split it.
const REPETITION: Retry = Retry::every(Duration::from_millis(20));
/// The time for such repetitions, for all operations of a call together.
const REPETITION_TIME: Duration = Duration::from_secs(5);
const MAX_OWNERS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// The subtrees in which the base inodes of recent calls were found. Any other subtree finds the owner too, but reads all
/// directories above the inode for that, at each call (R15).
type Owners = Mutex<LruCache<u64, SubtreeId>>;

/// Service for unary calls.
pub(crate) struct Namespace {
    registry: Arc<SubtreeRegistry>,
    owners: Owners,
}

/// The calls of one request.
pub(super) struct Calls<'a> {
    registry: &'a SubtreeRegistry,
    owners: Option<&'a Owners>,
    /// The identity of the caller, as in a session.
    identity: Option<Arc<str>>,
    memory: AnswerMemory,
    began: Instant,
}

pub(crate) fn service(registry: &Arc<SubtreeRegistry>) -> NamespaceServiceServer<Namespace> {
    NamespaceServiceServer::new(Namespace {
        registry: Arc::clone(registry),
        owners: Mutex::new(LruCache::new(MAX_OWNERS)),
    })
    .max_decoding_message_size(MAX_MESSAGE_BYTES)
    .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

impl Namespace {
    fn calls_of<T>(&self, request: &Request<T>) -> Calls<'_> {
        Calls {
            registry: &self.registry,
            owners: Some(&self.owners),
            identity: Principal::of(request).map(|caller| caller.session_identity().into()),
            memory: AnswerMemory::of(request),
            began: Instant::now(),
        }
    }
}

impl<'a> Calls<'a> {
    /// Returns the calls that the rank makes for itself.
    pub(super) fn of_rank(registry: &'a SubtreeRegistry) -> Self {
        Self { registry, owners: None, identity: None, memory: AnswerMemory::default(), began: Instant::now() }
    }

    /// Sends an operation to the actor of its subtree. The receiver gets the result.
    async fn begin(&self, operation: Operation) -> Result<oneshot::Receiver<OperationResult>, Error> {
        let subtree = first_target(&operation).map_or(ROOT_SUBTREE, |target| self.start_of(target));
        self.begin_in(subtree, operation).await
    }

    fn start_of(&self, target: &Target) -> SubtreeId {
        let known = self.owners.and_then(|owners| owners.lock().get(&target.base).copied());
        let known = known.filter(|subtree| self.registry.served(*subtree).is_some());
        known.unwrap_or_else(|| subtree_of(self.registry, target))
    }

    /// Sends an operation to the actor of this subtree.
    pub(super) async fn begin_in(
        &self,
        subtree: SubtreeId,
        operation: Operation,
    ) -> Result<oneshot::Receiver<OperationResult>, Error> {
        let (reply, result) = oneshot::channel();
        let Some(handle) = self.registry.served(subtree) else {
            let target = first_target(&operation).cloned().unwrap_or_default();
            let owned = self.registry.map.current().owner(subtree).is_some_and(|(rank, _)| rank == self.registry.rank);
            let unavailable = if owned {
                self.registry.unavailable_reply(subtree)
            } else {
                error_result(&not_here(self.registry, subtree, &target))
            };
            let _ = reply.send(unavailable);
            return Ok(result);
        };
        match handle.address.try_send(Call { operation, identity: self.identity.clone(), reply }) {
            Ok(()) => {}
            Err(SendError::Full(call)) => handle.address.send(call).await.map_err(|_| outcome_unknown())?,
            Err(SendError::Closed(_)) => {
                let error = Error::new(Reason::Unavailable, "this rank no longer serves the subtree");
                return Err(error.retry_after(Duration::ZERO));
            }
        }
        Ok(result)
    }

    /// Runs an operation, and repeats it as a client would. A rank names a delay only if the operation has had no effect.
    async fn run(&self, operation: Operation) -> Result<OperationResult, Error> {
        let attempt = || async {
            match self.run_once(operation.clone()).await? {
                OperationResult { result: Some(Outcome::Error(status)), .. } => Err(Error::from_rpc_status(status)),
                result => Ok(result),
            }
        };
        REPETITION
            .for_time(REPETITION_TIME.saturating_sub(self.began.elapsed()))
            .run(|error: &Error| error.reason == Reason::Unavailable && error.retry_after.is_some(), attempt)
            .await
    }

    /// Runs an operation in one subtree after the other until it has a result. All of them must be on this rank.
    async fn run_once(&self, mut operation: Operation) -> Result<OperationResult, Error> {
        let mut running = self.begin(operation.clone()).await?;
        for _ in 0..MAX_CROSSINGS {
            let result = running.await.map_err(|_| outcome_unknown())?;
            let Some(Outcome::Redirect(redirect)) = &result.result else { return Ok(result) };
            let Some(crossing) = redirect.crossings.first() else {
                let target = first_target(&operation).cloned().unwrap_or_default();
                return Err(not_here(self.registry, SubtreeId(redirect.subtree), &target));
            };
            let subtree = SubtreeId(crossing.subtree);
            for crossing in &redirect.crossings {
                if let Some(owners) = self.owners.filter(|_| crossing.base != 0) {
                    owners.lock().put(crossing.base, SubtreeId(crossing.subtree));
                }
                if let Some(target) = target_mut(&mut operation, crossing.target) {
                    *target = Target { base: crossing.base, path: crossing.path.clone() };
                }
            }
            // The operation continues in the subtree of the first crossing.
            running = self.begin_in(subtree, operation.clone()).await?;
        }
        Err(Error::posix(pando_proto::Errno::ELOOP))
    }

    async fn call(&self, op: Op) -> Result<Outcome, Status> {
        self.memory.reserve(max_answer_bytes(Some(&op))).await;
        let result = self.run(Operation { op: Some(op) }).await?;
        result.result.ok_or_else(|| mismatch().to_tonic())
    }

    /// Runs operations until their results would exceed the size of a message. The rest fails without an effect (R87).
    async fn run_batch(&self, operations: Vec<Operation>) -> Vec<OperationResult> {
        let count = operations.len();
        let max_bytes: usize = operations.iter().map(|operation| max_answer_bytes(operation.op.as_ref())).sum();
        // The results exist twice while they are encoded.
        self.memory.reserve(2 * max_bytes.min(MAX_MESSAGE_BYTES)).await;
        let message = "the answer of the batch is full: send this operation and the later ones in another batch";
        let refusal = error_result(&Error::new(Reason::TooLarge, message));
        let refusal_bytes = bytes_in_batch(&refusal);
        // Each result takes the place of a refusal.
        let mut free_bytes = MAX_MESSAGE_BYTES - pando_proto::checksum::FIELD_BYTES - count * refusal_bytes;
        let mut results = Vec::with_capacity(count);
        let mut operations = operations.into_iter().peekable();
        'groups: while let Some(first) = operations.next() {
            // The result of a change must not be dropped, so the change runs only if each result fits.
            let is_read = first.is_read();
            let mut group_bytes = max_answer_bytes(first.op.as_ref());
            if !is_read && group_bytes > free_bytes {
                break;
            }
            // Consecutive reads do not change each other's results, so they run together.
            let mut group = vec![self.run(first)];
            while let Some(next) = operations.next_if(|next| is_read && next.is_read() && group_bytes < free_bytes) {
                group_bytes += max_answer_bytes(next.op.as_ref());
                group.push(self.run(next));
            }
            for result in futures_util::future::join_all(group).await {
                let result = result.unwrap_or_else(|error| error_result(&error));
                let Some(rest) = (free_bytes + refusal_bytes).checked_sub(bytes_in_batch(&result)) else {
                    break 'groups;
                };
                free_bytes = rest;
                results.push(result);
            }
        }
        results.resize(count, refusal);
        results
    }
}

fn bytes_in_batch(result: &OperationResult) -> usize {
    prost::encoding::message::encoded_len(1, result)
}

/// Returns an upper bound for the size of the result of an operation.
fn max_answer_bytes(op: Option<&Op>) -> usize {
    MAX_PLAIN_ANSWER_BYTES
        + match op {
            Some(Op::Readdir(_) | Op::ListClones(_) | Op::ListChanges(_)) => MAX_PAGE_BYTES,
            Some(Op::ReadFile(_) | Op::Read(_) | Op::GetXattr(_) | Op::ListXattr(_)) => MAX_INLINE_BYTES as usize,
            _ => 0,
        }
}

fn first_target(operation: &Operation) -> Option<&Target> {
    operation.targets()[0]
}

fn target_mut(operation: &mut Operation, index: u32) -> Option<&mut Target> {
    let [first, second] = operation.targets_mut();
    if index == 0 { first } else { second }
}

/// The actor has ended while it had the operation.
fn outcome_unknown() -> Error {
    Error::new(
        Reason::Unavailable,
        "this rank no longer serves the subtree; the operation may or may not have taken effect",
    )
}

fn mismatch() -> Error {
    Error::new(Reason::Internal, "the actor sent the result of another operation")
}

macro_rules! namespace_service {
    ($($method:ident, $op:ident, $request:ident, $response:ident;)*) => {
        #[tonic::async_trait]
        impl NamespaceService for Namespace {
            $(
                async fn $method(
                    &self,
                    request: Request<mds::$request>,
                ) -> Result<Response<mds::$response>, Status> {
                    match self.calls_of(&request).call(Op::$op(request.into_inner().into())).await? {
                        Outcome::$op(response) => Ok(Response::new(response)),
                        _ => Err(mismatch().to_tonic()),
                    }
                }
            )*

            async fn batch(
                &self,
                request: Request<mds::BatchRequest>,
            ) -> Result<Response<mds::BatchResponse>, Status> {
                let calls = self.calls_of(&request);
                let operations = request.into_inner().operations;
                if operations.len() > MAX_BATCH {
                    let message = format!("a batch has at most {MAX_BATCH} operations");
                    return Err(Error::new(Reason::TooLarge, message).to_tonic());
                }
                calls.memory.count_decoded(operations.capacity() * size_of::<Operation>())?;
                Ok(Response::new(mds::BatchResponse { results: calls.run_batch(operations).await }))
            }
        }
    };
}

namespace_service! {
    stat, Stat, StatRequest, StatResponse;
    set_attr, SetAttr, SetAttrRequest, SetAttrResponse;
    access, Access, AccessRequest, AccessResponse;
    open, Open, OpenRequest, OpenResponse;
    close, Close, CloseRequest, CloseResponse;
    read_file, ReadFile, ReadFileRequest, ReadFileResponse;
    write_file, WriteFile, WriteFileRequest, WriteFileResponse;
    read, Read, ReadRequest, ReadResponse;
    write, Write, WriteRequest, WriteResponse;
    grant_size, GrantSize, GrantSizeRequest, GrantSizeResponse;
    report_size, ReportSize, ReportSizeRequest, ReportSizeResponse;
    mkdir, Mkdir, MkdirRequest, MkdirResponse;
    unlink, Unlink, UnlinkRequest, UnlinkResponse;
    rmdir, Rmdir, RmdirRequest, RmdirResponse;
    rename, Rename, RenameRequest, RenameResponse;
    link, Link, LinkRequest, LinkResponse;
    symlink, Symlink, SymlinkRequest, SymlinkResponse;
    put_file, PutFile, PutFileRequest, PutFileResponse;
    mknod, Mknod, MknodRequest, MknodResponse;
    readlink, Readlink, ReadlinkRequest, ReadlinkResponse;
    readdir, Readdir, ReaddirRequest, ReaddirResponse;
    get_xattr, GetXattr, GetXattrRequest, GetXattrResponse;
    set_xattr, SetXattr, SetXattrRequest, SetXattrResponse;
    list_xattr, ListXattr, ListXattrRequest, ListXattrResponse;
    remove_xattr, RemoveXattr, RemoveXattrRequest, RemoveXattrResponse;
    statfs, Statfs, StatfsRequest, StatfsResponse;
    get_inline_limit, GetInlineLimit, GetInlineLimitRequest, GetInlineLimitResponse;
    borrow, Borrow, BorrowRequest, BorrowResponse;
    unshare, Unshare, UnshareRequest, UnshareResponse;
    lend, Lend, LendRequest, LendResponse;
    clone_tree, CloneTree, CloneTreeRequest, CloneTreeResponse;
    change_clone, ChangeClone, ChangeCloneRequest, ChangeCloneResponse;
    list_changes, ListChanges, ListChangesRequest, ListChangesResponse;
    list_tree, ListTree, ListTreeRequest, ListTreeResponse;
    summarize_tree, SummarizeTree, SummarizeTreeRequest, SummarizeTreeResponse;
    list_clones, ListClones, ListClonesRequest, ListClonesResponse;
    change_snapshot, ChangeSnapshot, ChangeSnapshotRequest, ChangeSnapshotResponse;
    list_snapshots, ListSnapshots, ListSnapshotsRequest, ListSnapshotsResponse;
    read_trash, ReadTrash, ReadTrashRequest, ReadTrashResponse;
    get_expiry, GetExpiry, GetExpiryRequest, GetExpiryResponse;
    set_expiry, SetExpiry, SetExpiryRequest, SetExpiryResponse;
    get_usage, GetUsage, GetUsageRequest, GetUsageResponse;
}
