//! The calls of `pando.mon.v1.AdminService`.

use std::time::Duration;

use pando_proto::mon::admin_service_client::AdminServiceClient;
use pando_proto::{ClientId, Epoch, Error, MAX_MESSAGE_BYTES, OsdId, PgId, PoolId, Rank, SubtreeId, mon};

use crate::MonClient;
use crate::targets::MonChannel;

/// Longest time that a call waits for the end of a move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls for administrators and tools. Clones share connections with the [`MonClient`].
#[derive(Clone)]
pub struct AdminClient {
    client: MonClient,
}

fn service(channel: MonChannel) -> AdminServiceClient<MonChannel> {
    AdminServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

impl MonClient {
    /// The client for administration.
    pub fn admin(&self) -> AdminClient {
        AdminClient { client: self.clone() }
    }
}

impl AdminClient {
    /// Returns the state of the cluster, with warnings.
    pub async fn status(&self) -> Result<mon::GetStatusResponse, Error> {
        self.client.call(attempt!(get_status, mon::GetStatusRequest {})).await
    }

    /// Returns the present load, and the requests that wait.
    pub async fn activity(&self, request: mon::GetActivityRequest) -> Result<mon::GetActivityResponse, Error> {
        self.client.call(attempt!(get_activity, request)).await
    }

    /// Returns past traffic, events and slow requests.
    pub async fn history(&self, request: mon::GetHistoryRequest) -> Result<mon::GetHistoryResponse, Error> {
        self.client.call(attempt!(get_history, request)).await
    }

    /// Returns the console of the mon that answers, and a ticket.
    pub async fn open_console(&self) -> Result<mon::OpenConsoleResponse, Error> {
        self.client.call(attempt!(open_console, mon::OpenConsoleRequest {})).await
    }

    /// Returns all OSDs, with their disk usage.
    pub async fn list_osds(&self) -> Result<Vec<mon::Osd>, Error> {
        Ok(self.client.call(attempt!(list_osds, mon::ListOsdsRequest {})).await?.osds)
    }

    /// Returns the placement groups of one pool, or of all pools.
    pub async fn list_pgs(&self, pool: Option<PoolId>) -> Result<Vec<mon::PlacementGroup>, Error> {
        let request = mon::ListPgsRequest { pool: pool.map_or(0, |pool| pool.0) };
        Ok(self.client.call(attempt!(list_pgs, request)).await?.pgs)
    }

    /// Returns all ranks.
    pub async fn list_ranks(&self) -> Result<Vec<mon::Rank>, Error> {
        Ok(self.client.call(attempt!(list_ranks, mon::ListRanksRequest {})).await?.ranks)
    }

    /// Returns all subtrees.
    pub async fn list_subtrees(&self) -> Result<Vec<mon::Subtree>, Error> {
        Ok(self.client.call(attempt!(list_subtrees, mon::ListSubtreesRequest {})).await?.subtrees)
    }

    /// Returns all settings, also those with their default value.
    pub async fn list_settings(&self) -> Result<Vec<mon::Setting>, Error> {
        Ok(self.client.call(attempt!(list_settings, mon::ListSettingsRequest {})).await?.settings)
    }

    /// Returns the value of a setting.
    ///
    /// Errors: `UNKNOWN_ID` for an unknown name. The message lists the known names.
    pub async fn get_setting(&self, name: &str) -> Result<String, Error> {
        let request = mon::GetSettingRequest { name: name.to_owned() };
        let response = self.client.call(attempt!(get_setting, request)).await?;
        Ok(response.setting.unwrap_or_default().value)
    }

    /// Changes a setting. Returns the first epoch in which the value is valid.
    ///
    /// Errors: `INVALID_REQUEST` for a value out of range. The message names the range.
    pub async fn set_setting(&self, name: &str, value: &str) -> Result<Epoch, Error> {
        let request = mon::SetSettingRequest { name: name.to_owned(), value: value.to_owned() };
        Ok(Epoch(self.client.call(attempt!(set_setting, request)).await?.map_epoch))
    }

    /// Removes an OSD from the map. Idempotent. Returns an epoch in which the OSD is removed.
    ///
    /// Errors: `IN_USE` while the OSD may hold a lease or a placement group needs it; `UNKNOWN_ID` for an id that no
    /// OSD ever had.
    pub async fn remove_osd(&self, osd: OsdId) -> Result<Epoch, Error> {
        let request = mon::RemoveOsdRequest { osd_id: osd.0 };
        Ok(Epoch(self.client.call(attempt!(remove_osd, request)).await?.map_epoch))
    }

    /// Removes a rank from the map. Idempotent. Returns an epoch in which the rank is removed.
    ///
    /// Errors: `IN_USE` while the rank may hold a lease or owns a subtree; `UNKNOWN_ID` for an unknown rank.
    pub async fn remove_rank(&self, rank: Rank) -> Result<Epoch, Error> {
        let request = mon::RemoveRankRequest { rank: rank.0 };
        Ok(Epoch(self.client.call(attempt!(remove_rank, request)).await?.map_epoch))
    }

    /// Declares one copy of a placement group valid, although it may lack acknowledged writes (R26). `config` is the
    /// configuration that the caller has seen. Returns the epoch of the change.
    ///
    /// Errors: `INVALID_REQUEST` without `accept_data_loss`, with a message that says what would be lost; the same for
    /// an OSD that is down or has no copy; `STALE_EPOCH` if the configuration has changed.
    pub async fn override_pg(&self, pg: PgId, config: u64, osd: OsdId, accept_data_loss: bool) -> Result<Epoch, Error> {
        let (pool, index, osd_id) = (pg.pool.0, pg.index, osd.0);
        let request = mon::OverridePlacementGroupRequest { pool, index, config, osd_id, accept_data_loss };
        Ok(Epoch(self.client.call(attempt!(override_placement_group, request)).await?.map_epoch))
    }

    /// Moves a subtree to another rank, while clients use it. Returns the id of the move, or 0 if the rank already owns
    /// the subtree. Also returns an epoch: with `wait`, that of a map in which the move is done; otherwise that in
    /// which it has begun.
    ///
    /// Errors: `UNKNOWN_ID` for an unknown subtree or rank; `INVALID_REQUEST` for a rank that is down or draining;
    /// `IN_USE` while the subtree moves to a third rank; `STALE_EPOCH` if the move was cancelled.
    pub async fn move_subtree(&self, subtree: SubtreeId, rank: Rank, wait: bool) -> Result<(u64, Epoch), Error> {
        self.start_move(mon::MoveSubtreeRequest { subtree: subtree.0, to: rank.0, wait, to_merge: false }).await
    }

    /// Moves a subtree to the rank that owns its parent subtree, so that the two can be merged and the directory
    /// removed. Waits for the end of the move. Removes a pin of the subtree.
    pub async fn fetch_subtree(&self, subtree: SubtreeId, rank: Rank) -> Result<Epoch, Error> {
        let request = mon::MoveSubtreeRequest { subtree: subtree.0, to: rank.0, wait: true, to_merge: true };
        self.start_move(request).await.map(|(_, epoch)| epoch)
    }

    async fn start_move(&self, request: mon::MoveSubtreeRequest) -> Result<(u64, Epoch), Error> {
        let wait = request.wait;
        let call = attempt!(move_subtree, request);
        let response = if wait {
            self.client.targets().call_with_attempt_limit(MOVE_TIMEOUT, MOVE_TIMEOUT, call).await?
        } else {
            self.client.call(call).await?
        };
        Ok((response.move_id, Epoch(response.map_epoch)))
    }

    /// Pins a subtree to a rank, or removes the pin. The balancer then moves the subtree.
    pub async fn pin_subtree(&self, subtree: SubtreeId, rank: Option<Rank>) -> Result<Epoch, Error> {
        let request = mon::PinSubtreeRequest { subtree: subtree.0, rank: rank.map(|rank| rank.0) };
        Ok(Epoch(self.client.call(attempt!(pin_subtree, request)).await?.map_epoch))
    }

    /// Starts or ends the distribution of the child directories of a subtree over all ranks.
    pub async fn spread_subtree(&self, subtree: SubtreeId, spread: bool) -> Result<Epoch, Error> {
        let request = mon::SpreadSubtreeRequest { subtree: subtree.0, spread };
        Ok(Epoch(self.client.call(attempt!(spread_subtree, request)).await?.map_epoch))
    }

    /// Changes the quota of a subtree, or whether its usage is counted without one.
    pub async fn set_quota(&self, request: mon::SetQuotaRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(set_quota, request)).await?.map_epoch))
    }

    /// Changes or empties the trash of a subtree.
    pub async fn set_trash(&self, request: mon::SetTrashRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(set_trash, request)).await?.map_epoch))
    }

    /// Locks or unlocks snapshots or the schedule of a subtree.
    pub async fn lock_snapshots(&self, request: mon::LockSnapshotsRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(lock_snapshots, request)).await?.map_epoch))
    }

    /// Starts or ends the draining of a rank. A draining rank gives its subtrees to others and gets no new ones.
    pub async fn drain_rank(&self, rank: Rank, draining: bool) -> Result<Epoch, Error> {
        let request = mon::DrainRankRequest { rank: rank.0, draining };
        Ok(Epoch(self.client.call(attempt!(drain_rank, request)).await?.map_epoch))
    }

    /// Returns the newest decisions of the balancer, newest first. `limit` 0 returns all that the leader remembers.
    pub async fn list_decisions(&self, limit: u32) -> Result<Vec<mon::Decision>, Error> {
        let request = mon::ListDecisionsRequest { limit };
        Ok(self.client.call(attempt!(list_decisions, request)).await?.decisions)
    }

    /// Explains why a subtree belongs to its rank.
    pub async fn explain_subtree(&self, subtree: SubtreeId) -> Result<mon::ExplainSubtreeResponse, Error> {
        let request = mon::ExplainSubtreeRequest { subtree: subtree.0 };
        self.client.call(attempt!(explain_subtree, request)).await
    }

    /// Returns the sessions of clients and ranks.
    pub async fn list_sessions(&self) -> Result<Vec<mon::SessionInfo>, Error> {
        Ok(self.client.call(attempt!(list_sessions, mon::ListSessionsRequest {})).await?.sessions)
    }

    /// Starts or ends the draining of an OSD. A draining OSD gives its placement groups to others. Idempotent.
    ///
    /// Errors: `UNKNOWN_ID` for an unknown OSD.
    pub async fn drain_osd(&self, osd: OsdId, draining: bool) -> Result<Epoch, Error> {
        let request = mon::DrainOsdRequest { osd_id: osd.0, draining };
        Ok(Epoch(self.client.call(attempt!(drain_osd, request)).await?.map_epoch))
    }

    /// Changes what OSDs hold. Idempotent.
    ///
    /// Errors: `UNKNOWN_ID` for an unknown OSD; `IN_USE` if a pool needs one of them for its replicas.
    pub async fn set_osds(&self, request: mon::SetOsdsRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(set_osds, request)).await?.map_epoch))
    }

    /// Changes the number of copies.
    pub async fn set_replicas(&self, request: mon::SetReplicasRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(set_replicas, request)).await?.map_epoch))
    }

    /// Makes the OSDs check all copies now.
    pub async fn start_scrub(&self) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(start_scrub, mon::StartScrubRequest {})).await?.map_epoch))
    }

    /// Reports the result of a check, or the progress of a repair, that began under a map with this loss number.
    pub async fn report_check(&self, loss_number: u64, event: mon::CheckEvent) -> Result<Epoch, Error> {
        let request = mon::ReportCheckRequest { loss_number, event: event.into() };
        Ok(Epoch(self.client.call(attempt!(report_check, request)).await?.map_epoch))
    }

    /// Gives new files a pool with at least so many placement groups. Without a number, the OSDs of the cluster decide.
    pub async fn grow_data_pool(&self, pg_count: Option<u32>) -> Result<mon::GrowDataPoolResponse, Error> {
        let request = mon::GrowDataPoolRequest { pg_count: pg_count.unwrap_or(0) };
        self.client.call(attempt!(grow_data_pool, request)).await
    }

    /// Stores the changes of `stores`, which the caller has read from the map, and raises its version.
    ///
    /// Errors: `STALE_EPOCH` if somebody else has changed the stores since.
    pub async fn set_stores(&self, stores: &mut mon::Stores) -> Result<Epoch, Error> {
        stores.version += 1;
        let request = mon::SetStoresRequest { stores: Some(stores.clone()) };
        Ok(Epoch(self.client.call(attempt!(set_stores, request)).await?.map_epoch))
    }

    /// Declares the data directory of a mon lost, so that the mon can join with an empty one (R45). Idempotent.
    ///
    /// Errors: `IN_USE` while the mon runs with that directory; `UNKNOWN_ID` for an unknown mon.
    pub async fn replace_mon(&self, mon_id: u64) -> Result<Epoch, Error> {
        let mons = self.status().await?.mons;
        let raft_id = mons.iter().find(|mon| mon.id == mon_id).and_then(|mon| mon.raft_id).unwrap_or_default();
        let request = mon::ReplaceMonRequest { mon_id, raft_id };
        Ok(Epoch(self.client.call(attempt!(replace_mon, request)).await?.map_epoch))
    }

    /// Adds a mon, which joins when it starts with an empty data directory. Idempotent.
    ///
    /// Errors: `IN_USE` if another mon has the number or the address.
    pub async fn add_mon(&self, mon_id: u64, address: &str) -> Result<Epoch, Error> {
        let request = mon::AddMonRequest { mon_id, address: address.to_owned() };
        Ok(Epoch(self.client.call(attempt!(add_mon, request)).await?.map_epoch))
    }

    /// Removes a mon. Idempotent.
    ///
    /// Errors: `IN_USE` if the other mons that run would be no majority.
    pub async fn remove_mon(&self, mon_id: u64) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(remove_mon, mon::RemoveMonRequest { mon_id })).await?.map_epoch))
    }

    /// Ends the session of a client. Idempotent. Returns an epoch in which the session has ended.
    ///
    /// Errors: `UNKNOWN_ID` for an id that no session ever had; `IN_USE` for the session of a rank that is up.
    pub async fn evict_session(&self, client: ClientId) -> Result<Epoch, Error> {
        let request = mon::EvictSessionRequest { client_id: client.0 };
        Ok(Epoch(self.client.call(attempt!(evict_session, request)).await?.map_epoch))
    }

    /// Admits the credentials with a name, or changes their rights. Idempotent.
    ///
    /// Errors: `IN_USE` if the name has another role, or was revoked.
    pub async fn add_user(&self, user: mon::User) -> Result<Epoch, Error> {
        let request = mon::AddUserRequest { user: Some(user.clone()) };
        Ok(Epoch(self.client.call(attempt!(add_user, request)).await?.map_epoch))
    }

    /// Refuses a name or a certificate for good. Idempotent.
    ///
    /// Errors: `UNKNOWN_ID` for a name that is no user; `IN_USE` for the caller's own credential, or the name of a mon.
    pub async fn revoke(&self, request: mon::RevokeRequest) -> Result<Epoch, Error> {
        Ok(Epoch(self.client.call(attempt!(revoke, request)).await?.map_epoch))
    }

    /// Returns the users, and the revoked credentials.
    pub async fn access_list(&self) -> Result<mon::AccessList, Error> {
        Ok(self.client.call(attempt!(get_access_list, mon::GetAccessListRequest {})).await?.list.unwrap_or_default())
    }

    /// Returns the last load report of each rank.
    pub async fn list_loads(&self) -> Result<Vec<mon::RankLoadOf>, Error> {
        Ok(self.client.call(attempt!(list_loads, mon::ListLoadsRequest {})).await?.ranks)
    }
}
