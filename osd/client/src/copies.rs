//! The question to one OSD about its copies of placement groups.

use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_proto::Error;
use pando_proto::osd::object_service_client::ObjectServiceClient;
use pando_proto::osd::{CopyState, ListCopiesRequest};
use pando_rpc::{Keepalive, Net};

use crate::connections::Connections;
use crate::retry::osd_error;

/// Returns the copies on the disk of the OSD at an address. The call is not repeated.
pub async fn list_copies(net: Arc<dyn Net>, map: &ClusterMap, address: &str) -> Result<Vec<CopyState>, Error> {
    let channel = Connections::new(net, Keepalive::BULK).channel(address, map)?;
    let answer = ObjectServiceClient::new(channel).list_copies(ListCopiesRequest {}).await;
    answer.map(|answer| answer.into_inner().copies).map_err(|status| osd_error(&status))
}
