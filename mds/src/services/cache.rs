//! Service that shows the state of the cache.

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::cache_service_server::{CacheService, CacheServiceServer};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Outcome;
use pando_proto::mds::{
    DirectoryInlineLimit, GetCacheStatusRequest, GetCacheStatusResponse, GetInlineLimitRequest, Operation, Target,
};
use pando_proto::mon::CacheReport;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::unary::Calls;
use crate::memory::CacheState;
use crate::registry::SubtreeRegistry;

/// Limits in one answer.
const MAX_INLINE_LIMITS: usize = 1000;

pub(crate) struct CacheStatus {
    registry: Arc<SubtreeRegistry>,
    state: watch::Receiver<CacheState>,
}

pub(crate) fn service(
    registry: &Arc<SubtreeRegistry>,
    state: &watch::Receiver<CacheState>,
) -> CacheServiceServer<CacheStatus> {
    CacheServiceServer::new(CacheStatus { registry: Arc::clone(registry), state: state.clone() })
}

impl CacheStatus {
    /// Returns the limits in force at the roots of the subtrees that this rank serves, except those of the cluster. The
    /// limit of `/` is always among them. Limits of directories within a subtree are in their inodes, and
    /// `pando inline get` shows them.
    async fn inline_limits(&self) -> Vec<DirectoryInlineLimit> {
        let map = self.registry.map.current();
        let served = self.registry.all_served().into_iter().take(MAX_INLINE_LIMITS);
        let limits = served.map(|(id, _)| self.inline_limit(&map, id));
        futures_util::future::join_all(limits).await.into_iter().flatten().collect()
    }

    /// Returns the limit in force at the root of a subtree. `None` if it is that of the cluster, or if the subtree is just
    /// leaving this rank.
    async fn inline_limit(&self, map: &ClusterMap, id: SubtreeId) -> Option<DirectoryInlineLimit> {
        let target = Some(Target { base: map.subtrees.get(&id)?.root.0, path: Bytes::new() });
        let operation = Operation { op: Some(Op::GetInlineLimit(GetInlineLimitRequest { caller: None, target })) };
        let result = Calls::of_rank(&self.registry).begin_in(id, operation).await.ok()?.await.ok()?;
        let Some(Outcome::GetInlineLimit(limit)) = result.result else { return None };
        let automatic = !limit.reason.is_empty();
        let bytes = if automatic { 0 } else { limit.bytes };
        let is_shown = id == ROOT_SUBTREE || limit.source != 0;
        is_shown.then(|| DirectoryInlineLimit { path: map.path_of(id).into(), bytes, automatic })
    }
}

#[tonic::async_trait]
impl CacheService for CacheStatus {
    async fn get_cache_status(
        &self,
        _: Request<GetCacheStatusRequest>,
    ) -> Result<Response<GetCacheStatusResponse>, Status> {
        let state = *self.state.borrow();
        let CacheReport { budget_bytes, inodes, names, bodies } = state.report();
        Ok(Response::new(GetCacheStatusResponse {
            rank: self.registry.rank.0,
            incarnation: self.registry.incarnation,
            budget_bytes,
            pinned_bytes: state.usage.pinned_bytes,
            imported_bytes: self.registry.imports.bytes().bytes(),
            inodes,
            names,
            bodies,
            inline_limits: self.inline_limits().await,
        }))
    }
}
