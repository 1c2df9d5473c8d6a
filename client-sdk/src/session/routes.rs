//! Cache of routes: path prefixes that lead into subtrees (R16).
//!
//! A request that uses a route skips the directories above the subtree, and carries the version of the route. The owner
//! of the subtree refuses an old version. Before a directory above a subtree changes, its rank raises the route
//! version. So the client needs no lease for a route.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::SubtreeId;
use pando_proto::mds::Caller;
use parking_lot::Mutex;

/// Largest number of routes. When it is reached, the least recently used routes are removed.
const MAX_ROUTES: usize = 4096;
/// Number of routes that one eviction removes. Evictions look at all routes, so they must be rare.
const ROUTES_PER_EVICTION: usize = MAX_ROUTES / 4;
/// Largest number of components in a prefix. [`UserRoutes::depths`] has one bit for each number.
const MAX_PREFIX_DEPTH: u32 = 63;

/// A route into a subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub subtree: SubtreeId,
    /// Inode number of the subtree's root directory.
    pub base: u64,
    /// The version of the route, from the crossing that announced the route.
    pub version: u64,
    /// The last time at which a directory above the subtree was placed. A later one comes with a new version (R163).
    pub path_time: i64,
}

impl Route {
    /// Returns whether the map has the subtree, and no newer version of the route. The map may be older than the route.
    fn is_current(&self, map: &ClusterMap) -> bool {
        map.subtrees.get(&self.subtree).is_some_and(|subtree| subtree.route <= self.version)
    }
}

struct Entry {
    route: Route,
    used: u64,
}

/// Routes that one user has found. Another user may lack the permission to search a directory on the way.
#[derive(Default)]
struct UserRoutes {
    by_prefix: HashMap<Bytes, Entry>,
    /// Bit n is set if there may be a prefix of n components.
    depths: u64,
}

#[derive(Default)]
struct RouteTable {
    callers: HashMap<Caller, UserRoutes>,
    clock: u64,
}

/// The routes of a session, by user and path prefix. A prefix consists of whole components, without a `/` at either
/// end.
#[derive(Default)]
pub(super) struct RouteCache {
    table: Mutex<RouteTable>,
    /// Number of routes. In most clusters it is 0, and a request then does not need the lock.
    count: AtomicUsize,
}

impl RouteCache {
    /// Finds the route with the longest prefix of `path`. Returns the route and the length of the prefix. With
    /// `keep_last`, the prefix does not include the last name of the path.
    pub fn find(&self, map: &ClusterMap, caller: &Caller, path: &[u8], keep_last: bool) -> Option<(Route, usize)> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut table = self.table.lock();
        let RouteTable { callers, clock } = &mut *table;
        *clock += 1;
        let user_routes = callers.get_mut(caller)?;
        let mut best = None;
        for (depth, end) in (1..=MAX_PREFIX_DEPTH).zip(component_ends(path)) {
            if keep_last && without_slash(&path[end..]).is_empty() {
                break;
            }
            if user_routes.depths & (1 << depth) == 0 {
                continue;
            }
            match user_routes.by_prefix.get_mut(&path[..end]) {
                Some(entry) if entry.route.is_current(map) => {
                    entry.used = *clock;
                    best = Some((entry.route, end));
                }
                Some(_) => {
                    user_routes.by_prefix.remove(&path[..end]);
                    self.count.fetch_sub(1, Ordering::Relaxed);
                }
                None => {}
            }
        }
        best
    }

    /// Remembers a route. The components of `prefix` must be directories, without symlinks and `..`.
    pub fn remember(&self, caller: &Caller, prefix: &[u8], route: Route) {
        let depth = component_ends(prefix).count() as u32;
        if !(1..=MAX_PREFIX_DEPTH).contains(&depth) {
            return;
        }
        let mut table = self.table.lock();
        if self.count.load(Ordering::Relaxed) >= MAX_ROUTES {
            self.evict_oldest(&mut table);
        }
        table.clock += 1;
        let entry = Entry { route, used: table.clock };
        let user_routes = match table.callers.get_mut(caller) {
            Some(user_routes) => user_routes,
            None => table.callers.entry(caller.clone()).or_default(),
        };
        user_routes.depths |= 1 << depth;
        // The prefix is copied, because a slice of it would keep the whole path in memory.
        if user_routes.by_prefix.insert(Bytes::copy_from_slice(prefix), entry).is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes all routes to a subtree.
    pub fn forget(&self, subtree: SubtreeId) {
        self.retain(&mut self.table.lock(), |entry| entry.route.subtree != subtree);
    }

    fn evict_oldest(&self, table: &mut RouteTable) {
        let entries = table.callers.values().flat_map(|user_routes| user_routes.by_prefix.values());
        let mut used: Vec<u64> = entries.map(|entry| entry.used).collect();
        if used.len() > ROUTES_PER_EVICTION {
            let (_, newest, _) = used.select_nth_unstable(ROUTES_PER_EVICTION);
            let newest = *newest;
            self.retain(table, |entry| entry.used > newest);
        }
    }

    fn retain(&self, table: &mut RouteTable, keep: impl Fn(&Entry) -> bool) {
        let mut count = 0;
        table.callers.retain(|_, user_routes| {
            user_routes.by_prefix.retain(|_, entry| keep(entry));
            count += user_routes.by_prefix.len();
            !user_routes.by_prefix.is_empty()
        });
        self.count.store(count, Ordering::Relaxed);
    }
}

