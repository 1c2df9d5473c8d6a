//! Stream of cluster maps for daemons and clients.

use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use pando_cluster_map::MapVersion;
use pando_proto::mon::WatchMapRequest;
use pando_proto::{ClientId, Epoch, Error, Reason};
use pando_rpc::Shutdown;
use tokio::sync::watch;
use tonic::Status;

use crate::feed::{EncodedResponse, Follower, Publication, ReducedSubscription};
use crate::mon::Mon;
use crate::node::Leadership;
use crate::recipient::Recipient;

/// After this time without a leader, a mon ends its streams. The receivers then ask another mon.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// State of one stream.
struct Watcher {
    newest: watch::Receiver<Arc<Publication>>,
    /// Set if the receiver wants reduced maps.
    reduced: Option<ReducedSubscription>,
    /// The receiver of reduced maps gets each one up to this epoch.
    min_epoch: Epoch,
    follower: Follower,
    /// The receiver's map is from this stream.
    has_sent: bool,
}

/// Returns the stream of the maps that are newer than that of the caller. It may skip epochs, and names their number.
pub(super) fn maps(
    mon: &Mon,
    request: WatchMapRequest,
    recipient: Recipient,
) -> impl Stream<Item = Result<EncodedResponse, Status>> + Send + use<> {
    let reduced_for = (request.reduced_for != 0).then_some(ClientId(request.reduced_for));
    let have = MapVersion { era: request.have_era, epoch: Epoch(request.have_epoch) };
    let watcher = Watcher {
        newest: mon.feed.subscribe(),
        reduced: reduced_for.map(|client| mon.feed.subscribe_reduced(client)),
        min_epoch: Epoch(request.min_epoch),
        follower: Follower {
            recipient,
            reduced_for,
            accepts_differences: request.accepts_differences,
            accepts_session_changes: request.accepts_session_changes,
            have: have.epoch,
            common_part: reduced_for.and_then(|_| mon.feed.shared_part_of(have)),
        },
        has_sent: false,
    };
    let first = Some((watcher, mon.leadership.clone(), mon.shutdown.clone()));
    futures_util::stream::unfold(first, |state: Option<(Watcher, watch::Receiver<Leadership>, Shutdown)>| async move {
        let (mut watcher, leadership, shutdown) = state?;
        let item = tokio::select! {
            biased;
            () = shutdown.stopped() => Err("this mon is stopping"),
            response = watcher.next() => response.ok_or("this mon is stopping"),
            () = leaderless(leadership.clone()) => Err("this mon has lost touch with the others"),
        };
        Some(match item {
            Ok(response) => (Ok(response), Some((watcher, leadership, shutdown))),
            Err(message) => (Err(Error::new(Reason::Unavailable, message).to_tonic()), None),
        })
    })
}

impl Watcher {
    /// Waits for the next map that the receiver needs. Returns `None` if the node has ended.
    async fn next(&mut self) -> Option<EncodedResponse> {
        let have = self.follower.have;
        let is_newer = |newest: &Arc<Publication>| newest.map().exists() && newest.map().epoch > have;
        if let Some(reduced) = self.reduced.as_mut().filter(|_| self.has_sent && have >= self.min_epoch) {
            // The signal may concern the map that was sent last.
            while reduced.changed.changed().await.is_ok() && !is_newer(&self.newest.borrow()) {}
        }
        let newest = Arc::clone(&*self.newest.wait_for(is_newer).await.ok()?);
        self.has_sent = true;
        Some(newest.response_for(&mut self.follower))
    }
}

/// Waits until this mon has had no leader for [`LEADERLESS_TIMEOUT`].
async fn leaderless(mut leadership: watch::Receiver<Leadership>) {
    loop {
        if leadership.wait_for(|known| known.leader == 0).await.is_err() {
            return;
        }
        let found = tokio::time::timeout(LEADERLESS_TIMEOUT, leadership.wait_for(|known| known.leader != 0)).await;
        if !matches!(found, Ok(Ok(_))) {
            return;
        }
    }
}
