//! `AdminService`: calls for administrators and tools.

mod access;
mod activity;
mod clients;
mod clones;
mod directories;
mod explain;
mod health;
mod hosts;
mod jobs;
mod kinds;
mod mirrors;
mod osd_warnings;
mod pg;
mod ranks;
mod schedules;
mod session;
mod space;
mod status;

use std::sync::Arc;

use pando_cluster_map::{
    AddDataPool, ClusterMap, Command, CommandResult, CommandValue, EndSession, MonDirectory, OverridePg, RemoveDaemon,
    SetMon, SetSetting, StartMove, StartScrub, Subtree, settings,
};
use pando_mon_client::CLUSTER_HEADER;
use pando_proto::access::{Principal, Role};
use pando_proto::mon::admin_service_client::AdminServiceClient;
use pando_proto::mon::admin_service_server::AdminService;
use pando_proto::{ClientId, Error, MAX_MESSAGE_BYTES, PoolId, Rank, Reason, SubtreeId, mon};
use pando_rpc::Peer;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

pub(super) use self::status::ClusterState;
use super::{Answer, subtree, unexpected};
use crate::input::Input;
use crate::mon::Mon;
use crate::registration::new_token_key;

pub(super) struct Admin(pub(super) Arc<Mon>);

/// Header of a request that another mon has forwarded. Such a request is not forwarded again.
const FORWARDED: &str = "pando-forwarded";

impl Admin {
    async fn read(&self) -> Result<Arc<ClusterMap>, Status> {
        self.0.read().await.map_err(|error| self.0.to_status(error))
    }

    /// Reads the map, and fails unless this mon leads. Another one may have won an election during the read, and only that
    /// one gets heartbeats.
    async fn read_as_leader(&self) -> Result<Arc<ClusterMap>, Status> {
        let map = self.read().await?;
        if !self.0.is_leader() {
            return Err(self.0.to_status(Error::new(Reason::NotOwner, "another mon has just been elected: ask again")));
        }
        Ok(map)
    }

    async fn propose(&self, command: Command) -> Result<CommandResult, Status> {
        self.0.propose(command).await.map_err(|error| self.0.to_status(error))
    }

    /// Returns the leader's service and a request for it, if another mon leads. Only the leader has the data from
    /// heartbeats.
    fn forward<T: Copy>(&self, request: &Request<T>) -> Option<(AdminServiceClient<Channel>, Request<T>)> {
        if request.metadata().contains_key(FORWARDED) {
            return None;
        }
        let client = AdminServiceClient::new(self.0.remote_leader()?).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let cluster = request.metadata().get_bin(CLUSTER_HEADER).cloned();
        let mut request = Request::new(*request.get_ref());
        if let Some(cluster) = cluster {
            request.metadata_mut().insert_bin(CLUSTER_HEADER, cluster);
        }
        request.metadata_mut().insert(FORWARDED, tonic::metadata::MetadataValue::from_static("1"));
        Some((client, request))
    }
}

fn setting(map: &ClusterMap, definition: &settings::Definition) -> mon::Setting {
    let value = definition.text(map.setting_u64(definition.name));
    mon::Setting { name: definition.name.to_owned(), value }
}

/// The protobuf message for a subtree, with its present path.
fn shown(map: &ClusterMap, id: SubtreeId, subtree: &Subtree) -> mon::Subtree {
    let path = map.path_of(id);
    mon::Subtree { path: pando_proto::shown(&path), path_hint: path.into(), ..subtree.to_proto(id) }
}

