//! [`Recipient`]: the receiver of maps, whose role decides which parts it gets (R73, R76).

use pando_cluster_map::ClusterMap;
use pando_proto::access::{Identity, Principal, Role};
use pando_proto::mon::TokenKey;
use pando_rpc::Peer;

/// See the [module](self). The default is a caller of a cluster without credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recipient {
    /// The receiver has the role `client`.
    pub is_client: bool,
    /// The identity of the receiver, if it is a daemon.
    daemon: Option<Identity>,
}

impl Recipient {
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        let role = Principal::of(request).map(|principal| principal.role);
        let daemon = Peer::of(request).identity().filter(|_| role.is_some_and(Role::is_daemon)).cloned();
        Self { is_client: role == Some(Role::Client), daemon }
    }

    /// Returns the key of a map, if the receiver may have it. The stream of a revoked daemon may last a moment longer
    /// than the key of before.
    pub fn token_key(&self, map: &ClusterMap) -> Option<TokenKey> {
        self.daemon.as_ref().filter(|daemon| !map.access.is_revoked(daemon))?;
        map.token_key.clone()
    }
}
