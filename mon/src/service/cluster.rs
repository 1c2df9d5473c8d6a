//! `ClusterService`: calls for daemons and clients.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use pando_cluster_map::{
    AllocateInos, ClusterMap, Command, CommandResult, CommandValue, ConfirmMember, DaemonState, EndSession,
    EndSessions, MapVersion, OLDEST_LEVEL, RankDown, RegisterClient, RegisterOsd, RegisterRank, ReserveRanks,
};
use pando_mon_client::Daemon;
use pando_proto::access::Principal;
use pando_proto::mon::cluster_service_server::ClusterService;
use pando_proto::mon::{self, heartbeat_request, release_lease_request};
use pando_proto::rights::Right;
use pando_proto::{ClientId, Epoch, Error, OsdId, Rank, Reason};
use pando_rpc::Peer;
use tonic::{Request, Response, Status};

use super::{Answer, callers, subtree, unexpected};
use crate::input::{Input, ReceivedHeartbeat};
use crate::mon::Mon;
use crate::recipient::Recipient;
use crate::versions::{check_level, check_updated};

pub(super) struct Cluster(pub(super) Arc<Mon>);

type MapStream = Pin<Box<dyn Stream<Item = Result<mon::WatchMapResponse, Status>> + Send>>;

fn missing_daemon() -> Error {
    Error::new(Reason::InvalidRequest, "the request names neither an OSD nor a rank")
}

impl Cluster {
    async fn propose(&self, command: Command) -> Result<CommandResult, Status> {
        self.0.propose(command).await.map_err(|error| self.0.to_status(error))
    }

    async fn check_daemon<T: Sync>(&self, request: &Request<T>, daemon: Daemon) -> Result<(), Status> {
        callers::check_daemon(&self.0, request, daemon).await.map_err(|error| self.0.to_status(error))
    }

    /// Lets the caller wait while older programs may be at work. The own map may be behind, so it can only admit a caller.
    async fn check_updated(&self) -> Result<(), Status> {
        if self.0.map.borrow().awaits_update() {
            let map = self.0.read().await.map_err(|error| self.0.to_status(error))?;
            check_updated(&map)?;
        }
        Ok(())
    }

    /// Refuses an OSD whose data directory has seen a map that the newest one does not continue (R57).
    fn check_history(&self, map: &ClusterMap, seen: MapVersion, uuid: &[u8]) -> Result<(), Error> {
        let known = map.osds.iter().find(|(_, osd)| osd.uuid == uuid).map(|(id, _)| *id);
        let checked = map.check_continues(seen, &known.map_or_else(|| "this OSD".to_owned(), |id| id.to_string()));
        if let (Err(error), Some(osd)) = (&checked, known) {
            self.note_failure(Daemon::Osd(osd), &error.message);
        }
        checked
    }

    /// Keeps the error that has ended a daemon for `pando status`.
    fn note_failure(&self, daemon: Daemon, message: &str) {
        // The log of the daemon has the error too, so a busy node may drop it.
        let _ = self.0.inputs.try_send(Input::Failure { daemon, message: sanitize(message) });
    }

    /// Applies a command, and waits until this mon has the map with its result.
    async fn propose_for_map(&self, command: Command) -> Result<(CommandValue, Arc<ClusterMap>), Status> {
        let result = self.propose(command).await?;
        Ok((result.value, self.0.map_at(result.epoch).await?))
    }
}

/// Returns the answer to a split or deal.
fn first_subtree(result: pando_cluster_map::CommandResult) -> Answer<mon::SplitSubtreeResponse> {
    let CommandValue::Subtree(id) = result.value else { return Err(unexpected().into()) };
    Ok(Response::new(mon::SplitSubtreeResponse { subtree: id.0, map_epoch: result.epoch.0 }))
}

#[tonic::async_trait]
impl ClusterService for Cluster {
    async fn register_osd(&self, request: Request<mon::RegisterOsdRequest>) -> Answer<mon::RegisterOsdResponse> {
        let request = request.into_inner();
        self.0.check_cluster(&request.cluster_id)?;
        let map = self.0.read().await.map_err(|error| self.0.to_status(error))?;
        let is_known = map.osds.values().any(|osd| osd.uuid[..] == request.uuid);
        let holds = if is_known { mon::Holds::All } else { request.holds() };
        check_level(map.feature_level, "pando-osd", request.version.unwrap_or_default().feature_level)?;
        if let Some(seen) = request.seen_map.filter(|_| map.exists()) {
            self.check_history(&map, MapVersion::from_proto(seen), &request.uuid)?;
        }
        let command = Command::RegisterOsd(RegisterOsd {
            holds: holds.into(),
            data_dir: request.data_dir,
            mount_point: request.mount_point,
            uuid: request.uuid.to_vec(),
            boot_id: request.boot_id.to_vec(),
            address: request.address,
            host: request.host,
            weight: request.weight,
            total_bytes: request.total_bytes,
            weighs_nothing: request.weighs_nothing,
        });
        let (CommandValue::Osd(osd, incarnation), map) = self.propose_for_map(command).await? else {
            return Err(unexpected().into());
        };
        Ok(Response::new(mon::RegisterOsdResponse {
            cluster_id: self.0.cluster_id_bytes(),
            osd_id: osd.0,
            incarnation,
            map: Some(map.to_proto()),
        }))
    }