#[tonic::async_trait]
impl AdminService for Admin {
    async fn get_status(&self, request: Request<mon::GetStatusRequest>) -> Answer<mon::GetStatusResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.get_status(request)).await;
        }
        Ok(Response::new(ClusterState::of(&self.0, self.read().await?).await?.status))
    }

    async fn get_activity(&self, request: Request<mon::GetActivityRequest>) -> Answer<mon::GetActivityResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.get_activity(request)).await;
        }
        let state = ClusterState::of(&self.0, self.read_as_leader().await?).await?;
        let loads = self.0.ask_node(|reply| Input::Loads { reply }).await?;
        Ok(Response::new(activity::summarize(&self.0, state, loads, request.into_inner())))
    }

    async fn get_history(&self, request: Request<mon::GetHistoryRequest>) -> Answer<mon::GetHistoryResponse> {
        let message = *request.get_ref();
        let mut history = if message.is_local {
            self.0.observer.lock().export(message, self.0.wall_millis())
        } else if let Some((mut client, request)) = self.forward(&request) {
            self.0.wait_for_leader_answer(client.get_history(request)).await?.into_inner()
        } else {
            self.read_as_leader().await?;
            self.0.observer.lock().history.read(message, self.0.wall_millis())
        };
        // A viewer sees no names of files.
        if Principal::of(&request).is_some_and(|caller| caller.role == Role::Viewer) {
            for slow in &mut history.slow_requests {
                slow.target.clear();
            }
        }
        Ok(Response::new(history))
    }

    async fn open_console(&self, request: Request<mon::OpenConsoleRequest>) -> Answer<mon::OpenConsoleResponse> {
        Ok(Response::new(access::open_console(&self.0, Peer::of(&request).identity())?))
    }

    async fn list_osds(&self, request: Request<mon::ListOsdsRequest>) -> Answer<mon::ListOsdsResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.list_osds(request)).await;
        }
        let map = self.read().await?;
        let known = self.0.ask_node(|reply| Input::Status { reply }).await?;
        let osds = map.osds.iter().map(|(id, osd)| {
            let osd = osd.to_proto(*id);
            match known.disks.get(id).copied() {
                None => osd,
                Some(mon::DiskUsage {
                    total_bytes,
                    used_bytes,
                    held_bytes,
                    writable_bytes,
                    object_bytes,
                    saved_bytes,
                    ..
                }) => {
                    mon::Osd { total_bytes, used_bytes, held_bytes, writable_bytes, object_bytes, saved_bytes, ..osd }
                }
            }
        });
        Ok(Response::new(mon::ListOsdsResponse { osds: osds.collect() }))
    }

    async fn list_pgs(&self, request: Request<mon::ListPgsRequest>) -> Answer<mon::ListPgsResponse> {
        let pool = PoolId(request.into_inner().pool);
        let map = self.read().await?;
        if pool.0 != 0 && !map.pools.contains_key(&pool) {
            return Err(Error::new(Reason::UnknownId, format!("there is no {pool}; 0 lists all")).into());
        }
        let pgs = map.pgs.iter().filter(|(id, _)| pool.0 == 0 || id.pool == pool);
        Ok(Response::new(mon::ListPgsResponse { pgs: pgs.map(|(id, pg)| pg.to_proto(*id)).collect() }))
    }

    async fn list_ranks(&self, _: Request<mon::ListRanksRequest>) -> Answer<mon::ListRanksResponse> {
        let map = self.read().await?;
        let ranks = map.ranks.iter().map(|(rank, info)| info.to_proto(*rank)).collect();
        Ok(Response::new(mon::ListRanksResponse { ranks }))
    }

    async fn list_subtrees(&self, _: Request<mon::ListSubtreesRequest>) -> Answer<mon::ListSubtreesResponse> {
        let map = self.read().await?;
        let subtrees = map.subtrees.iter().map(|(id, subtree)| shown(&map, *id, subtree)).collect();
        Ok(Response::new(mon::ListSubtreesResponse { subtrees }))
    }

    async fn list_settings(&self, _: Request<mon::ListSettingsRequest>) -> Answer<mon::ListSettingsResponse> {
        let map = self.read().await?;
        let settings = settings::ALL.iter().map(|definition| setting(&map, definition)).collect();
        Ok(Response::new(mon::ListSettingsResponse { settings }))
    }

    async fn get_setting(&self, request: Request<mon::GetSettingRequest>) -> Answer<mon::GetSettingResponse> {
        let name = request.into_inner().name;
        let definition = settings::find(&name).ok_or_else(|| {
            let names: Vec<&str> = settings::ALL.iter().map(|definition| definition.name).collect();
            Error::new(Reason::UnknownId, format!("no such setting; there are {}", names.join(", ")))
        })?;
        let map = self.read().await?;
        Ok(Response::new(mon::GetSettingResponse { setting: Some(setting(&map, definition)) }))
    }

    async fn set_setting(&self, request: Request<mon::SetSettingRequest>) -> Answer<mon::SetSettingResponse> {
        let mon::SetSettingRequest { name, mut value } = request.into_inner();
        if let Some(definition) = settings::find(&name) {
            value = definition.normalize(&value).map_err(|cause| Error::new(Reason::InvalidRequest, cause))?;
        }
        let command = Command::SetSetting(SetSetting { name, value });
        let result = self.propose(command).await?;
        Ok(Response::new(mon::SetSettingResponse { map_epoch: result.epoch.0 }))
    }

    async fn remove_osd(&self, request: Request<mon::RemoveOsdRequest>) -> Answer<mon::RemoveOsdResponse> {
        let command = Command::RemoveOsd(RemoveDaemon { id: request.into_inner().osd_id });
        let result = self.propose(command).await?;
        Ok(Response::new(mon::RemoveOsdResponse { map_epoch: result.epoch.0 }))
    }

    async fn remove_rank(&self, request: Request<mon::RemoveRankRequest>) -> Answer<mon::RemoveRankResponse> {
        let command = Command::RemoveRank(RemoveDaemon { id: request.into_inner().rank });
        let result = self.propose(command).await?;
        Ok(Response::new(mon::RemoveRankResponse { map_epoch: result.epoch.0 }))
    }

    async fn override_placement_group(
        &self,
        request: Request<mon::OverridePlacementGroupRequest>,
    ) -> Answer<mon::OverridePlacementGroupResponse> {
        let request = request.into_inner();
        pg::check_override(&*self.read().await?, request)?;
        let mon::OverridePlacementGroupRequest { pool, index, config, osd_id, .. } = request;
        let result = self.propose(Command::OverridePg(OverridePg { pool, index, config, osd_id })).await?;
        Ok(Response::new(mon::OverridePlacementGroupResponse { map_epoch: result.epoch.0 }))
    }

    async fn move_subtree(&self, request: Request<mon::MoveSubtreeRequest>) -> Answer<mon::MoveSubtreeResponse> {
        let limit = subtree::wait_limit(request.metadata());
        let request = request.into_inner();
        subtree::check_move(&*self.read().await?, request)?;
        let start = StartMove { subtree: request.subtree, to: request.to, to_merge: request.to_merge };
        let result = self.propose(Command::StartMove(start)).await?;
        let CommandValue::Move(move_id) = result.value else {
            return Err(unexpected().into());
        };
        let mut map_epoch = result.epoch;
        if request.wait && move_id != 0 {
            let (id, to) = (SubtreeId(request.subtree), Rank(request.to));
            let awaited = subtree::AwaitedMove { subtree: id, to, move_id, since: result.epoch };
            map_epoch = awaited.end(&self.0, limit).await?;
        }
        Ok(Response::new(mon::MoveSubtreeResponse { move_id, map_epoch: map_epoch.0 }))
    }

    async fn pin_subtree(&self, request: Request<mon::PinSubtreeRequest>) -> Answer<mon::PinSubtreeResponse> {
        let result = self.propose(Command::PinSubtree(request.into_inner())).await?;
        Ok(Response::new(mon::PinSubtreeResponse { map_epoch: result.epoch.0 }))
    }

    async fn spread_subtree(&self, request: Request<mon::SpreadSubtreeRequest>) -> Answer<mon::SpreadSubtreeResponse> {
        let result = self.propose(Command::SpreadSubtree(request.into_inner())).await?;
        Ok(Response::new(mon::SpreadSubtreeResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_quota(&self, request: Request<mon::SetQuotaRequest>) -> Answer<mon::SetQuotaResponse> {
        let result = self.propose(Command::SetQuota(request.into_inner())).await?;
        Ok(Response::new(mon::SetQuotaResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_trash(&self, request: Request<mon::SetTrashRequest>) -> Answer<mon::SetTrashResponse> {
        let result = self.propose(Command::SetTrash(request.into_inner())).await?;
        Ok(Response::new(mon::SetTrashResponse { map_epoch: result.epoch.0 }))
    }

    async fn lock_snapshots(&self, request: Request<mon::LockSnapshotsRequest>) -> Answer<mon::LockSnapshotsResponse> {
        let change = Some(mon::change_snapshots_request::Change::Lock(request.into_inner()));
        let result = self.propose(Command::ChangeSnapshots(mon::ChangeSnapshotsRequest { change })).await?;
        Ok(Response::new(mon::LockSnapshotsResponse { map_epoch: result.epoch.0 }))
    }

    async fn list_usage(&self, request: Request<mon::ListUsageRequest>) -> Answer<mon::ListUsageResponse> {
        let map = self.read().await?;
        Ok(Response::new(directories::list_children(&self.0, &map, request.into_inner()).await?))
    }

    async fn list_newest_clones(
        &self,
        _: Request<mon::ListNewestClonesRequest>,
    ) -> Answer<mon::ListNewestClonesResponse> {
        let map = self.read().await?;
        Ok(Response::new(clones::list_newest(&self.0, &map).await?))
    }

    async fn drain_rank(&self, request: Request<mon::DrainRankRequest>) -> Answer<mon::DrainRankResponse> {
        let result = self.propose(Command::DrainRank(request.into_inner())).await?;
        Ok(Response::new(mon::DrainRankResponse { map_epoch: result.epoch.0 }))
    }

    async fn start_scrub(&self, _: Request<mon::StartScrubRequest>) -> Answer<mon::StartScrubResponse> {
        let after = self.read().await?.scrub_round;
        let result = self.propose(Command::StartScrub(StartScrub { after })).await?;
        Ok(Response::new(mon::StartScrubResponse { map_epoch: result.epoch.0 }))
    }

    async fn report_check(&self, request: Request<mon::ReportCheckRequest>) -> Answer<mon::ReportCheckResponse> {
        let result = self.propose(Command::ReportCheck(request.into_inner())).await?;
        Ok(Response::new(mon::ReportCheckResponse { map_epoch: result.epoch.0 }))
    }

    async fn grow_data_pool(&self, request: Request<mon::GrowDataPoolRequest>) -> Answer<mon::GrowDataPoolResponse> {
        let pg_count = match request.into_inner().pg_count {
            0 => self.read().await?.suitable_pg_count(),
            count => count,
        };
        self.propose(Command::AddDataPool(AddDataPool { pg_count })).await?;
        let map = self.read().await?;
        let pool = map.data_pool();
        let pg_count = map.pools.get(&pool).map_or(0, |pool| pool.pg_count);
        Ok(Response::new(mon::GrowDataPoolResponse { map_epoch: map.epoch.0, pool: pool.0, pg_count }))
    }

    async fn drain_osd(&self, request: Request<mon::DrainOsdRequest>) -> Answer<mon::DrainOsdResponse> {
        let result = self.propose(Command::DrainOsd(request.into_inner())).await?;
        Ok(Response::new(mon::DrainOsdResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_osds(&self, request: Request<mon::SetOsdsRequest>) -> Answer<mon::SetOsdsResponse> {
        let result = self.propose(Command::SetOsds(request.into_inner())).await?;
        Ok(Response::new(mon::SetOsdsResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_replicas(&self, request: Request<mon::SetReplicasRequest>) -> Answer<mon::SetReplicasResponse> {
        let request = request.into_inner();
        let map = self.read().await?;
        if map.replicas().is_some_and(|present| request.replicas < present) {
            // Only the leader knows the results of the scrubs.
            let scrub = self.get_status(Request::new(mon::GetStatusRequest {})).await?.into_inner().scrub;
            pg::check_no_damage(&map, &scrub.unwrap_or_default())?;
        }
        let result = self.propose(Command::SetReplicas(request)).await?;
        Ok(Response::new(mon::SetReplicasResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_stores(&self, request: Request<mon::SetStoresRequest>) -> Answer<mon::SetStoresResponse> {
        let result = self.propose(Command::SetStores(request.into_inner().stores.unwrap_or_default())).await?;
        Ok(Response::new(mon::SetStoresResponse { map_epoch: result.epoch.0 }))
    }

    async fn list_decisions(&self, request: Request<mon::ListDecisionsRequest>) -> Answer<mon::ListDecisionsResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.list_decisions(request)).await;
        }
        let limit = request.get_ref().limit;
        let decisions = self.0.ask_node(|reply| Input::Decisions { limit, reply }).await?;
        Ok(Response::new(mon::ListDecisionsResponse { decisions }))
    }

    async fn explain_subtree(
        &self,
        request: Request<mon::ExplainSubtreeRequest>,
    ) -> Answer<mon::ExplainSubtreeResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.explain_subtree(request)).await;
        }
        let map = self.read().await?;
        let decisions = self.0.ask_node(|reply| Input::Decisions { limit: 0, reply }).await?;
        let loads = self.0.ask_node(|reply| Input::Loads { reply }).await?;
        Ok(Response::new(explain::explain(&map, SubtreeId(request.get_ref().subtree), &decisions, loads)?))
    }

    async fn list_loads(&self, request: Request<mon::ListLoadsRequest>) -> Answer<mon::ListLoadsResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.list_loads(request)).await;
        }
        let ranks = self.0.ask_node(|reply| Input::Loads { reply }).await?;
        Ok(Response::new(mon::ListLoadsResponse { ranks }))
    }

    async fn list_sessions(&self, request: Request<mon::ListSessionsRequest>) -> Answer<mon::ListSessionsResponse> {
        if let Some((mut client, request)) = self.forward(&request) {
            return self.0.wait_for_leader_answer(client.list_sessions(request)).await;
        }
        let map = self.read().await?;
        let loads = self.0.ask_node(|reply| Input::Loads { reply }).await?;
        Ok(Response::new(mon::ListSessionsResponse { sessions: session::list(&map, &loads) }))
    }

    async fn replace_mon(&self, request: Request<mon::ReplaceMonRequest>) -> Answer<mon::ReplaceMonResponse> {
        let mon::ReplaceMonRequest { mon_id: id, raft_id } = request.into_inner();
        let map = self.read().await?;
        let known = map.mons.get(&id).ok_or_else(|| {
            let ids: Vec<String> = map.mons.keys().map(u64::to_string).collect();
            Error::new(Reason::UnknownId, format!("there is no mon {id}; the mons are {}", ids.join(", ")))
        })?;
        let raft_id = if raft_id == 0 { known.raft_id } else { raft_id };
        let directory = MonDirectory { id, raft_id };
        let result = self.propose(Command::ReplaceMon(directory)).await?;
        Ok(Response::new(mon::ReplaceMonResponse { map_epoch: result.epoch.0 }))
    }

    async fn add_mon(&self, request: Request<mon::AddMonRequest>) -> Answer<mon::AddMonResponse> {
        let mon::AddMonRequest { mon_id: id, address } = request.into_inner();
        let result = self.propose(Command::AddMon(SetMon { id, address })).await?;
        Ok(Response::new(mon::AddMonResponse { map_epoch: result.epoch.0 }))
    }

    async fn remove_mon(&self, request: Request<mon::RemoveMonRequest>) -> Answer<mon::RemoveMonResponse> {
        let id = request.into_inner().mon_id;
        let raft_id = self.read().await?.mons.get(&id).map_or(0, |mon| mon.raft_id);
        let result = self.propose(Command::RemoveMon(MonDirectory { id, raft_id })).await?;
        Ok(Response::new(mon::RemoveMonResponse { map_epoch: result.epoch.0 }))
    }

    async fn add_user(&self, request: Request<mon::AddUserRequest>) -> Answer<mon::AddUserResponse> {
        let user = request.into_inner().user.unwrap_or_default();
        let is_new = !self.read().await?.access.users.contains_key(&user.name);
        let command = if is_new { user.clone().for_new_user() } else { user.clone() };
        let result = self.propose(Command::AddUser(command)).await?;
        let rights = &user.rights;
        let squash = &user.squash;
        tracing::info!(target: "pando::audit", user = user.name, role = %user.role(), ?rights, ?squash, "a user is added or changed");
        Ok(Response::new(mon::AddUserResponse { map_epoch: result.epoch.0 }))
    }

    async fn revoke(&self, request: Request<mon::RevokeRequest>) -> Answer<mon::RevokeResponse> {
        access::check_revocation(Peer::of(&request).identity(), request.get_ref())?;
        let request = request.into_inner();
        let mon::RevokeRequest { name, serial } = request.clone();
        let command = pando_cluster_map::Revoke { name, serial, token_key: Some(new_token_key()) };
        let result = self.propose(Command::Revoke(command)).await?;
        tracing::info!(target: "pando::audit", user = request.name, serial = request.serial, "a credential is revoked");
        Ok(Response::new(mon::RevokeResponse { map_epoch: result.epoch.0 }))
    }

    async fn get_access_list(&self, _: Request<mon::GetAccessListRequest>) -> Answer<mon::GetAccessListResponse> {
        Ok(Response::new(mon::GetAccessListResponse { list: Some(self.read().await?.access.to_proto()) }))
    }

    async fn evict_session(&self, request: Request<mon::EvictSessionRequest>) -> Answer<mon::EvictSessionResponse> {
        let client_id = request.into_inner().client_id;
        session::check_eviction(&*self.read().await?, ClientId(client_id))?;
        tracing::info!(client = client_id, "a session is evicted, as an administrator asked for");
        let result = self.propose(Command::EndSession(EndSession { client_id })).await?;
        Ok(Response::new(mon::EvictSessionResponse { map_epoch: result.epoch.0 }))
    }
}
