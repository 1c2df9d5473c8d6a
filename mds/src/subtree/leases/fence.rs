//! Fence for a session whose exclusive leases end without a release (R54).
//!
//! Object writes of the session may still be on their way. The rank ends the leases in this order:
//!
//! 1. The rank stops renewing the leases, and so issues no further tokens for them.
//! 2. The map records the fence. An OSD with this map refuses all earlier tokens of the session.
//! 3. The rank waits for this map. Its later answers name the map, and clients pass that on to the OSDs.
//! 4. The rank deletes the `w/` records, and lets other sessions use the directories. An owner that takes over before
//!    this step finds the records, and begins again.

use std::rc::Rc;
use std::time::Duration;

use pando_mon_client::MapWatch;
use pando_proto::ClientId;

use crate::backends::Mons;
use crate::ownership::Ownership;

/// Time for this rank to receive the map with the fence.
const MAP_WAIT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Fences a session, and waits for the map with the fence. Never returns if the subtree has another epoch, because
/// the actor then ends.
pub async fn fence_session(mons: Rc<dyn Mons>, maps: MapWatch, own: Ownership, client: ClientId) {
    loop {
        let fencing = async {
            let epoch = mons.fence_session(client, own.subtree, own.epoch).await?;
            maps.wait_for(epoch, MAP_WAIT).await
        };
        let Err(error) = fencing.await else { return };
        tracing::warn!(%client, subtree = %own.subtree, %error, "cannot fence a session, so its leases stay: check the mons");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