    async fn register_rank(&self, request: Request<mon::RegisterRankRequest>) -> Answer<mon::RegisterRankResponse> {
        let rank = Rank(request.get_ref().rank);
        self.0.check_cluster(&request.get_ref().cluster_id)?;
        let reservation = callers::check_reservation(&self.0, rank, &request.get_ref().host).await;
        reservation.map_err(|error| self.0.to_status(error))?;
        self.check_daemon(&request, Daemon::Rank(rank)).await?;
        let request = request.into_inner();
        check_level(self.0.map.borrow().feature_level, "pando-mds", request.version.unwrap_or_default().feature_level)?;
        self.check_updated().await?;
        let command = Command::RegisterRank(RegisterRank {
            rank: request.rank,
            boot_id: request.boot_id.to_vec(),
            address: request.address,
        });
        let (CommandValue::Rank(incarnation), map) = self.propose_for_map(command).await? else {
            return Err(unexpected().into());
        };
        Ok(Response::new(mon::RegisterRankResponse {
            cluster_id: self.0.cluster_id_bytes(),
            incarnation,
            map: Some(map.to_proto()),
        }))
    }

    async fn reserve_ranks(&self, request: Request<mon::ReserveRanksRequest>) -> Answer<mon::ReserveRanksResponse> {
        callers::check_host(&request, &request.get_ref().host)?;
        let mon::ReserveRanksRequest { cluster_id, host, count } = request.into_inner();
        self.0.check_cluster(&cluster_id)?;
        let command = Command::ReserveRanks(ReserveRanks { host: host.clone(), count });
        let (_, mut map) = self.propose_for_map(command.clone()).await?;
        if map.ranks_of_host(&host).count() > count as usize {
            // The surplus ranks have lost their subtrees, and can be removed now.
            (_, map) = self.propose_for_map(command).await?;
        }
        let ranks = map.ranks_of_host(&host).map(|(rank, _)| rank.0).collect();
        Ok(Response::new(mon::ReserveRanksResponse { ranks }))
    }

    async fn register_client(
        &self,
        request: Request<mon::RegisterClientRequest>,
    ) -> Answer<mon::RegisterClientResponse> {
        // If a proxy connects the client, this is the address of the proxy.
        let address = Peer::of(&request).address().map(|address| address.to_string()).unwrap_or_default();
        if let Some(process) = request.get_ref().of_rank {
            self.check_daemon(&request, Daemon::Rank(Rank(process.rank))).await?;
        }
        let credential = Peer::of(&request).identity().cloned().unwrap_or_default();
        let identity = Principal::of(&request).map_or("", Principal::session_identity).to_owned();
        let recipient = Recipient::of(&request);
        let request = request.into_inner();
        let feature_level = request.version.as_ref().map_or(0, |version| version.feature_level);
        if request.version.is_none() && request.wants_reduced_map {
            // To announce its handles, a client of 0.6 repeats its registration without the version.
            let map = self.0.read().await.map_err(|error| self.0.to_status(error))?;
            if !map.sessions.values().any(|session| session.nonce == request.nonce) {
                let text = "this session was closed or evicted: connect again";
                return Err(Error::new(Reason::StaleSession, text).into());
            }
        } else {
            check_level(OLDEST_LEVEL, "client", feature_level)?;
        }
        self.check_updated().await?;
        let command = Command::RegisterClient(RegisterClient {
            nonce: request.nonce.to_vec(),
            description: request.description,
            is_client: request.of_rank.is_none(),
            of_rank: request.of_rank.map(|of| DaemonState { id: of.rank, incarnation: of.incarnation }),
            without_handles: request.without_handles,
            address,
            identity: identity.clone(),
            credential_expires: credential.expires,
            credential_due: credential.due,
            mounted_path: request.mounted_path.to_vec(),
            feature_level,
        });
        let (CommandValue::Client(client), map) = self.propose_for_map(command).await? else {
            return Err(unexpected().into());
        };
        let limits = map.limits_of(&identity);
        let squash = limits.as_ref().map(|user| user.squash.to_proto());
        let is_read_only = limits.is_some_and(|user| user.rights.values().all(|right| *right < Right::Write));
        let map = recipient.map_for(&map, request.wants_reduced_map.then_some(client));
        Ok(Response::new(mon::RegisterClientResponse { client_id: client.0, map: Some(map), squash, is_read_only }))
    }

