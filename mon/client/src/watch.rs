//! [`MapWatch`]: the newest cluster map.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, MapVersion};
use pando_proto::{Epoch, Errno, Error, Reason, mon};
use pando_rpc::{Backoff, Shutdown};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;

use crate::MonClient;
use crate::client::service;
use crate::targets::MonChannel;

/// Time limit for opening the stream. The next attempt goes to another mon.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Access to the newest map. Clones have the same map.
#[derive(Clone, Debug)]
pub struct MapWatch {
    receiver: watch::Receiver<Arc<ClusterMap>>,
    lost: Arc<OnceLock<Error>>,
    /// The highest epoch for which a caller has waited. A mon sends a reduced map with that epoch only on request (R70).
    needed: watch::Sender<Epoch>,
}

impl MapWatch {
    /// Returns the newest map.
    pub fn current(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.receiver.borrow())
    }

    /// Waits for a map with at least this epoch (R14).
    ///
    /// Errors: `TIMEOUT` if no such map arrived within `limit`.
    pub async fn wait_for(&self, epoch: Epoch, limit: Duration) -> Result<Arc<ClusterMap>, Error> {
        let mut receiver = self.receiver.clone();
        if receiver.borrow().epoch < epoch {
            self.needed.send_modify(|needed| *needed = epoch.max(*needed));
        }
        let waited = tokio::time::timeout(limit, receiver.wait_for(|map| map.epoch >= epoch)).await;
        match waited {
            Ok(Ok(map)) => Ok(Arc::clone(&map)),
            Ok(Err(_)) => Err(Error::new(Reason::Unavailable, "this process is stopping")),
            Err(_) => {
                let have = self.current().epoch;
                Err(Error::new(Reason::Timeout, format!("no map of epoch {epoch} came in time (newest: {have})")))
            }
        }
    }

    /// Waits for a newer map than the one that this clone returned last. Never returns after the watch has stopped.
    pub async fn changed(&mut self) -> Arc<ClusterMap> {
        if self.receiver.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        Arc::clone(&self.receiver.borrow_and_update())
    }

    /// Returns an error if the cluster does not exist any more, because all its mons belong to another cluster, or if
    /// the mons refuse the credential of this process. Then there will be no newer map.
    pub fn lost(&self) -> Option<Error> {
        self.lost.get().cloned()
    }

    /// Returns a receiver of the maps, by which a server admits its callers.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.receiver.clone()
    }

    /// Creates a watch whose maps come from the returned sender, for tests.
    pub fn fixed(map: Arc<ClusterMap>) -> (Self, watch::Sender<Arc<ClusterMap>>) {
        let (sender, receiver) = watch::channel(map);
        (Self { receiver, lost: Arc::default(), needed: watch::Sender::default() }, sender)
    }
}

impl MonClient {
    /// Spawns a task that follows the map, beginning with `initial`, until `shutdown`. If all mons belong to another
    /// cluster, or half of them refuse the credential, the task triggers `shutdown`, and [`MapWatch::lost`] returns the reason.
    pub fn watch(&self, initial: Arc<ClusterMap>, shutdown: Shutdown) -> MapWatch {
        let client = self.clone();
        client.record_map(&initial);
        client.targets().bind(&initial.cluster_id);
        let (sender, receiver) = watch::channel(initial);
        let lost = Arc::new(OnceLock::new());
        let (needed, needs) = watch::channel(Epoch(0));
        let watch = MapWatch { receiver, lost: Arc::clone(&lost), needed };
        pando_rpc::spawn(async move {
            let gone = shutdown.run_until_stopped(follow(client, sender, needs)).await.flatten();
            if let Some(error) = gone {
                tracing::error!(%error, "stopping");
                let _ = lost.set(error);
                // This process must not change anything in the other cluster.
                shutdown.stop();
            }
        });
        watch
    }
}

