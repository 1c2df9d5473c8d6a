//! [`MapFeed`]: the maps for the streams of daemons and clients, in the forms that keep a change cheap (R70).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, hide_details};
use pando_proto::mon::{self, SessionChanges, WatchMapResponse};
use pando_proto::{ClientId, Epoch};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use crate::recipient::Recipient;

/// Publications whose changed sessions are remembered. A stream that is further behind gets the whole map.
const MAX_REMEMBERED: usize = 64;

/// The difference between a map and the one that was published before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// Only these sessions have changed.
    Sessions(BTreeSet<ClientId>),
    /// These sessions of clients have changed, and other parts of the map.
    Mixed(BTreeSet<ClientId>),
    /// Anything may have changed.
    Unknown,
}

impl Default for Difference {
    fn default() -> Self {
        Self::Sessions(BTreeSet::new())
    }
}

impl Difference {
    /// Adds a command, which has changed these sessions, and perhaps more.
    pub fn add(&mut self, clients: Vec<ClientId>, changes_more: bool) {
        let (Self::Sessions(changed) | Self::Mixed(changed)) = self else { return };
        changed.extend(clients);
        if changes_more {
            *self = Self::Mixed(std::mem::take(changed));
        }
    }
}

/// A map, and its encoded `WatchMapResponse` without the key, which is made once for all streams.
struct EncodedMap {
    map: Arc<ClusterMap>,
    response: OnceLock<Bytes>,
}

impl EncodedMap {
    fn new(map: Arc<ClusterMap>) -> Self {
        Self { map, response: OnceLock::new() }
    }

    fn response(&self) -> Bytes {
        self.response
            .get_or_init(|| encode(with_map(mon::ClusterMap { token_key: None, ..self.map.to_proto() })))
            .clone()
    }
}

fn with_map(map: mon::ClusterMap) -> WatchMapResponse {
    WatchMapResponse { map: Some(map), ..WatchMapResponse::default() }
}

fn encode(response: WatchMapResponse) -> Bytes {
    response.encode_to_vec().into()
}

/// An encoded `WatchMapResponse` in two pieces. The receiver merges their fields, as protobuf does for any message.
pub(crate) type EncodedResponse = [Bytes; 2];

/// One map as the streams send it.
pub(crate) struct Publication {
    whole: EncodedMap,
    /// The response with all sessions for the role `client` (R73).
    for_clients: OnceLock<Bytes>,
    /// The part that all reduced maps share. Publications share it until it changes.
    shared_part: Arc<EncodedMap>,
    /// The latest publications, each with its epoch and the sessions that the next one has changed. Nothing else has
    /// changed since the first of them.
    session_steps: VecDeque<(Epoch, Arc<BTreeSet<ClientId>>)>,
}

impl Publication {
    pub fn map(&self) -> &ClusterMap {
        &self.whole.map
    }

    /// Returns the whole map for a receiver that has the map of the epoch `have`.
    pub fn whole(&self, have: Epoch, recipient: &Recipient) -> EncodedResponse {
        let response = if recipient.is_client {
            self.for_clients.get_or_init(|| encode(with_map(self.map().to_client_proto()))).clone()
        } else {
            self.whole.response()
        };
        let with_key = |key| mon::ClusterMap { token_key: Some(key), ..mon::ClusterMap::default() };
        [response, encode(WatchMapResponse { map: recipient.token_key(self.map()).map(with_key), ..self.after(have) })]
    }

    /// Returns the reduced map for a client.
    pub fn reduced(&self, client: ClientId, have: Epoch, is_client: bool) -> EncodedResponse {
        let mut own = self.map().own_part(client);
        if is_client {
            hide_details(&mut own.sessions);
        }
        let own = WatchMapResponse { map: Some(own), ..self.after(have) };
        [self.shared_part.response(), encode(own)]
    }

