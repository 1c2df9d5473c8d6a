//! `pando.osd.v1.ObjectService`.

mod doubts;
mod stream;

use std::sync::Arc;

use pando_osd_core::{MutationKind, Position, Stored, keys};
use pando_proto::access::{Principal, Role};
use pando_proto::mon::Work;
use pando_proto::osd::object_service_server::ObjectService;
use pando_proto::osd::{
    CopyState, ListCopiesRequest, ListCopiesResponse, ListRequest, ListResponse, Mutation, ObjectFrame, ObjectId,
    ObjectReplyFrame, ObjectToken, ReadRequest, ReadResponse, StatRequest, StatResponse, ThinRequest, ThinResponse,
    TrimKind, TrimRequest, TrimResponse, WriteRequest, WriteResponse,
};
use pando_proto::{
    ClientId, Epoch, Error, MAX_STREAMED_BYTES, OsdId, PgId, PoolId, Reason, Result, STREAMED_BYTES_HEADER,
};
use pando_rpc::bulk::{self, BulkMessage};
use pando_rpc::{AnswerMemory, StreamMemory};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use self::stream::ObjectStream;
use super::check::{self, Checked};
use super::tokens::{Admission, Claim, Use};
use super::vintages::Vintages;
use super::{Replies, mismatch, unary};
use crate::engine::Engine;
use crate::engine::format::BLOCK_BYTES;
use crate::pg::fetch::{Fetch, engine_error};
use crate::pg::{Answer, Call};
use crate::pgs::Osd;

/// The number of `ReadResponse.data`.
const READ_DATA_FIELD: u32 = 1;

pub(crate) struct Objects(pub Arc<Osd>);

/// Splits a request into its caller, if that has the role `client`, and its message.
fn parts<T>(request: Request<T>) -> (Option<Principal>, T) {
    let (_, mut extensions, message) = request.into_parts();
    (extensions.remove::<Principal>().filter(|caller| caller.role == Role::Client), message)
}

fn read_claim(object: Option<ObjectId>, session: u64, token: Option<ObjectToken>, map_epoch: u64) -> Claim {
    let object = object.unwrap_or_default();
    Claim { object, session: ClientId(session), token, map_epoch: Epoch(map_epoch), usage: Use::Read }
}

/// Returns the claim of a mutation that changes bytes among the first `length` ones.
fn write_claim(object: Option<ObjectId>, mutation: Option<Mutation>, length: u64) -> Claim {
    let Mutation { session, token, map_epoch, generation, .. } = mutation.unwrap_or_default();
    Claim { usage: Use::Write { generation, length }, ..read_claim(object, session, token, map_epoch) }
}

impl Objects {
    /// Runs a valid call, if the claim of a client holds.
    async fn run(
        &self,
        client: Option<&Principal>,
        claim: Claim,
        call: Result<Checked>,
    ) -> Result<(Answer, Admission)> {
        let Some(client) = client else { return Ok((unary(&self.0, call).await?, Admission::Everything)) };
        // A generation that no rank has signed is refused for that reason, also if no file could have it.
        let admission = match call {
            Err(error) if !matches!(claim.usage, Use::Write { .. }) => return Err(error),
            _ => Box::pin(claim.check(&self.0.map, client)).await?,
        };
        let mut call = call?;
        if let Admission::Expired(epoch) = admission {
            call.map_epoch = call.map_epoch.max(epoch);
        }
        Ok((unary(&self.0, Ok(call)).await.map_err(without_store)?, admission))
    }

    /// Runs a call that changes objects. An object of an earlier vintage is kept first (R102).
    async fn mutate(
        &self,
        client: Option<&Principal>,
        claim: Claim,
        call: impl Fn() -> Result<Checked>,
    ) -> Result<(Answer, Admission)> {
        loop {
            let (object, seen, generation) = match (self.run(client, claim, call()).await?, claim.usage) {
                ((Answer::KeepFirst(object, seen), _), Use::Write { generation, .. }) => (object, seen, generation),
                (answer, _) => return Ok(answer),
            };
            let vintages = Vintages::of(&self.0, Some(claim.object), claim.map_epoch)?;
            // Without the box, the future of each write would have the size of this rare step.
            let keeping = Box::pin(vintages.keep(object, seen, generation)).await;
            keeping.map_err(|error| if client.is_some() { without_store(error) } else { error })?;
        }
    }