    async fn end_session(&self, request: Request<mon::EndSessionRequest>) -> Answer<mon::EndSessionResponse> {
        let sessions = [&[request.get_ref().client_id], &request.get_ref().other_client_ids[..]].concat();
        callers::check_sessions(&self.0, Principal::of(&request), &sessions).await?;
        let request = request.into_inner();
        if request.evict {
            tracing::info!(client = request.client_id, "a silent client is evicted");
        }
        let command = if request.other_client_ids.is_empty() {
            Command::EndSession(EndSession { client_id: request.client_id })
        } else {
            Command::EndSessions(EndSessions { client_ids: sessions })
        };
        let result = self.propose(command).await?;
        Ok(Response::new(mon::EndSessionResponse { map_epoch: result.epoch.0 }))
    }

    async fn heartbeat(&self, request: Request<mon::HeartbeatRequest>) -> Answer<mon::HeartbeatResponse> {
        let arrived = self.0.clock.boottime();
        let daemon = match request.get_ref().daemon.ok_or_else(missing_daemon)? {
            heartbeat_request::Daemon::OsdId(id) => Daemon::Osd(OsdId(id)),
            heartbeat_request::Daemon::Rank(rank) => Daemon::Rank(Rank(rank)),
        };
        self.check_daemon(&request, daemon).await?;
        let request = request.into_inner();
        let version = request.version.unwrap_or_default();
        let heartbeat = Box::new(ReceivedHeartbeat {
            daemon,
            incarnation: request.incarnation,
            arrived,
            disk: request.disk,
            scrub: request.scrub,
            load: request.load.map(Box::new),
            store: request.store.map(sanitize_report),
            unreachable: request.unreachable_osds.into_iter().map(OsdId).collect(),
            version: mon::Version { number: sanitize(&version.number), ..version },
            seen_map: request.seen_map.map(MapVersion::from_proto),
            waits: request.waits,
            client_silence: Duration::from_millis(request.client_silence_millis),
        });
        let answer = self.0.ask_node(|reply| Input::Heartbeat { heartbeat, reply }).await?;
        let granted = answer.map_err(|error| self.0.to_status(error))?;
        if let Some(report) = request.activity {
            let map = Arc::clone(&self.0.map.borrow());
            self.0.observer.lock().add_report(daemon, report, &map, arrived, self.0.wall_millis());
        }
        Ok(Response::new(granted))
    }

    async fn report_hanging_disk(
        &self,
        request: Request<mon::ReportHangingDiskRequest>,
    ) -> Answer<mon::ReportHangingDiskResponse> {
        let osd = OsdId(request.get_ref().osd_id);
        let age = Duration::from_millis(request.get_ref().millis);
        let answer = self.0.ask_node(|reply| Input::HangingDisk { osd, age, reply }).await?;
        answer.map_err(|error| self.0.to_status(error))?;
        Ok(Response::new(mon::ReportHangingDiskResponse {}))
    }

    async fn confirm_upload(&self, request: Request<mon::ConfirmMemberRequest>) -> Answer<mon::ConfirmMemberResponse> {
        let result = self.propose(Command::ConfirmUpload(request.into_inner())).await?;
        Ok(Response::new(mon::ConfirmMemberResponse { map_epoch: result.epoch.0 }))
    }

    async fn release_lease(&self, request: Request<mon::ReleaseLeaseRequest>) -> Answer<mon::ReleaseLeaseResponse> {
        let incarnation = request.get_ref().incarnation;
        let command = match request.get_ref().daemon.ok_or_else(missing_daemon)? {
            release_lease_request::Daemon::OsdId(id) => Command::OsdDown(DaemonState { id, incarnation }),
            release_lease_request::Daemon::Rank(id) => {
                Command::RankDown(RankDown { id, incarnation, assignments: Vec::new() })
            }
        };
        let daemon = crate::leases::ends_lease_of(&command);
        if let Some(daemon) = daemon {
            self.check_daemon(&request, daemon).await?;
        }
        let request = request.into_inner();
        let map_epoch = match self.0.propose(command).await {
            Ok(result) => {
                if let Some(daemon) = daemon.filter(|_| !request.failure.is_empty()) {
                    self.note_failure(daemon, &request.failure);
                }
                result.epoch.0
            }
            // A newer process has the lease, so there is nothing to release.
            Err(error) if error.reason == Reason::StaleEpoch => self.0.map.borrow().epoch.0,
            Err(error) => return Err(self.0.to_status(error)),
        };
        Ok(Response::new(mon::ReleaseLeaseResponse { map_epoch }))
    }

