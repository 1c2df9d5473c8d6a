//! `RaftService`: calls between the mons.

use std::sync::Arc;

use pando_cluster_map::Command;
use pando_proto::access::Principal;
use pando_proto::mon::raft_service_server::RaftService;
use pando_proto::mon::{
    DeliverRequest, DeliverResponse, GetRaftStateRequest, GetRaftStateResponse, ProposeRequest, ProposeResponse,
};
use pando_proto::{Error, Reason, Result};
use protobuf::Message as _;
use raft::eraftpb::Message;
use tonic::{Request, Response, Status};

use crate::input::Input;
use crate::mon::Mon;
use crate::versions::check_level;

pub(super) struct Group(pub(super) Arc<Mon>);

impl Group {
    /// Refuses the proposals of a mon that must not join: an older program (R56), or a data directory from before the
    /// last recovery (R58).
    fn check_sender(&self, request: &ProposeRequest) -> Result<()> {
        let map = self.0.map.borrow();
        check_level(map.feature_level, "pando-mon", request.feature_level)?;
        if (1..map.history.recovered_at.0).contains(&request.map_epoch) {
            let message = "the data directory of this mon is from before `pando-mon --recover`: stop the mon, remove the \
                 directory, and run `pando mon add`";
            return Err(Error::new(Reason::WrongCluster, message));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl RaftService for Group {
    async fn deliver(&self, request: Request<DeliverRequest>) -> Result<Response<DeliverResponse>, Status> {
        Principal::check_sender(&request, format_args!("mon.{}", request.get_ref().mon_id))?;
        let request = request.into_inner();
        self.0.check_cluster(&request.cluster_id)?;
        check_level(self.0.map.borrow().feature_level, "pando-mon", request.feature_level)?;
        if self.0.channel_to(request.mon_id).is_none() && pando_grammar::address::is_complete(&request.address) {
            // The next message repeats the address.
            let _ = self.0.inputs.try_send(Input::Stranger { mon: request.mon_id, address: request.address });
        }
        let lacks_confirmed_entries = self.0.leadership.borrow().lacks_confirmed_entries;
        for bytes in &request.messages {
            let message = Message::parse_from_bytes(bytes)
                .map_err(|_| Error::new(Reason::InvalidRequest, "no message of the Raft group"))?;
            // If the node is busy, this call waits, and the sender drops messages.
            let delivered = self.0.inputs.send(Input::Message { message, sender: request.mon_id }).await;
            delivered.map_err(|_| Error::new(Reason::Unavailable, "this mon is stopping"))?;
        }
        if lacks_confirmed_entries {
            // The node gets the messages anyway, because a later heartbeat may show that no entry is missing.
            let message = format!(
                "its data directory is an old copy and lacks confirmed log entries: restore the newest data directory of \
                 mon {0}, or remove the directory and run `pando mon replace {0}`",
                self.0.id
            );
            return Err(Error::new(Reason::Corrupt, message).into());
        }
        Ok(Response::new(DeliverResponse { version: Some(pando_mon_client::version_on(&*self.0.net)) }))
    }

    async fn get_raft_state(
        &self,
        request: Request<GetRaftStateRequest>,
    ) -> Result<Response<GetRaftStateResponse>, Status> {
        let request = request.into_inner();
        self.0.check_cluster(&request.cluster_id)?;
        let state = self.0.ask_node(|reply| Input::RaftState { raft_id: request.raft_id, reply }).await?;
        Ok(Response::new(GetRaftStateResponse { term: state.term, confirmed_index: state.confirmed_index }))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeResponse>, Status> {
        let request = request.into_inner();
        self.0.check_cluster(&request.cluster_id)?;
        self.check_sender(&request)?;
        let command = Command::from_bytes(&request.command).map_err(Error::from)?;
        let result = self.0.propose_here(command).await.map_err(|error| self.0.to_status(error))?;
        Ok(Response::new(ProposeResponse { result: result.to_bytes().into() }))
    }
}
