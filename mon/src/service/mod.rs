//! The gRPC services of a mon, its HTTP pages, and the task that keeps their history.

mod admin;
mod callers;
mod cluster;
mod console;
mod directories;
mod metrics;
mod raft;
mod recorder;
mod subtree;
mod watch;
mod watch_route;

use std::sync::Arc;

use pando_mon_client::ClusterStamp;
use pando_proto::mon::admin_service_server::AdminServiceServer;
use pando_proto::mon::cluster_service_server::ClusterServiceServer;
use pando_proto::mon::directory_service_server::DirectoryServiceServer;
use pando_proto::mon::raft_service_server::RaftServiceServer;
use pando_proto::{Error, MAX_MESSAGE_BYTES, Reason};
use tonic::Request;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

pub(crate) use self::recorder::keep_history;
use crate::mon::Mon;

type Answer<T> = Result<tonic::Response<T>, tonic::Status>;

fn unexpected() -> Error {
    Error::new(Reason::Internal, "the mons answered something else than was asked")
}

/// All pages of a mon's HTTP port.
pub(crate) fn http_routes(mon: Arc<Mon>) -> axum::Router {
    console::routes().merge(metrics::routes()).with_state(mon)
}

/// All services of a mon.
pub(crate) async fn routes(mon: &Arc<Mon>) -> Routes {
    let cluster = ClusterServiceServer::new(cluster::Cluster(Arc::clone(mon)));
    let admin = AdminServiceServer::new(admin::Admin(Arc::clone(mon)));
    let directories = DirectoryServiceServer::new(directories::Directories::new(Arc::clone(mon)));
    let raft = RaftServiceServer::new(raft::Group(Arc::clone(mon)));
    // A process of another cluster may use an old address that belongs to this mon now. Its ids mean other things here,
    // so the mon refuses its calls (R47).
    let check = {
        let mon = Arc::clone(mon);
        move |request: Request<()>| {
            mon.check_cluster(&ClusterStamp::of(&request)).map_err(|error| error.to_tonic())?;
            Ok(request)
        }
    };
    let others = cluster.max_encoding_message_size(MAX_MESSAGE_BYTES);
    let cluster = watch_route::WithWatchRoute { mon: Arc::clone(mon), others };
    let admin = admin.max_encoding_message_size(MAX_MESSAGE_BYTES);
    pando_rpc::standard_routes("pando.mon.v1")
        .await
        .add_service(InterceptedService::new(cluster, check.clone()))
        .add_service(InterceptedService::new(admin, check.clone()))
        .add_service(InterceptedService::new(directories, check))
        .add_service(raft.max_decoding_message_size(MAX_MESSAGE_BYTES))
}
