//! Reduced maps for clients: a part that all clients share, and a part of each one (R70).

use pando_proto::{ClientId, mon};

use crate::map::ClusterMap;

impl ClusterMap {
    /// Returns the part of the map that all clients need. It has neither an epoch nor sessions, so it stays the same
    /// while clients come and go, and while ranks take inode numbers or decide transactions.
    pub fn shared_part(&self) -> Self {
        Self {
            cluster_id: self.cluster_id,
            osds: self.osds.clone(),
            pools: self.pools.clone(),
            pgs: self.pgs.clone(),
            ranks: self.ranks.clone(),
            subtrees: self.subtrees.clone(),
            next_subtree_id: self.next_subtree_id,
            next_osd_id: self.next_osd_id,
            settings: self.settings.clone(),
            mons: self.mons.clone(),
            shard_bindings: self.shard_bindings.clone(),
            first_metadata_pgs: self.first_metadata_pgs,
            lineage: self.lineage.clone(),
            feature_level: self.feature_level,
            trash: self.trash.clone(),
            history: self.history.clone(),
            access: self.access.revoked_servers().into(),
            ..Self::default()
        }
    }

    /// Returns the fields that turn the [shared part](Self::shared_part) into the reduced map for a client, when they are
    /// merged into its protobuf form.
    pub fn own_part(&self, client: ClientId) -> mon::ClusterMap {
        mon::ClusterMap {
            epoch: self.epoch.0,
            next_client_id: self.next_client_id,
            sessions: self.sessions.get(&client).map(|session| session.to_proto(client)).into_iter().collect(),
            reduced_for: client.0,
            ..mon::ClusterMap::default()
        }
    }

    /// Returns the reduced map for a client.
    pub fn to_reduced_proto(&self, client: ClientId) -> mon::ClusterMap {
        let mon::ClusterMap { epoch, next_client_id, sessions, reduced_for, .. } = self.own_part(client);
        mon::ClusterMap { epoch, next_client_id, sessions, reduced_for, ..self.shared_part().to_proto() }
    }

    /// Returns false if the map is reduced, and so does not say whether this session has ended.
    pub fn covers_session(&self, client: ClientId) -> bool {
        self.reduced_for.is_none_or(|own| own == client)
    }
}
