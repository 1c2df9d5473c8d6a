//! The clones of the cluster, for the console (R128).

use std::cmp::Reverse;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::{CloneInfo, ListClonesRequest, Target};
use pando_proto::mon::{CloneSummary, ListNewestClonesResponse};
use pando_proto::{Error, Reason};

use crate::mon::Mon;
use crate::observer::short_text;

const MAX_CLONES: usize = 50;
/// The longest time for the list.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the owner of the root subtree for all clones, and keeps the newest ones.
pub(super) async fn list_newest(own: &Mon, map: &ClusterMap) -> Result<ListNewestClonesResponse, Error> {
    let mut newest = ListNewestClonesResponse::default();
    if map.snapshots.is_none() {
        return Ok(newest);
    }
    let silent = || Error::new(Reason::Unavailable, "the list does not come in time: try `pando clone --list`");
    let address = map.owner(ROOT_SUBTREE).ok_or_else(silent)?.1;
    let mut rank = NamespaceServiceClient::new(pando_rpc::channel(&own.net, address)?);
    let listing = async {
        let mut request = ListClonesRequest { target: Some(Target::default()), ..ListClonesRequest::default() };
        loop {
            let page = rank.list_clones(request.clone()).await?.into_inner();
            newest.count += page.clones.len() as u64;
            newest.clones.extend(page.clones.into_iter().map(summarize));
            newest.clones.sort_by_key(|clone| Reverse(clone.created));
            newest.clones.truncate(MAX_CLONES);
            if page.next == 0 {
                return Ok(newest);
            }
            request.after = page.next;
        }
    };
    tokio::time::timeout(LISTING_TIMEOUT, listing).await.unwrap_or_else(|_| Err(silent()))
}

fn summarize(info: CloneInfo) -> CloneSummary {
    let state = info.state.unwrap_or_default();
    let end = state.end.unwrap_or_default();
    CloneSummary {
        path: short_text(&info.path),
        source: short_text(&state.source),
        created: state.created,
        creator: state.creator,
        ends: end.at,
        session: end.holder,
    }
}
