//! [`SnapshotRoutes`]: the routes into snapshots, and the choice of a rank for each read there (R107).
//!
//! A rank caches the inodes that it has looked up, so all sessions send the reads of one path to the same rank. Listings
//! cost CPU time wherever they run, and many jobs ask for the same one at once, so sessions rotate them over the ranks.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Feature};
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Caller, Operation, SnapshotRoute};
use pando_proto::random::mix;
use pando_proto::snapshots::{DIRECTORY, SnapshotRead};
use pando_proto::{ClientId, Ino, Rank, SubtreeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The owners answer so many reads of a session. A short command thus needs no route, and no further connection.
const READS_AT_OWNERS: u32 = 8;
/// The largest number of routes. All are dropped at this limit, because a new one costs only a request.
const MAX_ROUTES: usize = 1024;
/// A rank that has not answered gets no reads for so long.
const AVOIDANCE_TIME: Duration = Duration::from_secs(30);

/// The caller, the directory, and the name of the snapshot. Another caller may lack the permission to enter it.
type Key = (Caller, Ino, Bytes);

/// The next step of a request.
#[derive(Debug, PartialEq)]
pub(super) enum Plan {
    /// The owner answers.
    AskOwner,
    /// The owner answers, or gives a route.
    AskForRoute,
    /// This rank answers.
    Follow(SnapshotRoute, Rank),
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct SnapshotRoutes(Mutex<RouteTable>);

#[derive(Default)]
struct RouteTable {
    routes: HashMap<Key, SnapshotRoute>,
    /// The reads that could have used a route.
    reads: u32,
    /// The ranks that have not answered, each with the end of its avoidance.
    avoided: BTreeMap<Rank, Instant>,
    /// The answers from other ranks than the owners.
    answers_of_others: u64,
}

fn key_of(operation: &Operation) -> Option<Key> {
    let read = operation.snapshot_read()?;
    Some((operation.caller()?.clone()?, read.dir, Bytes::copy_from_slice(read.name)))
}

/// Returns a hash that is the same in all programs.
fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let word = |chunk: &[u8]| chunk.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    bytes.chunks(8).fold(mix(seed), |hash, chunk| mix(hash ^ word(chunk)))
}

/// Returns the rank for a read, unless `ranks` is empty.
fn choose_rank(ranks: &[Rank], client: ClientId, op: &Op, read: SnapshotRead<'_>) -> Option<Rank> {
    // The name of the snapshot does not count, because clients use its number too.
    let path = hash(read.dir.0, read.rest);
    let cursor = match op {
        Op::Readdir(request) => &request.after,
        Op::ListTree(request) => &request.after,
        // By rendezvous hashing, only the paths of a rank that comes or goes get another one.
        _ => return ranks.iter().copied().max_by_key(|rank| mix(path ^ mix(rank.0.into()))),
    };
    let position = hash(path, cursor).wrapping_add(client.0).checked_rem(ranks.len() as u64)?;
    Some(ranks[position as usize])
}

impl SnapshotRoutes {
    /// Plans a request. `path_version` is that of the route by which its path has reached its base, or 0.
    pub(super) fn plan(&self, map: &ClusterMap, client: ClientId, operation: &Operation, path_version: u64) -> Plan {
        let (Some(op), Some(read)) = (&operation.op, operation.snapshot_read()) else { return Plan::AskOwner };
        let serving = map.ranks.iter().filter(|(_, info)| info.up && !info.draining);
        let mut ranks = Vec::from_iter(serving.map(|(rank, _)| *rank));
        if ranks.len() < 2 || !map.supports(Feature::SnapshotRoutes) {
            return Plan::AskOwner;
        }
        let mut table = self.0.lock();
        table.reads = table.reads.saturating_add(1);
        // The listing of a whole tree is worth a route at once.
        if table.reads <= READS_AT_OWNERS && !matches!(op, Op::ListTree(_)) {
            return Plan::AskOwner;
        }
        let is_current = |route: &&SnapshotRoute| {
            let known = map.subtrees.get(&SubtreeId(route.subtree));
            // The rank checks only this route, so the way to the directory needs the same version.
            known.is_some_and(|known| known.route <= route.route) && [0, route.route].contains(&path_version)
        };
        let Some(route) = key_of(operation).and_then(|key| table.routes.get(&key)).filter(is_current).copied() else {
            return Plan::AskForRoute;
        };
        table.avoided.retain(|_, until| Instant::now() < *until);
        ranks.retain(|rank| !table.avoided.contains_key(rank));
        choose_rank(&ranks, client, op, read).map_or(Plan::AskOwner, |rank| Plan::Follow(route, rank))
    }

    /// Remembers the route that the owner has given for a read.
    pub(super) fn remember(&self, operation: &Operation, route: SnapshotRoute) {
        let Some(key) = key_of(operation) else { return };
        let mut table = self.0.lock();
        if table.routes.len() >= MAX_ROUTES {
            table.routes.clear();
        }
        table.routes.insert(key, route);
    }

    /// Returns true if a path has `.snapshots`, followed by the name of a snapshot to which the session has a route.
    pub fn may_lead_into_snapshot(&self, path: &[u8]) -> bool {
        let mut names = path.split(|byte| *byte == b'/').skip_while(|name| *name != DIRECTORY.as_bytes());
        names.nth(1).is_some_and(|name| self.0.lock().routes.keys().any(|(_, _, known)| known == name))
    }

    /// Forgets a route that a rank has refused.
    pub(super) fn forget(&self, route: SnapshotRoute) {
        self.0.lock().routes.retain(|_, other| *other != route);
    }

    /// Keeps the reads away from a rank for a while.
    pub(super) fn avoid(&self, rank: Rank) {
        self.0.lock().avoided.insert(rank, Instant::now() + AVOIDANCE_TIME);
    }

    pub(super) fn count_answer_of_other(&self) {
        self.0.lock().answers_of_others += 1;
    }

    /// Returns the number of reads that another rank than the owner has answered.
    pub fn answers_of_others(&self) -> u64 {
        self.0.lock().answers_of_others
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pando_cluster_map::{FEATURE_LEVEL, OLDEST_LEVEL, RankInfo, Subtree};
    use pando_proto::mds::{ListTreeRequest, StatRequest, Target};

    use super::*;

    const ROUTE: SnapshotRoute = SnapshotRoute { snapshot: 3, subtree: 2, route: 5, path_time: 0 };

    fn map() -> ClusterMap {
        let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
        map.subtrees.insert(SubtreeId(2), Subtree { route: 5, ..Subtree::default() });
        for rank in 0..4 {
            map.ranks.insert(Rank(rank), RankInfo { up: true, ..RankInfo::default() });
        }
        map
    }

    fn stat(uid: u32, file: u32) -> Operation {
        let target = Some(Target { base: 20, path: format!(".snapshots/v1/dir/{file}").into() });
        let caller = Some(Caller { uid, ..Caller::default() });
        Operation { op: Some(Op::Stat(StatRequest { caller, target, follow: false })) }
    }

    fn with_route() -> SnapshotRoutes {
        let routes = SnapshotRoutes::default();
        for _ in 0..READS_AT_OWNERS {
            assert_eq!(routes.plan(&map(), ClientId(1), &stat(0, 0), 0), Plan::AskOwner);
        }
        assert_eq!(routes.plan(&map(), ClientId(1), &stat(0, 0), 0), Plan::AskForRoute);
        routes.remember(&stat(0, 0), ROUTE);
        routes
    }

    fn rank_of(plan: &Plan) -> u32 {
        let Plan::Follow(_, rank) = plan else { panic!("{plan:?}") };
        rank.0
    }

    #[tokio::test]
    async fn r107_a_path_keeps_its_rank_in_all_sessions_while_that_rank_serves() {
        let routes = with_route();
        let ranks = |map: &ClusterMap, client| {
            Vec::from_iter((0..400).map(|file| rank_of(&routes.plan(map, ClientId(client), &stat(0, file), 0))))
        };
        let mut map = map();
        let before = ranks(&map, 1);
        assert_eq!(ranks(&map, 2), before);
        assert!((0..4).all(|rank| before.iter().filter(|it| **it == rank).count() > 70));
        map.ranks.get_mut(&Rank(0)).unwrap().up = false;
        map.ranks.get_mut(&Rank(1)).unwrap().draining = true;
        let after = ranks(&map, 1);
        assert!(before.iter().zip(after).all(|(before, after)| after >= 2 && (*before < 2 || *before == after)));
        routes.avoid(Rank(2));
        assert_eq!(ranks(&map, 1), [3; 400]);
    }

    #[test]
    fn r107_sessions_send_the_same_listing_to_different_ranks() {
        let target = Some(Target { base: 20, path: ".snapshots/v1".into() });
        let request = ListTreeRequest { caller: Some(Caller::default()), target, ..ListTreeRequest::default() };
        let listing = Operation { op: Some(Op::ListTree(request)) };
        let routes = SnapshotRoutes::default();
        routes.remember(&listing, ROUTE);
        let ranks = (7..11).map(|client| rank_of(&routes.plan(&map(), ClientId(client), &listing, 0)));
        assert_eq!(BTreeSet::from_iter(ranks).len(), 4);
    }

    #[test]
    fn r107_a_route_serves_one_caller_and_one_version_and_no_old_rank() {
        let routes = with_route();
        let plan = |map: &ClusterMap, uid, path_version| routes.plan(map, ClientId(1), &stat(uid, 0), path_version);
        let mut map = map();
        assert!(matches!(plan(&map, 0, 5), Plan::Follow(ROUTE, _)));
        assert_eq!(plan(&map, 1, 5), Plan::AskForRoute);
        assert_eq!(plan(&map, 0, 4), Plan::AskForRoute);
        map.subtrees.get_mut(&SubtreeId(2)).unwrap().route = 6;
        assert_eq!(plan(&map, 0, 0), Plan::AskForRoute);
        map.feature_level = OLDEST_LEVEL;
        assert_eq!(plan(&map, 0, 0), Plan::AskOwner);
    }
}