    /// Repairs the pages that a write changes in part, or refuses it. A member that cannot commit it would leave (R183).
    async fn try_write(&self, client: Option<&Principal>, claim: Claim, write: &Checked) -> Result<()> {
        let Call::Write(pando_osd_core::Request::Mutate(mutation)) = &write.call else { return Ok(()) };
        let MutationKind::Write { offset, data, .. } = &mutation.kind else { return Ok(()) };
        if [*offset, data.len() as u64].iter().all(|bytes| bytes.is_multiple_of(BLOCK_BYTES as u64)) {
            return Ok(());
        }
        let call = Call::Read(Fetch::TryWrite { object: mutation.object, offset: *offset, data: data.clone() });
        self.run(client, claim, Ok(Checked { call, ..*write })).await.map(drop)
    }

    async fn write_object(&self, client: Option<&Principal>, request: WriteRequest) -> Result<WriteResponse> {
        let end = request.offset.saturating_add(request.data.len() as u64);
        let claim = write_claim(request.object, request.mutation, end);
        let session = claim.session;
        let bytes = Work { written_bytes: request.data.len() as u64, ..Work::default() };
        let began = Instant::now();
        self.check_no_gap(client, claim, &request).await?;
        let view = self.0.view();
        // An object never changes its placement group, so one check serves all attempts.
        let call = check::write(&view.map, request);
        if let Ok(call) = &call
            && self.0.suspects.contains(call.pg)
        {
            Box::pin(self.try_write(client, claim, call)).await?;
        }
        let writing = std::pin::pin!(self.mutate(client, claim, || call.clone()));
        let copies = view.map.pools.get(&PoolId(claim.object.pool)).map_or(1, |pool| pool.size);
        let pg = call.as_ref().ok().and_then(|call| view.map.pgs.get(&call.pg));
        let members: &[OsdId] = match pg {
            Some(pg) if !pg.is_shared => &pg.members,
            // The write reaches no other disk.
            _ => &[],
        };
        let primaries = view.map.osds.len() as u64;
        let _admitted = self.0.space.peers.admit(members, self.0.me, bytes.written_bytes, primaries).await?;
        let answer = self.0.space.pace(bytes.written_bytes, copies, &self.0.disk.commits, writing).await;
        let answer = answer.inspect_err(|error| self.0.space.refusals.note(error))?;
        self.0.activity.count_transfer("write", session, bytes, began.elapsed());
        match answer {
            // The answer to a repeated write has the size of the object, and nothing vouches for this token.
            (Answer::Write(_), Admission::Expired(_)) => Ok(WriteResponse::default()),
            (Answer::Write(response), _) => Ok(response),
            _ => Err(Error::from_tonic(&mismatch())),
        }
    }

    async fn read_object(&self, client: Option<&Principal>, request: ReadRequest) -> Result<ReadResponse> {
        let began = Instant::now();
        let claim = read_claim(request.object, request.session, request.token, request.map_epoch);
        let call = check::read(&self.0.view().map, &request);
        let (Answer::Read(response), _) = self.run(client, claim, call).await? else {
            return Err(Error::from_tonic(&mismatch()));
        };
        if (response.data.len() as u64) < request.length {
            self.check_short_read(&request)?;
        }
        let bytes = Work { read_bytes: response.data.len() as u64, ..Work::default() };
        self.0.activity.count_transfer("read", ClientId(request.session), bytes, began.elapsed());
        Ok(response)
    }

    async fn list_objects(&self, client: Option<Principal>, request: &ListRequest) -> Result<ListResponse> {
        let claim = read_claim(request.after, request.session, request.token, request.map_epoch);
        let ino = claim.object.ino;
        let call = check::list(&self.0.view().map, request);
        if request.after.is_some_and(|after| after.vintage.is_some()) {
            let Checked { pg, map_epoch, .. } = call?;
            if let Some(client) = &client {
                // A read has no admission with an expired token.
                claim.check(&self.0.map, client).await?;
            }
            let listing = Vintages::in_pg(&self.0, pg, map_epoch).list(claim.object, request.limit).await;
            return listing.map_err(without_store);
        }
        let (Answer::List(mut page), admission) = self.run(client.as_ref(), claim, call).await? else {
            return Err(Error::from_tonic(&mismatch()));
        };
        if admission != Admission::Everything {
            page.more &= page.objects.last().is_some_and(|last| last.ino == ino);
            page.objects.retain(|object| object.ino == ino);
        }
        Ok(page)
    }
}

