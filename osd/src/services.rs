//! gRPC services for clients and other OSDs.

mod check;
mod objects;
mod records;
mod replication;
mod tokens;
mod vintages;

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use pando_mon_client::{CLUSTER_HEADER, ClusterStamp};
use pando_proto::ids::hex_id;
use pando_proto::osd::object_service_server::ObjectServiceServer;
use pando_proto::osd::record_service_server::RecordServiceServer;
use pando_proto::osd::replication_service_server::ReplicationServiceServer;
use pando_proto::{Error, MAX_MESSAGE_BYTES, Reason, Result};
use pando_rpc::bulk;
use tokio::sync::oneshot;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{LayerExt as _, Routes};
use tower::util::MapRequestLayer;

use self::objects::Objects;
use self::records::Records;
use self::replication::Replication;

use crate::pg::{Answer, Client, Responder};
use crate::pgs::Osd;

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, tonic::Status>> + Send + 'static>>;

/// Returns all services of an OSD.
pub async fn routes(osd: &Arc<Osd>) -> Routes {
    let records = RecordServiceServer::new(Records(Arc::clone(osd)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let objects = ObjectServiceServer::new(Objects(Arc::clone(osd)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let replication = ReplicationServiceServer::new(Replication(Arc::clone(osd)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let diverting = MapRequestLayer::new(|request| {
        let for_data = ["/pando.osd.v1.ObjectService/Write", crate::links::REPLICATE];
        bulk::divert(&["/pando.osd.v1.ObjectService/Stream"], &for_data, request)
    });
    let objects = diverting.named_layer(objects);
    let replication = diverting.named_layer(replication);
    let check = {
        let osd = Arc::clone(osd);
        move |request: Request<()>| {
            check_cluster(&osd, &ClusterStamp::of(&request))?;
            Ok(request)
        }
    };
    pando_rpc::standard_routes("pando.osd.v1")
        .await
        .add_service(InterceptedService::new(records, check.clone()))
        .add_service(InterceptedService::new(objects, check.clone()))
        .add_service(InterceptedService::new(replication, check))
}

/// Refuses calls that do not name this cluster. A process of an earlier cluster at this address may continue for any
/// time, and its sessions, sequence numbers, epochs and inodes exist here too (I1, I10, R22). Each caller has the map
/// and so knows its cluster; calls without a name are refused too.
fn check_cluster(osd: &Osd, named: &[u8]) -> Result<()> {
    let own = osd.map.current().cluster_id;
    // Only maps in tests have no cluster id.
    if own == [0; 16] || named == own {
        return Ok(());
    }
    let named = match named {
        [] => format!("names none (metadata `{CLUSTER_HEADER}`, its 16 bytes; for grpcurl in base64)"),
        id => format!("names {}", hex_id(&id[..id.len().min(16)])),
    };
    let message = format!("this OSD belongs to cluster {}, the caller {named}", hex_id(&own));
    Err(Error::new(Reason::WrongCluster, message))
}

/// Runs a unary call.
async fn unary(osd: &Arc<Osd>, call: Result<check::Checked>) -> Result<Answer> {
    let call = call?;
    let (sender, receiver) = oneshot::channel();
    let request_memory = osd.reserve_memory(call.bytes)?;
    let client =
        Client { map_epoch: call.map_epoch, call: call.call, responder: Responder::Unary(sender), request_memory };
    osd.dispatch(call.pg, vec![client]).await;
    let stopping = || Error::new(Reason::Unavailable, "this OSD is stopping");
    receiver.await.unwrap_or_else(|_| Err(stopping()))
}

fn mismatch() -> tonic::Status {
    Error::new(Reason::Internal, "the answer does not belong to the call").into()
}
