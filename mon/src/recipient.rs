//! [`Recipient`]: the receiver of maps, whose role decides which parts it gets (R73, R76).

use pando_cluster_map::{ClusterMap, hide_details};
use pando_proto::ClientId;
use pando_proto::access::{Identity, Principal, Role};
use pando_proto::mon::{self, TokenKey};
use pando_rpc::Peer;

/// See the [module](self). The default is a caller of a cluster without credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recipient {
    /// The receiver has the role `client`.
    pub is_client: bool,
    /// The identity of the receiver, if it is a daemon.
    pub daemon: Option<Identity>,
}

impl Recipient {
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        let role = Principal::of(request).map(|principal| principal.role);
        let daemon = Peer::of(request).identity().filter(|_| role.is_some_and(Role::is_daemon)).cloned();
        Self { is_client: role == Some(Role::Client), daemon }
    }

    /// Returns the map for the receiver, reduced for a session if it has asked for that.
    pub fn map_for(&self, map: &ClusterMap, reduced_for: Option<ClientId>) -> mon::ClusterMap {
        match reduced_for {
            Some(client) => {
                let mut reduced = map.to_reduced_proto(client);
                if self.is_client {
                    hide_details(&mut reduced.sessions);
                }
                reduced
            }
            None if self.is_client => map.to_client_proto(),
            None => mon::ClusterMap { token_key: self.token_key(map), ..map.to_proto() },
        }
    }

    /// Returns the key of a map, if the receiver may have it. The stream of a revoked daemon may last a moment longer
    /// than the key of before.
    pub fn token_key(&self, map: &ClusterMap) -> Option<TokenKey> {
        self.daemon.as_ref().filter(|daemon| !map.access.is_revoked(daemon))?;
        map.token_key.clone()
    }
}