/// Replaces a message that may name a bucket, or a path of this OSD (R73).
fn without_store(error: Error) -> Error {
    if !matches!(error.reason, Reason::Storage | Reason::Internal) && !error.message.contains("://") {
        return error;
    }
    Error { message: "the storage of an OSD fails: see `pando status`".to_owned(), ..error }
}

#[tonic::async_trait]
impl ObjectService for Objects {
    type StreamStream = Replies<ObjectReplyFrame>;

    async fn stream(
        &self,
        mut request: Request<Streaming<ObjectFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let memory = StreamMemory::of(&request);
        let frames = bulk::diverted(&mut request).ok_or_else(|| Status::internal("the stream has no messages"))?;
        let (client, _) = parts(request);
        let replies = ObjectStream { objects: Self(Arc::clone(&self.0)), client, memory }.start(frames);
        let mut response = Response::new(Box::pin(futures_util::stream::empty()) as Self::StreamStream);
        response.metadata_mut().insert(STREAMED_BYTES_HEADER, MAX_STREAMED_BYTES.into());
        response.extensions_mut().insert(replies);
        Ok(response)
    }

    async fn write(&self, mut request: Request<WriteRequest>) -> Result<Response<WriteResponse>, Status> {
        if let Some(mut messages) = bulk::diverted(&mut request) {
            *request.get_mut() = messages.only().await?;
        }
        let (client, request) = parts(request);
        Ok(Response::new(self.write_object(client.as_ref(), request).await?))
    }

    async fn trim(&self, request: Request<TrimRequest>) -> Result<Response<TrimResponse>, Status> {
        let (client, request) = parts(request);
        if client.is_some() && request.kind() != TrimKind::Zero {
            return Err(Error::not_permitted("only ranks truncate and delete objects: truncate the file").into());
        }
        // Zeros never extend an object.
        let mut claim = write_claim(request.object, request.mutation, 0);
        if request.length == 0 && request.kind() == TrimKind::Zero {
            claim.usage = Use::Cancel;
        }
        match self.mutate(client.as_ref(), claim, || check::trim(&self.0.view().map, &request)).await?.0 {
            Answer::Trim(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let memory = AnswerMemory::of(&request);
        let (client, request) = parts(request);
        // The placement group may wait for other OSDs, or for a bucket. `request_memory` limits such reads.
        let bytes = request.length.min(check::MAX_OBJECT_BYTES) as usize;
        let mut response =
            Response::new(memory.reserve_briefly(bytes, self.read_object(client.as_ref(), request)).await?);
        let data = std::mem::take(&mut response.get_mut().data);
        let message = BulkMessage::new(response.get_ref(), Some((READ_DATA_FIELD, data)));
        response.extensions_mut().insert(message);
        Ok(response)
    }

    async fn stat(&self, request: Request<StatRequest>) -> Result<Response<StatResponse>, Status> {
        let (client, request) = parts(request);
        let claim = read_claim(request.object, request.session, request.token, request.map_epoch);
        let call = check::stat(&self.0.view().map, &request);
        match self.run(client.as_ref(), claim, call).await?.0 {
            Answer::Stat(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let (client, request) = parts(request);
        Ok(Response::new(self.list_objects(client, &request).await?))
    }

    async fn thin(&self, request: Request<ThinRequest>) -> Result<Response<ThinResponse>, Status> {
        let request = request.into_inner();
        Vintages::of(&self.0, request.object, Epoch(request.map_epoch))?.thin(request).await?;
        Ok(Response::new(ThinResponse {}))
    }

    async fn list_copies(&self, _: Request<ListCopiesRequest>) -> Result<Response<ListCopiesResponse>, Status> {
        let list =
            |engine: &dyn Engine| Ok(engine.pgs()?.into_iter().filter_map(|pg| copy_state(engine, pg)).collect());
        let copies = self.0.disk.reads.run(list).await.map_err(engine_error)?;
        Ok(Response::new(ListCopiesResponse { copies }))
    }
}

/// Returns the state of a copy, unless it has no content or its state record is unreadable.
fn copy_state(engine: &dyn Engine, pg: PgId) -> Option<CopyState> {
    let stored = Stored::decode(engine.get(pg, &keys::POSITION).ok()?)?;
    let whole = stored.whole_through();
    let has_content = stored.incomplete || stored.position != Position::default();
    has_content.then_some(CopyState {
        pool: pg.pool.0,
        pg_index: pg.index,
        whole_config: whole.config,
        whole_sequence: whole.seq,
        is_incomplete: stored.incomplete,
        copied: Some(stored.progress.cursor.into()),
    })
}