    async fn report_unreachable(
        &self,
        request: Request<mon::ReportUnreachableRequest>,
    ) -> Answer<mon::ReportUnreachableResponse> {
        callers::check_sessions(&self.0, Principal::of(&request), &[request.get_ref().client_id]).await?;
        let request = request.into_inner();
        let client = ClientId(request.client_id);
        let osds = request.osds.into_iter().map(OsdId).collect();
        let waits = request.waits;
        let answer = self.0.ask_node(|reply| Input::ReportOfClient { client, osds, waits, reply }).await?;
        answer.map_err(|error| self.0.to_status(error))?;
        Ok(Response::new(mon::ReportUnreachableResponse {}))
    }

    type WatchMapStream = MapStream;

    async fn watch_map(&self, _: Request<mon::WatchMapRequest>) -> Answer<MapStream> {
        Err(Error::new(Reason::Internal, "the route of WatchMap has let a call pass").into())
    }

    async fn get_map(&self, request: Request<mon::GetMapRequest>) -> Answer<mon::GetMapResponse> {
        let recipient = Recipient::of(&request);
        let request = request.into_inner();
        let min = Epoch(request.min_epoch);
        let mut map = self.0.read().await.map_err(|error| self.0.to_status(error))?;
        if !map.exists() {
            return Err(Error::from(pando_cluster_map::CommandError::NoCluster).into());
        }
        if map.epoch < min {
            map = self.0.map_at(min).await?;
        }
        let map = recipient.map_for(&map, (request.reduced_for != 0).then_some(ClientId(request.reduced_for)));
        Ok(Response::new(mon::GetMapResponse { map: Some(map) }))
    }

    async fn allocate_inos(&self, request: Request<mon::AllocateInosRequest>) -> Answer<mon::AllocateInosResponse> {
        self.check_daemon(&request, Daemon::Rank(Rank(request.get_ref().rank))).await?;
        let request = request.into_inner();
        let command = Command::AllocateInos(AllocateInos {
            shard: request.shard,
            rank: request.rank,
            incarnation: request.incarnation,
            count: request.count,
            nonce: request.nonce.to_vec(),
        });
        let result = self.propose(command).await?;
        match result.value {
            CommandValue::Inos(first, count) => {
                Ok(Response::new(mon::AllocateInosResponse { first_ino: first.0, count, map_epoch: result.epoch.0 }))
            }
            _ => Err(unexpected().into()),
        }
    }

    async fn confirm_member(&self, request: Request<mon::ConfirmMemberRequest>) -> Answer<mon::ConfirmMemberResponse> {
        let result = self.propose(Command::ConfirmMember(request.into_inner())).await?;
        Ok(Response::new(mon::ConfirmMemberResponse { map_epoch: result.epoch.0 }))
    }

    async fn demote_member(&self, request: Request<mon::DemoteMemberRequest>) -> Answer<mon::DemoteMemberResponse> {
        let mon::DemoteMemberRequest { pool, index, config, osd_id, next_primary } = request.into_inner();
        let command = match next_primary {
            0 => Command::DemoteMember(ConfirmMember { pool, index, config, osd_id }),
            osd_id => Command::HandOverPrimary(ConfirmMember { pool, index, config, osd_id }),
        };
        let result = self.propose(command).await?;
        Ok(Response::new(mon::DemoteMemberResponse { map_epoch: result.epoch.0 }))
    }

    async fn split_subtree(&self, request: Request<mon::SplitSubtreeRequest>) -> Answer<mon::SplitSubtreeResponse> {
        first_subtree(self.propose(subtree::split(request.into_inner())?).await?)
    }

    async fn deal_subtree(&self, request: Request<mon::DealSubtreeRequest>) -> Answer<mon::SplitSubtreeResponse> {
        first_subtree(self.propose(Command::DealSubtree(request.into_inner())).await?)
    }

    async fn merge_subtree(&self, request: Request<mon::MergeSubtreeRequest>) -> Answer<mon::MergeSubtreeResponse> {
        let result = self.propose(Command::MergeSubtree(request.into_inner())).await?;
        Ok(Response::new(mon::MergeSubtreeResponse { map_epoch: result.epoch.0 }))
    }

