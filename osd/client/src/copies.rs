//! The question to one OSD about its copies of placement groups.

use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_proto::Result;
use pando_proto::osd::{CopyState, ListCopiesRequest};
use pando_rpc::{Keepalive, Net};

use crate::connections::Connections;
use crate::retry::osd_error;

/// Returns the copies on the disk of the OSD at an address. The call is not repeated.
pub async fn list_copies(net: Arc<dyn Net>, map: &ClusterMap, address: &str) -> Result<Vec<CopyState>> {
    let link = Connections::new(net, Keepalive::BULK).objects(address, map)?;
    let answer = link.unary().list_copies(ListCopiesRequest {}).await;
    answer.map(|answer| answer.into_inner().copies).map_err(|status| osd_error(&status))
}
