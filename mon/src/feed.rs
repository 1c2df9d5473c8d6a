//! [`MapFeed`]: the maps for the streams of daemons and clients, in the forms that keep a change cheap (R70).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, MapVersion, hide_details};
use pando_proto::mon::{self, MapDifference, WatchMapResponse};
use pando_proto::{ClientId, Epoch};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use crate::recipient::Recipient;

/// Publications whose shared parts are remembered. A new stream for an older reduced map begins with the whole of it.
const MAX_REMEMBERED: usize = 64;

/// An encoded `WatchMapResponse` in two pieces: one for many streams, and one for a single stream. The receiver merges
/// their fields, as protobuf does for any message.
pub(crate) type EncodedResponse = [Bytes; 2];

/// The part of a map that many streams send. Its responses are encoded once, and have no key (R76).
struct CommonPart {
    map: Arc<ClusterMap>,
    /// The receivers have the role `client` (R73).
    hides_details: bool,
    whole: OnceLock<Bytes>,
    /// The part from which the last difference began, and that response. Most streams need the same one.
    last_difference: Mutex<Option<(Arc<ClusterMap>, Bytes)>>,
}

impl CommonPart {
    fn new(map: Arc<ClusterMap>, hides_details: bool) -> Self {
        Self { map, hides_details, whole: OnceLock::new(), last_difference: Mutex::default() }
    }

    fn remove_secrets(&self, map: &mut mon::ClusterMap) {
        map.token_key = None;
        if self.hides_details {
            hide_details(&mut map.sessions);
        }
    }

    fn whole(&self) -> Bytes {
        let encode_whole = || {
            let mut map = self.map.to_proto();
            self.remove_secrets(&mut map);
            encode(&WatchMapResponse { map: Some(map), ..WatchMapResponse::default() })
        };
        self.whole.get_or_init(encode_whole).clone()
    }

    fn difference(&self, older: &Arc<ClusterMap>) -> Bytes {
        if let Some((since, response)) = &*self.last_difference.lock()
            && Arc::ptr_eq(since, older)
        {
            return response.clone();
        }
        let mut difference = self.map.difference_since(older).to_proto();
        for part in difference.removed.iter_mut().chain(&mut difference.changed) {
            self.remove_secrets(part);
        }
        let response = encode(&WatchMapResponse { difference: Some(difference), ..WatchMapResponse::default() });
        *self.last_difference.lock() = Some((Arc::clone(older), response.clone()));
        response
    }
}

fn encode(response: &WatchMapResponse) -> Bytes {
    response.encode_to_vec().into()
}

/// The receiver of one stream.
pub(crate) struct Follower {
    pub recipient: Recipient,
    /// The client for which the maps are reduced, if they are.
    pub reduced_for: Option<ClientId>,
    pub accepts_differences: bool,
    pub accepts_session_changes: bool,
    /// Epoch of the receiver's map.
    pub have: Epoch,
    /// The common part of that map, if it is known. The epoch alone may belong to another history (R57).
    pub common_part: Option<Arc<ClusterMap>>,
}

/// One map as the streams send it.
pub(crate) struct Publication {
    whole: CommonPart,
    /// The part with all sessions for the role `client` (R73).
    for_clients: OnceLock<CommonPart>,
    /// The part that all reduced maps share. Publications share it until it changes.
    shared_part: Arc<CommonPart>,
}

impl Publication {
    pub fn map(&self) -> &ClusterMap {
        &self.whole.map
    }