/// Opens one stream after the other until all receivers are dropped. Returns an error if the cluster does not exist any
/// more.
async fn follow(
    client: MonClient,
    sender: watch::Sender<Arc<ClusterMap>>,
    mut needs: watch::Receiver<Epoch>,
) -> Option<Error> {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    // The mons in sequence that belong to another cluster. A single address may have a new user, while the other mons
    // are only down.
    let mut foreign = BTreeSet::new();
    // The mons that have refused the credential since the last map, and those whose handshakes have failed.
    let mut refusing = BTreeSet::new();
    let mut failed_handshakes = BTreeSet::new();
    let reduced_for = sender.borrow().reduced_for.map_or(0, |client| client.0);
    // After a failure, the next stream begins with a whole map, in case a difference was the cause.
    let mut has_failed = false;
    loop {
        let (address, channel) = client.targets().current();
        let MapVersion { era, epoch: before } = sender.borrow().version();
        let min_epoch = *needs.borrow_and_update();
        let is_missing = |needed: &Epoch| *needed > min_epoch.max(sender.borrow().epoch);
        let request = mon::WatchMapRequest {
            have_epoch: before.0,
            have_era: if std::mem::take(&mut has_failed) { 0 } else { era },
            accepts_differences: true,
            accepts_session_changes: true,
            reduced_for,
            min_epoch: min_epoch.0,
        };
        let ended = tokio::select! {
            ended = one_stream(&client, &address, channel, &sender, request) => ended,
            // The next stream asks for the epoch.
            true = async { needs.wait_for(is_missing).await.is_ok() }, if reduced_for != 0 => continue,
            () = sender.closed() => return None,
            () = falls_behind(&client, &address) => Ok(()),
        };
        if sender.borrow().epoch > before {
            backoff.reset();
            refusing.clear();
            failed_handshakes.clear();
        }
        has_failed = ended.is_err();
        match ended.map_err(|status| Error::of_handshake(&status).unwrap_or_else(|| Error::from_tonic(&status))) {
            // One mon may have an old map, or a wrong clock.
            Err(error) if error.is_credential_refused() => {
                client.targets().switch_from(&address);
                refusing.insert(address);
                if refusing.len() >= client.targets().count().div_ceil(2) {
                    return Some(error);
                }
            }
            Err(error) if error.errno == Errno::EPROTO && error.reason == Reason::InvalidRequest => {
                client.targets().switch_from(&address);
                if failed_handshakes.insert(address) {
                    tracing::warn!(%error, "cannot follow the cluster map");
                }
            }
            Err(error) if error.reason == Reason::WrongCluster => {
                tracing::warn!(mon = address, %error, "this mon is of another cluster");
                client.targets().switch_from(&address);
                foreign.insert(address);
                if foreign.len() >= client.targets().count() {
                    return Some(error);
                }
            }
            Err(error) => {
                tracing::debug!(mon = address, %error, "the map watch broke");
                client.targets().switch_from(&address);
                foreign.clear();
            }
            Ok(()) => foreign.clear(),
        }
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

/// Waits until a map is late, while heartbeats go to another mon than this one. A mon that has left the group keeps its
/// streams open, but gets no more maps.
async fn falls_behind(client: &MonClient, address: &str) {
    loop {
        client.late_map().notified().await;
        if client.targets().current().0 != address {
            return;
        }
    }
}

async fn one_stream(
    client: &MonClient,
    address: &str,
    channel: MonChannel,
    sender: &watch::Sender<Arc<ClusterMap>>,
    request: mon::WatchMapRequest,
) -> Result<(), tonic::Status> {
    let mut service = service(channel);
    let opening = client.targets().wait_for_answer(address, Instant::now() + OPEN_TIMEOUT, service.watch_map(request));
    let mut stream = opening.await?.into_inner();
    while let Some(response) = stream.next().await {
        let current = Arc::clone(&sender.borrow());
        install(client, sender, current.after_response(&response?).map_err(Error::from)?)?;
    }
    Ok(())
}

fn install(client: &MonClient, sender: &watch::Sender<Arc<ClusterMap>>, map: ClusterMap) -> Result<(), Error> {
    let current = Arc::clone(&sender.borrow());
    // In tests, the first map may have no cluster id. It may be followed by a map of any cluster.
    if current.exists() && current.cluster_id != map.cluster_id {
        return Err(Error::new(Reason::WrongCluster, "the mon belongs to another cluster: check the mon addresses"));
    }
    // R72: such a daemon is admitted as an anonymous client. It must not save, or act on, the map of a client.
    if map.access.is_secured && client.is_open_daemon() {
        return Err(Error::credential_refused("the cluster is secured now: start this daemon with --credential"));
    }
    if map.epoch <= current.epoch {
        return Ok(());
    }
    // R57. A recovery has ended all sessions and epochs of before, so its map may replace any older one.
    let is_recovered = current.epoch < map.history.recovered_at;
    if current.exists()
        && !is_recovered
        && let Err(error) = map.check_continues(current.version(), "this process")
    {
        tracing::warn!("{}", error.message);
        // The right mons may come back, so this is no reason to stop.
        return Err(Error::new(Reason::Unavailable, error.message));
    }
    let map = Arc::new(map);
    sender.send_replace(Arc::clone(&map));
    // This happens after the map is published, because leases that were granted under it count from now on.
    client.record_map(&map);
    Ok(())
}