/// The positions where the components of a path end.
fn component_ends(path: &[u8]) -> impl Iterator<Item = usize> {
    let inner = (1..path.len()).filter(|at| path[*at] == b'/' && path[*at - 1] != b'/');
    let last = (!path.is_empty() && !path.ends_with(b"/")).then_some(path.len());
    inner.chain(last)
}

/// Removes the slashes at the start of a path.
pub(super) fn without_slash(rest: &[u8]) -> &[u8] {
    let start = rest.iter().position(|byte| *byte != b'/').unwrap_or(rest.len());
    &rest[start..]
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::Subtree;

    use super::*;

    fn map(routes: &[(u64, u64)]) -> ClusterMap {
        let mut map = ClusterMap::default();
        for (subtree, route) in routes {
            map.subtrees.insert(SubtreeId(*subtree), Subtree { route: *route, ..Subtree::default() });
        }
        map
    }

    fn route(subtree: u64, version: u64) -> Route {
        Route { subtree: SubtreeId(subtree), base: subtree * 100, version, path_time: 0 }
    }

    fn user(uid: u32) -> Caller {
        Caller { uid, gid: 7, groups: vec![1, 2], ..Caller::default() }
    }

    #[test]
    fn the_longest_prefix_of_whole_components_wins() {
        let (routes, map) = (RouteCache::default(), map(&[(2, 1), (3, 1)]));
        routes.remember(&user(1), b"a", route(2, 1));
        routes.remember(&user(1), b"a/b/c", route(3, 1));
        let find = |path: &[u8], keep_last| {
            routes.find(&map, &user(1), path, keep_last).map(|(route, end)| (route.subtree.0, end))
        };
        assert_eq!(find(b"a/b/c/d", false), Some((3, 5)));
        assert_eq!(find(b"a/b/c", false), Some((3, 5)));
        assert_eq!(find(b"a/b/c", true), Some((2, 1)), "the name of a subtree's root belongs to its parent");
        assert_eq!(find(b"a/b/c/", true), Some((2, 1)));
        assert_eq!(find(b"a/b/cc", false), Some((2, 1)));
        assert_eq!(find(b"a", true), None);
        assert_eq!(find(b"ab", false), None);
        assert_eq!(find(b"", false), None);
        assert_eq!(routes.find(&map, &user(2), b"a/x", false), None, "permissions are another user's");
    }

    #[test]
    fn r16_an_outdated_route_is_not_used() {
        let routes = RouteCache::default();
        routes.remember(&user(1), b"a", route(2, 5));
        assert!(routes.find(&map(&[(2, 4)]), &user(1), b"a/x", false).is_some(), "the map is behind");
        assert!(routes.find(&map(&[(2, 6)]), &user(1), b"a/x", false).is_none());
        assert!(routes.find(&map(&[(2, 5)]), &user(1), b"a/x", false).is_none(), "and it is forgotten");
        routes.remember(&user(1), b"a", route(2, 5));
        assert!(routes.find(&map(&[]), &user(1), b"a/x", false).is_none(), "merged away");
        routes.remember(&user(1), b"a", route(2, 5));
        routes.remember(&user(2), b"b", route(3, 5));
        routes.forget(SubtreeId(2));
        assert!(routes.find(&map(&[(2, 5)]), &user(1), b"a/x", false).is_none());
        assert_eq!(routes.count.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn i8_the_cache_is_bounded_and_keeps_used_routes() {
        let (routes, map) = (RouteCache::default(), map(&[(2, 1)]));
        routes.remember(&user(1), b"used", route(2, 1));
        for number in 0..3 * MAX_ROUTES as u32 {
            routes.remember(&user(number % 5), format!("d/{number}").as_bytes(), route(2, 1));
            assert!(routes.find(&map, &user(1), b"used/x", false).is_some());
        }
        let count = routes.count.load(Ordering::Relaxed);
        assert!(count <= MAX_ROUTES && count > MAX_ROUTES / 2, "{count}");
        let held: usize = routes.table.lock().callers.values().map(|user_routes| user_routes.by_prefix.len()).sum();
        assert_eq!(held, count);
    }
}
