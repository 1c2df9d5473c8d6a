//! The call by which an OSD hands its saved map to `pando-mon --recover` (R58).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pando_cluster_map::ClusterMap;
use pando_proto::mon::recovery_service_client::RecoveryServiceClient;
use pando_proto::mon::{OfferMapRequest, OfferMapResponse};
use pando_proto::{Error, MAX_MESSAGE_BYTES};

use crate::MonClient;

/// Time limit for the answer of one address.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);

impl MonClient {
    /// Offers the saved maps of an OSD's data directory and of the bucket at all addresses of mons. Returns the answer if
    /// a recovery runs at one of them. Ordinary mons do not know the call.
    ///
    /// Errors: the recovery refuses the directory.
    pub async fn offer_map(
        &self,
        uuid: [u8; 16],
        map: Option<&ClusterMap>,
        bucket_map: Option<&ClusterMap>,
    ) -> Result<Option<OfferMapResponse>, Error> {
        let request = OfferMapRequest {
            uuid: Bytes::copy_from_slice(&uuid),
            map: map.map(ClusterMap::to_proto),
            bucket_map: bucket_map.map(ClusterMap::to_proto),
        };
        let offers = self.targets().channels().into_iter().map(|channel| {
            let mut service = RecoveryServiceClient::new(channel).max_encoding_message_size(MAX_MESSAGE_BYTES);
            let request = request.clone();
            async move { tokio::time::timeout(OFFER_TIMEOUT, service.offer_map(request)).await }
        });
        for answer in join_all(offers).await.into_iter().flatten() {
            match answer {
                Ok(answer) => return Ok(Some(answer.into_inner())),
                Err(status) if Error::is_from_peer(&status) => return Err(Error::from_tonic(&status)),
                Err(_) => {}
            }
        }
        Ok(None)
    }
}