    /// Returns the shortest response that brings a receiver to this map, and notes that it has the map.
    pub fn response_for(&self, follower: &mut Follower) -> EncodedResponse {
        let map = self.map();
        let common = match follower.reduced_for {
            Some(_) => &*self.shared_part,
            None if follower.recipient.is_client => {
                self.for_clients.get_or_init(|| CommonPart::new(Arc::new(map.client_part()), true))
            }
            None => &self.whole,
        };
        let mut own = match follower.reduced_for {
            Some(client) => map.own_part(client),
            None => mon::ClusterMap { token_key: follower.recipient.token_key(map), ..mon::ClusterMap::default() },
        };
        if follower.recipient.is_client {
            hide_details(&mut own.sessions);
        }
        let have = std::mem::replace(&mut follower.have, map.epoch).0;
        let skipped_epochs = if have == 0 { 0 } else { map.epoch.0 - have - 1 };
        let mut response = WatchMapResponse { skipped_epochs, ..WatchMapResponse::default() };

        let first_piece = match follower.common_part.replace(Arc::clone(&common.map)) {
            Some(older) if follower.accepts_differences => {
                // The session of a reduced map is always removed, and comes back unless it has ended.
                let session = |client: ClientId| mon::Session { client_id: client.0, ..mon::Session::default() };
                let sessions = Vec::from_iter(follower.reduced_for.map(session));
                let removed = Some(mon::ClusterMap { sessions, ..mon::ClusterMap::default() });
                response.difference = Some(MapDifference { since_epoch: have, removed, changed: Some(own) });
                common.difference(&older)
            }
            Some(older)
                if follower.accepts_session_changes
                    && follower.reduced_for.is_none()
                    && let Some(mut changes) = common.map.session_changes(&older) =>
            {
                if common.hides_details {
                    hide_details(&mut changes.changed);
                }
                response.session_changes = Some(changes);
                Bytes::new()
            }
            _ => {
                response.map = Some(own);
                common.whole()
            }
        };
        [first_piece, encode(&response)]
    }
}

/// See the [module](self).
pub(crate) struct MapFeed {
    newest: watch::Sender<Arc<Publication>>,
    /// The shared parts of the latest publications, the oldest first.
    remembered: Mutex<VecDeque<(MapVersion, Arc<ClusterMap>)>>,
    /// The signals for the streams of reduced maps. A client has several streams while it replaces one.
    reduced_streams: Mutex<BTreeMap<ClientId, watch::Sender<()>>>,
}

impl MapFeed {
    pub fn new(map: Arc<ClusterMap>) -> Self {
        let shared_part = Arc::new(CommonPart::new(Arc::new(map.shared_part()), false));
        let first = Publication { whole: CommonPart::new(map, false), for_clients: OnceLock::new(), shared_part };
        let newest = watch::Sender::new(Arc::new(first));
        Self { newest, remembered: Mutex::default(), reduced_streams: Mutex::default() }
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

    /// Returns the part that the reduced maps of a version share, if that version is recent.
    pub fn shared_part_of(&self, version: MapVersion) -> Option<Arc<ClusterMap>> {
        self.remembered.lock().iter().find(|(known, _)| *known == version).map(|(_, part)| Arc::clone(part))
    }

    /// Publishes a map, and wakes the streams that it concerns.
    pub fn publish(&self, map: Arc<ClusterMap>) {
        let before = Arc::clone(&self.newest.borrow());
        let part = map.shared_part();
        let concerns_all = part != *before.shared_part.map;
        let shared_part = if concerns_all {
            Arc::new(CommonPart::new(Arc::new(part), false))
        } else {
            Arc::clone(&before.shared_part)
        };
        // Below this level, a client may have its map from an older mon, which shares other fields (R56).
        if map.feature_level == FEATURE_LEVEL && map.history.era != 0 {
            let mut remembered = self.remembered.lock();
            if remembered.len() == MAX_REMEMBERED {
                remembered.pop_front();
            }
            remembered.push_back((map.version(), Arc::clone(&shared_part.map)));
        }
        let whole = CommonPart::new(Arc::clone(&map), false);
        self.newest.send_replace(Arc::new(Publication { whole, for_clients: OnceLock::new(), shared_part }));

        let streams = self.reduced_streams.lock();
        if concerns_all {
            for signal in streams.values() {
                signal.send_replace(());
            }
        } else {
            for signal in map.sessions.differing_keys(&before.map().sessions).filter_map(|client| streams.get(client)) {
                signal.send_replace(());
            }
        }
    }
}

/// See [`MapFeed::subscribe_reduced`].
pub(crate) struct ReducedSubscription {
    feed: Arc<MapFeed>,
    client: ClientId,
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

#[cfg(test)]
mod tests;