    /// Returns the changes since an earlier publication, if these concern only sessions.
    pub fn session_changes(&self, have: Epoch, is_client: bool) -> Option<EncodedResponse> {
        let first = self.session_steps.iter().position(|(epoch, _)| *epoch == have)?;
        let clients = self.session_steps.range(first..).flat_map(|(_, clients)| clients.iter().copied()).collect();
        let mut changes: SessionChanges = self.map().session_changes(have, &clients);
        if is_client {
            hide_details(&mut changes.changed);
        }
        Some([Bytes::new(), encode(WatchMapResponse { session_changes: Some(changes), ..self.after(have) })])
    }

    /// Returns a response that only names the number of maps between this one and that of the epoch `have`.
    fn after(&self, have: Epoch) -> WatchMapResponse {
        let skipped_epochs = if have.0 == 0 { 0 } else { self.map().epoch.0 - have.0 - 1 };
        WatchMapResponse { skipped_epochs, ..WatchMapResponse::default() }
    }
}

/// See the [module](self).
pub(crate) struct MapFeed {
    newest: watch::Sender<Arc<Publication>>,
    /// The signals for the streams of reduced maps. A client has several streams while it replaces one.
    reduced_streams: Mutex<BTreeMap<ClientId, watch::Sender<()>>>,
}

impl MapFeed {
    pub fn new(map: Arc<ClusterMap>) -> Self {
        let shared_part = Arc::new(EncodedMap::new(Arc::new(map.shared_part())));
        let first = Publication {
            whole: EncodedMap::new(map),
            for_clients: OnceLock::new(),
            shared_part,
            session_steps: VecDeque::new(),
        };
        Self { newest: watch::Sender::new(Arc::new(first)), reduced_streams: Mutex::default() }
    }

    /// Returns a receiver of each publication.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Publication>> {
        self.newest.subscribe()
    }

    /// Returns a signal for each publication that changes the reduced map of a client.
    pub fn subscribe_reduced(self: &Arc<Self>, client: ClientId) -> ReducedSubscription {
        let changed = self.reduced_streams.lock().entry(client).or_default().subscribe();
        ReducedSubscription { feed: Arc::clone(self), client, changed }
    }

    /// Publishes a map, and wakes the streams that it concerns.
    pub fn publish(&self, map: Arc<ClusterMap>, difference: Difference) {
        let before = Arc::clone(&self.newest.borrow());
        let mut shared_part = Arc::clone(&before.shared_part);
        let mut session_steps = VecDeque::new();
        let mut concerns_all = difference == Difference::Unknown;
        let clients = match difference {
            Difference::Sessions(clients) => {
                let clients = Arc::new(clients);
                session_steps.clone_from(&before.session_steps);
                if session_steps.len() == MAX_REMEMBERED {
                    session_steps.pop_front();
                }
                session_steps.push_back((before.map().epoch, Arc::clone(&clients)));
                clients
            }
            Difference::Mixed(clients) => Arc::new(clients),
            Difference::Unknown => Arc::default(),
        };
        if session_steps.is_empty() {
            let part = map.shared_part();
            if part != *shared_part.map {
                shared_part = Arc::new(EncodedMap::new(Arc::new(part)));
                concerns_all = true;
            }
        }
        self.newest.send_replace(Arc::new(Publication {
            whole: EncodedMap::new(map),
            for_clients: OnceLock::new(),
            shared_part,
            session_steps,
        }));

        let streams = self.reduced_streams.lock();
        if concerns_all {
            for signal in streams.values() {
                signal.send_replace(());
            }
        } else {
            for signal in clients.iter().filter_map(|client| streams.get(client)) {
                signal.send_replace(());
            }
        }
    }
}

/// See [`MapFeed::subscribe_reduced`].
pub(crate) struct ReducedSubscription {
    feed: Arc<MapFeed>,
    pub client: ClientId,
    pub changed: watch::Receiver<()>,
}

impl Drop for ReducedSubscription {
    fn drop(&mut self) {
        let mut streams = self.feed.reduced_streams.lock();
        // The receiver leaves under the lock, so that the last of two subscriptions sees that it is the last.
        self.changed = watch::Sender::new(()).subscribe();
        if streams.get(&self.client).is_some_and(watch::Sender::is_closed) {
            streams.remove(&self.client);
        }
    }
}