    async fn renew_subtree(&self, request: Request<mon::RenewSubtreeRequest>) -> Answer<mon::RenewSubtreeResponse> {
        let result = self.propose(Command::RenewSubtree(request.into_inner())).await?;
        Ok(Response::new(mon::RenewSubtreeResponse { map_epoch: result.epoch.0 }))
    }

    async fn commit_move(&self, request: Request<mon::CommitMoveRequest>) -> Answer<mon::CommitMoveResponse> {
        let result = self.propose(Command::CommitMove(request.into_inner())).await?;
        Ok(Response::new(mon::CommitMoveResponse { map_epoch: result.epoch.0 }))
    }

    async fn cancel_move(&self, request: Request<mon::CancelMoveRequest>) -> Answer<mon::CancelMoveResponse> {
        let result = self.propose(Command::CancelMove(request.into_inner())).await?;
        Ok(Response::new(mon::CancelMoveResponse { map_epoch: result.epoch.0 }))
    }

    async fn raise_routes(&self, request: Request<mon::RaiseRoutesRequest>) -> Answer<mon::RaiseRoutesResponse> {
        let result = self.propose(subtree::raise_routes(request.into_inner())?).await?;
        Ok(Response::new(mon::RaiseRoutesResponse { map_epoch: result.epoch.0 }))
    }

    async fn set_inherited_limits(
        &self,
        request: Request<mon::SetInheritedLimitsRequest>,
    ) -> Answer<mon::SetInheritedLimitsResponse> {
        let result = self.propose(subtree::set_inherited_limits(request.into_inner())?).await?;
        Ok(Response::new(mon::SetInheritedLimitsResponse { map_epoch: result.epoch.0 }))
    }

    async fn report_quota(&self, request: Request<mon::ReportQuotaRequest>) -> Answer<mon::ReportQuotaResponse> {
        let result = self.propose(Command::ReportQuota(request.into_inner())).await?;
        Ok(Response::new(mon::ReportQuotaResponse { map_epoch: result.epoch.0 }))
    }

    async fn drop_trash(&self, request: Request<mon::DropTrashRequest>) -> Answer<mon::DropTrashResponse> {
        let result = self.propose(Command::DropTrash(request.into_inner())).await?;
        Ok(Response::new(mon::DropTrashResponse { map_epoch: result.epoch.0 }))
    }

    async fn store_expiry(&self, request: Request<mon::StoreExpiryRequest>) -> Answer<mon::StoreExpiryResponse> {
        let result = self.propose(Command::StoreExpiry(request.into_inner())).await?;
        Ok(Response::new(mon::StoreExpiryResponse { map_epoch: result.epoch.0 }))
    }

    async fn change_snapshots(
        &self,
        request: Request<mon::ChangeSnapshotsRequest>,
    ) -> Answer<mon::ChangeSnapshotsResponse> {
        let result = self.propose(Command::ChangeSnapshots(request.into_inner())).await?;
        Ok(Response::new(mon::ChangeSnapshotsResponse { map_epoch: result.epoch.0 }))
    }

    async fn decide_transaction(
        &self,
        request: Request<mon::DecideTransactionRequest>,
    ) -> Answer<mon::DecideTransactionResponse> {
        let result = self.propose(subtree::decide(request.into_inner())).await?;
        let CommandValue::Decided(decision) = result.value else { return Err(unexpected().into()) };
        let decision = decision.to_proto().into();
        Ok(Response::new(mon::DecideTransactionResponse { decision, map_epoch: result.epoch.0 }))
    }

    async fn finish_transactions(
        &self,
        request: Request<mon::FinishTransactionsRequest>,
    ) -> Answer<mon::FinishTransactionsResponse> {
        let result = self.propose(subtree::finish(request.into_inner())?).await?;
        Ok(Response::new(mon::FinishTransactionsResponse { map_epoch: result.epoch.0 }))
    }

    async fn fence_session(&self, request: Request<mon::FenceSessionRequest>) -> Answer<mon::FenceSessionResponse> {
        let result = self.propose(Command::FenceSession(request.into_inner())).await?;
        Ok(Response::new(mon::FenceSessionResponse { map_epoch: result.epoch.0 }))
    }
}

/// Shortens a text from a daemon, and removes line breaks and control codes for terminals.
fn sanitize(text: &str) -> String {
    const MAX_TEXT_CHARS: usize = 1000;
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_TEXT_CHARS).collect()
}

fn sanitize_report(mut report: mon::StoreReport) -> Box<mon::StoreReport> {
    for text in [&mut report.daemon, &mut report.problem, &mut report.server] {
        *text = sanitize(text);
    }
    Box::new(report)
}
