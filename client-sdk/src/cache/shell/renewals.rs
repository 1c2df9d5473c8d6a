//! The task that renews the leases of all streams, with one request for each rank (R31).

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature, settings};
use pando_mds_core::leases::EXCLUSIVE_LEASE_TIME;
use pando_proto::mds::lease_event::Event;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::{Hello, RenewStreamsRequest, StreamRenewal};
use pando_proto::{Epoch, Rank, SubtreeId};
use tonic::transport::Channel;

use super::handle::Cache;

/// So many streams to one rank renew themselves. Their messages share a packet, and cost the rank less than one call.
const MOST_SINGLE_RENEWALS: usize = 4;

/// Returns the time between two renewals: a fifth of the lease time.
fn interval(map: &ClusterMap) -> Duration {
    Duration::from_millis(map.setting_u64(settings::LEASE_MILLIS)).min(EXCLUSIVE_LEASE_TIME) / 5
}

impl Cache {
    /// Renews all leases at each interval. Never returns.
    pub(super) async fn keep_renewing(self) {
        loop {
            let pause = interval(&self.client().map());
            tokio::time::sleep(pause).await;
            self.renew_all();
        }
    }

    fn renew_all(&self) {
        let map = self.client().map();
        let mut state = self.lock();
        let mut by_owner = BTreeMap::<Option<Rank>, Vec<StreamRenewal>>::new();
        for renewal in state.renewals() {
            let owner = map.owner(SubtreeId(renewal.subtree)).map(|(rank, _)| rank);
            by_owner.entry(owner).or_default().push(renewal);
        }
        for (owner, streams) in by_owner {
            if streams.len() > MOST_SINGLE_RENEWALS
                && map.supports(Feature::JointRenewals)
                && let Some(channel) = owner.and_then(|rank| state.io().known_channel(rank))
            {
                let cluster_id = map.cluster_id.to_vec().into();
                let hello = Hello { cluster_id, client_id: self.client().id().0, map_epoch: map.epoch.0 };
                self.spawn(self.clone().renew_at_rank(channel, hello, streams, interval(&map)));
            } else {
                for renewal in streams {
                    state.renew(SubtreeId(renewal.subtree));
                }
            }
        }
    }

    /// Renews streams with one call. Those without an answer within `patience` send their own renewals.
    async fn renew_at_rank(self, channel: Channel, hello: Hello, streams: Vec<StreamRenewal>, patience: Duration) {
        let request = RenewStreamsRequest { hello: Some(hello), streams: streams.clone() };
        let mut service = LeaseServiceClient::new(channel);
        let answer = tokio::time::timeout(patience, service.renew_streams(request)).await;
        let mut response = answer.ok().and_then(Result::ok).map(tonic::Response::into_inner).unwrap_or_default();
        // R54: as for an event on a stream.
        self.client().session().objects.raise_barrier(Epoch(response.map_epoch));
        self.update(|state| {
            for StreamRenewal { subtree, stream, .. } in streams {
                match response.renewed.remove(&stream) {
                    // This fails only if the stream has ended meanwhile.
                    Some(renewed) => drop(state.receive(SubtreeId(subtree), stream, Event::Renewed(renewed))),
                    None => state.renew(SubtreeId(subtree)),
                }
            }
        });
    }
}
