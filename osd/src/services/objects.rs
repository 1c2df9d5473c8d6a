//! `pando.osd.v1.ObjectService`.

use std::sync::Arc;
use std::time::Duration;

use pando_proto::access::{Principal, Role};
use pando_proto::osd::object_service_server::ObjectService;
use pando_proto::osd::{
    ListRequest, ListResponse, Mutation, ReadRequest, ReadResponse, StatRequest, StatResponse, TrimKind, TrimRequest,
    TrimResponse, WriteRequest, WriteResponse,
};
use pando_proto::{ClientId, Epoch, Error};
use tonic::{Request, Response, Status};

use super::{check, mismatch, unary};
use crate::pg::Answer;
use crate::pgs::Osd;

/// Longest wait for the map that has the session of a mutation.
const MAP_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct Objects(pub Arc<Osd>);

impl Objects {
    /// Refuses a client that changes an object in the session of another identity (R73).
    async fn check_session(&self, caller: Option<&Principal>, mutation: Option<Mutation>) -> Result<(), Error> {
        let (Some(caller), Some(mutation)) = (caller.filter(|caller| caller.role == Role::Client), mutation) else {
            return Ok(());
        };
        let mut map = self.0.map.current();
        if mutation.session >= map.next_client_id {
            map = self.0.map.wait_for(Epoch(mutation.map_epoch), MAP_WAIT).await?;
        }
        // Such a session could begin before the placement group looks at the mutation.
        if mutation.session >= map.next_client_id {
            return Err(Error::not_permitted(format!("the mutation names no session of {}", caller.name)));
        }
        map.check_owner(ClientId(mutation.session), Some(caller))
    }
}

#[tonic::async_trait]
impl ObjectService for Objects {
    async fn write(&self, request: Request<WriteRequest>) -> Result<Response<WriteResponse>, Status> {
        self.check_session(Principal::of(&request), request.get_ref().mutation).await?;
        let call = check::write(&self.0.view().map, request.into_inner());
        match unary(&self.0, call).await? {
            Answer::Write(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn trim(&self, request: Request<TrimRequest>) -> Result<Response<TrimResponse>, Status> {
        if Principal::is_client(&request) && request.get_ref().kind() != TrimKind::Zero {
            return Err(Error::not_permitted("only ranks truncate and delete objects: truncate the file").into());
        }
        self.check_session(Principal::of(&request), request.get_ref().mutation).await?;
        let call = check::trim(&self.0.view().map, request.get_ref());
        match unary(&self.0, call).await? {
            Answer::Trim(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let call = check::read(&self.0.view().map, request.get_ref());
        match unary(&self.0, call).await? {
            Answer::Read(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn stat(&self, request: Request<StatRequest>) -> Result<Response<StatResponse>, Status> {
        let call = check::stat(&self.0.view().map, request.get_ref());
        match unary(&self.0, call).await? {
            Answer::Stat(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let call = check::list(&self.0.view().map, request.get_ref());
        match unary(&self.0, call).await? {
            Answer::List(response) => Ok(Response::new(response)),
            _ => Err(mismatch()),
        }
    }
}
